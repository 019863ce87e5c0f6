//! `kill -9` under write load: acknowledged writes survive the restart.
//!
//! Each writer has its own keys and writes increasing numbers to them in turn. So a key must hold
//! the last acknowledged number, or a later one without an answer.

use std::collections::BTreeMap;
use std::time::Duration;

use kiva_base::Timestamp;
use kiva_client::{Client, Options};
use rustix::process::Signal;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::cluster::TestDir;
use crate::process::{Server, StoppedServer};

/// Number of writers. Half of them use transactions.
const WRITERS: u64 = 8;
/// Keys per writer.
const KEYS: u64 = 40;
/// Number of acknowledged writes before the kill.
const WRITES: usize = 400;

/// Number of kills. `KIVA_CRASH_ROUNDS` sets a larger one for long runs.
fn rounds() -> u64 {
    let rounds = std::env::var("KIVA_CRASH_ROUNDS").ok();
    rounds.map_or(3, |rounds| rounds.parse().expect("KIVA_CRASH_ROUNDS is a number"))
}

/// Possible values of a key: the last acknowledged one, and one without an answer.
#[derive(Debug, Default, Clone, Copy)]
struct KeyState {
    acknowledged: u64,
    unknown: Option<u64>,
}

/// Expected values by key.
type KeyStates = BTreeMap<String, KeyState>;

/// True for writers that use transactions.
fn is_txn(writer: u64) -> bool {
    writer % 2 == 1
}

fn key(writer: u64, number: u64) -> String {
    let kind = if is_txn(writer) { "txn" } else { "raw" };
    format!("{kind}-{writer}-{:03}", number % KEYS)
}

async fn connect(address: &str, timeout: Duration) -> Client {
    let options = Options { timeout, ..Options::default() };
    Client::connect([address], options).await.expect("the server is ready")
}

/// Writes until an answer is lost.
async fn write(
    client: Client,
    writer: u64,
    first: u64,
    progress: mpsc::UnboundedSender<()>,
) -> KeyStates {
    let mut states = KeyStates::new();
    for number in first.. {
        let key = key(writer, number);
        let value = number.to_string();
        let written = if is_txn(writer) {
            commit(&client, &key, value).await
        } else {
            client.raw().put(key.clone(), value).await.map_err(|error| error.to_string())
        };
        let state = states.entry(key).or_default();
        match written {
            Ok(()) => state.acknowledged = number,
            Err(_) => {
                state.unknown = Some(number);
                break;
            }
        }
        // The receiver is gone after the kill.
        let _ = progress.send(());
    }
    states
}

async fn commit(client: &Client, key: &str, value: String) -> Result<(), String> {
    let mut transaction = client.begin().await.map_err(|error| error.to_string())?;
    transaction.put(key.to_owned(), value);
    transaction.commit().await.map(|_| ()).map_err(|error| error.to_string())
}

/// Writes until enough writes are acknowledged, then kills `victim`. Returns the expected values.
async fn write_and_kill(scheduler: &str, victim: Server, first: u64) -> KeyStates {
    write_then(scheduler, first, || victim.kill()).await
}

/// Writes until enough writes are acknowledged, then calls `end` to stop the server. Returns the
/// expected values.
async fn write_then(scheduler: &str, first: u64, end: impl FnOnce()) -> KeyStates {
    // Short, because the last operations wait for it after the kill.
    let client = connect(scheduler, Duration::from_secs(2)).await;
    let (progress, mut received) = mpsc::unbounded_channel();
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        writers.spawn(write(client.clone(), writer, first, progress.clone()));
    }
    for _ in 0..WRITES {
        received.recv().await.expect("writers hold the other end");
    }
    end();
    writers.join_all().await.into_iter().flatten().collect()
}

/// Reads all written keys. Their values are final, as no writer from before the crash is left.
async fn verify(scheduler: &str, states: &mut KeyStates, round: u64) {
    // Locks of crashed writers block the reads until they expire.
    let client = connect(scheduler, Duration::from_secs(60)).await;
    let now: Timestamp = client.timestamp().await.expect("the scheduler is ready");
    let snapshot = client.snapshot(now);
    for (key, state) in states {
        let found = if key.starts_with("txn") {
            snapshot.get(key.clone()).await.expect("the store is ready")
        } else {
            client.raw().get(key.clone()).await.expect("the store is ready")
        };
        let found = found.map_or(0, |value| {
            let text = std::str::from_utf8(&value).expect("writers write text");
            text.parse().expect("writers write numbers")
        });
        assert!(
            found == state.acknowledged || Some(found) == state.unknown,
            "round {round}: {key} has {found}, expected {state:?}"
        );
        *state = KeyState { acknowledged: found, unknown: None };
    }
}

/// Merges newer expectations. A key with only an unanswered write keeps its acknowledged value.
fn merge_states(states: &mut KeyStates, later: KeyStates) {
    for (key, state) in later {
        let known = states.entry(key).or_default();
        if state.acknowledged > 0 {
            known.acknowledged = state.acknowledged;
        }
        known.unknown = state.unknown;
    }
}

#[tokio::test]
async fn a_killed_store_keeps_every_acknowledged_write() {
    let dir = TestDir::new();
    let scheduler = dir.scheduler("one");
    let mut states = KeyStates::new();
    let start = || dir.store("store", &scheduler);
    for round in 1..=rounds() {
        let store = start();
        verify(&scheduler.address, &mut states, round).await;
        let later = write_and_kill(&scheduler.address, store, round * 1_000_000).await;
        assert!(!later.is_empty());
        merge_states(&mut states, later);
    }
    let _store = start();
    verify(&scheduler.address, &mut states, 0).await;
}

#[tokio::test]
async fn a_killed_playground_of_one_store_keeps_every_acknowledged_write() {
    kill_playground("1").await;
}

/// All replicas crash at once, in the first round while the region is being replicated.
/// Acknowledged writes are on the disks of a quorum.
#[tokio::test]
async fn a_killed_playground_of_three_stores_keeps_every_acknowledged_write() {
    kill_playground("3").await;
}

async fn kill_playground(stores: &str) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().to_str().expect("UTF-8 paths").to_owned();
    let start = || Server::playground(&["--stores", stores, "--data-dir", &path]);
    let mut states = KeyStates::new();
    let mut newest = Timestamp::ZERO;
    for round in 1..=rounds() {
        let server = start();
        verify(&server.address, &mut states, round).await;
        // Timestamps increase across restarts as well.
        let client = connect(&server.address, Duration::from_secs(10)).await;
        let now = client.timestamp().await.expect("the scheduler is ready");
        assert!(now > newest, "{now:?} after {newest:?}");
        newest = now;
        let address = server.address.clone();
        merge_states(&mut states, write_and_kill(&address, server, round * 1_000_000).await);
    }
    let server = start();
    verify(&server.address, &mut states, 0).await;
}

/// Covers 2B-shutdown: all requests are answered, and acknowledged writes survive.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stores_stopped_under_load_lose_nothing_and_exit_with_zero() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().to_str().expect("UTF-8 paths").to_owned();
    let start = || Server::playground(&["--data-dir", &path]);
    let server = start();
    let mut states = KeyStates::new();
    let address = server.address.clone();
    let stop = || {
        let StoppedServer { status, stderr, .. } = server.signal(Signal::TERM);
        assert_eq!(status.code(), Some(0), "{stderr}");
        assert!(!stderr.contains("ERROR"), "{stderr}");
    };
    merge_states(&mut states, write_then(&address, 1_000_000, stop).await);
    let server = start();
    verify(&server.address, &mut states, 0).await;
}
