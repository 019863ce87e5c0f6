//! Restore into empty ranges.
//!
//! ```text
//!   plan ─▶ ranges empty? ─▶ save state ─▶ users ─▶ split ─▶ write ─▶ compare ─▶ remove state
//! ```
//!
//! The state is in the cluster from before the first write until after the comparison. It marks the
//! restore as unfinished, and lets the same request continue it. Files may be written again from
//! any position on: each key ends with the last version that any of them has.

mod plan;
mod state;
mod users;
mod write;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use kiva_base::Timestamp;
use kiva_client::rpc::MetadataChange;
use kiva_client::{Client, Key, KeyRange};

use crate::error::BackupError;
use crate::job::BackupJob;
use crate::json_forms::HexRange;
use crate::knobs::IMPORT_BYTES_MIN;
use crate::limits::{RETRY_PAUSE, SCATTER_WAIT_MAX, SPLITS_AT_ONCE, STATE_SAVE_INTERVAL};
use crate::metadata::{ETCD_USERS, USERS, is_rule};
use crate::read::{PairReader, ScanTask};
use crate::record::PairSum;
use crate::scope::DataSet;
use crate::task::{BackupTask, TaskResult};
use plan::RestorePlan;
pub(crate) use plan::{PlannedFile, RestoreTarget};
pub use plan::{PrefixRewrite, RestoreRequest};
pub use state::{RestoreState, unfinished_restore};
use users::KeyspaceIds;

/// Result of a restore or of a dry run.
#[derive(Debug)]
pub struct RestoreReport {
    /// Name of the last backup that is used.
    pub backup: String,
    /// Moment of the transactional keys.
    pub timestamp: Timestamp,
    /// Moment of the raw keys; `None` if none are restored.
    pub raw_timestamp: Option<Timestamp>,
    /// True if the backup has only a selection of the cluster's keys.
    pub is_partial: bool,
    /// Ranges of the backup that an import or a range deletion was changing around that moment.
    /// They are restored as far as they were copied, and not verified.
    pub inexact: Vec<DataSet>,
    /// Number of records for the scheduler; `None` if they are wanted, and were not backed up.
    pub metadata: Option<u64>,
    /// Data sets that are written.
    pub targets: Vec<DataSet>,
    /// Number of data files.
    pub files: u64,
    /// Size of these files in bytes.
    pub size: u64,
    /// True if an unfinished restore is continued.
    pub is_resumed: bool,
    /// Number of keys that the final comparison has found; zero in a dry run.
    pub keys: u64,
    /// Effects besides the keys.
    pub changes: ClusterChanges,
}

/// Effects of a restore on the keyspaces, settings, rules and users of its cluster.
#[derive(Debug)]
pub struct ClusterChanges {
    /// Keyspaces that are created.
    pub keyspaces: Vec<String>,
    /// Changes that are made.
    pub made: Vec<MetadataChange>,
    /// Changes that are left out, because they may lower replication or isolation.
    pub left_out: Vec<MetadataChange>,
}

