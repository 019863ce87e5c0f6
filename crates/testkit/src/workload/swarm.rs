//! Workload with all transactional features on the same few keys.
//!
//! Faults sit between features, and a feature that is always on can hide them: constant puts cover
//! a revived key. So the seed switches each [feature](SwarmFeature) on or off, as in "Swarm
//! Testing" (Groce et al., ISSTA 2012). The clients only record what they ask for and see, and
//! which errors they get. [`crate::check::log_replay`] judges it.
//!
//! | client | work |
//! |---|---|
//! | 0 to 5 | transactions of random steps, and late settles; 1 and 2 may be official clients |
//! | 6 | imports, range deletions, destroyed ranges and flashbacks |
//! | 7, 8 | backups; restores |
//! | from 9 | change feeds |

mod backup;
mod bulk;
mod destroy;
mod features;
mod feed;
mod large_txn;
mod official;
mod program;
mod service;
mod steps;
mod txn;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kiva_backup::BackupLocation;
use kiva_base::{IgnorePoison, Key, KeyRange, Timestamp};
use kiva_client::{Client, FeedGroup, ReadFrom};

use self::backup::BackupState;
pub(crate) use self::backup::NoProgress;
pub use self::bulk::BulkRequest;
pub use self::features::{SwarmFeature, SwarmFeatures};
use super::{ClientTask, RETRY_PAUSE, Workload, WorkloadClient};
use crate::check::Value;
use crate::check::commit_log::CommitLog;
use crate::check::log_replay::{self, Answer, Observations, ObservedTxn};
use crate::sim::{Probability, SimRng};

/// Prefix of all keys.
const PREFIX: &str = "swarm/";
/// TTL of GC barriers. Simulated ones do not expire.
const HOLD: Duration = Duration::from_secs(1);
/// Number of clients that run transactions.
const WRITERS: u64 = 6;
/// Size of a value that is stored apart from its record.
const LONG_VALUE_SIZE: usize = 600;

/// Workload of a seed's features.
pub struct Swarm {
    shared: Arc<Shared>,
}

struct Shared {
    features: SwarmFeatures,
    log: CommitLog,
    backup_location: BackupLocation,
    feed_group: FeedGroup,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    is_stopped: bool,
    /// True if no part of the cluster fails or is slow until then.
    is_healthy: bool,
    /// Numbers of the keys that are not dropped.
    live: Range<usize>,
    /// The same as each writer knew them before its current transaction.
    in_use: BTreeMap<u64, Range<usize>>,
    /// Ranges of which some store may have destroyed its copy.
    destroyed: Vec<Range<usize>>,
    observed: Observations,
    backups: BackupState,
    /// Number of ranges that the feed has reset.
    resets: u64,
    /// Number of its events that were not the last part of their transaction.
    parts: u64,
    /// Unknown outcomes that were settled as committed, and as rolled back.
    confirmed: u64,
    revoked: u64,
    /// Transactions whose atomic operations had no result.
    refused: u64,
    /// Features that clients have used on each key.
    used: BTreeMap<Key, BTreeSet<SwarmFeature>>,
    failure: Option<String>,
}

/// Client of the workload.
struct SwarmClient {
    client: WorkloadClient,
    cluster: Client,
    shared: Arc<Shared>,
    /// Number of the key that most of its calls concern, so that reads, locks and writes meet.
    favourite: usize,
    /// Its last commit timestamp, if that came from the scheduler and no transaction starts there.
    spare_ts: Option<Timestamp>,
    /// Timestamps from the beginning of the run at which no transaction has started yet.
    old_timestamps: Vec<Timestamp>,
    /// Features of its current transaction, and its keys.
    used: BTreeSet<SwarmFeature>,
    used_keys: BTreeSet<Key>,
}

/// Returns the key with this number.
pub(crate) fn key(number: usize) -> Key {
    Key::from(format!("{PREFIX}{number:04}"))
}

fn key_range(numbers: &Range<usize>) -> KeyRange {
    KeyRange::new(key(numbers.start).0, key(numbers.end).0).expect("the numbers ascend")
}

impl Swarm {
    /// Creates the workload.
    pub fn new(features: SwarmFeatures) -> Self {
        let log = CommitLog::new((0..features.keys()).map(key));
        let backup_location = BackupLocation::in_memory();
        let state = Mutex::new(State { live: 0..features.keys(), ..State::default() });
        // Without memory, long values overflow its rounds.
        let feed_group = FeedGroup::new(0);
        Self { shared: Arc::new(Shared { features, log, backup_location, feed_group, state }) }
    }

    /// Makes it a violation if an official client is told that a store is busy.
    pub(crate) fn expect_no_overload(&self) {
        self.shared.lock().is_healthy = true;
    }

    /// Returns the features that clients have used on each key.
    pub(crate) fn used_features(&self) -> Vec<BTreeSet<SwarmFeature>> {
        self.shared.lock().used.values().cloned().collect()
    }
}

