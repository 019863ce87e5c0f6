//! Cluster for a single test, with raw and transactional clients, connected as users connect them.

#![allow(dead_code, reason = "each test target uses its part")]

use std::process::Command;
use std::time::Duration;

pub use kiva_compat::{ApiVersion, Playground};
use tikv_client::{
    Backoff, CheckLevel, Config, Error, Key, KvPair, ProtoKeyError, RawClient, RetryOptions,
    TransactionClient, TransactionOptions, Value,
};

/// Cluster of one test.
pub struct Cluster {
    playground: Playground,
}

impl Cluster {
    /// See [`Playground::check_recognised`].
    pub fn check_recognised(&self, kind: &str) -> anyhow::Result<()> {
        self.playground.check_recognised(kind)
    }

    /// Starts a cluster and waits until it is ready.
    pub fn start(api: ApiVersion) -> Cluster {
        Self::start_with(api, "")
    }

    /// Starts a cluster with these lines in its configuration file.
    pub fn start_with(api: ApiVersion, settings: &str) -> Cluster {
        Cluster { playground: Playground::start_with(api, settings).expect("a playground starts") }
    }

    /// Returns the cluster's key encoding.
    pub fn api(&self) -> ApiVersion {
        self.playground.api()
    }

    /// Returns the addresses with which clients connect.
    pub fn schedulers(&self) -> Vec<String> {
        self.playground.schedulers()
    }

    /// Returns the client configuration for this cluster. The client's default timeout of two
    /// seconds is too short for a debug build on a machine that runs many tests at once.
    pub fn config(&self) -> Config {
        let config = Config::default().with_timeout(Duration::from_secs(10));
        match self.api() {
            ApiVersion::V1 | ApiVersion::V1Ttl => config,
            ApiVersion::V2 => config.with_default_keyspace(),
        }
    }

    /// Connects a new raw client.
    pub async fn raw(&self) -> RawClient {
        let client = RawClient::new_with_config(self.schedulers(), self.config()).await;
        let client = client.expect("the client connects").with_backoff(LEADER_BACKOFF);
        // A raw call reaches only the store that leads the key; no raw call reaches all stores.
        retry(|| client.get(key(0))).await;
        client
    }

    /// Connects a new transactional client.
    pub async fn txn(&self) -> TransactionClient {
        connect(self.schedulers(), self.config()).await
    }

    /// Starts a new region at a transactional key without a keyspace.
    pub fn split(&self, key: Key) {
        let key = String::from_utf8(key.into()).expect("the key is text");
        let mut ctl = Command::new(std::env::var_os("KIVA_BIN").expect("the cluster has started"));
        ctl.args(["ctl", "--timeout", "60", "--schedulers", &self.schedulers().join(",")]);
        ctl.args(["region", "split", &key, "--mode", "txn"]);
        kiva_launcher::output(&mut ctl).expect("the region splits");
    }

    /// Kills and restarts the cluster, as a power failure would; all clients must reconnect.
    pub fn kill_and_restart(&mut self) {
        self.playground.kill_and_restart().expect("the playground restarts");
    }
}

/// Connects a new transactional client to every store.
pub async fn connect(schedulers: Vec<String>, config: Config) -> TransactionClient {
    let client = TransactionClient::new_with_config(schedulers, config).await;
    let client = client.expect("the client connects");
    // An empty range delete is sent to every store.
    retry(|| client.unsafe_destroy_range(key(0)..key(0))).await;
    client
}

/// Repeats a call until no store refuses the connection.
///
/// The client reports a refused connection as an error if it has never been connected to that
/// store; later it retries by itself. So tests that kill stores must connect to all of them first.
async fn retry<T, F: Future<Output = Result<T, Error>>>(call: impl Fn() -> F) {
    let calls = async {
        while let Err(error) = call().await {
            assert!(matches!(error, Error::Grpc(_)), "{error:?}");
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), calls).await.expect("killed stores restart");
}

/// Defines two tests for each function, one on a cluster of each API version.
#[allow(unused_macros, reason = "each test target uses its part")]
macro_rules! on_v1_and_v2 {
    ($($claim:ident),+ $(,)?) => {$(
        mod $claim {
            use crate::cluster::{ApiVersion, Cluster};

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn v1() {
                super::$claim(&Cluster::start(ApiVersion::V1)).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn v2() {
                super::$claim(&Cluster::start(ApiVersion::V2)).await;
            }
        }
    )+};
}
#[allow(unused_imports, reason = "each test target uses its part")]
pub(crate) use on_v1_and_v2;

/// Backoff while a region has no leader: half a minute in total. The default of 1.5 seconds may be
/// shorter than an election on a machine that runs many tests at once.
const LEADER_BACKOFF: Backoff = Backoff::no_jitter_backoff(2, 500, 68);

/// Returns options for an optimistic transaction with two-phase commit, which waits for locks of
/// others longer than the default of 1.5 seconds: the locks of a crashed client expire after three
/// seconds.
pub fn patient() -> TransactionOptions {
    TransactionOptions::new_optimistic()
        .retry_options(RetryOptions {
            region_backoff: LEADER_BACKOFF,
            lock_backoff: Backoff::no_jitter_backoff(2, 200, 150),
            ..RetryOptions::default_optimistic()
        })
        .drop_check(CheckLevel::None)
}

/// Commits these pairs in one optimistic transaction.
pub async fn commit(client: &TransactionClient, pairs: impl IntoIterator<Item = (Key, Value)>) {
    let mut txn = client.begin_with_options(patient()).await.expect("a transaction begins");
    for (key, value) in pairs {
        txn.put(key, value).await.expect("the write is buffered");
    }
    txn.commit().await.expect("no other transaction writes these keys");
}

/// Reads the newest committed value.
pub async fn latest(client: &TransactionClient, key: impl Into<Key>) -> Option<Value> {
    let now = client.current_timestamp().await.expect("a timestamp");
    client.snapshot(now, patient()).get(key).await.expect("the key is readable")
}

/// Returns a key that sorts by its number.
pub fn key(number: usize) -> Key {
    format!("key-{number:06}").into()
}

/// Returns a value derived from its number, of varying length.
pub fn value(number: usize) -> Value {
    format!("value-{number}-{}", "x".repeat(number % 100)).into_bytes()
}

/// Returns numbered pairs in key order.
pub fn pairs(numbers: std::ops::Range<usize>) -> Vec<(Key, Value)> {
    numbers.map(|number| (key(number), value(number))).collect()
}

/// Converts the client's pairs to the form of [`pairs`].
pub fn plain(found: impl IntoIterator<Item = KvPair>) -> Vec<(Key, Value)> {
    found.into_iter().map(|pair| (pair.0, pair.1)).collect()
}

/// Returns the errors of single keys, from any of the client's wrappers.
pub fn key_errors(error: &Error) -> Vec<&ProtoKeyError> {
    match error {
        Error::KeyError(error) => vec![error],
        Error::ExtractedErrors(errors) | Error::MultipleKeyErrors(errors) => {
            errors.iter().flat_map(key_errors).collect()
        }
        Error::UndeterminedError(error) => key_errors(error),
        Error::PessimisticLockError { inner, .. } => key_errors(inner),
        _ => Vec::new(),
    }
}

/// Returns true when a commit failed because of a write conflict, and for no other reason.
pub fn is_conflict(error: &Error) -> bool {
    let errors = key_errors(error);
    !errors.is_empty() && errors.iter().all(|error| error.conflict.is_some())
}
