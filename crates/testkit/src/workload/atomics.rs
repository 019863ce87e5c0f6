//! Workload of atomic operations: add, min, max and commit timestamps, on a few keys.
//!
//! Transactions stay in one region or span two. They commit by `Client::write`, by `Client::run`,
//! or plainly in any commit mode, and some callers disconnect. Some transactions are serializable
//! and read, others overwrite the same keys after a read with or without a lock.
//! A [`Mix`] without locks has far more commits, because no abandoned lock stops all clients.
//!
//! Every attempt writes a marker key of its own. `Client::settle` decides unknown outcomes, so the
//! history has exactly the committed attempts, and [`crate::check::replay`] knows every value of
//! every snapshot, including the markers. An attempt without reads must never conflict.

mod plan;
mod writer;

use std::error::Error;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kiva_base::{IgnorePoison, KeyRange};
use kiva_client::{Client, KvPair, ReadFrom, Snapshot, TxnReadError};

pub(crate) use self::plan::REGION_STARTS;
use super::{ClientTask, RETRY_PAUSE, Workload, WorkloadClient};
use crate::check::replay::{self, ObservedCommit, ObservedSnapshot};
use crate::sim::Probability;

const CLIENTS: u64 = 8;
/// Pause between two transactions: short enough for operations on a key to meet in one batch.
const PAUSE: Range<Duration> = Duration::ZERO..Duration::from_millis(60);

/// Transactions of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mix {
    /// All kinds.
    All,
    /// Only those that commit by one request, unless a split has separated their keys.
    WithoutLocks,
}

impl Mix {
    /// Returns the mix of a seed.
    pub fn of_seed(seed: u64) -> Self {
        if seed % 3 == 1 { Self::WithoutLocks } else { Self::All }
    }
}

/// Workload of atomic operations.
pub struct Atomics {
    shared: Arc<Shared>,
}

struct Shared {
    mix: Mix,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    is_stopped: bool,
    /// Number of client events so far.
    events: u64,
    commits: Vec<ObservedCommit>,
    snapshots: Vec<ObservedSnapshot>,
    /// Number of unknown outcomes that were settled as committed.
    confirmed: u64,
    /// Number of unknown outcomes that were settled as rolled back.
    revoked: u64,
    /// Number of refused commits.
    refused: u64,
    failure: Option<String>,
}

impl Atomics {
    /// Creates the workload.
    pub fn new(mix: Mix) -> Self {
        Self { shared: Arc::new(Shared { mix, state: Mutex::default() }) }
    }
}

impl Workload for Atomics {
    fn name(&self) -> &'static str {
        "atomics"
    }

    fn clients(&self) -> u64 {
        CLIENTS
    }

    fn client(&self, client: WorkloadClient) -> ClientTask {
        let mut client = AtomicsClient::new(client, &self.shared);
        Box::pin(async move {
            while !client.shared.is_stopped() {
                match client.client.rng.number(0..40) {
                    0 => drop(client.read(KeyRange::ALL).await),
                    1..=6 => {
                        let range = plan::draw_shared_range(&mut client.client.rng);
                        client.read(range).await;
                    }
                    _ => client.transact().await,
                }
                let pause = client.client.rng.duration(&PAUSE);
                client.client.clock.sleep(pause).await;
            }
        })
    }

    fn stop(&self) {
        self.shared.lock().is_stopped = true;
    }

    fn has_failed(&self) -> bool {
        self.shared.lock().failure.is_some()
    }

    fn verify(&self, client: WorkloadClient) -> ClientTask {
        let mut client = AtomicsClient::new(client, &self.shared);
        Box::pin(async move {
            while client.read(KeyRange::ALL).await.is_none() {
                client.client.clock.sleep(RETRY_PAUSE).await;
            }
        })
    }

    fn verdict(&self) -> Result<String, Box<dyn Error>> {
        let State { commits, snapshots, confirmed, revoked, refused, failure, .. } =
            &*self.shared.lock();
        if let Some(failure) = failure {
            return Err(failure.clone().into());
        }
        replay::check(commits, snapshots)?;
        Ok(format!(
            "replayed: {} committed, {confirmed} confirmed, {revoked} revoked, {refused} refused, \
             {} snapshots",
            commits.len(),
            snapshots.len()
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

    fn event(&self) -> u64 {
        let mut state = self.lock();
        state.events += 1;
        state.events
    }

    fn fail(&self, failure: String) {
        self.lock().failure.get_or_insert(failure);
    }
}

/// Client that writes and reads.
struct AtomicsClient {
    client: WorkloadClient,
    txn_client: Client,
    shared: Arc<Shared>,
}

impl AtomicsClient {
    fn new(client: WorkloadClient, shared: &Arc<Shared>) -> Self {
        let txn_client = client.kv.txn_client().expect("the cluster supports transactions");
        Self { client, txn_client, shared: shared.clone() }
    }

    /// Records a snapshot of a range; `None` if it could not be read.
    async fn read(&mut self, range: KeyRange) -> Option<()> {
        let begin_event = self.shared.event();
        let ts = self.txn_client.timestamp().await.ok()?;
        let replicas = [ReadFrom::Leader, ReadFrom::AnyReplica, ReadFrom::StaleReplica];
        let read_from = replicas[self.client.rng.index(replicas.len())];
        let snapshot = self.txn_client.snapshot(ts).with_read_from(read_from);
        let pairs = if self.client.rng.happens(Probability::percent(50)) {
            collect_stream(&snapshot, range.clone()).await
        } else {
            snapshot.scan(range.clone(), usize::MAX).await
        };
        let pairs = pairs.ok()?.into_iter().map(|pair| (pair.key, pair.value)).collect();
        self.shared.lock().snapshots.push(ObservedSnapshot { ts, begin_event, range, pairs });
        Some(())
    }
}

async fn collect_stream(snapshot: &Snapshot, range: KeyRange) -> Result<Vec<KvPair>, TxnReadError> {
    let mut stream = snapshot.scan_stream(range);
    let mut pairs = Vec::new();
    while let Some(pair) = stream.next().await? {
        pairs.push(pair);
    }
    Ok(pairs)
}