impl BackupJob<'_> {
    /// Checks that a restore can begin, and returns its extent. Writes nothing.
    pub async fn plan_restore(
        &self,
        request: &RestoreRequest,
    ) -> Result<RestoreReport, BackupError> {
        let (plan, earlier) = self.prepare(request).await?;
        let changes = self.plan_changes(request, &plan).await?;
        Ok(plan.report(earlier.is_some(), 0, changes))
    }

    /// Restores, or continues the unfinished restore of the same request. Errors after the first
    /// write are [`BackupError::Interrupted`].
    pub fn restore<'a>(
        &'a self,
        request: &'a RestoreRequest,
    ) -> LocalBoxFuture<'a, Result<RestoreReport, BackupError>> {
        Box::pin(async move {
            let (plan, earlier) = self.prepare(request).await?;
            let is_resumed = earlier.is_some();
            let changes = self.plan_changes(request, &plan).await?;
            // A database on top stores timestamps in its values, and expects later ones to be
            // larger.
            if self.timestamp().await? <= plan.timestamp {
                let scheduler = self.client().scheduler();
                self.retry(|| scheduler.advance_timestamp(plan.timestamp)).await?;
            }
            let fresh = RestoreState::new(request, &plan, self.location);
            // The count of finished files is valid only for the same files in the same order.
            // Otherwise all are written again.
            let mut state = earlier.filter(|earlier| earlier.plan == fresh.plan).unwrap_or(fresh);
            // Before the first write, or a crash would leave keys that nothing marks as incomplete,
            // and that keep a second attempt out.
            self.save_state(Some(&state)).await?;
            match self.execute(&plan, &changes, &mut state).await {
                Ok(keys) => Ok(plan.report(is_resumed, keys, changes)),
                Err(error) => Err(BackupError::Interrupted(Box::new(error))),
            }
        })
    }

    /// Returns the plan, and the state if it continues an unfinished restore.
    async fn prepare(
        &self,
        request: &RestoreRequest,
    ) -> Result<(RestorePlan, Option<RestoreState>), BackupError> {
        let earlier = self.retry(|| unfinished_restore(self.client())).await?;
        let (name, at) = match &earlier {
            None => (request.backup.as_deref(), request.at),
            // The latest moment of the location may be another one by now.
            Some(state) if state.request == request.fingerprint() => {
                (Some(state.backup.as_str()), Some(Timestamp(state.timestamp)))
            }
            Some(state) => return Err(BackupError::Unfinished(state.to_string())),
        };
        let (point, manifests) = self.location.load_steps(name, at).await?;
        let manifests = manifests.into_iter().collect::<Result<Vec<_>, _>>()?;
        let mut versions = manifests.iter().map(|manifest| manifest.summary.api_version);
        if let Some(backup) = versions.find(|&version| version != self.api_version) {
            return Err(BackupError::OtherApiVersion { backup, cluster: self.api_version });
        }
        let plan = RestorePlan::new(request, point, manifests)?;
        // A restore that continues finds its own keys.
        if earlier.is_none() {
            self.check_empty(&plan).await?;
        }
        Ok((plan, earlier))
    }

    async fn plan_changes(
        &self,
        request: &RestoreRequest,
        plan: &RestorePlan,
    ) -> Result<ClusterChanges, BackupError> {
        let existing = self.keyspaces().await?;
        let keyspaces =
            Vec::from_iter(plan.keyspaces.iter().filter(|it| !existing.contains(it)).cloned());
        let restored = [existing, keyspaces.clone()].concat();
        let ids = KeyspaceIds { saved: &plan.keyspaces, restored };
        let mut changes = self.plan_settings(&plan.settings).await?;
        // It may refuse, and nothing is written yet.
        self.saved_users(plan, &ids).await?;
        let have_moved = !ids.restored.starts_with(ids.saved);
        for change in changes.iter_mut().filter(|change| have_moved && is_rule(&change.key)) {
            change.risk = Some("keyspaces have other ids here, and it may name their keys".into());
        }
        let is_allowed = |it: &MetadataChange| it.risk.is_none() || request.allows_weaker_placement;
        let (made, left_out) = changes.into_iter().partition(is_allowed);
        Ok(ClusterChanges { keyspaces, made, left_out })
    }

    /// Returns the record of the backup's users, with their grants on these keyspaces.
    async fn saved_users(
        &self,
        plan: &RestorePlan,
        ids: &KeyspaceIds<'_>,
    ) -> Result<Option<Bytes>, BackupError> {
        let record = self.read_metadata(&plan.settings, USERS).await?;
        record.map(|record| ids.move_grants(record)).transpose()
    }

    /// Imports the users, and returns when all nodes enforce them.
    async fn restore_users(&self, plan: &RestorePlan) -> Result<(), BackupError> {
        let ids = KeyspaceIds { saved: &plan.keyspaces, restored: self.keyspaces().await? };
        if let Some(record) = self.saved_users(plan, &ids).await? {
            self.import_metadata(&[(USERS.into(), record)]).await?;
        }
        if let Some(record) = self.read_metadata(&plan.settings, ETCD_USERS).await? {
            self.import_metadata(&[(format!("early-{ETCD_USERS}").into(), record)]).await?;
        }
        Ok(())
    }

    async fn check_empty(&self, plan: &RestorePlan) -> Result<(), BackupError> {
        let mut sets = plan.target_sets();
        let keyspaces = self.keyspaces().await?;
        sets.retain(|set| set.keyspace.as_ref().is_none_or(|name| keyspaces.contains(name)));
        let tasks = self.scan_tasks(&sets, |_| usize::MAX).await?;
        let now = self.timestamp().await?;
        self.progress.begin("checking", tasks.len() as u64);
        let checks = stream::iter(&tasks).map(async |task| {
            let set = &sets[task.set];
            let mut reader = PairReader::new(self, task, &set.kind, now);
            while let Some(page) = reader.next().await? {
                if let Some(first) = page.into_iter().next() {
                    return Err(BackupError::NotEmpty {
                        data: set.to_string(),
                        key: Key(first.key),
                    });
                }
            }
            self.progress.advance(1, 0);
            Ok(())
        });
        checks.buffered(self.tasks_at_once()).try_collect().await
    }

    /// Writes and compares. Returns the number of keys.
    async fn execute(
        &self,
        plan: &RestorePlan,
        changes: &ClusterChanges,
        state: &mut RestoreState,
    ) -> Result<u64, BackupError> {
        self.create_keyspaces(&changes.keyspaces).await?;
        self.restore_users(plan).await?;
        if state.files_done == 0 {
            self.prepare_regions(plan).await?;
        }
        self.write_files(plan, state).await?;
        let pairs = state.sums.iter().map(|sum| sum.pairs.max(0).unsigned_abs());
        self.progress.begin("verifying", pairs.sum());
        let now = self.timestamp().await?;
        let (found, keys) = self.with_versions(now, self.sum_targets(plan, now)).await?;
        let differs = |&target: &usize| state.sums.get(target) != found.get(target);
        if let Some(target) = (0..found.len()).find(differs) {
            // The next attempt writes all files again, instead of repeating only the comparison.
            state.restart();
            self.save_state(Some(state)).await?;
            return Err(BackupError::Mismatch(plan.targets[target].target.to_string()));
        }
        // The settings come last: they have etcd's users again, if those would refuse the sender.
        self.restore_metadata(&plan.etcd_keys, &[]).await?;
        self.restore_metadata(&plan.settings, &changes.left_out).await?;
        self.save_state(None).await?;
        Ok(keys)
    }

    async fn create_keyspaces(&self, names: &[String]) -> Result<(), BackupError> {
        let scheduler = self.client().scheduler();
        for name in names {
            let added = self.retry(|| scheduler.add_keyspace(name)).await;
            // A repetition after a lost answer is refused.
            if added.is_err() && !self.keyspaces().await?.contains(name) {
                return added.map(drop);
            }
        }
        Ok(())
    }

    /// Splits and scatters the empty regions, so that all stores take writes from the start.
    async fn prepare_regions(&self, plan: &RestorePlan) -> Result<(), BackupError> {
        let scheduler = self.client().scheduler();
        let stores = self.retry(|| scheduler.stores()).await?.len();
        let split_keys = plan.split_keys(stores as u64);
        self.progress.begin("splitting", split_keys.iter().map(|keys| keys.len() as u64).sum());
        let mut moving = Vec::new();
        for (target, keys) in plan.targets.iter().zip(&split_keys) {
            let scheduler = self.client_for(&target.target).await?.scheduler();
            for keys in keys.chunks(SPLITS_AT_ONCE) {
                let regions =
                    self.retry(|| scheduler.split(keys, target.target.kind.mode())).await?;
                if !regions.is_empty() {
                    self.retry(|| scheduler.scatter(&regions)).await?;
                }
                moving.extend(regions);
                self.progress.advance(keys.len() as u64, 0);
            }
        }
        moving.sort();
        let deadline = self.clock().now() + SCATTER_WAIT_MAX;
        // Moving a region is cheap only while it is empty. But that is for speed alone, so the wait
        // has a limit.
        while self.clock().now() < deadline {
            let operators = self.retry(|| scheduler.operators(false)).await?;
            if operators.iter().all(|operator| moving.binary_search(&operator.region).is_err()) {
                break;
            }
            self.clock().sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }

    /// Writes the files after those that `state` has as done: layer by layer, in parallel within.
    async fn write_files(
        &self,
        plan: &RestorePlan,
        state: &mut RestoreState,
    ) -> Result<(), BackupError> {
        let mut clients = Vec::new();
        for target in &plan.targets {
            clients.push(self.client_for(&target.target).await?);
        }
        let rest = plan.files.get(state.files_done..).unwrap_or_default();
        self.progress.begin("restoring", rest.iter().map(|file| file.entry.plain_size).sum());
        let size: u64 = plan.files.iter().map(|file| file.entry.plain_size).sum();
        let is_dispatched = IMPORT_BYTES_MIN.is_reached(size) || self.requires_stores();
        let mut saved = self.clock().now();
        // A layer begins when the one before is complete, or an older value could overwrite a newer
        // one.
        for layer in rest.chunk_by(|one, other| one.layer == other.layer) {
            let writes = stream::iter(layer).map(async |file| {
                let target = &plan.targets[file.target];
                let client = &clients[file.target];
                if is_dispatched && let Some(sum) = self.dispatch_file(file, target, client).await?
                {
                    return Ok((file.target, sum));
                }
                let _slot = self.slots.acquire().await;
                Ok::<_, BackupError>((
                    file.target,
                    self.write_file(file, target, client, None).await?,
                ))
            });
            // Results come in order, because the state has only a count of the finished files.
            let mut writes = writes.buffered(self.tasks_at_once());
            while let Some((target, sum)) = writes.try_next().await? {
                state.add_file(target, sum);
                if self.clock().now().since(saved) >= STATE_SAVE_INTERVAL {
                    self.save_state(Some(state)).await?;
                    saved = self.clock().now();
                }
            }
        }
        self.save_state(Some(state)).await
    }

    /// Reads the targets back. Returns their checksums, and the number of all keys.
    async fn sum_targets(
        &self,
        plan: &RestorePlan,
        ts: Timestamp,
    ) -> Result<(Vec<PairSum>, u64), BackupError> {
        let tasks = self.scan_tasks(&plan.target_sets(), |_| usize::MAX).await?;
        let scans = stream::iter(&tasks).map(async |task| {
            let target = &plan.targets[task.set];
            let range = HexRange(task.range.clone());
            let order = BackupTask::Sum { target: target.clone(), range, ts };
            let (sum, keys) = match self.dispatch(&task.client, task.range.start(), &order).await? {
                Some(TaskResult { sum, keys, .. }) => (sum, keys),
                None => {
                    let _slot = self.slots.acquire().await;
                    self.sum_range(&task.client, target, &task.range, ts).await?
                }
            };
            Ok::<_, BackupError>((task.set, sum, keys))
        });
        let mut scans = scans.buffer_unordered(self.tasks_at_once());
        let mut sums = vec![PairSum::default(); plan.targets.len()];
        let mut all_keys = 0;
        while let Some((target, sum, keys)) = scans.try_next().await? {
            sums[target] += sum;
            all_keys += keys;
        }
        Ok((sums, all_keys))
    }

    /// Does the same for one range of a target.
    pub(crate) async fn sum_range(
        &self,
        client: &Client,
        target: &RestoreTarget,
        range: &KeyRange,
        ts: Timestamp,
    ) -> Result<(PairSum, u64), BackupError> {
        let task = ScanTask { set: 0, client: client.clone(), range: range.clone() };
        let mut reader = PairReader::new(self, &task, &target.target.kind, ts);
        let mut sum = PairSum::default();
        let mut keys = 0;
        while let Some(page) = reader.next().await? {
            keys += page.len() as u64;
            let counted = page.iter().filter(|it| it.expires_at_s.is_none()).count();
            self.progress.advance(counted as u64, 0);
            for mut record in page {
                record.key = target.source_key(record.key);
                if !target.inexact.contains(&record.key) {
                    sum.add_record(&record);
                }
            }
        }
        Ok((sum, keys))
    }
}
