//! Backups and their log, which are killed at random, and restores of random moments.
//!
//! A restore goes to a new prefix, and its pairs count as reads at its moment. After a gap of the
//! range journal the client takes the full backup that is demanded.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::ops::Range;

use kiva_backup::{
    BackupBase, BackupError, BackupJob, BackupLocation, BackupProgress, BackupRequest, BackupScope,
    DataSet, LogBackup, PrefixRewrite, RestoreRequest, ScopeKinds, StoreWorkers, TransferLimits,
};
use kiva_base::clock::with_timeout;
use kiva_base::{Key, KeyRange, RangeSet, Timestamp};

use super::SwarmFeature::{Backups, JournalLosses};
use super::{HOLD, PREFIX, SwarmClient};
use crate::check::Value;
use crate::check::commit_log::{Event, Version};
use crate::check::log_replay::{ObservedTxn, Step};
use crate::workload::tenants::KEYSPACES;

/// Most restores during the faults, and their number afterwards. Each adds regions.
const RESTORES: usize = 2;

/// State that the clients of backups and restores share.
#[derive(Default)]
pub(super) struct BackupState {
    /// True if the stores can reach the location; decided by the first job.
    is_mounted: Option<bool>,
    /// Timestamps to restore, each with the time of its request.
    moments: BTreeMap<Timestamp, Range<Event>>,
    /// Latest backup to which the log has skipped.
    skipped_to: Timestamp,
    restores: usize,
    /// Number of restores that were compared as a whole.
    pub(super) exact: u64,
    /// Number of times that a full backup was demanded.
    pub(super) gaps: u64,
}

/// Progress that nobody watches.
pub(crate) struct NoProgress;

impl BackupProgress for NoProgress {
    fn begin(&self, _: &'static str, _: u64) {}
    fn begin_transfer(&self, _: &'static str, _: Option<u64>) {}
    fn note(&self, _: &str) {}
    fn advance(&self, _: u64, _: u64) {}
    fn retry(&self, _: &BackupError) {}
}

fn cause(error: &BackupError) -> &BackupError {
    if let BackupError::Interrupted(cause) = error { cause } else { error }
}

/// Creates a backup, unless a restore is running or this millisecond has one.
async fn create(job: &BackupJob<'_>, base: BackupBase) -> Result<(), BackupError> {
    let request =
        BackupRequest { base, at: None, hold: HOLD, skips_raw_snapshot: true, resumes: false };
    match job.create(&request).await {
        Err(BackupError::Unfinished(_) | BackupError::Exists(_)) => Ok(()),
        created => created.map(drop),
    }
}

async fn create_full(job: &BackupJob<'_>) -> Result<(), BackupError> {
    let scope =
        BackupScope { kinds: ScopeKinds::Txn, keyspace: None, range: KeyRange::prefix(PREFIX) };
    create(job, BackupBase::Full(scope)).await
}

impl SwarmClient {
    pub(super) async fn run_backups(&mut self) {
        while self.has(Backups) {
            match self.back_up().await {
                Ok(()) => return,
                Err(error) => self.on_backup_error(&error).await,
            }
        }
    }

    pub(super) async fn run_restores(&mut self) {
        while self.has(Backups) && !self.shared.is_stopped() {
            self.pause(200).await;
            self.take_moment().await;
            let is_due =
                self.client.rng.index(20) == 0 && self.shared.lock().backups.restores < RESTORES;
            if is_due && let Err(error) = self.restore_any().await {
                self.on_backup_error(&error).await;
            }
        }
    }

    /// Completes a full backup in a location of its own, while a node is away or a link is cut.
    pub(super) async fn probe_backup(&mut self) {
        while self.has(Backups) {
            let location = BackupLocation::in_memory();
            // Another series, because all locations in memory share the names of their barriers.
            let range = KeyRange::prefix(&PREFIX[..PREFIX.len() - 1]);
            let base =
                BackupBase::Full(BackupScope { kinds: ScopeKinds::Txn, keyspace: None, range });
            match async { create(&self.job(&location).await?, base).await }.await {
                Ok(()) => return,
                Err(error) => self.on_backup_error(&error).await,
            }
        }
    }

    /// Checks that the log has everything, once the last change has ended.
    pub(super) async fn restore_at_last(&mut self) -> Result<(), BackupError> {
        let location = self.shared.backup_location.clone();
        let job = self.job(&location).await?;
        let mut log = job.start_log(HOLD, HOLD, None).await?;
        loop {
            self.pause(2_000).await;
            let Some(at) = self.take_moment().await else { continue };
            let changes = self.cluster.range_changes(&KeyRange::ALL, at).await?;
            if changes.is_some_and(|it| it.is_empty()) && self.advance(&job, &mut log).await? {
                assert!(self.restore(at).await?.is_empty(), "a quiet moment is inexact");
                break;
            }
        }
        for _ in 0..RESTORES {
            self.restore_any().await?;
        }
        Ok(())
    }

    /// Fails the run, unless the cluster was unavailable.
    async fn on_backup_error(&mut self, error: &BackupError) {
        if !matches!(cause(error), BackupError::Unavailable(_)) {
            self.shared.fail(format!("a backup or restore fails: {error}"));
        }
        self.pause(500).await;
    }

    /// A restore also reads its target, for which the simulator's versions may live too briefly.
    async fn on_restore_error(&mut self, error: &BackupError) {
        if !matches!(cause(error), BackupError::Collected(_)) {
            self.on_backup_error(error).await;
        }
    }

    /// Returns a job. Most run on the stores, or try to.
    async fn job<'a>(
        &mut self,
        location: &'a BackupLocation,
    ) -> Result<BackupJob<'a>, BackupError> {
        let rng = &mut self.client.rng;
        let concurrency = NonZeroUsize::MIN.saturating_add(1);
        let limits = TransferLimits { concurrency, bytes_per_s: None };
        let is_mounted = *self.shared.lock().backups.is_mounted.get_or_insert(rng.index(4) > 0);
        if is_mounted {
            self.client.kv.mount(location.clone());
        }
        let job = BackupJob::new(self.cluster.clone(), location, limits, &NoProgress).await?;
        let are_required = is_mounted && rng.index(2) == 0;
        let terms = StoreWorkers { are_required, have_tls: true, have_own_rate: false };
        if rng.index(3) == 0 { Ok(job) } else { job.on_stores(terms).await }
    }

