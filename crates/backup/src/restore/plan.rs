//! Plan of a restore: the files in their order, and the place of their keys in the cluster.

use bytes::Bytes;
use kiva_base::key::prefix_end;
use kiva_base::{RangeSet, Timestamp};
use kiva_client::{Key, KeyRange};
use serde::{Deserialize, Serialize};

use super::{ClusterChanges, RestoreReport};
use crate::catalog::RestorePoint;
use crate::crypto::short_hash;
use crate::error::BackupError;
use crate::json_forms::{hex_bytes, range_set};
use crate::limits::{REGION_BYTES_MAX, REGION_BYTES_MIN, REGIONS_PER_STORE, RESTORE_LANES};
use crate::manifest::{BackupKind, BackupManifest, DataFile, DataSetFiles, to_json};
use crate::metadata::latest_files;
use crate::range_changes::{inexact_ranges, ranges_in};
use crate::raw_log::select_raw_copies;
use crate::record::CommitWindow;
use crate::scope::{BackupScope, DataKind, DataSet};

/// Request for a restore. The default is everything, as of the latest possible moment.
#[derive(Debug, Clone, Default)]
pub struct RestoreRequest {
    /// Name of the backup to start from.
    pub backup: Option<String>,
    /// Moment of the transactional keys. Raw keys are those of their last copy before it.
    pub at: Option<Timestamp>,
    /// Keys of the backup to restore.
    pub scope: BackupScope,
    /// Other prefix for the keys.
    pub rewrite: Option<PrefixRewrite>,
    /// Other keyspace for the keyspace of the scope.
    pub to_keyspace: Option<String>,
    /// True to leave out users, rules and the other data of the scheduler. A restore of a part
    /// always does.
    pub skips_metadata: bool,
    /// True to restore settings and rules even if they may lower replication or isolation.
    pub allows_weaker_placement: bool,
}

/// Replacement of a prefix. Keys without it are not restored.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct PrefixRewrite {
    /// Prefix in the backup.
    #[serde(with = "hex_bytes")]
    pub from: Bytes,
    /// Prefix in the cluster.
    #[serde(with = "hex_bytes")]
    pub to: Bytes,
}

impl RestoreRequest {
    /// Returns a hash that is equal for equal requests, and does not show their keys.
    pub(super) fn fingerprint(&self) -> String {
        let Self {
            backup,
            at,
            scope,
            rewrite,
            to_keyspace,
            skips_metadata: _,
            allows_weaker_placement: _,
        } = self;
        let rewrite = rewrite.as_ref().map(|it| [&it.from, &it.to].map(hex::encode));
        short_hash(&to_json(&(backup, at.map(|at| at.0), scope, rewrite, to_keyspace)))
    }
}

/// Files to write, and their targets. Equal inputs give equal plans.
pub(super) struct RestorePlan {
    pub(super) backup: String,
    pub(super) timestamp: Timestamp,
    raw_timestamp: Option<Timestamp>,
    is_partial: bool,
    inexact: Vec<DataSet>,
    /// Keyspaces that the cluster must have.
    pub(super) keyspaces: Vec<String>,
    pub(super) targets: Vec<RestoreTarget>,
    /// Files by layer.
    pub(super) files: Vec<PlannedFile>,
    /// Files with the keys of etcd's API, and their folders.
    pub(super) etcd_keys: Vec<(String, DataFile)>,
    /// Files with settings, rules and users, and their folders.
    pub(super) settings: Vec<(String, DataFile)>,
    lacks_metadata: bool,
}

/// Selected part of a data set of the backup, and its place in the cluster.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct RestoreTarget {
    pub(super) source: DataSet,
    pub(crate) target: DataSet,
    rewrite: PrefixRewrite,
    /// Keys of the source that the checksum leaves out, because their records may not add up.
    #[serde(with = "range_set")]
    pub(super) inexact: RangeSet,
}

/// Data file of a plan.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct PlannedFile {
    /// Position of its changes in time. Files of one layer have no key to write in common.
    pub(super) layer: usize,
    /// Position of its target.
    pub(super) target: usize,
    pub(super) folder: String,
    pub(super) entry: DataFile,
    pub(super) window: CommitWindow,
    /// Keys to take from it; never empty.
    #[serde(with = "range_set")]
    pub(super) keys: RangeSet,
}

