//! Clusters for client suites.
//!
//! With `KIVA_COMPAT_KILL_SECONDS` set, a scheduler and three stores replace `kiva playground`. The
//! stores are killed and restarted in turn; clients may notice a pause, but nothing else.

use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::cluster::{LaunchedNode, ProcessCluster};

const STORES: usize = 3;

/// Key encoding of a cluster, which is fixed at its bootstrap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlaygroundApi {
    /// Keys are stored unchanged, as every client assumes by default.
    V1,
    /// Like [`Self::V1`], with raw values that may expire, and without transactions.
    V1Ttl,
    /// Keys have a prefix for their mode and keyspace, and raw values may expire.
    V2,
}

impl PlaygroundApi {
    /// Returns the value for `--api-version`.
    fn flag(self) -> &'static str {
        match self {
            Self::V1 => "1",
            Self::V1Ttl => "1ttl",
            Self::V2 => "2",
        }
    }
}

/// Running cluster, killed and checked on drop like a [`ProcessCluster`].
pub struct Playground {
    cluster: Arc<Mutex<ProcessCluster>>,
    /// Thread that kills stores until the sender is dropped.
    killer: Option<(Sender<()>, JoinHandle<Result<()>>)>,
    api: PlaygroundApi,
}

impl Playground {
    /// Starts an empty cluster and returns when it is ready.
    pub fn start(api: PlaygroundApi) -> Result<Self> {
        Self::start_with(api, "")
    }

    /// Starts a cluster with these lines in the configuration file.
    pub fn start_with(api: PlaygroundApi, settings: &str) -> Result<Self> {
        let mut cluster = ProcessCluster::from_env()?;
        cluster.flags.push(format!("--api-version={}", api.flag()));
        let Ok(seconds) = std::env::var("KIVA_COMPAT_KILL_SECONDS") else {
            cluster.configure("playground", settings)?;
            cluster.start(LaunchedNode::Playground)?;
            return Ok(Self { cluster: Arc::new(cluster.into()), killer: None, api });
        };
        let interval = Duration::from_secs(seconds.parse().context("KIVA_COMPAT_KILL_SECONDS")?);
        cluster.configure("scheduler", settings)?;
        cluster.start(LaunchedNode::Member(0))?;
        (0..STORES).try_for_each(|index| cluster.start_store(index))?;
        let cluster = Arc::new(Mutex::new(cluster));
        let shared = cluster.clone();
        let (stop, stopped) = mpsc::channel();
        let killer = thread::spawn(move || {
            let is_due = |_: &_| stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout);
            (0..STORES).cycle().take_while(is_due).try_for_each(|index| {
                let mut cluster = shared.lock().expect("no panic");
                cluster.kill(LaunchedNode::Store(index))?;
                cluster.start_store(index)
            })
        });
        Ok(Self { cluster, killer: Some((stop, killer)), api })
    }

    /// Returns the schedulers' client addresses, which official clients call PD endpoints.
    pub fn schedulers(&self) -> Vec<String> {
        self.cluster.lock().expect("no panic").schedulers().split(',').map(Into::into).collect()
    }

    /// Fails unless the stores have recognised a client of this kind, such as `Go`.
    pub fn check_recognised(&self, kind: &str) -> Result<()> {
        let words = format!("serving a client of kind {kind}\n");
        let is_logged = self.cluster.lock().expect("no panic").wait_for_log(&words);
        ensure!(is_logged, "the stores have recognised no client of kind {kind}");
        Ok(())
    }

    /// Returns the cluster's key encoding.
    pub fn api(&self) -> PlaygroundApi {
        self.api
    }

    /// Kills all processes and restarts them. Ports change, so clients have to reconnect.
    pub fn kill_and_restart(&mut self) -> Result<()> {
        self.cluster.lock().expect("no panic").kill_and_restart()
    }
}

impl Drop for Playground {
    fn drop(&mut self) {
        if let Some((stop, killer)) = self.killer.take() {
            drop(stop);
            let outcome = killer.join();
            assert!(thread::panicking() || matches!(outcome, Ok(Ok(()))), "{outcome:?}");
        }
    }
}