    async fn back_up(&mut self) -> Result<(), BackupError> {
        let location = self.shared.backup_location.clone();
        let job = self.job(&location).await?;
        create_full(&job).await?;
        while !self.shared.is_stopped() {
            let mut log = job.start_log(HOLD, HOLD, None).await?;
            let clock = self.client.clock.clone();
            let lifetime = self.draw_time(6_000);
            let run = async {
                while !self.shared.is_stopped() {
                    self.advance(&job, &mut log).await?;
                    self.pause(300).await;
                    match self.client.rng.index(20) {
                        0 => create_full(&job).await?,
                        1 | 2 => self.create_incremental(&job).await?,
                        _ => {}
                    }
                }
                Ok::<_, BackupError>(())
            };
            with_timeout(&*clock, lifetime, run).await.transpose()?;
        }
        Ok(())
    }

    /// Creates an incremental backup, unless a full one is demanded.
    async fn create_incremental(&self, job: &BackupJob<'_>) -> Result<(), BackupError> {
        match create(job, BackupBase::Latest).await {
            Err(BackupError::JournalGap(_)) => {
                self.on_gap();
                create_full(job).await
            }
            created => created,
        }
    }

    /// Writes a segment. Returns false if the log was refused, and continues at a full backup.
    async fn advance(
        &self,
        job: &BackupJob<'_>,
        log: &mut LogBackup<'_>,
    ) -> Result<bool, BackupError> {
        // A log that is killed between a skip and its next segment starts again before the skip,
        // where its barrier no longer is.
        let has_lost_skip = log.checkpoint() < self.shared.lock().backups.skipped_to;
        match log.advance().await {
            Err(BackupError::JournalGap(_)) => self.on_gap(),
            Err(BackupError::Collected(_)) if has_lost_skip => {}
            advanced => return advanced.map(|_| true),
        }
        if log.skip_to_backup().await? {
            self.shared.lock().backups.skipped_to = log.checkpoint();
        } else {
            create_full(job).await?;
        }
        Ok(false)
    }

