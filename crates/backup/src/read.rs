//! Reads of data sets, page by page and in parallel by region.

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use kiva_base::{Timestamp, successor};
use kiva_client::{
    Client, ExpiringPair, Key, KeyMode, KeyRange, Raw, RawSnapshot, ReadFrom, Snapshot, Ttl,
};

use crate::error::BackupError;
use crate::job::{Attempts, BackupJob};
use crate::knobs::PAGE_BYTES;
use crate::limits::{KEY_REQUESTS_AT_ONCE, PAGE_PAIRS_FIRST};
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
        let job = self.job;
        let mut attempts = Attempts::default();
        let page = loop {
            let start = self.rest.start().clone();
            let error = match self.read_page().await {
                Ok(page) => break page,
                Err(error) => error,
            };
            // Empty regions were crossed, so this is a new outage.
            if *self.rest.start() != start {
                attempts = Attempts::default();
            }
            job.pause_or_fail(error, &mut attempts).await?;
        };
        if page.is_empty() {
            return Ok(None);
        }
        let size: usize =
            page.iter().map(|it| it.key.len() + it.value.as_ref().map_or(0, Bytes::len)).sum();
        PAGE_BYTES.crossed_if(size >= PAGE_BYTES.get());
        self.limit = (PAGE_BYTES.get() * page.len() / size.max(1)).max(1);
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

    /// Reads a page once, and advances past what it has scanned.
    async fn read_page(&mut self) -> Result<Vec<BackupRecord>, BackupError> {
        let rest = &mut self.rest;
        let pairs = match &self.source {
            PairSource::Txn(snapshot) => snapshot.scan_next_page(rest, self.limit).await?,
            PairSource::Raw(raw) => raw.scan_next_page(rest, self.limit).await?,
            PairSource::RawSnapshot(snapshot, cf) => {
                let pairs = snapshot.scan_page(cf, rest).await?;
                if let Some(last) = pairs.last() {
                    let behind = KeyRange::new(successor(&last.key.0), rest.end().clone());
                    *rest = behind.unwrap_or(KeyRange::EMPTY);
                }
                let record = |ExpiringPair { key, value, expires_at_s }| BackupRecord {
                    expires_at_s,
                    ..BackupRecord::pair(key.0, value)
                };
                return Ok(pairs.into_iter().map(record).collect());
            }
        };
        Ok(pairs.into_iter().map(|it| BackupRecord::pair(it.key.0, it.value)).collect())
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
