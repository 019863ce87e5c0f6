//! Client of the load: the client library, or another client as a process.

use std::ffi::{OsStr, OsString};
use std::process::Stdio;

use bytes::Bytes;
use kiva_base::Key;
use kiva_client::{Client, Options, RawError, Wire};
use kiva_testkit::check::{KvOp, ObservedReply, OpOutcome};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use crate::cluster::Cluster;

/// Kind of the clients.
pub(crate) enum ClientKind {
    Kiva,
    /// Program that answers lines with `put KEY VALUE` and `get KEY`. Its arguments are the address
    /// of the scheduler and the timeout of a call in milliseconds.
    Program {
        path: OsString,
        timeout_ms: String,
    },
}

impl ClientKind {
    /// Returns the kinds in `KIVA_FAILOVER_CLIENTS`, separated by commas: `ours`, or the path of a
    /// program, whose timeout is `KIVA_FAILOVER_CLIENT_TIMEOUT_MS`.
    pub(crate) fn from_env() -> Vec<Self> {
        let named =
            |name, default: &str| std::env::var(name).unwrap_or_else(|_| default.to_owned());
        let timeout_ms = named("KIVA_FAILOVER_CLIENT_TIMEOUT_MS", "2000");
        let kind = |name: &str| match name {
            "ours" => Self::Kiva,
            path => Self::Program { path: path.into(), timeout_ms: timeout_ms.clone() },
        };
        named("KIVA_FAILOVER_CLIENTS", "ours").split(',').map(kind).collect()
    }

    /// Returns the name for a table.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Kiva => "Kiva's client",
            Self::Program { .. } => "official client",
        }
    }
}

/// Client.
pub(crate) enum TestClient {
    Kiva(Client),
    Program(Box<Program>),
}

/// Client process, which ends on drop.
pub(crate) struct Program {
    _process: Child,
    requests: ChildStdin,
    answers: Lines<BufReader<ChildStdout>>,
}

impl TestClient {
    /// Starts the client `number`. Half of the library's clients use the batch stream.
    pub(crate) async fn start(kind: &ClientKind, cluster: &Cluster, number: u64) -> Self {
        match kind {
            ClientKind::Kiva => {
                let wire = if number.is_multiple_of(2) { Wire::Unary } else { Wire::Batch };
                let options = Options { wire, connections: 1, seed: number, ..Options::default() };
                Self::Kiva(cluster.client(options).await)
            }
            ClientKind::Program { path, timeout_ms } => {
                Self::Program(Box::new(Program::start(path, cluster.scheduler(), timeout_ms)))
            }
        }
    }

    /// Runs an operation.
    pub(crate) async fn run(&mut self, key: Key, action: KvOp) -> OpOutcome {
        match self {
            Self::Kiva(client) => run_operation(client, key, action).await,
            Self::Program(program) => program.run_operation(key, action).await,
        }
    }
}

async fn run_operation(client: &Client, key: Key, action: KvOp) -> OpOutcome {
    let raw = client.raw();
    let answer = match action {
        KvOp::Put(value) => raw.put(key, value).await.map(|()| ObservedReply::Done),
        _ => raw.get(key).await.map(ObservedReply::Got),
    };
    match answer {
        Ok(answer) => OpOutcome::Replied(answer),
        Err(error) if error.is_unknown() => OpOutcome::Unknown,
        Err(RawError::GaveUp(_)) => OpOutcome::Refused,
        Err(error) => panic!("not an error of an unavailable store: {error}"),
    }
}

impl Program {
    pub(crate) fn start(path: &OsStr, scheduler: &str, timeout_ms: &str) -> Self {
        let mut process = Command::new(path)
            .args([scheduler, timeout_ms])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap_or_else(|error| panic!("start {}: {error}", path.display()));
        let requests = process.stdin.take().expect("piped");
        let answers = BufReader::new(process.stdout.take().expect("piped")).lines();
        Self { _process: process, requests, answers }
    }

    pub(crate) async fn run_operation(&mut self, key: Key, action: KvOp) -> OpOutcome {
        let key = String::from_utf8_lossy(key.as_bytes()).into_owned();
        let line = match &action {
            KvOp::Put(value) => format!("put {key} {}\n", String::from_utf8_lossy(value)),
            _ => format!("get {key}\n"),
        };
        self.requests.write_all(line.as_bytes()).await.expect("an open pipe");
        let answer = self.answers.next_line().await.expect("an answer").expect("an answer");
        match answer.split_once(' ').unwrap_or((&answer, "")) {
            ("done", "") => OpOutcome::Replied(ObservedReply::Done),
            ("none", "") => OpOutcome::Replied(ObservedReply::Got(None)),
            ("found", value) => OpOutcome::Replied(ObservedReply::Got(Some(
                Bytes::copy_from_slice(value.as_bytes()),
            ))),
            // The program does not distinguish a refused write from one with an unknown outcome.
            ("failed", _) => OpOutcome::Unknown,
            _ => panic!("unexpected answer to {line:?}: {answer:?}"),
        }
    }
}
