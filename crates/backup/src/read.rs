//! Reads of data sets, page by page and in parallel by region.

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use kiva_base::{Timestamp, successor};
use kiva_client::{
    Client, ExpiringPair, Key, KeyMode, KeyRange, KvPair, Raw, RawSnapshot, ReadFrom, Snapshot, Ttl,
};

use crate::error::BackupError;
use crate::job::BackupJob;
use crate::limits::{KEY_REQUESTS_AT_ONCE, PAGE_BYTES, PAGE_PAIRS_FIRST};
use crate::record::BackupRecord;
use crate::runtime;
use crate::scope::{DataKind, DataSet};

/// Part of a data set that one worker reads.
pub(crate) struct ScanTask {
    /// Position of the data set.
    pub(crate) set: usize,
    pub(crate) client: Client,
    pub(crate) range: KeyRange,
}

impl DataKind {
    pub(crate) fn mode(&self) -> KeyMode {
        match self {
            Self::Txn => KeyMode::Txn,
            Self::Raw(_) => KeyMode::Raw,
        }
    }
}

impl BackupJob<'_> {
    /// Cuts data sets at region boundaries, each into at most `parts_max` of it. The tasks are in
    /// key order within each set, and cover it however the regions change.
    pub(crate) async fn scan_tasks(
        &self,
        sets: &[DataSet],
        parts_max: impl Fn(&DataSet) -> usize,
    ) -> Result<Vec<ScanTask>, BackupError> {
        let scheduler = self.client().scheduler();
        let regions = self.retry(|| scheduler.regions(KeyRange::ALL, usize::MAX)).await?;
        let mut tasks = Vec::new();
        for (position, set) in sets.iter().enumerate() {
            let client = self.client_for(set).await?;
            let scheduler = client.scheduler();
            let starts = regions.iter().map(|info| info.region.range.start());
            let mut cuts: Vec<Key> = starts
                .filter_map(|boundary| scheduler.key_at(boundary, set.kind.mode()))
                .filter(|key| set.range.contains(key.as_bytes()))
                .collect();
            cuts.sort();
            let regions_per_part = (cuts.len() + 1).div_ceil(parts_max(set));
            let mut rest = set.range.clone();
            for cut in cuts.iter().skip(regions_per_part - 1).step_by(regions_per_part) {
                if let Some((range, behind)) = rest.split_at(&cut.0) {
                    tasks.push(ScanTask { set: position, client: client.clone(), range });
                    rest = behind;
                }
            }
            tasks.push(ScanTask { set: position, client, range: rest });
        }
        // Interleaves the sets, so that empty ones do not distort the progress of a check.
        tasks.sort_by(|one, other| one.range.start().cmp(other.range.start()));
        Ok(tasks)
    }
}

/// Reader of the pairs of a task.
pub(crate) struct PairReader<'a> {
    job: &'a BackupJob<'a>,
    source: PairSource,
    rest: KeyRange,
    /// Number of pairs in the next page.
    limit: usize,
}

enum PairSource {
    Txn(Snapshot),
    Raw(Raw),
    /// Snapshot, and the column family to read.
    RawSnapshot(RawSnapshot, String),
}

impl<'a> PairReader<'a> {
    /// Reads transactional keys as of `ts`, and raw keys as they are. Any replica answers, which
    /// takes most of the load off the leaders.
    pub(crate) fn new(
        job: &'a BackupJob<'a>,
        task: &ScanTask,
        kind: &DataKind,
        ts: Timestamp,
    ) -> Self {
        let client = &task.client;
        let source = match kind {
            DataKind::Txn => {
                PairSource::Txn(client.snapshot(ts).with_read_from(ReadFrom::AnyReplica))
            }
            DataKind::Raw(cf) => {
                PairSource::Raw(client.raw().with_cf(cf.as_str()).from_any_replica())
            }
        };
        Self { job, source, rest: task.range.clone(), limit: PAGE_PAIRS_FIRST }
    }

    /// Reads the raw keys of a column family from a snapshot.
    pub(crate) fn of_snapshot(
        job: &'a BackupJob<'a>,
        task: &ScanTask,
        cf: &str,
        snapshot: &RawSnapshot,
    ) -> Self {
        let source = PairSource::RawSnapshot(snapshot.for_client(&task.client), cf.to_owned());
        Self { job, source, rest: task.range.clone(), limit: PAGE_PAIRS_FIRST }
    }

    /// Returns the next pairs; `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<BackupRecord>>, BackupError> {
        let (job, rest, limit) = (self.job, &self.rest, self.limit);
        let records = |page: Vec<KvPair>| -> Vec<_> {
            page.into_iter().map(|it| BackupRecord::pair(it.key.0, it.value)).collect()
        };
        let page = match &self.source {
            PairSource::Txn(snapshot) => {
                records(job.retry(|| snapshot.scan_page(rest.clone(), limit)).await?)
            }
            PairSource::Raw(raw) => {
                records(job.retry(|| raw.scan_page(rest.clone(), limit)).await?)
            }
            PairSource::RawSnapshot(snapshot, cf) => {
                let record = |ExpiringPair { key, value, expires_at_s }| BackupRecord {
                    expires_at_s,
                    ..BackupRecord::pair(key.0, value)
                };
                snapshot.scan_page(cf, rest).await?.into_iter().map(record).collect()
            }
        };
        let Some(last) = page.last() else { return Ok(None) };
        let behind = KeyRange::new(successor(&last.key), rest.end().clone());
        self.rest = behind.unwrap_or(KeyRange::EMPTY);
        let size: usize =
            page.iter().map(|it| it.key.len() + it.value.as_ref().map_or(0, Bytes::len)).sum();
        self.limit = (PAGE_BYTES * page.len() / size.max(1)).max(1);
        job.throttle(size).await;
        match &self.source {
            PairSource::Raw(raw) if job.api_version.has_ttl() => {
                let records = stream::iter(page).map(|pair| self.with_expiry(raw, pair));
                let records: Vec<_> = records.buffered(KEY_REQUESTS_AT_ONCE).try_collect().await?;
                Ok(Some(records.into_iter().flatten().collect()))
            }
            _ => Ok(Some(page)),
        }
    }

    /// Adds the expiry, which a scan does not return; `None` if the key is gone meanwhile.
    async fn with_expiry(
        &self,
        raw: &Raw,
        pair: BackupRecord,
    ) -> Result<Option<BackupRecord>, BackupError> {
        let ttl = self.job.retry(|| raw.get_ttl(pair.key.clone())).await?;
        Ok(ttl.map(|ttl| BackupRecord {
            expires_at_s: match ttl {
                Ttl::Never => None,
                Ttl::Left(left) => Some(runtime::wall_s().saturating_add(left.as_secs())),
            },
            ..pair
        }))
    }
}
