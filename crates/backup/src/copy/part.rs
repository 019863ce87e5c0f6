//! Copy of one range of a data set into files, by the command or by a store.

use kiva_base::{KeyRange, Timestamp};
use kiva_client::feed::{ChangeScan, KeyVersion};
use kiva_client::{Client, RawSnapshot};
use serde::{Deserialize, Serialize};

use crate::data_file::DataFileWriter;
use crate::error::BackupError;
use crate::job::{Attempts, BackupJob};
use crate::json_forms::{HexRange, timestamp};
use crate::manifest::{BackupKind, DataFile};
use crate::read::{PairReader, ScanTask};
use crate::record::{BackupRecord, CommitWindow, VersionInterval, pair_hash};
use crate::scope::{DataKind, DataSet};

/// Keys to copy, and the folder for their files.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct CopyPart {
    pub(crate) set: DataSet,
    pub(crate) folder: String,
    pub(super) source: CopySource,
}

/// Origin of the records.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum CopySource {
    /// Transactional keys as of this timestamp, or raw keys as they are.
    Pairs(#[serde(with = "timestamp")] Timestamp),
    /// Snapshot of the raw keys, with the stores of its regions.
    Snapshot { id: u64, regions: Vec<(HexRange, u64)> },
    /// Changes of transactional keys. Without a range journal, an import fails the scan.
    Changes { window: CommitWindow, kind: BackupKind, has_journal: bool },
}

impl CopySource {
    pub(super) fn of_snapshot(snapshot: &RawSnapshot, range: &KeyRange) -> Self {
        let (id, regions) = snapshot.part(range);
        let regions = regions.into_iter().map(|(range, store)| (HexRange(range), store)).collect();
        Self::Snapshot { id: id.0, regions }
    }
}

/// Running copy of a part.
pub(crate) struct PartCopy<'a> {
    job: &'a BackupJob<'a>,
    reader: RecordReader<'a>,
    /// `None` after the last file.
    writer: Option<DataFileWriter<'a>>,
}

enum RecordReader<'a> {
    Pairs(PairReader<'a>),
    Changes(Box<(ChangeScan, ChangeEncoder)>),
}

impl BackupJob<'_> {
    pub(crate) async fn begin_copy<'a>(
        &'a self,
        client: &Client,
        part: &'a CopyPart,
    ) -> Result<PartCopy<'a>, BackupError> {
        let task = ScanTask { set: 0, client: client.clone(), range: part.set.range.clone() };
        let reader = match (&part.source, &part.set.kind) {
            (CopySource::Pairs(ts), kind) => {
                RecordReader::Pairs(PairReader::new(self, &task, kind, *ts))
            }
            (CopySource::Snapshot { id, regions }, DataKind::Raw(cf)) => {
                let regions =
                    Vec::from_iter(regions.iter().map(|(it, store)| (it.0.clone(), *store)));
                let open = || RawSnapshot::from_part(client, Timestamp(*id), &regions);
                RecordReader::Pairs(PairReader::of_snapshot(
                    self,
                    &task,
                    cf,
                    &self.retry(open).await?,
                ))
            }
            (&CopySource::Changes { window, kind, has_journal }, DataKind::Txn) => {
                let scan = client.scan_changes(task.range, window.after, window.until);
                let scan = if has_journal { scan.without_import_check() } else { scan };
                let encoder = ChangeEncoder { kind, newer: None };
                RecordReader::Changes(Box::new((scan.with_old_values(), encoder)))
            }
            _ => return Err(BackupError::Refused("the keys do not have this source".to_owned())),
        };
        let writer = Some(DataFileWriter::new(self.location, &part.folder));
        Ok(PartCopy { job: self, reader, writer })
    }
}

impl PartCopy<'_> {
    /// Copies until a file is full, and returns the new files. With false they are the last ones.
    pub(crate) async fn next(&mut self) -> Result<(Vec<DataFile>, bool), BackupError> {
        let Some(mut writer) = self.writer.take() else { return Ok((Vec::new(), false)) };
        while let Some(page) = self.next_page().await? {
            writer.add(&page).await?;
            let files = writer.take_files();
            if !files.is_empty() {
                self.writer = Some(writer);
                return Ok((files, true));
            }
        }
        if let RecordReader::Changes(changes) = &self.reader {
            writer.add(changes.1.newer.as_slice()).await?;
        }
        Ok((writer.finish().await?, false))
    }

    async fn next_page(&mut self) -> Result<Option<Vec<BackupRecord>>, BackupError> {
        let (scan, encoder) = match &mut self.reader {
            RecordReader::Pairs(reader) => return reader.next().await,
            RecordReader::Changes(changes) => &mut **changes,
        };
        let mut attempts = Attempts::default();
        let page = loop {
            match scan.next().await {
                Ok(Some(page)) => break page,
                Ok(None) => return Ok(None),
                Err(error) => self.job.pause_or_fail(error.into(), &mut attempts).await?,
            }
        };
        let values =
            page.iter().flat_map(|it| [Some(&it.key.0), it.value.as_ref(), it.old_value.as_ref()]);
        self.job.throttle(values.flatten().map(|bytes| bytes.len()).sum()).await;
        Ok(Some(page.into_iter().filter_map(|it| encoder.push(it)).collect()))
    }
}

/// Converter of versions to records. Versions come by key, the newest first.
struct ChangeEncoder {
    kind: BackupKind,
    /// Record of the previous version, which is not complete before the next one is known.
    newer: Option<BackupRecord>,
}

impl ChangeEncoder {
    /// Adds a version, and returns the record that is complete now.
    fn push(&mut self, version: KeyVersion) -> Option<BackupRecord> {
        let key = version.key.0;
        let commit_ts = version.commit_ts;
        let replaced = version.old_value.map(|old| pair_hash(&key, &old));
        let same_key = self.newer.as_mut().filter(|newer| newer.key == key);
        let superseded_ts = match same_key.and_then(|newer| newer.change.as_mut()) {
            None => Timestamp::MAX,
            Some(newer) if self.kind == BackupKind::Log => newer.commit_ts,
            // An incremental backup has one record that stands for all changes of the key.
            Some(newer) => {
                newer.replaced = replaced;
                return None;
            }
        };
        let change = Some(VersionInterval { commit_ts, superseded_ts, replaced });
        self.newer.replace(BackupRecord { key, value: version.value, expires_at_s: None, change })
    }
}