    fn on_gap(&self) {
        assert!(self.has(JournalLosses), "a full backup is demanded needlessly");
        self.shared.lock().backups.gaps += 1;
    }

    async fn take_moment(&self) -> Option<Timestamp> {
        let begin = self.shared.log.event();
        let at = self.cluster.timestamp().await.ok()?;
        self.shared.lock().backups.moments.insert(at, begin..self.shared.log.event());
        Some(at)
    }

    /// Restores a moment that the log covers, if there is one.
    async fn restore_any(&mut self) -> Result<(), BackupError> {
        let catalog = self.shared.backup_location.catalog().await?;
        let Some(span) = catalog.log_spans().pop() else { return Ok(()) };
        let mut moments = Vec::from_iter(self.shared.lock().backups.moments.keys().copied());
        moments.retain(|at| (span.first..=span.last).contains(at));
        let Some(&at) = self.client.rng.choose(&moments) else { return Ok(()) };
        self.restore(at).await.map(drop)
    }

    /// Restores a moment, with interruptions. Returns the keys that are inexact.
    async fn restore(&mut self, at: Timestamp) -> Result<RangeSet, BackupError> {
        self.shared.lock().backups.restores += 1;
        let prefix = format!("restore{}/", self.shared.lock().backups.restores);
        let rewrite = Some(PrefixRewrite { from: Value::new(), to: prefix.clone().into() });
        let request = RestoreRequest { at: Some(at), rewrite, ..Default::default() };
        let location = self.shared.backup_location.clone();
        let job = self.job(&location).await?;
        let lifetime = self.draw_time(500);
        let planned = loop {
            match job.plan_restore(&request).await {
                Ok(planned) => break planned,
                Err(error) => self.on_restore_error(&error).await,
            }
        };
        let mut result = with_timeout(&*self.client.clock, lifetime, job.restore(&request)).await;
        let report = loop {
            match result {
                Some(Ok(report)) => break report,
                // It was killed after its last step.
                Some(Err(BackupError::NotEmpty { .. })) => break planned,
                Some(Err(error)) => self.on_restore_error(&error).await,
                None => {}
            }
            result = Some(job.restore(&request).await);
        };
        // The range deletions of tenants say nothing about this workload's keys.
        let is_own =
            |set: &DataSet| set.keyspace.as_deref().is_none_or(|it| !KEYSPACES.contains(&it));
        let inexact = report.inexact.into_iter().filter(is_own).map(|set| set.range).collect();
        self.record_restore(at, &self.read_restored(&prefix).await, &inexact);
        Ok(inexact)
    }

    async fn read_restored(&self, prefix: &str) -> BTreeMap<Key, Value> {
        let range = KeyRange::prefix(prefix.to_owned());
        loop {
            if let Ok(ts) = self.cluster.timestamp().await
                && let Ok(pairs) = self.cluster.snapshot(ts).scan(range.clone(), usize::MAX).await
            {
                let original = |key: Key| Key(key.0.slice(prefix.len()..));
                return pairs.into_iter().map(|it| (original(it.key), it.value)).collect();
            }
        }
    }

    fn record_restore(&self, at: Timestamp, found: &BTreeMap<Key, Value>, inexact: &RangeSet) {
        let Range { start: begin, end } = self.shared.lock().backups.moments[&at];
        let now = self.shared.log.event();
        let mut read = ObservedTxn { start_ts: at, begin, ..Default::default() };
        for (key, log) in self.shared.log.keys() {
            if !inexact.contains(key.as_bytes()) {
                // A backup may have an import that was applied after the moment, and lies below it.
                let is_late =
                    |it: &Version| it.is_import() && it.commit_ts <= at && it.applied > end;
                let end = if log.versions.iter().any(is_late) { now } else { end };
                self.shared.note([Backups], [&key]);
                read.steps.push((key.clone(), Step::Read(found.get(&key).cloned()), end));
            }
        }
        let mut state = self.shared.lock();
        state.backups.exact += u64::from(inexact.is_empty());
        state.observed.txns.push(read);
    }
}