impl RestorePlan {
    /// Creates the plan from the manifests of the steps of `point`.
    pub(super) fn new(
        request: &RestoreRequest,
        point: RestorePoint,
        mut manifests: Vec<BackupManifest>,
    ) -> Result<Self, BackupError> {
        let rewrite = request.rewrite.clone().unwrap_or_default();
        let range = request.scope.range.intersect(&KeyRange::prefix(rewrite.from.clone()));
        let scope = BackupScope { range, ..request.scope.clone() };
        let mut keyspaces = manifests.last().map(|last| last.keyspaces.clone()).unwrap_or_default();
        let last = manifests.iter().map(|it| &it.summary).find(|it| it.name() == point.backup);
        let raw_timestamp = last.map(|it| Timestamp(it.raw_timestamp.unwrap_or(it.timestamp)));
        let raw_timestamp = select_raw_copies(&mut manifests, point.timestamp).or(raw_timestamp);
        let is_partial = manifests.iter().any(|it| it.scope != BackupScope::default());
        let mut to_keyspace = None;
        if let Some(only) = &scope.keyspace {
            if !keyspaces.contains(only) {
                return Err(BackupError::UnknownKeyspace(only.clone()));
            }
            to_keyspace = request.to_keyspace.clone();
            keyspaces = vec![to_keyspace.clone().unwrap_or_else(|| only.clone())];
        }
        let mut inexact = inexact_ranges(&manifests, point.timestamp);
        let inexact_sets = inexact.iter().flat_map(|(set, keys)| {
            keys.ranges().iter().map(|range| DataSet { range: range.clone(), ..set.clone() })
        });
        let inexact_sets = inexact_sets.filter_map(|set| scope.clip(&set)).collect();
        let mut targets = Vec::<RestoreTarget>::new();
        let mut files = Vec::new();
        for (set, file) in select_files(&point, &manifests) {
            let Some(source) = scope.clip(set) else { continue };
            let keys = file.keys.within(&source.range);
            if keys.is_empty() {
                continue;
            }
            let known = targets.iter().position(|target| target.source == source);
            let target = known.unwrap_or_else(|| {
                let target = RestoreTarget::new(&source, &rewrite, to_keyspace.as_ref());
                let inexact = ranges_in(&mut inexact, set).clone();
                targets.push(RestoreTarget { inexact, ..target });
                targets.len() - 1
            });
            files.push(PlannedFile { target, keys, ..file });
        }
        // Settings, rules and users belong to a whole cluster, and rules and permissions name the
        // original keys.
        let wants_metadata =
            scope.has_metadata() && request.rewrite.is_none() && !request.skips_metadata;
        let with_metadata = if wants_metadata { &manifests[..] } else { &[] };
        let backup = point.backup;
        let timestamp = point.timestamp;
        Ok(Self {
            backup,
            timestamp,
            raw_timestamp,
            is_partial,
            inexact: inexact_sets,
            keyspaces,
            targets,
            files: interleave(files),
            etcd_keys: latest_files(with_metadata, |metadata| &metadata.etcd_keys),
            settings: latest_files(with_metadata, |metadata| &metadata.settings),
            lacks_metadata: wants_metadata
                && manifests.iter().all(|it| it.metadata.settings.is_none()),
        })
    }

    /// Returns the data sets that are written.
    pub(super) fn target_sets(&self) -> Vec<DataSet> {
        self.targets.iter().map(|target| target.target.clone()).collect()
    }

    /// Returns a hash of the files and their order.
    pub(super) fn fingerprint(&self) -> String {
        let checksums: Vec<_> = self.files.iter().map(|file| &file.entry.sha256).collect();
        short_hash(&to_json(&checksums))
    }

    /// Returns for each target the keys at which its regions should begin.
    pub(super) fn split_keys(&self, stores: u64) -> Vec<Vec<Key>> {
        // Later layers have changes to mostly the same keys, and say little about sizes.
        let mut files: Vec<_> = self.files.iter().filter(|file| file.layer == 0).collect();
        files.sort_by_key(|file| file.keys.ranges()[0].start());
        let total: u64 = files.iter().map(|file| file.entry.plain_size).sum();
        let share = total / (stores.max(1) * REGIONS_PER_STORE);
        let region_size = share.clamp(REGION_BYTES_MIN, REGION_BYTES_MAX);
        let mut keys = vec![Vec::new(); self.targets.len()];
        let mut sizes = vec![0; self.targets.len()];
        for PlannedFile { target, entry, keys: taken, .. } in files {
            if sizes[*target] >= region_size {
                keys[*target]
                    .push(Key(self.targets[*target].target_key(taken.ranges()[0].start().clone())));
                sizes[*target] = 0;
            }
            sizes[*target] += entry.plain_size;
        }
        keys
    }

    pub(super) fn report(
        &self,
        is_resumed: bool,
        keys: u64,
        changes: ClusterChanges,
    ) -> RestoreReport {
        let metadata = self.etcd_keys.iter().chain(&self.settings);
        let has_raw = self.targets.iter().any(|it| it.source.kind != DataKind::Txn);
        RestoreReport {
            raw_timestamp: self.raw_timestamp.filter(|_| has_raw),
            is_partial: self.is_partial,
            inexact: self.inexact.clone(),
            metadata: (!self.lacks_metadata).then(|| metadata.map(|(_, file)| file.records).sum()),
            backup: self.backup.clone(),
            timestamp: self.timestamp,
            targets: self.target_sets(),
            files: self.files.len() as u64,
            size: self.files.iter().map(|file| file.entry.size).sum(),
            is_resumed,
            keys,
            changes,
        }
    }
}

