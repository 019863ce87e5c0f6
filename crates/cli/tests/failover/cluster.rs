//! Cluster of processes: scheduler members and three stores.
#![expect(clippy::disallowed_methods, reason = "waits for real processes")]

use std::ffi::OsString;
use std::time::{Duration, Instant};

use kiva_base::{Key, PeerRole, StoreId};
use kiva_client::rpc::RegionDetail;
use kiva_client::{Client, KeyMode, Options};
use kiva_launcher::LaunchedNode::{Member, Store};
use kiva_launcher::ProcessCluster;

use crate::net::Net;

/// Timeout of any wait.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(90);

/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Initial number of stores, and number of replicas.
const STORES: usize = 3;

/// Returns the binary to test: that of this build, or `KIVA_BIN`.
pub(crate) fn binary() -> OsString {
    std::env::var_os("KIVA_BIN").unwrap_or_else(|| env!("CARGO_BIN_EXE_kiva").into())
}

/// Running cluster.
pub(crate) struct Cluster {
    pub(crate) nodes: ProcessCluster,
    admin: Client,
    pub(crate) net: Net,
}

impl Cluster {
    /// Starts a cluster, and waits until the region has three replicas. `settings` are lines for
    /// the scheduler's configuration file.
    pub(crate) async fn start(net: Net, settings: &str) -> Self {
        Self::start_with(net, settings, 1).await
    }

    /// Starts a cluster with this number of scheduler members.
    pub(crate) async fn start_with(net: Net, settings: &str, members: usize) -> Self {
        let mut nodes = ProcessCluster::new(binary()).expect("a temporary directory");
        nodes.configure("scheduler", &format!("[scheduler]\n{settings}")).expect("a writable file");
        for index in 0..members {
            nodes.start_on(Member(index), &net.scheduler(), &[]).expect("the member starts");
        }
        let mut cluster = Self { admin: patient_client(&nodes).await, nodes, net };
        for number in 0..STORES {
            cluster.start_store(number);
        }
        cluster.wait_until_healthy().await;
        cluster
    }

    /// Creates a client.
    pub(crate) async fn client(&self, options: Options) -> Client {
        connect(&self.nodes, options).await
    }

    /// Returns the address of the first scheduler member.
    pub(crate) fn scheduler(&self) -> &str {
        self.nodes.address(Member(0)).expect("a started member")
    }

    /// Returns the client for administration.
    pub(crate) fn admin(&self) -> &Client {
        &self.admin
    }

    /// Adds a store. Returns its id.
    pub(crate) async fn add_store(&mut self) -> StoreId {
        let number = self.nodes.store_count();
        self.start_store(number);
        self.running().await[number].expect("a store that is ready has joined")
    }

    /// Returns the region that the load writes to.
    async fn region(&self) -> RegionDetail {
        let scheduler = self.admin.scheduler();
        let found = scheduler.region_of(&Key::from("round"), KeyMode::Raw).await;
        let found = found.expect("the scheduler answers").expect("some region has every key");
        let detail = scheduler.describe_region(found.region.id).await;
        detail.expect("the scheduler answers").expect("the region exists")
    }

    /// Waits until the region has a leader and a healthy replica on every running store.
    pub(crate) async fn wait_until_healthy(&self) {
        let began = Instant::now();
        loop {
            let detail = self.region().await;
            let running = self.running().await;
            let peers = &detail.info.region.peers;
            let is_healthy = detail.info.leader.is_some()
                && peers.len() == STORES
                && peers.iter().all(|peer| peer.role == PeerRole::Voter)
                && peers.iter().all(|peer| running.contains(&Some(peer.store)))
                && detail.down.is_empty()
                && detail.pending.is_empty();
            if is_healthy {
                return;
            }
            assert!(began.elapsed() < TIMEOUT, "not healthy: {detail:?}, stores {running:?}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the ids of the running stores by index.
    async fn running(&self) -> Vec<Option<StoreId>> {
        let known = self.admin.scheduler().stores().await.expect("the scheduler answers");
        let id = |index| {
            let address = self.nodes.address(Store(index))?;
            known.iter().rev().find(|store| store.address == address).map(|store| store.id)
        };
        (0..self.nodes.store_count()).map(id).collect()
    }

    /// Waits for a leader of the region, and returns the index of its store.
    pub(crate) async fn leader(&self) -> usize {
        let began = Instant::now();
        loop {
            let leader = self.region().await.info.leader.map(|leader| leader.store);
            let running = self.running().await;
            if let Some(index) = running.iter().position(|id| id.is_some() && *id == leader) {
                return index;
            }
            assert!(began.elapsed() < TIMEOUT, "no leader");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Splits a region at this key.
    pub(crate) async fn split(&self, key: &Key) {
        let regions = self.admin.scheduler().split(std::slice::from_ref(key), KeyMode::Raw).await;
        assert_eq!(
            regions.expect("the scheduler answers").len(),
            1,
            "one region starts at the key"
        );
    }

    /// Starts a store on its existing data.
    pub(crate) fn start_store(&mut self, index: usize) {
        let host = self.net.store(index);
        self.nodes.start_on(Store(index), &host, &self.net.prefix(index)).expect("a ready store");
    }
}

async fn connect(nodes: &ProcessCluster, options: Options) -> Client {
    Client::connect(nodes.schedulers().split(','), options).await.expect("the scheduler answers")
}

/// Returns a client that waits out any fault.
pub(crate) async fn patient_client(nodes: &ProcessCluster) -> Client {
    connect(nodes, Options { timeout: TIMEOUT, ..Options::default() }).await
}
