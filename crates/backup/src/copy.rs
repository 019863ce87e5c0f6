//! Copies of pairs and changes into the data files of a backup or a log segment.

mod part;

use std::pin::pin;

use futures_util::future::select;
use futures_util::{StreamExt, TryStreamExt, stream};
use kiva_base::{Clock, Timestamp};
use kiva_client::RawSnapshot;
use kiva_client::rpc::RegionOrder;

use crate::checkpoint::CopiedFiles;
use crate::error::BackupError;
use crate::job::BackupJob;
use crate::journal_gap::check_complete;
use crate::limits::SNAPSHOT_RENEW_INTERVAL;
use crate::manifest::{BackupKind, BackupManifest, BackupSummary, FORMAT};
use crate::read::ScanTask;
use crate::record::CommitWindow;
use crate::scope::{BackupScope, DataKind, DataSet};
use crate::task::{BackupTask, TaskResult};
pub(crate) use part::CopyPart;
use part::CopySource;

/// Description of the files to write.
pub(crate) struct CopyOrder<'a> {
    pub(crate) kind: BackupKind,
    pub(crate) scope: &'a BackupScope,
    /// Interval that the manifest covers.
    pub(crate) window: CommitWindow,
    /// Timestamp in that interval up to which there is known to be no change.
    pub(crate) unchanged_until: Timestamp,
    /// Source of the raw keys, which the copy releases; `None` to read them as they are.
    pub(crate) raw: Option<RawSnapshot>,
    /// Checkpoint to resume from.
    pub(crate) checkpoint: Option<BackupManifest>,
}

