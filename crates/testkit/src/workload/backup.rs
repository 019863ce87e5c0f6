//! Backups, their log and a change feed, under transactions, bulk imports and range deletions.
//!
//! One client changes the keys, and reads all of them after each change: that is the model. Another
//! takes backups and runs the log, and is killed at random. A third restores random moments under
//! new prefixes. The fourth keeps a copy through a feed.
//!
//! After a gap of the range journal the second one takes the full backup that is demanded.

use std::collections::BTreeMap;
use std::error::Error;
use std::num::NonZeroUsize;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kiva_backup::{
    BackupBase, BackupError, BackupJob, BackupLocation, BackupProgress, BackupRequest, BackupScope,
    DataSet, LogBackup, PrefixRewrite, RestoreRequest, ScopeKinds, StoreWorkers, TransferLimits,
};
use kiva_base::clock::with_timeout;
use kiva_base::{IgnorePoison, Key, KeyRange, RangeSet, Timestamp};
use kiva_client::{Client, FeedError, FeedEvent};

use super::tenants::KEYSPACES;
use super::{ClientTask, OpError, Workload, WorkloadClient};
use crate::check::Value;
use crate::sim::Probability;

const PREFIX: &str = "data/";
const KEYS: u64 = 24;
/// TTL of GC barriers. Simulated ones do not expire.
const HOLD: Duration = Duration::from_secs(1);
/// Most restores during the faults, and their number afterwards. Each adds regions.
const RESTORES: usize = 4;

/// Change that bypasses transactions.
#[derive(Clone, Debug)]
pub enum BulkRequest {
    /// Import of sorted keys at a timestamp, with one value.
    Import(Timestamp, Vec<Key>, Value),
    /// Deletion of keys with their history.
    Delete(Range<Key>),
}

type Pairs = BTreeMap<Key, Value>;

/// Workload of backups and restores.
#[derive(Clone)]
pub struct BackupWorkload {
    location: BackupLocation,
    state: Arc<Mutex<BackupModel>>,
}

#[derive(Default)]
struct BackupModel {
    is_stopped: bool,
    /// True if the stores can reach the location; decided by the first job.
    is_mounted: Option<bool>,
    /// All pairs, as they were read at a timestamp.
    moments: BTreeMap<Timestamp, Pairs>,
    /// Imported keys, with the moments that were read without them and may be restored with them.
    imports: Vec<(KeyRange, Range<Timestamp>)>,
    /// Copy of the feed, with its last resolved timestamp.
    fed: (Pairs, Option<Timestamp>),
    restores: usize,
    /// Number of restores that were compared as a whole.
    exact: u64,
    resets: u64,
    /// Number of times that a full backup was demanded.
    gaps: u64,
    /// Latest backup to which the log has skipped.
    skipped_to: Timestamp,
    violation: Option<String>,
}

impl Default for BackupWorkload {
    fn default() -> Self {
        Self { location: BackupLocation::in_memory(), state: Arc::default() }
    }
}

