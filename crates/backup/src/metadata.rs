//! Data of the scheduler, in backups and logs of a whole cluster.
//!
//! Each backup has all of it. A log segment has the settings if they have changed, and no keys of
//! etcd, which may be many.

use bytes::Bytes;
use kiva_client::rpc::MetadataPart;

use crate::data_file::DataFileWriter;
use crate::error::BackupError;
use crate::job::BackupJob;
use crate::limits::METADATA_RECORDS_AT_ONCE;
use crate::manifest::{BackupKind, BackupManifest, DataFile};
use crate::record::{BackupRecord, batches};
use crate::scope::BackupScope;

/// Records of settings, rules and users, with warnings about those that are missing.
#[derive(Default, PartialEq)]
pub(crate) struct ExportedSettings {
    records: Vec<BackupRecord>,
    warnings: Vec<String>,
}

impl BackupJob<'_> {
    /// Reads the settings; `None` if the scope is only a part of the cluster.
    pub(crate) async fn read_settings(
        &self,
        scope: &BackupScope,
    ) -> Result<Option<ExportedSettings>, BackupError> {
        if !scope.has_metadata() {
            return Ok(None);
        }
        let mut records = Vec::new();
        let add = async |page| {
            records.extend(page);
            Ok(())
        };
        let warnings = self.export(MetadataPart::Settings, add).await?;
        Ok(Some(ExportedSettings { records, warnings }))
    }

    /// Writes the settings, and for a backup etcd's keys, and adds their files to its manifest.
    pub(crate) async fn copy_metadata(
        &self,
        settings: &ExportedSettings,
        manifest: &mut BackupManifest,
    ) -> Result<(), BackupError> {
        settings.warnings.iter().for_each(|warning| self.progress.note(warning));
        let folder = manifest.summary.name();
        let mut writer = DataFileWriter::new(self.location, &folder);
        writer.add(&settings.records).await?;
        manifest.metadata.settings = Some(writer.finish().await?);
        if manifest.summary.kind != BackupKind::Log {
            let mut writer = DataFileWriter::new(self.location, &folder);
            self.export(MetadataPart::EtcdKeys, async |page| writer.add(&page).await).await?;
            manifest.metadata.etcd_keys = Some(writer.finish().await?);
        }
        manifest.update_summary();
        Ok(())
    }

    /// Passes all pages to `take`, and returns the warnings of the last one.
    async fn export(
        &self,
        part: MetadataPart,
        mut take: impl AsyncFnMut(Vec<BackupRecord>) -> Result<(), BackupError>,
    ) -> Result<Vec<String>, BackupError> {
        let (scheduler, mut cursor) = (self.client().scheduler(), Bytes::new());
        while let Some(page) = self.retry(|| scheduler.export_metadata(part, &cursor)).await? {
            let records = page.records.into_iter();
            take(records.map(|(key, value)| BackupRecord::pair(key, value)).collect()).await?;
            if page.next.is_empty() {
                return Ok(page.warnings);
            }
            cursor = page.next;
        }
        Ok(vec!["users, rules and settings are left out: the cluster is too old for that".into()])
    }

    /// Imports the records of files, each with its folder.
    pub(crate) async fn restore_metadata(
        &self,
        files: &[(String, DataFile)],
    ) -> Result<(), BackupError> {
        let scheduler = self.client().scheduler();
        for (folder, file) in files {
            let records = self.location.read_records(folder, file).await?;
            for batch in batches(records, METADATA_RECORDS_AT_ONCE) {
                let batch =
                    Vec::from_iter(batch.into_iter().filter_map(|it| Some((it.key, it.value?))));
                for warning in self.retry(|| scheduler.import_metadata(&batch)).await? {
                    self.progress.note(&warning);
                }
            }
        }
        Ok(())
    }
}

/// Returns the latest files of metadata among the steps of a restore. The users come last, because
/// they may restrict the sender.
pub(crate) fn metadata_files(steps: &[BackupManifest]) -> Vec<(String, DataFile)> {
    let latest = |part: fn(&BackupManifest) -> Option<Vec<DataFile>>| {
        let found = steps.iter().rev().find_map(|it| Some((it.summary.name(), part(it)?)));
        let (folder, files) = found.unwrap_or_default();
        files.into_iter().map(move |file| (folder.clone(), file))
    };
    latest(|it| it.metadata.etcd_keys.clone())
        .chain(latest(|it| it.metadata.settings.clone()))
        .collect()
}