impl BackupJob<'_> {
    /// Writes the data files, and returns their manifest without writing it. The caller keeps the
    /// versions from being collected.
    pub(crate) async fn copy(&self, order: &CopyOrder<'_>) -> Result<BackupManifest, BackupError> {
        let (keyspaces, sets) = self.data_sets(order).await?;
        let window = CommitWindow { after: order.unchanged_until, ..order.window };
        let mut journals = vec![None; sets.len()];
        if order.kind != BackupKind::Full {
            for (journal, set) in journals.iter_mut().zip(&sets) {
                *journal = self.range_changes(set, window).await?;
                check_complete(journal.as_deref().unwrap_or_default(), window.after)?;
            }
        }
        let start = order.checkpoint.clone().unwrap_or_else(|| {
            let summary = self.empty_summary(order);
            let scope = order.scope.clone();
            BackupManifest {
                summary,
                scope,
                keyspaces,
                data: Vec::new(),
                metadata: Default::default(),
            }
        });
        let folder = start.summary.name();
        let has_journal = journals.iter().any(Option::is_some);
        let copied = self.copy_sets(order, start, &sets, has_journal).await?;
        for (position, (set, ended)) in sets.iter().zip(journals).enumerate() {
            let changed = self.copy_changed_ranges(&folder, set, window, ended.unwrap_or_default());
            let changed = changed.await?;
            // A copy that has waited for a region without a majority has read the recovered one.
            if let Some(changed) = changed.as_ref().filter(|_| order.kind != BackupKind::Full) {
                check_complete(&changed.running, window.after)?;
            }
            copied.set_changed(position, changed);
        }
        Ok(copied.manifest())
    }

    /// Returns the keyspaces and the data sets to copy.
    async fn data_sets(
        &self,
        order: &CopyOrder<'_>,
    ) -> Result<(Vec<String>, Vec<DataSet>), BackupError> {
        // Asked after the timestamp, so that no keyspace with an older commit is missing.
        let mut keyspaces = self.keyspaces().await?;
        if let Some(only) = &order.scope.keyspace {
            keyspaces.retain(|keyspace| keyspace == only);
            if keyspaces.is_empty() {
                return Err(BackupError::UnknownKeyspace(only.clone()));
            }
        }
        let mut sets = order.scope.data_sets(self.api_version, &keyspaces);
        sets.retain(|set| set.kind == DataKind::Txn || order.kind != BackupKind::Log);
        Ok((keyspaces, sets))
    }

    /// Copies the pairs or changes that `start` lacks.
    async fn copy_sets(
        &self,
        order: &CopyOrder<'_>,
        start: BackupManifest,
        sets: &[DataSet],
        has_journal: bool,
    ) -> Result<CopiedFiles, BackupError> {
        let has_changes =
            |set: &DataSet| set.kind == DataKind::Txn && order.kind != BackupKind::Full;
        // Changes are few: a file for each region would be tiny.
        let parts_max =
            |set: &DataSet| if has_changes(set) { self.tasks_at_once() } else { usize::MAX };
        let folder = start.summary.name();
        let is_raw_done = order.raw.is_none() && start.summary.raw_timestamp.is_some();
        self.progress.begin_transfer("copying", self.bytes_left(&start).await);
        let copied = CopiedFiles::new(start, sets);
        let mut tasks = Vec::new();
        for ScanTask { set, client, range } in self.scan_tasks(sets, parts_max).await? {
            if sets[set].kind == DataKind::Txn || !is_raw_done {
                let task = |range| ScanTask { set, client: client.clone(), range };
                tasks.extend(copied.missing(set, &range).into_iter().map(task));
            }
        }
        // Log segments are small, and a key may have several records there.
        let is_dispatched = self.dispatcher.is_some() && order.kind != BackupKind::Log;
        let probe =
            if is_dispatched { Some(self.location.put_probe(&folder).await?) } else { None };
        let copy_task = async |task: &ScanTask| {
            let set = DataSet { range: task.range.clone(), ..sets[task.set].clone() };
            let until = order.window.until;
            let source = match &order.raw {
                _ if has_changes(&set) => {
                    let window = CommitWindow { after: order.unchanged_until, until };
                    CopySource::Changes { window, kind: order.kind, has_journal }
                }
                Some(raw) if set.kind != DataKind::Txn => {
                    CopySource::of_snapshot(&raw.for_client(&task.client), &set.range)
                }
                _ => CopySource::Pairs(until),
            };
            let part = CopyPart { set, folder: folder.clone(), source };
            self.copy_part(task, part, probe.as_deref(), &copied).await
        };
        let copy_tasks = |is_raw: bool| {
            let chosen =
                tasks.iter().filter(move |it| is_raw != (sets[it.set].kind == DataKind::Txn));
            stream::iter(chosen)
                .map(&copy_task)
                .buffer_unordered(self.tasks_at_once())
                .try_collect::<()>()
        };
        if order.raw.is_none() {
            copied.begin_checkpoints(self.clock().now());
        }
        // Raw keys come first, because their snapshot takes space and does not survive a restart.
        let mut done = with_snapshot(self.clock(), order.raw.as_ref(), copy_tasks(true)).await;
        if done.is_ok() {
            copied.begin_checkpoints(self.clock().now());
            done = copy_tasks(false).await;
        }
        if is_dispatched {
            self.location.remove_probe(&folder).await;
        }
        done.map(|()| copied)
    }

    /// Copies a part file by file: on the stores if there is a probe for them, and they can.
    async fn copy_part(
        &self,
        task: &ScanTask,
        mut part: CopyPart,
        probe: Option<&str>,
        copied: &CopiedFiles,
    ) -> Result<(), BackupError> {
        while let Some(probe) = probe {
            let order = BackupTask::Copy { part: part.clone(), probe: probe.to_owned() };
            let result = self.dispatch(&task.client, part.set.range.start(), &order).await?;
            let Some(TaskResult { files, has_more, .. }) = result else { break };
            let last = files.last().filter(|_| has_more);
            let rest = last.and_then(|last| part.set.range.split_at(last.range.end()));
            copied.add(self, task.set, files).await?;
            let Some((_, rest)) = rest else { return Ok(()) };
            part.set.range = rest;
        }
        let _slot = self.slots.acquire().await;
        let mut copy = self.begin_copy(&task.client, &part).await?;
        loop {
            let (files, has_more) = copy.next().await?;
            copied.add(self, task.set, files).await?;
            if !has_more {
                return Ok(());
            }
        }
    }

    /// Estimates the bytes to copy from the sizes of the regions, if all their keys are copied.
    async fn bytes_left(&self, start: &BackupManifest) -> Option<u64> {
        if start.summary.kind != BackupKind::Full || start.summary.is_partial {
            return None;
        }
        let scheduler = self.client().scheduler();
        let regions = scheduler.list_regions(RegionOrder::Key, None, usize::MAX).await.ok()?;
        // The list ends early in a very large cluster.
        regions.last().filter(|last| last.info.region.range.end().is_empty())?;
        let copied = start.data.iter().flat_map(|data| &data.files).map(|file| file.plain_size);
        regions.iter().map(|region| region.size_bytes).sum::<u64>().checked_sub(copied.sum())
    }

    fn empty_summary(&self, order: &CopyOrder<'_>) -> BackupSummary {
        BackupSummary {
            format: FORMAT,
            kind: order.kind,
            series: self.series(order.scope),
            is_partial: *order.scope != BackupScope::default(),
            is_journaled: false,
            cluster_id: self.cluster_id,
            api_version: self.api_version,
            kiva_version: env!("CARGO_PKG_VERSION").to_owned(),
            after: order.window.after.0,
            timestamp: order.window.until.0,
            has_unversioned_keys: false,
            raw_timestamp: order.raw.as_ref().map(|raw| raw.timestamp().0),
            records: 0,
            size: 0,
            key_id: self.location.key().map(|key| key.id()),
        }
    }
}

/// Renews a snapshot while `work` runs, and then releases it.
pub(crate) async fn with_snapshot<T>(
    clock: &dyn Clock,
    snapshot: Option<&RawSnapshot>,
    work: impl Future<Output = Result<T, BackupError>>,
) -> Result<T, BackupError> {
    let Some(snapshot) = snapshot else { return work.await };
    let renewals = async {
        loop {
            clock.sleep(SNAPSHOT_RENEW_INTERVAL).await;
            // Only a scan fails for a lost part: that of this store may be copied already.
            let _ = snapshot.renew().await;
        }
    };
    let (result, _) = select(pin!(work), pin!(renewals)).await.factor_first();
    snapshot.release().await;
    result
}