impl Workload for Swarm {
    fn name(&self) -> &'static str {
        "swarm"
    }

    fn clients(&self) -> u64 {
        WRITERS + 3 + self.shared.features.feeds
    }

    fn client(&self, client: WorkloadClient) -> ClientTask {
        let mut client = SwarmClient::new(client, &self.shared);
        Box::pin(async move {
            match client.client.number.checked_sub(WRITERS) {
                None => client.run_txns().await,
                Some(0) => client.change_ranges().await,
                Some(1) => client.run_backups().await,
                Some(2) => client.run_restores().await,
                Some(later) => client.follow_feed(later - 3).await,
            }
        })
    }

    fn probes(&self) -> u64 {
        4
    }

    fn probe(&self, client: WorkloadClient) -> ClientTask {
        let mut client = SwarmClient::new(client, &self.shared);
        Box::pin(async move {
            if client.client.number == 3 {
                return client.probe_backup().await;
            }
            // Leases and known timestamps hide a fault at first.
            client.pause(3_000).await;
            client.commit_at_last().await;
        })
    }

    fn commit_log(&self) -> Option<CommitLog> {
        Some(self.shared.log.clone())
    }

    fn stop(&self) {
        self.shared.lock().is_stopped = true;
    }

    fn has_failed(&self) -> bool {
        self.shared.lock().failure.is_some()
    }

    fn verify(&self, client: WorkloadClient) -> ClientTask {
        let mut client = SwarmClient::new(client, &self.shared);
        Box::pin(async move {
            client.destroy_again().await;
            if client.has(SwarmFeature::Backups)
                && let Err(error) = client.restore_at_last().await
            {
                client.shared.fail(format!("the last restores fail: {error}"));
            }
            let replicas = [ReadFrom::Leader, ReadFrom::AnyReplica, ReadFrom::StaleReplica];
            for read_from in replicas.repeat(2) {
                while client.read_all(read_from).await.is_err() {
                    client.client.clock.sleep(RETRY_PAUSE).await;
                }
            }
        })
    }

    fn verdict(&self) -> Result<String, Box<dyn Error>> {
        let State {
            observed, backups, resets, parts, confirmed, revoked, refused, failure, ..
        } = &*self.shared.lock();
        if let Some(failure) = failure {
            return Err(failure.clone().into());
        }
        log_replay::check(&self.shared.log.keys(), observed)?;
        let count = |is: fn(&ObservedTxn) -> bool| observed.txns.iter().filter(|it| is(it)).count();
        let changed = observed.bulk_changes.iter().filter(|it| it.acknowledged.is_some()).count();
        Ok(format!(
            "replayed: {} committed, {} failed, {confirmed} confirmed, {revoked} revoked, \
             {refused} refused, {} read, {changed} bulk, {} fed, {parts} parts, {resets} resets, \
             {} restored, {} gaps; {}",
            count(|txn| txn.acknowledged.is_some() && !txn.is_read_only()),
            count(|txn| txn.answers.contains(&Answer::Failed) && !txn.is_read_only()),
            count(|txn| txn.is_read_only() && !txn.steps.is_empty()),
            observed.feeds.iter().map(|feed| feed.changes.len()).sum::<usize>(),
            backups.exact,
            backups.gaps,
            self.shared.features
        ))
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().ignore_poison()
    }

    fn is_stopped(&self) -> bool {
        self.lock().is_stopped
    }

    fn fail(&self, failure: String) {
        self.lock().failure.get_or_insert(failure);
    }

    fn keys(&self) -> Vec<Key> {
        (0..self.features.keys()).map(key).collect()
    }

    /// Records the use of features on keys.
    fn note<'k>(
        &self,
        features: impl IntoIterator<Item = SwarmFeature> + Clone,
        keys: impl IntoIterator<Item = &'k Key>,
    ) {
        for key in keys {
            self.lock().used.entry(key.clone()).or_default().extend(features.clone());
        }
    }

    /// Draws a number that no other write has, however much is added to either.
    fn draw_value(&self, rng: &mut SimRng) -> Value {
        let is_long =
            self.features.has(SwarmFeature::LongValues) && rng.happens(Probability::percent(50));
        let width = if is_long { LONG_VALUE_SIZE } else { 0 };
        format!("{:0width$}", self.log.event() * 1_000_000).into()
    }

    /// Returns the numbers of the keys that transactions may use.
    fn live(&self) -> Range<usize> {
        self.lock().live.clone()
    }

    /// Draws the number of one of these keys.
    fn draw_key(&self, rng: &mut SimRng) -> usize {
        let live = self.live();
        live.start + rng.index(live.len())
    }

    /// Draws the numbers of some adjacent ones.
    fn draw_keys(&self, rng: &mut SimRng) -> Range<usize> {
        let ends = [(); 2].map(|()| self.draw_key(rng));
        if rng.happens(Probability::percent(30)) {
            self.live()
        } else {
            ends[0].min(ends[1])..ends[0].max(ends[1]) + 1
        }
    }
}

impl SwarmClient {
    fn new(client: WorkloadClient, shared: &Arc<Shared>) -> Self {
        let cluster = client.kv.txn_client().expect("the cluster supports transactions");
        Self {
            client,
            cluster,
            shared: shared.clone(),
            favourite: 0,
            spare_ts: None,
            old_timestamps: Vec::new(),
            used: BTreeSet::new(),
            used_keys: BTreeSet::new(),
        }
    }

    fn has(&self, feature: SwarmFeature) -> bool {
        self.shared.features.has(feature)
    }

    /// Returns true in this share of the calls, if the feature is on; in more if it is frequent.
    fn sometimes(&mut self, feature: SwarmFeature, percent: u32) -> bool {
        let mut draws = 0..self.shared.features.weight(feature);
        let is_used = draws.any(|_| self.client.rng.happens(Probability::percent(percent)));
        self.used.extend(is_used.then_some(feature));
        is_used
    }

    fn draw_time(&mut self, ms_max: u64) -> Duration {
        self.client.rng.duration(&(Duration::ZERO..Duration::from_millis(ms_max)))
    }

    async fn pause(&mut self, ms_max: u64) {
        let time = self.draw_time(ms_max);
        self.client.clock.sleep(time).await;
    }
}