impl BackupProgress for BackupWorkload {
    fn begin(&self, _: &'static str, _: u64) {}
    fn begin_transfer(&self, _: &'static str, _: Option<u64>) {}
    fn note(&self, _: &str) {}
    fn advance(&self, _: u64, _: u64) {}
    fn retry(&self, _: &BackupError) {}
}

fn key(number: u64) -> Key {
    Key(format!("{PREFIX}{number:02}").into())
}

fn cluster(client: &WorkloadClient) -> Client {
    client.kv.txn_client().expect("the cluster has the real client")
}

fn up_to_ms(client: &mut WorkloadClient, ms: u64) -> Duration {
    client.rng.duration(&(Duration::ZERO..Duration::from_millis(ms)))
}

async fn pause(client: &mut WorkloadClient, ms_max: u64) {
    let time = up_to_ms(client, ms_max);
    client.clock.sleep(time).await;
}

/// Reads the keys that were restored under a prefix, or the original ones.
async fn read(client: &WorkloadClient, under: &str) -> (Timestamp, Pairs) {
    let cluster = cluster(client);
    let range = KeyRange::prefix(format!("{under}{PREFIX}"));
    loop {
        if let Ok(ts) = cluster.timestamp().await
            && let Ok(pairs) = cluster.snapshot(ts).scan(range.clone(), usize::MAX).await
        {
            let pairs = pairs.into_iter().map(|it| (Key(it.key.0.slice(under.len()..)), it.value));
            return (ts, pairs.collect());
        }
    }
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

impl BackupWorkload {
    fn lock(&self) -> MutexGuard<'_, BackupModel> {
        self.state.lock().ignore_poison()
    }

    fn is_stopped(&self) -> bool {
        self.lock().is_stopped
    }

    /// Returns a job. Most run on the stores, or try to.
    async fn job(&self, client: &mut WorkloadClient) -> Result<BackupJob<'_>, BackupError> {
        let concurrency = NonZeroUsize::MIN.saturating_add(1);
        let limits = TransferLimits { concurrency, bytes_per_s: None };
        let is_mounted = *self.lock().is_mounted.get_or_insert_with(|| client.rng.index(4) > 0);
        if is_mounted {
            client.kv.mount(self.location.clone());
        }
        let job = BackupJob::new(cluster(client), &self.location, limits, self).await?;
        let terms = StoreWorkers { are_required: is_mounted, have_tls: true, have_own_rate: false };
        if client.rng.index(3) == 0 { Ok(job) } else { job.on_stores(terms).await }
    }

    async fn change_keys(&self, mut client: WorkloadClient) -> Result<(), Box<dyn Error>> {
        let cluster = cluster(&client);
        // Taken in advance, as TiDB does.
        let mut import_ts = cluster.timestamp().await?;
        while !self.is_stopped() {
            let first = client.rng.number(0..KEYS);
            let end = first + client.rng.number(1..5);
            let value = Value::from(self.lock().moments.len().to_string());
            match client.rng.index(8) {
                0 => _ = client.kv.change_range(BulkRequest::Delete(key(first)..key(end))).await,
                1 => {
                    // Garbage collection on one replica could uncover an imported version.
                    let name = import_ts.to_string();
                    if cluster.scheduler().set_gc_barrier(&name, import_ts, HOLD).await.is_ok()
                        && self.import(&client, import_ts, first..end, value).await?
                    {
                        cluster.scheduler().remove_gc_barrier(&name).await?;
                    }
                    import_ts = cluster.timestamp().await?;
                }
                kind => {
                    let mut txn = cluster.begin().await?;
                    if kind == 2 {
                        txn.delete(key(first))
                    } else {
                        txn.put(key(first), value)
                    }
                    // The read shows the outcome.
                    let _ = txn.commit().await;
                }
            }
            let (ts, pairs) = read(&client, "").await;
            self.lock().moments.insert(ts, pairs);
            pause(&mut client, 80).await;
        }
        Ok(())
    }

    /// Imports keys. Returns false if that may still happen.
    async fn import(
        &self,
        client: &WorkloadClient,
        ts: Timestamp,
        keys: Range<u64>,
        value: Value,
    ) -> Result<bool, Box<dyn Error>> {
        let range = KeyRange::new(key(keys.start).0, key(keys.end).0).expect("they ascend");
        self.lock().imports.push((range, ts..Timestamp::MAX));
        let request = BulkRequest::Import(ts, keys.map(key).collect(), value);
        if client.kv.change_range(request).await == Err(OpError::Unknown) {
            return Ok(false);
        }
        let end = cluster(client).timestamp().await?;
        self.lock().imports.last_mut().expect("it was added").1.end = end;
        Ok(true)
    }

    /// Creates an incremental backup, unless a full one is demanded.
    async fn create_incremental(&self, job: &BackupJob<'_>) -> Result<(), BackupError> {
        match create(job, BackupBase::Latest).await {
            Err(BackupError::JournalGap(_)) => {
                self.lock().gaps += 1;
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
        let has_lost_skip = log.checkpoint() < self.lock().skipped_to;
        match log.advance().await {
            Err(BackupError::JournalGap(_)) => self.lock().gaps += 1,
            Err(BackupError::Collected(_)) if has_lost_skip => {}
            advanced => return advanced.map(|_| true),
        }
        if log.skip_to_backup().await? {
            self.lock().skipped_to = log.checkpoint();
        } else {
            create_full(job).await?;
        }
        Ok(false)
    }

    async fn back_up(&self, mut client: WorkloadClient) -> Result<(), BackupError> {
        let job = self.job(&mut client).await?;
        create_full(&job).await?;
        while !self.is_stopped() {
            let mut log = job.start_log(HOLD, HOLD, None).await?;
            let clock = client.clock.clone();
            let lifetime = up_to_ms(&mut client, 6_000);
            let run = async {
                while !self.is_stopped() {
                    self.advance(&job, &mut log).await?;
                    pause(&mut client, 300).await;
                    match client.rng.index(20) {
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

    /// Restores a moment of the model that the log covers, if there is one.
    async fn restore_any(&self, client: &mut WorkloadClient) -> Result<(), Box<dyn Error>> {
        let Some(span) = self.location.catalog().await?.log_spans().pop() else { return Ok(()) };
        let moments =
            Vec::from_iter(self.lock().moments.range(span.first..=span.last).map(|it| *it.0));
        if moments.is_empty() {
            return Ok(());
        }
        let at = moments[client.rng.index(moments.len())];
        let (mut found, inexact) = self.restore(client, at).await?;
        let mut model = self.lock();
        let later = model.imports.iter().filter(|(_, moments)| moments.contains(&at));
        let open = inexact.union(&later.map(|(range, _)| range.clone()).collect());
        let mut expected = model.moments[&at].clone();
        for pairs in [&mut found, &mut expected] {
            pairs.retain(|key, _| !open.contains(key.as_bytes()));
        }
        model.exact += u64::from(open.is_empty());
        compare(&format!("the restore of {at}"), &found, &expected)
    }

    /// Restores a moment, with interruptions. Returns its pairs, and the keys that are inexact.
    async fn restore(
        &self,
        client: &mut WorkloadClient,
        at: Timestamp,
    ) -> Result<(Pairs, RangeSet), BackupError> {
        self.lock().restores += 1;
        let prefix = format!("restore{}/", self.lock().restores);
        let rewrite = Some(PrefixRewrite { from: Value::new(), to: prefix.clone().into() });
        let request = RestoreRequest { at: Some(at), rewrite, ..Default::default() };
        let job = self.job(client).await?;
        let lifetime = up_to_ms(client, 500);
        let planned = job.plan_restore(&request).await?;
        let report = match with_timeout(&*client.clock, lifetime, job.restore(&request)).await {
            Some(restored) => restored?,
            None => match job.restore(&request).await {
                // It was killed after its last step.
                Err(BackupError::NotEmpty { .. }) => planned,
                restored => restored?,
            },
        };
        // The range deletions of tenants say nothing about this workload's keys.
        let is_own =
            |set: &DataSet| set.keyspace.as_deref().is_none_or(|it| !KEYSPACES.contains(&it));
        let inexact = report.inexact.into_iter().filter(is_own).map(|set| set.range).collect();
        Ok((read(client, &prefix).await.1, inexact))
    }

    /// Updates the copy up to `until`. Without an end, the consumer crashes at a random event.
    async fn consume(
        &self,
        client: &mut WorkloadClient,
        until: Option<Timestamp>,
    ) -> Result<(), FeedError> {
        let (mut copy, resolved) = self.lock().fed.clone();
        let watch = cluster(client).watch(KeyRange::prefix(PREFIX)).with_resets();
        let watch = watch.with_gc_barrier("feed", HOLD).until(until.unwrap_or(Timestamp::MAX));
        let watch = if let Some(ts) = resolved { watch.after(ts) } else { watch.with_snapshot() };
        let mut feed = watch.start().await?;
        while let Some(event) = feed.next().await? {
            match event {
                FeedEvent::Snapshot { pairs, .. } => {
                    copy.extend(pairs.into_iter().map(|pair| (pair.key, pair.value)));
                }
                FeedEvent::Commit(txn) => {
                    for change in txn.changes {
                        copy.remove(&change.key);
                        copy.extend(change.value.map(|value| (change.key, value)));
                    }
                }
                FeedEvent::Reset(range) => {
                    self.lock().resets += 1;
                    copy.retain(|key, _| !range.contains(key.as_bytes()));
                }
                FeedEvent::Resolved(ts) => self.lock().fed = (copy.clone(), Some(ts)),
                event => panic!("unknown event {event:?}"),
            }
            if until.is_none() && (self.is_stopped() || client.rng.happens(Probability::percent(3)))
            {
                break;
            }
        }
        Ok(())
    }

    async fn run(&self, mut client: WorkloadClient) -> Result<(), Box<dyn Error>> {
        match client.number {
            0 => self.change_keys(client).await?,
            1 => self.back_up(client).await?,
            2 => {
                while !self.is_stopped() && self.lock().restores < RESTORES {
                    pause(&mut client, 4_000).await;
                    self.restore_any(&mut client).await?;
                }
            }
            _ => {
                while !self.is_stopped() {
                    let consumed = self.consume(&mut client, None).await;
                    consumed.or_else(|it| if it.is_retryable() { Ok(()) } else { Err(it) })?;
                }
            }
        }
        Ok(())
    }

    /// Checks that the feed and the log have everything, once the last change has ended.
    async fn check_end(&self, mut client: WorkloadClient) -> Result<(), Box<dyn Error>> {
        let job = self.job(&mut client).await?;
        let mut log = job.start_log(HOLD, HOLD, None).await?;
        let (found, expected) = loop {
            let (ts, expected) = read(&client, "").await;
            // The feed ends only after all running changes.
            match self.consume(&mut client, Some(ts)).await {
                Err(error) if error.is_retryable() => continue,
                consumed => consumed?,
            }
            if !self.advance(&job, &mut log).await? {
                continue;
            }
            let changes = cluster(&client).range_changes(&KeyRange::ALL, ts).await?;
            if changes.is_some_and(|changes| changes.is_empty()) {
                let (found, inexact) = self.restore(&mut client, ts).await?;
                assert!(inexact.is_empty(), "a quiet moment is inexact");
                break (found, expected);
            }
        };
        compare("the last restore", &found, &expected)?;
        compare("the copy of the feed", &self.lock().fed.0, &expected)?;
        for _ in 0..RESTORES {
            self.restore_any(&mut client).await?;
        }
        Ok(())
    }

    fn report(&self, result: Result<(), Box<dyn Error>>) {
        if let Err(error) = result {
            self.lock().violation.get_or_insert(error.to_string());
        }
    }
}

fn compare(what: &str, found: &Pairs, expected: &Pairs) -> Result<(), Box<dyn Error>> {
    match found.keys().chain(expected.keys()).find(|key| found.get(key) != expected.get(key)) {
        None => Ok(()),
        Some(key) => {
            let found = found.get(key);
            let expected = expected.get(key);
            let key = key.escaped();
            Err(format!("{what} has {found:?} at {key}, instead of {expected:?}").into())
        }
    }
}

impl Workload for BackupWorkload {
    fn name(&self) -> &'static str {
        "backup"
    }

    fn clients(&self) -> u64 {
        4
    }

    fn client(&self, client: WorkloadClient) -> ClientTask {
        let this = self.clone();
        Box::pin(async move { this.report(this.run(client).await) })
    }

    fn stop(&self) {
        self.lock().is_stopped = true;
    }

    fn has_failed(&self) -> bool {
        self.lock().violation.is_some()
    }

    fn verify(&self, client: WorkloadClient) -> ClientTask {
        let this = self.clone();
        Box::pin(async move { this.report(this.check_end(client).await) })
    }

    fn verdict(&self) -> Result<String, Box<dyn Error>> {
        let BackupModel { violation, restores, exact, resets, gaps, .. } = &*self.lock();
        match violation {
            Some(violation) => Err(violation.clone().into()),
            None => Ok(format!("{restores} restores, {exact} exact, {resets} resets, {gaps} gaps")),
        }
    }
}
