//! Checkpoints, from which an interrupted backup resumes.
//!
//! A checkpoint is the manifest of the files so far. Each file has all records of its range, so the
//! rest of the work is the ranges between the files. A snapshot of raw keys ends with its process:
//! there is no checkpoint before it is copied.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use kiva_base::{KeyRange, Moment, Timestamp};

use crate::catalog::BackupCatalog;
use crate::error::BackupError;
use crate::job::BackupJob;
use crate::limits::{
    CHECKPOINT_INTERVAL, CHECKPOINT_INTERVAL_PER_FILE, MANIFEST_BYTES_MAX, RESUME_WITHIN,
};
use crate::manifest::{
    BackupKind, BackupManifest, BackupSummary, ChangedRanges, DataFile, DataSetFiles,
};
use crate::runtime;
use crate::scope::DataSet;
use crate::time::name_ms;

/// Files of a running copy, which its workers share.
pub(crate) struct CopiedFiles {
    /// Manifest with an entry for each data set of the copy.
    manifest: RefCell<BackupManifest>,
    /// Time of the last checkpoint; `None` while none may be written.
    saved: Cell<Option<Moment>>,
}

fn checkpoint_path(name: &str) -> String {
    format!("{name}/checkpoint.jsonl")
}

impl CopiedFiles {
    /// Begins with the files of `manifest`.
    pub(crate) fn new(mut manifest: BackupManifest, sets: &[DataSet]) -> Self {
        let mut take = |set: &DataSet| match manifest.data.iter().position(|it| it.set == *set) {
            Some(at) => manifest.data.swap_remove(at),
            None => DataSetFiles { set: set.clone(), files: Vec::new(), changed: None },
        };
        manifest.data = sets.iter().map(&mut take).collect();
        Self { manifest: manifest.into(), saved: None.into() }
    }

    /// Returns the parts of a range that are left to copy. To be called before any file is added.
    pub(crate) fn missing(&self, set: usize, range: &KeyRange) -> Vec<KeyRange> {
        let files = &self.manifest.borrow().data[set].files;
        let files = &files[files.partition_point(|file| file.range.end() <= range.start())..];
        let mut missing = Vec::new();
        let mut start = range.start();
        for file in files.iter().take_while(|file| file.range.overlaps(range)) {
            if start < file.range.start() {
                missing.extend(KeyRange::new(start.clone(), file.range.start().clone()));
            }
            start = file.range.end();
        }
        if range.contains(start) {
            missing.extend(KeyRange::new(start.clone(), range.end().clone()));
        }
        missing
    }

    /// Allows checkpoints from now on, unless the copy is a log segment.
    pub(crate) fn begin_checkpoints(&self, now: Moment) {
        let is_backup = self.manifest.borrow().summary.kind != BackupKind::Log;
        self.saved.set(is_backup.then_some(now));
    }

    /// Adds files of a data set, and writes a checkpoint if one is due.
    pub(crate) async fn add(
        &self,
        job: &BackupJob<'_>,
        set: usize,
        files: Vec<DataFile>,
    ) -> Result<(), BackupError> {
        if files.is_empty() {
            return Ok(());
        }
        self.manifest.borrow_mut().data[set].files.extend(files);
        let count: usize = self.manifest.borrow().data.iter().map(|it| it.files.len()).sum();
        // A checkpoint lists all files so far. At a fixed interval their total size would grow with
        // the square of the backup.
        let interval = CHECKPOINT_INTERVAL + CHECKPOINT_INTERVAL_PER_FILE * count as u32;
        if self.saved.get().is_none_or(|saved| job.clock().now() < saved + interval) {
            return Ok(());
        }
        // Before the first wait, so that other workers do not write the same checkpoint.
        self.saved.set(Some(job.clock().now()));
        let manifest = self.manifest();
        // First, or garbage collection could take the versions that the checkpoint promises.
        job.hold_for_resume(&manifest.summary).await?;
        let path = checkpoint_path(&manifest.summary.name());
        job.location.put(&path, manifest.encode(job.location.key())).await
    }

    /// Adds the changed ranges of a data set. No checkpoint has them.
    pub(crate) fn set_changed(&self, set: usize, changed: Option<ChangedRanges>) {
        self.manifest.borrow_mut().data[set].changed = changed;
    }

    /// Returns the manifest of the files so far.
    pub(crate) fn manifest(&self) -> BackupManifest {
        let mut manifest = self.manifest.borrow().clone();
        manifest.data.retain(|data| !data.files.is_empty() || data.changed.is_some());
        for data in &mut manifest.data {
            data.files.sort_by(|one, other| one.range.start().cmp(other.range.start()));
        }
        manifest.update_summary();
        manifest
    }
}

