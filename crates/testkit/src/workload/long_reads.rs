//! Workload of readers that keep a snapshot for longer than old versions are kept, without a GC
//! barrier, while a writer overwrites all keys.
//!
//! A snapshot never changes. It is refused only after a long pause or beyond its lifetime, and one
//! that is no longer read stops holding the safe point.

use std::collections::BTreeMap;
use std::error::Error;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::select;
use kiva_base::{Key, Timestamp};
use kiva_client::{Client, TxnReadError};

use super::{ClientTask, RETRY_PAUSE, Workload, WorkloadClient};

/// Time for which the cluster keeps old versions.
pub const VERSION_LIFETIME: Duration = Duration::from_secs(8);
/// Age up to which a snapshot in use holds the safe point.
pub const SNAPSHOT_LIFETIME: Duration = Duration::from_secs(30);

const READERS: u64 = 2;
const KEYS: usize = 8;
/// Pause between two reads or two writes.
const PAUSE: Range<Duration> = Duration::ZERO..Duration::from_secs(2);
/// Longest time between two reads that must not lose a snapshot. The rest of the lifetime covers
/// reads whose stores crash before their next report.
const GAP_MAX: Duration = Duration::from_secs(4);
/// Lag of the timestamps behind the clocks: one step of the scheduler's coarse clock.
const TIMESTAMP_LAG_MAX: Duration = Duration::from_secs(1);

/// Workload of long reads.
#[derive(Default, Clone)]
pub struct LongReads {
    is_stopped: Arc<AtomicBool>,
    history: Arc<Mutex<LongReadHistory>>,
}

#[derive(Default)]
struct LongReadHistory {
    /// Reads of snapshots that were twice as old as the lifetime of versions.
    late: u64,
    /// Snapshots that were read steadily until they reached their lifetime.
    expired: u64,
    violation: Option<String>,
}

impl LongReads {
    fn history(&self) -> MutexGuard<'_, LongReadHistory> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    /// Reads one snapshot again and again, until it is refused or `is_done` for its age.
    async fn read(
        &self,
        client: &mut WorkloadClient,
        is_done: impl Fn(Duration) -> bool,
    ) -> Timestamp {
        let cluster = client.kv.txn_client().expect("the cluster has the real client");
        let began = client.clock.now();
        let ts = timestamp(client, &cluster).await;
        let snapshot = cluster.snapshot(ts);
        let mut first_values = BTreeMap::new();
        let mut last_read = began;
        let mut is_steady = true;
        loop {
            let sent = client.clock.now();
            let key = client.rng.index(KEYS);
            let read = snapshot.get(Key(key.to_string().into())).await;
            let age = client.clock.now().since(began);
            is_steady &= client.clock.now().since(last_read) <= GAP_MAX;
            match read {
                Ok(value) => {
                    let mut history = self.history();
                    if *first_values.entry(key).or_insert_with(|| value.clone()) != value {
                        history.violation = Some(format!("snapshot {ts} has changed"));
                    }
                    history.late += u64::from(age > 2 * VERSION_LIFETIME);
                    last_read = sent;
                }
                Err(TxnReadError::TooOld { .. }) => {
                    // The lifetime counts in timestamps, which a new leader begins up to a window
                    // ahead of the clocks.
                    let now = timestamp(client, &cluster).await;
                    let age = Duration::from_millis(now.physical_ms() - ts.physical_ms());
                    let mut history = self.history();
                    if is_steady && age < SNAPSHOT_LIFETIME {
                        history.violation = Some(format!("snapshot {ts} is lost after {age:?}"));
                    }
                    history.expired += u64::from(is_steady);
                    return ts;
                }
                Err(error) => assert!(error.is_retryable(), "{error}"),
            }
            if is_done(age) {
                return ts;
            }
            client.clock.sleep(client.rng.duration(&PAUSE)).await;
        }
    }

    /// Reads a snapshot for a while, and waits until the safe point has passed it.
    async fn check_release(&self, mut client: WorkloadClient) {
        let cluster = client.kv.txn_client().expect("the cluster has the real client");
        // Until then, the snapshots of the other readers may hold the safe point.
        client.clock.sleep(VERSION_LIFETIME).await;
        let began = client.clock.now();
        let ts = self.read(&mut client, |age| age > GAP_MAX).await;
        while !cluster.scheduler().safe_point().await.is_ok_and(|safe_point| safe_point > ts) {
            client.clock.sleep(PAUSE.end).await;
        }
        let held = client.clock.now().since(began);
        if held + TIMESTAMP_LAG_MAX >= SNAPSHOT_LIFETIME {
            self.history().violation = Some(format!("unused snapshot {ts} was kept for {held:?}"));
        }
    }
}

/// Asks for a timestamp until the scheduler answers.
async fn timestamp(client: &WorkloadClient, cluster: &Client) -> Timestamp {
    loop {
        match cluster.timestamp().await {
            Ok(ts) => return ts,
            Err(_) => client.clock.sleep(RETRY_PAUSE).await,
        }
    }
}

/// Overwrites all keys until `is_done`.
async fn write(mut client: WorkloadClient, is_done: impl Fn() -> bool) {
    let cluster = client.kv.txn_client().expect("the cluster has the real client");
    while !is_done() {
        if let Ok(mut txn) = cluster.begin().await {
            for key in 0..KEYS {
                txn.put(Key(key.to_string().into()), txn.start_ts().to_string());
            }
            // Any outcome will do.
            let _ = txn.commit().await;
        }
        client.clock.sleep(client.rng.duration(&PAUSE)).await;
    }
}

impl Workload for LongReads {
    fn name(&self) -> &'static str {
        "long-reads"
    }

    fn clients(&self) -> u64 {
        1 + READERS
    }

    fn client(&self, mut client: WorkloadClient) -> ClientTask {
        let workload = self.clone();
        Box::pin(async move {
            if client.number == 0 {
                return write(client, || workload.is_stopped()).await;
            }
            // The readers begin at different times, so that one snapshot hides another.
            client.clock.sleep(GAP_MAX * (client.number as u32 - 1)).await;
            while !workload.is_stopped() {
                workload.read(&mut client, |_| workload.is_stopped()).await;
            }
        })
    }

    fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    fn has_failed(&self) -> bool {
        self.history().violation.is_some()
    }

    fn verify(&self, client: WorkloadClient) -> ClientTask {
        let workload = self.clone();
        Box::pin(async move {
            // The safe point only advances while there are writes.
            let writes = Box::pin(write(client.clone(), || false));
            select(writes, Box::pin(workload.check_release(client))).await;
        })
    }

    fn verdict(&self) -> Result<String, Box<dyn Error>> {
        let LongReadHistory { late, expired, violation } = &*self.history();
        match violation {
            Some(violation) => Err(violation.clone().into()),
            None => Ok(format!("stable: {late} late reads, {expired} expired snapshots")),
        }
    }
}
