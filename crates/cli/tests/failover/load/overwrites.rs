//! Writers and readers of a few keys, whose history must be linearizable.

use std::time::Duration;

use bytes::Bytes;
use kiva_base::Key;
use kiva_client::{Options, Wire};
use kiva_testkit::check::{KvOp, OpOutcome, linearizable};

use super::{Load, Worker};
use crate::client::{ClientKind, Program, TestClient};
use crate::cluster::Cluster;

/// Expectation of every operation.
const NO_OTHER_ERROR: &str = "only errors of an unavailable store";

/// Number of writers, each with its own client and keys.
const WRITERS: u64 = 4;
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
pub(crate) struct Overwrites {
    pub(crate) load: Load,
    round: usize,
}

impl Overwrites {
    /// Starts the load. Each round has its own keys.
    pub(crate) async fn start(cluster: &Cluster, round: usize, kind: &ClientKind) -> Self {
        let mut load = Load::default();
        for number in 0..WRITERS + READERS {
            let client = start_client(kind, cluster, number).await;
            if number < WRITERS {
                let worker = load.add_measured();
                load.spawn(write(worker, client, round));
            } else {
                let worker = load.add_unmeasured();
                load.spawn(read(worker, client, round));
            }
        }
        Self { load, round }
    }

    /// Reads every key with a new client, and fails if the history is not linearizable.
    pub(crate) async fn verify(&mut self, cluster: &Cluster) {
        let worker = self.load.add_unmeasured();
        let mut client = TestClient::Raw(cluster.admin().await);
        for number in 0..WRITERS * KEYS {
            let outcome = worker.run(&mut client, key(self.round, number), KvOp::Get).await;
            assert!(
                matches!(outcome, Ok(OpOutcome::Replied(_))),
                "a key cannot be read: {outcome:?}"
            );
        }
        if let Err(violation) = linearizable(&self.load.shared.history.operations()) {
            panic!("round {}: {violation}", self.round);
        }
    }

    /// Returns the number of operations whose outcome meets a condition.
    pub(crate) fn count(&self, condition: impl Fn(&OpOutcome) -> bool) -> usize {
        let operations = self.load.shared.history.operations();
        operations.iter().filter(|operation| condition(&operation.outcome)).count()
    }
}

/// Starts the client `number`. Half of the library's clients use the batch stream.
async fn start_client(kind: &ClientKind, cluster: &Cluster, number: u64) -> TestClient {
    match kind {
        ClientKind::Kiva => {
            let wire = if number.is_multiple_of(2) { Wire::Unary } else { Wire::Batch };
            let options = Options { wire, connections: 1, seed: number, ..Options::default() };
            TestClient::Raw(cluster.client(options).await)
        }
        ClientKind::Program { path, timeout_ms } => TestClient::Official(Box::new(Program::start(
            path,
            &cluster.addresses()[0],
            timeout_ms,
        ))),
    }
}

/// Writes unique values to the worker's keys in turn, and reads some of them back.
async fn write(worker: Worker, mut client: TestClient, round: usize) {
    for count in (0..).take_while(|_| !worker.is_stopped()) {
        let key = key(round, worker.number * KEYS + count % KEYS);
        let value = Bytes::from(format!("{}.{count}", worker.number));
        worker.put(&mut client, key.clone(), value).await.expect(NO_OTHER_ERROR);
        if count % 8 == 0 {
            worker.run(&mut client, key, KvOp::Get).await.expect(NO_OTHER_ERROR);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Reads all keys in turn.
async fn read(worker: Worker, mut client: TestClient, round: usize) {
    for count in (worker.number..).take_while(|_| !worker.is_stopped()) {
        let key = key(round, count % (WRITERS * KEYS));
        worker.run(&mut client, key, KvOp::Get).await.expect(NO_OTHER_ERROR);
        tokio::time::sleep(INTERVAL).await;
    }
}
