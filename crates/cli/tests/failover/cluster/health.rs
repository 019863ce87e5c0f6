//! Waiting for a healthy cluster, and the choice of the host for the next fault.
#![expect(clippy::disallowed_methods, reason = "waits for real processes")]

use std::time::{Duration, Instant};

use axum::BoxError;
use kiva_base::{Key, PeerRole, StoreId};
use kiva_client::rpc::OperatorKind;
use kiva_client::{KeyMode, SchedulerClient};
use kiva_launcher::LaunchedNode::Store;
use kiva_proto::etcdserverpb::StatusRequest;
use kiva_proto::etcdserverpb::maintenance_client::MaintenanceClient;

use super::{Cluster, Layout, STORE_PORT, TIMEOUT};
use crate::net::HOSTS;

/// Start keys of the regions that are written in [`Layout::Kv`]. The first has its leader on the
/// host of the fault, and each other host leads one: a store that leads nothing hardly calls the
/// scheduler.
pub(crate) const REGION_KEYS: [&str; HOSTS] = ["a", "b", "c"];

const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Cluster {
    /// Waits until all replicas are healthy, and returns the host of the leader.
    pub(crate) async fn wait_until_healthy(&self) -> usize {
        self.prepare(0).await
    }

    /// Waits until all replicas are healthy, and returns the host for the next fault: that of the
    /// leader, or one that is `offset` after it. In [`Layout::Kv`] the leader is the scheduler's,
    /// and those of the regions move accordingly.
    pub(crate) async fn prepare(&self, offset: usize) -> usize {
        let began = Instant::now();
        loop {
            match self.try_prepare(offset).await {
                Ok(host) => return host,
                Err(reason) => assert!(began.elapsed() < TIMEOUT, "not healthy: {reason}"),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn try_prepare(&self, offset: usize) -> Result<usize, BoxError> {
        let leader = match self.layout {
            Layout::Stores => self.leading_store().await?,
            Layout::Members | Layout::Kv => self.leading_member().await?,
            Layout::Etcd => self.etcd_leader().await?,
        };
        let host = (leader + offset) % HOSTS;
        if self.layout == Layout::Kv {
            let scheduler = self.admin().await.scheduler();
            // All leaders move at once: the scheduler undoes a single move that leaves stores
            // uneven.
            let mut moved = Ok(());
            for (step, key) in REGION_KEYS.into_iter().enumerate() {
                moved =
                    moved.and(self.lead_from((host + step) % HOSTS, key.into(), &scheduler).await);
            }
            moved?;
        }
        Ok(host)
    }

    /// Returns the host that leads the first written region, if that has a healthy replica on every
    /// running store. No fault reaches the scheduler, so it must answer.
    async fn leading_store(&self) -> Result<usize, BoxError> {
        let scheduler = self.admin().await.scheduler();
        let found = scheduler.region_of(&Key::from("round"), KeyMode::Raw).await;
        let found = found.expect("the scheduler answers").expect("some region has every key");
        let detail = scheduler.describe_region(found.region.id).await;
        let detail = detail.expect("the scheduler answers").expect("the region exists");
        let running = self.store_ids(&scheduler).await;
        let peers = &detail.info.region.peers;
        let is_healthy = peers.len() == HOSTS
            && peers.iter().all(|peer| peer.role == PeerRole::Voter)
            && peers.iter().all(|peer| running.contains(&Some(peer.store)))
            && detail.down.is_empty()
            && detail.pending.is_empty();
        let leader = detail.info.leader.filter(|_| is_healthy);
        let host =
            leader.and_then(|leader| running.iter().position(|id| *id == Some(leader.store)));
        host.ok_or_else(|| format!("{detail:?}, stores {running:?}").into())
    }

    /// Returns the ids of the stores by host; `None` for one that the scheduler does not know.
    pub(crate) async fn store_ids(&self, scheduler: &SchedulerClient) -> Vec<Option<StoreId>> {
        let known = scheduler.stores().await.expect("the scheduler answers");
        let id = |host| {
            let address = self.nodes.address(Store(host))?;
            known.iter().rev().find(|store| store.address == address).map(|store| store.id)
        };
        (0..self.nodes.store_count()).map(id).collect()
    }

    /// Returns the host that leads the scheduler, if all members are voters and respond.
    async fn leading_member(&self) -> Result<usize, BoxError> {
        let members = self.admin().await.scheduler().list_members().await?;
        if members.iter().filter(|it| it.is_heard && it.is_voter).count() != HOSTS {
            return Err(format!("{members:?}").into());
        }
        let leader = members.iter().find(|member| member.is_leader).ok_or("no leading member")?;
        let host = self.addresses().iter().position(|address| *address == leader.client_address);
        Ok(host.ok_or("unknown member")?)
    }

    /// Succeeds if a healthy region starts at `key` and has its leader on `host`. Otherwise takes
    /// the next step towards that.
    async fn lead_from(
        &self,
        host: usize,
        key: Key,
        scheduler: &SchedulerClient,
    ) -> Result<(), BoxError> {
        let region = scheduler.region_of(&key, KeyMode::Txn).await?.ok_or("no region")?.region;
        let detail = scheduler.describe_region(region.id).await?.ok_or("no region")?;
        let voters = region.peers.iter().filter(|peer| peer.role == PeerRole::Voter);
        if voters.count() < HOSTS || !detail.down.is_empty() || !detail.pending.is_empty() {
            return Err(format!("{detail:?}").into());
        }
        if *region.range.start() != scheduler.boundary_at(&key, KeyMode::Txn) {
            scheduler.split(&[key], KeyMode::Txn).await?;
            return Err("the region has not split".into());
        }
        let address = format!("{}:{STORE_PORT}", self.net.address(host));
        let stores = scheduler.stores().await?;
        let store = stores.iter().find(|store| store.address == address).ok_or("no store")?.id;
        if detail.info.leader.is_none_or(|leader| leader.store != store) {
            scheduler.add_operator(OperatorKind::TransferLeader, region.id, store).await?;
            return Err(format!("the leader has not moved to store {store}").into());
        }
        Ok(())
    }

    async fn etcd_leader(&self) -> Result<usize, BoxError> {
        let mut statuses = Vec::new();
        for channel in self.etcd_channels() {
            let status = MaintenanceClient::new(channel).status(StatusRequest::default()).await?;
            statuses.push(status.into_inner());
        }
        let leader = statuses[0].leader;
        if statuses.iter().any(|status| status.leader != leader) {
            return Err("the members name different leaders".into());
        }
        let mut ids = statuses.iter().map(|status| status.header.map(|header| header.member_id));
        Ok(ids.position(|id| id == Some(leader)).ok_or("no leader")?)
    }
}
