//! Load of writers and readers, with a check of the history for linearizability.
#![expect(clippy::disallowed_methods, reason = "measures real time")]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kiva_base::{Key, Moment};
use kiva_client::Options;
use kiva_testkit::check::{KvOp, OpHistory, OpOutcome, linearizable};
use tokio::task::JoinSet;

use crate::client::{ClientKind, TestClient};
use crate::cluster::{Cluster, TIMEOUT};
use crate::success_times::SuccessTimes;

/// Number of writers, each with its own client and keys.
pub(crate) const WRITERS: u64 = 4;
/// Number of readers, which read all keys.
const READERS: u64 = 2;
/// Keys per writer.
const KEYS: u64 = 3;
/// Pause between operations. It limits the resolution of the measurement, and leaves CPU time to
/// the servers on a small machine.
const INTERVAL: Duration = Duration::from_millis(4);

/// Returns the median key of a round.
pub(crate) fn middle(round: usize) -> Key {
    key(round, WRITERS * KEYS / 2)
}

/// Returns a key; keys sort by number.
fn key(round: usize, number: u64) -> Key {
    Key::from(format!("round-{round:04}-key-{number:02}"))
}

/// Writers and readers of a round.
pub(crate) struct Load {
    shared: Arc<Shared>,
    round: usize,
    tasks: JoinSet<()>,
}

struct Shared {
    history: OpHistory,
    is_stopped: AtomicBool,
    /// Times of acknowledged writes.
    writes: SuccessTimes,
}

impl Load {
    /// Starts the load. Each round has its own keys.
    pub(crate) async fn start(cluster: &Cluster, round: usize, kind: &ClientKind) -> Self {
        let shared = Arc::new(Shared {
            history: OpHistory::new(),
            is_stopped: AtomicBool::new(false),
            writes: SuccessTimes::new(WRITERS),
        });
        let mut tasks = JoinSet::new();
        for number in 0..WRITERS + READERS {
            let client = TestClient::start(kind, cluster, number).await;
            let worker = Worker { number, round, client, shared: shared.clone() };
            if number < WRITERS {
                tasks.spawn(worker.write())
            } else {
                tasks.spawn(worker.read())
            };
        }
        Self { shared, round, tasks }
    }

    /// Returns the time since the start of the load.
    pub(crate) fn now(&self) -> Moment {
        self.shared.writes.now()
    }

    /// Waits until every writer has had `count` successes after `since`.
    pub(crate) async fn wait_for_progress(&self, since: Moment, count: usize) {
        let began = Instant::now();
        loop {
            if self.shared.writes.all_succeeded(since, count) {
                return;
            }
            assert!(began.elapsed() < TIMEOUT, "round {}: no progress of writes", self.round);
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Returns the longest time without a success that ended after `since`: of all writers, and of
    /// the one affected most.
    pub(crate) fn gaps(&self, since: Moment) -> (Duration, Duration) {
        self.shared.writes.gaps(since)
    }

    /// Stops all writers and readers.
    pub(crate) async fn stop(&mut self) {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
        while let Some(result) = self.tasks.join_next().await {
            result.expect("no panic");
        }
    }

    /// Reads every key with a new client.
    pub(crate) async fn read_all_keys(&self, cluster: &Cluster) {
        let number = WRITERS + READERS;
        let client = cluster.client(Options { timeout: TIMEOUT, ..Options::default() }).await;
        let (client, shared) = (TestClient::Kiva(client), self.shared.clone());
        let mut worker = Worker { number, round: self.round, client, shared };
        for key in 0..WRITERS * KEYS {
            let outcome = worker.run(key, KvOp::Get).await;
            assert!(matches!(outcome, OpOutcome::Replied(_)), "a key cannot be read: {outcome}");
        }
    }

    /// Fails if the history is not linearizable.
    pub(crate) fn check_history(&self) {
        let operations = self.shared.history.operations();
        if let Err(violation) = linearizable(&operations) {
            panic!("round {}: {violation}", self.round);
        }
    }

    /// Returns the number of failed operations.
    pub(crate) fn errors(&self) -> usize {
        let operations = self.shared.history.operations();
        operations
            .iter()
            .filter(|operation| !matches!(operation.outcome, OpOutcome::Replied(_)))
            .count()
    }

    /// Returns the number of operations, and how many of them have an unknown outcome.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let operations = self.shared.history.operations();
        let is_unknown = |outcome: &OpOutcome| matches!(outcome, OpOutcome::Unknown);
        let unknown = operations.iter().filter(|operation| is_unknown(&operation.outcome));
        (operations.len(), unknown.count())
    }
}

impl Shared {
    fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }
}

/// Writer or reader.
struct Worker {
    number: u64,
    round: usize,
    client: TestClient,
    shared: Arc<Shared>,
}

impl Worker {
    /// Writes unique values to its keys in turn, and reads some of them back.
    async fn write(mut self) {
        for count in 0.. {
            if self.shared.is_stopped() {
                return;
            }
            let key = self.number * KEYS + count % KEYS;
            let value = Bytes::from(format!("{}.{count}", self.number));
            let outcome = self.run(key, KvOp::Put(value)).await;
            if matches!(outcome, OpOutcome::Replied(_)) {
                self.shared.writes.record(self.number);
            }
            if count % 8 == 0 {
                self.run(key, KvOp::Get).await;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Reads all keys in turn.
    async fn read(mut self) {
        for count in self.number.. {
            if self.shared.is_stopped() {
                return;
            }
            self.run(count % (WRITERS * KEYS), KvOp::Get).await;
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Runs an operation and records it in the history.
    async fn run(&mut self, key: u64, action: KvOp) -> OpOutcome {
        let key = self::key(self.round, key);
        let history = &self.shared.history;
        let operation_id =
            history.invoke(self.number, self.shared.writes.now(), key.clone(), action.clone());
        let outcome = self.client.run(key, action).await;
        history.complete(operation_id, self.shared.writes.now(), outcome.clone());
        outcome
    }
}
