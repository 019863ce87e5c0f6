//! Raw keys in the log. They have no versions, so each copy compares a snapshot with the last one.
//!
//! The keys are cut into chunks by their hashes, so that a write changes only its own chunk. The
//! process remembers a digest of each, and stores those that differ as changed ranges. The first
//! copy of a process, and the first after each backup, is complete: later ones build on it alone.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use kiva_base::{KeyRange, Moment, RangeSet, Timestamp, successor};
use kiva_client::RawSnapshot;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use crate::copy::with_snapshot;
use crate::data_file::DataFileWriter;
use crate::error::BackupError;
use crate::job::BackupJob;
use crate::knobs::PAGE_BYTES;
use crate::limits::RAW_CHUNK_KEYS;
use crate::manifest::{
    BackupKind, BackupManifest, ChangedRange, ChangedRanges, DataSetFiles, to_json,
};
use crate::read::{PairReader, ScanTask};
use crate::record::BackupRecord;
use crate::scope::{BackupScope, DataKind, DataSet};

/// Last copy of the raw keys. The default stands for none.
#[derive(Default)]
pub(crate) struct RawCopy {
    timestamp: Timestamp,
    finished: Option<Moment>,
    /// Timestamp of the latest backup at that time.
    backup: Option<u64>,
    digests: BTreeSet<u128>,
}

impl RawCopy {
    pub(crate) fn is_due(&self, interval: Duration, now: Moment) -> bool {
        self.finished.is_none_or(|finished| now.since(finished) >= interval)
    }
}

impl BackupJob<'_> {
    /// Writes the chunks of a snapshot that differ from the last copy into `folder`. Releases it.
    pub(crate) async fn copy_raw(
        &self,
        snapshot: &RawSnapshot,
        last: &RawCopy,
        scope: &BackupScope,
        folder: &str,
    ) -> Result<(RawCopy, Vec<DataSetFiles>), BackupError> {
        let copy = async {
            let backups = self.location.catalog().await?.backups;
            let series = self.series(scope);
            let backup = backups.iter().rfind(|it| it.series == series).map(|it| it.timestamp);
            // A restore from a new backup reads no earlier segment, so this copy must not build on
            // one.
            let last = if last.backup == backup { last } else { &RawCopy::default() };
            let mut next =
                RawCopy { timestamp: snapshot.timestamp(), backup, ..Default::default() };
            let mut data = Vec::new();
            for set in scope.data_sets(self.api_version, &self.keyspaces().await?) {
                let DataKind::Raw(cf) = &set.kind else { continue };
                let client = self.client_for(&set).await?;
                let range = set.range.clone();
                let reader = PairReader::of_snapshot(
                    self,
                    &ScanTask { set: 0, client, range },
                    cf,
                    snapshot,
                );
                let writer = DataFileWriter::new(self.location, folder);
                let changed = Some(copy_chunks(&set, reader, writer, last, &mut next).await?);
                data.push(DataSetFiles { set, files: Vec::new(), changed });
            }
            Ok((RawCopy { finished: Some(self.clock().now()), ..next }, data))
        };
        with_snapshot(self.clock(), Some(snapshot), copy).await
    }
}

/// Copies the chunks that `last` lacks, and adds the digests of all to `next`.
async fn copy_chunks(
    set: &DataSet,
    mut reader: PairReader<'_>,
    mut writer: DataFileWriter<'_>,
    last: &RawCopy,
    next: &mut RawCopy,
) -> Result<ChangedRanges, BackupError> {
    let mut start = set.range.start().clone();
    let mut ranges = Vec::new();
    let mut end_chunk = async |records: Vec<BackupRecord>, end: Bytes| {
        let range = KeyRange::new(std::mem::replace(&mut start, end.clone()), end);
        let range =
            range.ok_or_else(|| BackupError::Refused("a store returned unsorted keys".into()))?;
        // The bounds are a part of the digest: equal pairs in a wider range mean that others were
        // deleted.
        let mut contents = to_json(&DataSet { range: range.clone(), ..set.clone() });
        for record in &records {
            record.encode(&mut contents);
        }
        let digest = xxh3_128(&contents);
        next.digests.insert(digest);
        if last.digests.contains(&digest) {
            return Ok(());
        }
        ranges.push(range);
        writer.add(&records).await
    };
    let mut chunk = Vec::new();
    let mut size = 0;
    while let Some(page) = reader.next().await? {
        for record in page {
            size += record.size();
            // A cut by count would move all later cuts with each new key, and change every chunk.
            let is_last =
                size >= PAGE_BYTES.get() || xxh3_64(&record.key).is_multiple_of(RAW_CHUNK_KEYS);
            let end = is_last.then(|| successor(&record.key));
            chunk.push(record);
            if let Some(end) = end {
                end_chunk(std::mem::take(&mut chunk), end).await?;
                size = 0;
            }
        }
    }
    end_chunk(chunk, set.range.end().clone()).await?;
    let ts = next.timestamp.0;
    let changed = |range| ChangedRange { range, commit_ts: ts, begin_ts: ts, end_ts: ts };
    let ended = RangeSet::from_iter(ranges).ranges().iter().cloned().map(changed).collect();
    Ok(ChangedRanges {
        as_of: last.timestamp.0,
        ended,
        files: writer.finish().await?,
        running: Vec::new(),
    })
}

/// Removes the raw keys from the segments that are after `at`, or lack the copy before them.
/// Returns the moment of the last copy that stays.
pub(crate) fn select_raw_copies(steps: &mut [BackupManifest], at: Timestamp) -> Option<Timestamp> {
    let mut reached = None;
    for segment in steps.iter_mut().filter(|step| step.summary.kind == BackupKind::Log) {
        let raw = segment.data.iter().find(|data| data.set.kind != DataKind::Txn);
        let base = raw.and_then(|data| Some(data.changed.as_ref()?.as_of));
        match segment.summary.raw_timestamp {
            Some(ts) if ts <= at.0 && (base == Some(0) || base == reached) => reached = Some(ts),
            _ => segment.data.retain(|data| data.set.kind == DataKind::Txn),
        }
    }
    reached.map(Timestamp)
}
