//! Workload of raw writers, and of readers that take snapshots of all their keys.
//!
//! Each writer puts its keys 1, 2, 3, … one after the other, spread over all regions. So a snapshot
//! of one moment has a prefix of each sequence: at least what was acknowledged before the snapshot
//! was requested, and nothing that was sent after it was returned. The same holds for the
//! copy of a raw feed at each resolved timestamp.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use kiva_base::{IgnorePoison, Key, KeyRange, successor};
use kiva_client::{FeedEvent, RawSnapshot, RawSnapshotError};

use super::{ClientTask, Workload, WorkloadClient};

const WRITERS: usize = 3;
const READERS: u64 = 2;
/// Number of key prefixes, among which a writer alternates.
pub const LANES: u64 = 5;
/// Pause of a reader, before a snapshot and before its scan.
const READER_PAUSE: std::ops::Range<Duration> = Duration::ZERO..Duration::from_millis(400);
/// Number of writes that follow each other without a pause.
const BURST: u64 = 12;
/// Pause of a writer between two bursts.
const WRITER_PAUSE: std::ops::Range<Duration> = Duration::ZERO..Duration::from_millis(200);

/// Workload of snapshots of raw keys.
#[derive(Default, Clone)]
pub struct RawSnapshotWorkload {
    is_stopped: Arc<AtomicBool>,
    state: Arc<Mutex<SnapshotHistory>>,
}

#[derive(Default)]
struct SnapshotHistory {
    /// Number of acknowledged writes of each writer.
    acknowledged: [u64; WRITERS],
    checked: u64,
    lost: u64,
    violation: Option<String>,
}

/// Returns the first key of a lane.
pub fn lane(number: u64) -> Bytes {
    format!("{}/", number % LANES).into()
}

impl RawSnapshotWorkload {
    fn lock(&self) -> MutexGuard<'_, SnapshotHistory> {
        self.state.lock().ignore_poison()
    }

    async fn write(&self, mut client: WorkloadClient) {
        let writer = client.number as usize;
        for number in 1.. {
            let key = [&lane(number)[..], format!("{writer}/{number}").as_bytes()].concat();
            let put = || client.kv.put(Key(key.clone().into()), Bytes::from_static(b"."));
            client.retry(put).await;
            self.lock().acknowledged[writer] = number;
            if self.is_stopped.load(Ordering::Relaxed) {
                return;
            }
            if number.is_multiple_of(BURST) {
                client.clock.sleep(client.rng.duration(&WRITER_PAUSE)).await;
            }
        }
    }

    /// Takes and checks a snapshot. Returns false if the cluster has failed to deliver one.
    async fn check_snapshot(&self, client: &mut WorkloadClient) -> bool {
        client.clock.sleep(client.rng.duration(&READER_PAUSE)).await;
        let cluster = client.kv.txn_client().expect("the cluster has the real client");
        let before = self.lock().acknowledged;
        let Ok(snapshot) = cluster.raw_snapshot().await else { return false };
        let after = self.lock().acknowledged;
        client.clock.sleep(client.rng.duration(&READER_PAUSE)).await;
        let read = read_sequences(&snapshot).await;
        snapshot.release().await;
        let Ok(sequences) = read else {
            self.lock().lost += 1;
            return false;
        };
        self.check(&sequences, before, after);
        true
    }

    async fn follow_feed(&self, client: &WorkloadClient) {
        let cluster = client.kv.txn_client().expect("the cluster has the real client");
        let mut feed = cluster.watch_raw("", KeyRange::ALL, READER_PAUSE.end);
        let mut copy = <[BTreeSet<u64>; WRITERS]>::default();
        let mut before = [0; WRITERS];
        loop {
            match feed.next().await {
                Ok(Some(FeedEvent::Commit(commit))) => {
                    for change in commit.changes {
                        assert!(change.value.is_some(), "the feed has invented a delete");
                        assert!(add_key(&mut copy, &change.key), "the feed has repeated a put");
                    }
                }
                Ok(_) => {
                    let after = self.lock().acknowledged;
                    self.check(&copy, std::mem::replace(&mut before, after), after);
                    if self.is_stopped.load(Ordering::Relaxed) {
                        return;
                    }
                }
                Err(error) => assert!(error.is_retryable(), "{error}"),
            }
        }
    }

    fn check(&self, sequences: &[BTreeSet<u64>], before: [u64; WRITERS], after: [u64; WRITERS]) {
        let mut state = self.lock();
        state.checked += 1;
        for (writer, numbers) in sequences.iter().enumerate() {
            let count = numbers.len() as u64;
            let last = numbers.last().copied().unwrap_or(0);
            let allowed = before[writer]..=after[writer] + 1;
            if count != last || !allowed.contains(&last) {
                state.violation = Some(format!(
                    "a snapshot has {count} keys of writer {writer} up to {last}, \
                     instead of all up to one of {allowed:?}"
                ));
            }
        }
    }
}

/// Returns the numbers of each writer's keys.
async fn read_sequences(
    snapshot: &RawSnapshot,
) -> Result<[BTreeSet<u64>; WRITERS], RawSnapshotError> {
    let mut sequences = <[BTreeSet<u64>; WRITERS]>::default();
    let mut rest = KeyRange::ALL;
    loop {
        let page = snapshot.scan_page("", &rest).await?;
        let Some(last) = page.last() else { return Ok(sequences) };
        rest = KeyRange::new(successor(last.key.as_bytes()), "").expect("unbounded");
        for pair in page.iter() {
            _ = add_key(&mut sequences, &pair.key);
        }
    }
}

/// Adds a key to the sequence of its writer. Returns true if it is new.
fn add_key(sequences: &mut [BTreeSet<u64>], key: &Key) -> bool {
    let key = String::from_utf8_lossy(key.as_bytes());
    let parts: Vec<u64> = key.split('/').filter_map(|part| part.parse().ok()).collect();
    sequences[parts[1] as usize].insert(parts[2])
}

impl Workload for RawSnapshotWorkload {
    fn name(&self) -> &'static str {
        "raw-snapshots"
    }

    fn clients(&self) -> u64 {
        WRITERS as u64 + READERS
    }

    fn client(&self, mut client: WorkloadClient) -> ClientTask {
        let workload = self.clone();
        Box::pin(async move {
            if client.number < WRITERS as u64 {
                return workload.write(client).await;
            }
            if client.number == WRITERS as u64 {
                return workload.follow_feed(&client).await;
            }
            while !workload.is_stopped.load(Ordering::Relaxed) {
                workload.check_snapshot(&mut client).await;
            }
        })
    }

    fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    fn has_failed(&self) -> bool {
        self.lock().violation.is_some()
    }

    fn verify(&self, mut client: WorkloadClient) -> ClientTask {
        let workload = self.clone();
        Box::pin(async move { while !workload.check_snapshot(&mut client).await {} })
    }

    fn verdict(&self) -> Result<String, Box<dyn Error>> {
        let SnapshotHistory { acknowledged, checked, lost, violation } = &*self.lock();
        if let Some(violation) = violation {
            return Err(violation.clone().into());
        }
        let writes: u64 = acknowledged.iter().sum();
        Ok(format!("consistent: {checked} snapshots, {lost} lost, {writes} writes"))
    }
}
