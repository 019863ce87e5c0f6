//! Data of the scheduler, in backups and logs of a whole cluster.
//!
//! Each backup has all of it. A log segment has the settings if they have changed, and no keys of
//! etcd, which may be many.

use std::collections::BTreeSet;

use bytes::Bytes;
use kiva_client::rpc::{MetadataChange, MetadataPart};

use crate::data_file::DataFileWriter;
use crate::error::BackupError;
use crate::job::BackupJob;
use crate::limits::METADATA_RECORDS_AT_ONCE;
use crate::manifest::{BackupKind, BackupManifest, DataFile, MetadataFiles};
use crate::record::{BackupRecord, batches};
use crate::scope::BackupScope;

/// Key of the users and roles.
pub(crate) const USERS: &str = "users/all";
/// Key of those of etcd's API.
pub(crate) const ETCD_USERS: &str = "users-of-etcd";
/// Start of the keys of the administrator's placement rules.
const RULES: &str = "rule/";
/// Starts of the keys of all records that can lower replication or isolation.
const PLACEMENT: [&str; 3] = [RULES, "rule-group/", "setting/replicas"];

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
        for warning in &settings.warnings {
            self.progress.note(warning);
        }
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
        let scheduler = self.client().scheduler();
        let mut cursor = Bytes::new();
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

    /// Returns what the settings in these files, each with its folder, would change.
    pub(crate) async fn plan_settings(
        &self,
        files: &[(String, DataFile)],
    ) -> Result<Vec<MetadataChange>, BackupError> {
        let mut rules = Vec::new();
        let mut others = Vec::new();
        for (folder, file) in files {
            for record in self.location.read_records(folder, file).await? {
                let is_rule = record.key.starts_with(RULES.as_bytes());
                if is_rule { rules.push(record) } else { others.push(record) }
            }
        }
        let scheduler = self.client().scheduler();
        let mut changes = Vec::new();
        // The rules are few, and have to be judged together.
        let rules = Some(rules).filter(|rules| !rules.is_empty());
        for batch in batches(others.into_iter(), METADATA_RECORDS_AT_ONCE).chain(rules) {
            let batch = pairs_of(batch);
            let planned = self.retry(|| scheduler.plan_metadata(&batch)).await?;
            changes.extend(planned.unwrap_or_else(|| guess_changes(&batch)));
        }
        Ok(changes)
    }

    /// Returns the value of one record in these files.
    pub(crate) async fn read_metadata(
        &self,
        files: &[(String, DataFile)],
        key: &str,
    ) -> Result<Option<Bytes>, BackupError> {
        for (folder, file) in files {
            let mut records = self.location.read_records(folder, file).await?;
            if let Some(record) = records.find(|record| record.key == key) {
                return Ok(record.value);
            }
        }
        Ok(None)
    }

    /// Imports the records of files, each with its folder, except for the users and `left_out`.
    pub(crate) async fn restore_metadata(
        &self,
        files: &[(String, DataFile)],
        left_out: &[MetadataChange],
    ) -> Result<(), BackupError> {
        let left_out = BTreeSet::from_iter(left_out.iter().map(|change| &change.key));
        for (folder, file) in files {
            let records = self.location.read_records(folder, file).await?;
            let records = records.filter(|it| it.key != USERS && !left_out.contains(&it.key));
            for batch in batches(records, METADATA_RECORDS_AT_ONCE).map(pairs_of) {
                self.import_metadata(&batch).await?;
            }
        }
        Ok(())
    }

    /// Imports records, and shows the scheduler's warnings.
    pub(crate) async fn import_metadata(
        &self,
        batch: &[(Bytes, Bytes)],
    ) -> Result<(), BackupError> {
        let scheduler = self.client().scheduler();
        for warning in self.retry(|| scheduler.import_metadata(batch)).await? {
            self.progress.note(&warning);
        }
        Ok(())
    }
}

/// Returns true for the key of a record that names ranges of stored keys.
pub(crate) fn is_rule(key: &[u8]) -> bool {
    [RULES, "rule-group/", "label-rule/"].iter().any(|start| key.starts_with(start.as_bytes()))
}

fn pairs_of(records: Vec<BackupRecord>) -> Vec<(Bytes, Bytes)> {
    records.into_iter().filter_map(|it| Some((it.key, it.value?))).collect()
}

/// Stands in for the plan of a scheduler that is too old to make one.
fn guess_changes(records: &[(Bytes, Bytes)]) -> Vec<MetadataChange> {
    let change = |(key, _): &(Bytes, Bytes)| {
        let is_placement = PLACEMENT.iter().any(|start| key.starts_with(start.as_bytes()));
        MetadataChange {
            key: key.clone(),
            description: format!("{}: as in the backup, unless it is set", key.escape_ascii()),
            risk: is_placement.then(|| "the scheduler is too old to tell its effect".to_owned()),
        }
    };
    records.iter().map(change).collect()
}

/// Returns the latest files of a part of the metadata among the steps of a restore, each with its
/// folder.
pub(crate) fn latest_files(
    steps: &[BackupManifest],
    part: fn(&MetadataFiles) -> &Option<Vec<DataFile>>,
) -> Vec<(String, DataFile)> {
    let files_of = |it: &BackupManifest| Some((it.summary.name(), part(&it.metadata).clone()?));
    let (folder, files) = steps.iter().rev().find_map(files_of).unwrap_or_default();
    files.into_iter().map(|file| (folder.clone(), file)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_scheduler_gets_nothing_that_may_lower_replication() {
        let keys =
            ["rule/a", "rule-group/a", "setting/replicas", "setting/gc-life-ms", "users/all"];
        let changes = guess_changes(&keys.map(|key| (key.into(), Bytes::new())));
        let risks = Vec::from_iter(changes.iter().map(|change| change.risk.is_some()));
        assert_eq!(risks, [true, true, true, false, false]);
    }
}