impl BackupJob<'_> {
    /// Returns the latest checkpoint that `fits`, is recent, and still has its files and versions.
    /// One from before a recovery is of no use.
    pub(crate) async fn find_checkpoint(
        &self,
        catalog: &BackupCatalog,
        fits: impl Fn(&BackupSummary) -> bool,
    ) -> Result<Option<BackupManifest>, BackupError> {
        for name in catalog.incomplete.iter().rev().filter(|name| name_ms(name).is_some()) {
            let file = self.location.get(&checkpoint_path(name), MANIFEST_BYTES_MAX).await;
            let found =
                match file.and_then(|it| BackupManifest::decode(name, &it, self.location.key())) {
                    Ok(found) if fits(&found.summary) => found,
                    Err(error @ BackupError::Storage { .. }) => return Err(error),
                    _ => continue,
                };
            let summary = &found.summary;
            let is_later = |it: &BackupSummary| {
                it.series == summary.series && it.timestamp > summary.timestamp
            };
            let written_s = self.location.last_write_s(name).await?.unwrap_or(0);
            if runtime::wall_s() <= written_s + RESUME_WITHIN.as_secs()
                && !catalog.backups.iter().any(is_later)
                && self.has_files(&found).await?
            {
                let usable = async {
                    self.hold_for_resume(summary).await?;
                    self.check_no_gap(Timestamp(summary.timestamp)).await
                };
                return match usable.await {
                    Err(BackupError::Collected(_) | BackupError::JournalGap(_)) => Ok(None),
                    usable => usable.map(|()| Some(found)),
                };
            }
        }
        Ok(None)
    }

    /// Removes the checkpoint of a complete backup, and its hold.
    pub(crate) async fn end_checkpoints(&self, backup: &BackupSummary) -> Result<(), BackupError> {
        // Beside a manifest it does no harm, and a backup needs no permission to delete.
        let _ = self.location.delete_file(&checkpoint_path(&backup.name())).await;
        let [.., barrier] = self.barrier_names(&backup.series);
        self.set_barrier(&barrier, Timestamp::ZERO, Default::default()).await
    }

    /// Returns true if the location has all data files of a manifest.
    pub(crate) async fn has_files(&self, manifest: &BackupManifest) -> Result<bool, BackupError> {
        let listed = self.location.list(&manifest.summary.name()).await?.files;
        let listed = BTreeSet::from_iter(listed.into_iter().map(|file| file.name));
        Ok(manifest.files().all(|file| listed.contains(&file.name)))
    }

    async fn hold_for_resume(&self, backup: &BackupSummary) -> Result<(), BackupError> {
        let oldest = if backup.kind == BackupKind::Full { backup.timestamp } else { backup.after };
        let [.., barrier] = self.barrier_names(&backup.series);
        self.set_barrier(&barrier, Timestamp(oldest), RESUME_WITHIN).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::tests::summary;
    use crate::scope::DataKind;

    #[test]
    fn every_key_is_either_copied_or_missing() {
        let range = |start: &'static str, end: &'static str| KeyRange::new(start, end);
        let copied = [("", "b"), ("c", "e"), ("e", "f")].map(|it| range(it.0, it.1).unwrap());
        let file = |range| {
            let (name, size, sha256, records, plain_size, compression) = Default::default();
            DataFile { name, size, sha256, records, plain_size, range, compression }
        };
        let set = DataSet { keyspace: None, kind: DataKind::Txn, range: KeyRange::ALL };
        let data = vec![DataSetFiles {
            set: set.clone(),
            files: copied.clone().map(file).into(),
            changed: None,
        }];
        let (scope, keyspaces) = Default::default();
        let files = CopiedFiles::new(
            BackupManifest {
                summary: summary(0, 1),
                scope,
                keyspaces,
                data,
                metadata: Default::default(),
            },
            &[set],
        );
        let keys = ["", "a", "b", "c", "d", "e", "f", "g"];
        for task in keys.iter().flat_map(|start| keys.map(|end| range(start, end))).flatten() {
            let missing = files.missing(0, &task);
            for key in keys.map(str::as_bytes) {
                let is_due = task.contains(key) && !copied.iter().any(|it| it.contains(key));
                let count = missing.iter().filter(|it| it.contains(key)).count();
                assert_eq!(count, usize::from(is_due), "{task:?} {key:?}");
            }
        }
    }
}
