//! Backup and restore with folders. `compat/s3` tests S3, and `cargo xtask backup` large data.

mod bank;
mod changes;
mod contents;
mod gaps;
mod interrupted;
mod locations;
mod via_stores;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use bytes::Bytes;
use kiva_client::{Client, KeyRange, Options, Timestamp};
use kiva_proto::kvrpcpb::UnsafeDestroyRangeRequest;
use kiva_proto::tikvpb::tikv_client::TikvClient;
use serde_json::Value;
use tempfile::TempDir;
use tokio::process::{Child, Command};

use crate::process::{CommandResult, Server};

type Pairs = Vec<(Bytes, Bytes)>;

/// A playground with a client.
struct Site {
    server: Server,
    client: Client,
}

impl Site {
    async fn start(stores: &str, api_version: &str) -> Self {
        let server = Server::playground(&["--stores", stores, "--api-version", api_version]);
        let client = Client::connect([&server.address], Options::default()).await.expect("ready");
        Self { server, client }
    }

    /// Runs `kiva ctl`. The words of `command` have no spaces.
    fn ctl(&self, command: &str) -> CommandResult {
        self.server.ctl(&command.split(' ').collect::<Vec<_>>())
    }

    /// Returns the last object that a successful command prints.
    #[track_caller]
    fn json(&self, command: &str) -> Value {
        let printed = self.ctl(&format!("{command} --json")).done();
        serde_json::from_str(printed.lines().last().unwrap_or("null")).expect("an object a line")
    }

    /// Checks that a command ends with this status and these words.
    #[track_caller]
    fn fails(&self, command: &str, status: i32, words: &str) {
        let result = self.ctl(command);
        assert!(result.code == Some(status) && result.stderr.contains(words), "{result:?}");
    }

    /// Starts `kiva ctl`, which is killed on drop.
    fn spawn(&self, command: &str) -> Child {
        let mut child = Command::new(env!("CARGO_BIN_EXE_kiva"));
        child.args(["ctl", "--schedulers", &self.server.address]).args(command.split(' '));
        child.stdout(Stdio::null()).kill_on_drop(true).spawn().expect("the binary was built")
    }

    /// Deletes keys with their history from the only store.
    async fn destroy_range(&self, start: &'static str, end: &'static str) {
        let store = self.client.scheduler().stores().await.expect("ready").remove(0);
        let mut store =
            TikvClient::connect(format!("http://{}", store.address)).await.expect("it runs");
        let start_key = start.into();
        let end_key = end.into();
        let request = UnsafeDestroyRangeRequest { start_key, end_key, ..Default::default() };
        assert_eq!(
            store.unsafe_destroy_range(request).await.expect("served").into_inner().error,
            ""
        );
    }

    /// Lets garbage collection advance as far as it can, and returns the safe point once that has
    /// reached `ts`.
    async fn collect_up_to(&self, ts: Timestamp) -> Timestamp {
        self.ctl("config set gc-life-ms 1").done();
        let safe_point = crate::etcd::eventually(async || {
            self.client.scheduler().safe_point().await.ok().filter(|&point| point >= ts)
        });
        let safe_point = safe_point.await;
        self.ctl("config set gc-life-ms 600000").done();
        safe_point
    }
}

fn folder() -> (TempDir, String) {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let path = folder.path().to_str().expect("UTF-8 paths").to_owned();
    (folder, path)
}

fn files_below(folder: impl AsRef<Path>) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).expect("a folder");
    let paths = entries.map(|entry| entry.expect("a folder").path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

fn timestamp_of(object: &Value) -> Timestamp {
    Timestamp(object["timestamp"].as_u64().unwrap_or_default())
}

async fn commit(client: &Client, key: impl Into<Bytes>, value: impl Into<Bytes>) {
    let mut txn = client.begin().await.expect("ready");
    txn.put(key.into(), value);
    txn.commit().await.expect("no concurrent transaction");
}

/// Returns the transactional pairs below a prefix, without it, and their timestamp.
async fn txn_pairs(client: &Client, prefix: &str) -> (Timestamp, Pairs) {
    let now = client.timestamp().await.expect("ready");
    let pairs = client.snapshot(now).scan(KeyRange::prefix(prefix.to_owned()), usize::MAX).await;
    let pairs = pairs.expect("ready").into_iter();
    (now, pairs.map(|pair| (pair.key.0.slice(prefix.len()..), pair.value)).collect())
}

async fn raw_pairs(client: &Client, cf: &str) -> Pairs {
    let pairs = client.raw().with_cf(cf).scan(KeyRange::ALL, usize::MAX).await.expect("ready");
    pairs.into_iter().map(|pair| (pair.key.0, pair.value)).collect()
}