/// Returns the files of all steps in their order, without targets. The keys of a changed range come
/// from the last step that has copied it, and from the steps after that.
fn select_files<'a>(
    point: &RestorePoint,
    manifests: &'a [BackupManifest],
) -> Vec<(&'a DataSet, PlannedFile)> {
    let mut selected = Vec::new();
    let mut replaced_later = Vec::new();
    // From the last step back, so that each knows the ranges that a later copy replaces.
    for (step, ((folder, window), manifest)) in point.steps.iter().zip(manifests).enumerate().rev()
    {
        for DataSetFiles { set, files, changed } in manifest.data.iter().rev() {
            // Each backup has all raw keys, so only the last one counts.
            let layer = match set.kind {
                DataKind::Txn => step,
                DataKind::Raw(_) if *folder == point.backup => 0,
                DataKind::Raw(_) if manifest.summary.kind == BackupKind::Log => 0,
                DataKind::Raw(_) => continue,
            };
            let mut select = |files: &[DataFile], layer, window, keys: &RangeSet| {
                for entry in files.iter().rev().cloned() {
                    let folder = folder.clone();
                    let keys = keys.within(&entry.range);
                    let file = PlannedFile { layer, target: 0, folder, entry, window, keys };
                    selected.push((set, file));
                }
            };
            let replaced = ranges_in(&mut replaced_later, set);
            if let Some(changed) = changed {
                let keys = changed.replaced(point.timestamp).without(replaced);
                // The window may begin after the base, at a backup that lacks the change.
                let window = CommitWindow { after: Timestamp(changed.as_of), ..*window };
                select(files, layer, window, &keys);
                select(&changed.files, 0, window, &keys);
                *replaced = replaced.union(&keys);
            }
            select(files, layer, *window, &RangeSet::from_iter([KeyRange::ALL]).without(replaced));
        }
    }
    selected.reverse();
    selected
}

/// Sorts files by layer, and within it so that consecutive ones belong to different regions.
fn interleave(mut files: Vec<PlannedFile>) -> Vec<PlannedFile> {
    files.sort_by_key(|file| file.layer);
    let layers = files.chunk_by(|one, other| one.layer == other.layer);
    // A layer is in key order, so files that are written at once would all go to one leader. It is
    // cut into lanes, which take turns.
    let turns = layers.flat_map(|layer| {
        let lane_length = layer.len().div_ceil(RESTORE_LANES);
        (0..layer.len()).map(move |position| position % lane_length)
    });
    let turns: Vec<usize> = turns.collect();
    let mut files: Vec<_> = files.into_iter().zip(turns).collect();
    files.sort_by_key(|(file, turn)| (file.layer, *turn));
    files.into_iter().map(|(file, _)| file).collect()
}

impl RestoreTarget {
    /// Creates the target of a data set within the prefix `rewrite.from`.
    fn new(source: &DataSet, rewrite: &PrefixRewrite, keyspace: Option<&String>) -> Self {
        let PrefixRewrite { from, to } = rewrite;
        let start = source.range.start();
        let end = source.range.end();
        // An end beyond the prefix is the end of that prefix, and becomes that of the new one.
        let end = if !end.is_empty() && end.starts_with(from) {
            replace_prefix(end.clone(), from, to)
        } else {
            prefix_end(to)
        };
        let range = KeyRange::new(replace_prefix(start.clone(), from, to), end);
        let target = DataSet {
            keyspace: keyspace.or(source.keyspace.as_ref()).cloned(),
            kind: source.kind.clone(),
            range: range.expect("another prefix keeps the order of keys"),
        };
        Self {
            source: source.clone(),
            target,
            rewrite: rewrite.clone(),
            inexact: RangeSet::default(),
        }
    }

    /// Converts a key of the source range to its key in the cluster.
    pub(super) fn target_key(&self, key: Bytes) -> Bytes {
        replace_prefix(key, &self.rewrite.from, &self.rewrite.to)
    }

    /// Converts a key of the target range back.
    pub(super) fn source_key(&self, key: Bytes) -> Bytes {
        replace_prefix(key, &self.rewrite.to, &self.rewrite.from)
    }
}

fn replace_prefix(key: Bytes, from: &[u8], to: &[u8]) -> Bytes {
    match key.strip_prefix(from) {
        Some(rest) if from != to => [to, rest].concat().into(),
        _ => key,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_moves_with_its_prefix() {
        let moved =
            |(start, end): (&'static str, &'static str), from: &'static str, to: &'static str| {
                let range = KeyRange::new(start, end).unwrap();
                let source = DataSet { keyspace: None, kind: DataKind::Txn, range };
                let rewrite = PrefixRewrite { from: from.into(), to: to.into() };
                let range = RestoreTarget::new(&source, &rewrite, None).target.range;
                [range.start(), range.end()].map(|bound| bound.escape_ascii().to_string())
            };
        assert_eq!(moved(("", ""), "", ""), ["", ""]);
        assert_eq!(moved(("b", "d"), "", ""), ["b", "d"]);
        assert_eq!(moved(("", ""), "", "old/"), ["old/", "old0"]);
        assert_eq!(moved(("a/", "a0"), "a/", "b/"), ["b/", "b0"]);
        assert_eq!(moved(("a/3", "a/7"), "a/", "b/"), ["b/3", "b/7"]);
    }
}
