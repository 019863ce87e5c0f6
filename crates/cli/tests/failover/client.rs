//! Clients of the load: the client library, etcd's stubs, or another client as a process.

use std::ffi::{OsStr, OsString};
use std::process::Stdio;

use bytes::Bytes;
use kiva_base::Key;
use kiva_client::{Client, RawError};
use kiva_proto::etcdserverpb::PutRequest;
use kiva_proto::etcdserverpb::kv_client::KvClient;
use kiva_testkit::check::{KvOp, ObservedReply, OpOutcome};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tonic::transport::Channel;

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
    Raw(Client),
    /// Only writes, with a transaction for each key.
    Transactions(Client),
    Official(Box<Program>),
    /// Only writes: to the first member, and after a failure to the next.
    Etcd(Vec<Channel>),
}

/// Client process, which ends on drop.
pub(crate) struct Program {
    _process: Child,
    requests: ChildStdin,
    answers: Lines<BufReader<ChildStdout>>,
}

impl TestClient {
    /// Runs an operation. Fails for an error that an unavailable store does not explain.
    pub(crate) async fn run(&mut self, key: Key, action: KvOp) -> Result<OpOutcome, RawError> {
        let is_done = match (self, action) {
            (Self::Raw(client), action) => return run_raw(client, key, action).await,
            (Self::Official(program), action) => return Ok(program.run(key, action).await),
            (Self::Transactions(client), KvOp::Put(value)) => commit(client, key, value).await,
            (Self::Etcd(channels), KvOp::Put(value)) => put_etcd(channels, &key, value).await,
            _ => unreachable!("this client only writes"),
        };
        Ok(if is_done { OpOutcome::Replied(ObservedReply::Done) } else { OpOutcome::Unknown })
    }
}

async fn run_raw(client: &Client, key: Key, action: KvOp) -> Result<OpOutcome, RawError> {
    let raw = client.raw();
    let answer = match action {
        KvOp::Put(value) => raw.put(key, value).await.map(|()| ObservedReply::Done),
        _ => raw.get(key).await.map(ObservedReply::Got),
    };
    match answer {
        Ok(answer) => Ok(OpOutcome::Replied(answer)),
        Err(error) if error.is_unknown() => Ok(OpOutcome::Unknown),
        Err(RawError::GaveUp(_)) => Ok(OpOutcome::Refused),
        Err(error) => Err(error),
    }
}

/// Returns true if the transaction was acknowledged.
async fn commit(client: &Client, key: Key, value: Bytes) -> bool {
    let Ok(mut transaction) = client.begin().await else { return false };
    transaction.put(key, value);
    transaction.commit().await.is_ok()
}

/// Returns true if the put was acknowledged.
async fn put_etcd(channels: &mut [Channel], key: &Key, value: Bytes) -> bool {
    let key = Bytes::copy_from_slice(key.as_bytes());
    let request = PutRequest { key, value, ..PutRequest::default() };
    let is_done = KvClient::new(channels[0].clone()).put(request).await.is_ok();
    if !is_done {
        channels.rotate_left(1);
    }
    is_done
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

    async fn run(&mut self, key: Key, action: KvOp) -> OpOutcome {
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
