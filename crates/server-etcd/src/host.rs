//! State that the ports and the background work of a member share.

use std::future::poll_fn;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use kiva_base::FeatureDisabled;
use kiva_control::member::MemberGroups;
use kiva_engine::tree::TreeEngine;
use kiva_etcd::EtcdMember;
use kiva_etcd::limits::RETRY_INTERVAL;
use kiva_raftstore::meta::StoreIdent;
use kiva_raftstore::router::Router;
use kiva_raftstore::runtime::InlineRunner;
use kiva_scheduler::meta_storage::MetaStorage;
use kiva_scheduler::state::load_meta_storage;
use kiva_server_rpc::monitor::Monitor;
use kiva_server_rpc::runtime::{PortService, Shutdown};
use kiva_server_transport::network::{AddressResolver, PeerTraffic, TransportOptions};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::config::EtcdConfig;
use crate::counts::EtcdMetrics;

/// Version of etcd that is announced. Kubernetes chooses its features by it.
pub const ETCD_VERSION: &str = "3.6.17";

/// Handle to etcd's API on one member.
pub type EtcdHandle = Arc<EtcdHost>;

/// State that the ports and the background work of a member share.
pub struct EtcdHost {
    /// Settings.
    pub config: EtcdConfig,
    pub(crate) stop: Shutdown,
    /// Probes and metrics.
    pub monitor: Monitor,
    pub(crate) metrics: EtcdMetrics,
    pub(crate) phase: watch::Sender<GroupPhase>,
    pub(crate) groups: OnceLock<Arc<MemberGroups>>,
    /// Replica, once it is open.
    pub group: OnceLock<Arc<EtcdGroup>>,
}

/// Progress of a member in the group.
#[derive(Clone, Copy, Default)]
pub(crate) struct GroupPhase {
    /// True once the member has published its URLs, and votes unless it is to stay a learner.
    pub(crate) is_ready: bool,
    /// True while there has been no leader for longer than elections take.
    pub(crate) is_leaderless: bool,
    /// Set while the cluster version does not allow the group.
    pub(crate) disabled: Option<FeatureDisabled>,
}

/// Open replica with its surroundings.
pub struct EtcdGroup {
    /// Keys, leases and watches.
    pub member: Arc<EtcdMember>,
    /// Identity, directory and connections.
    pub place: EtcdPlace,
    pub(crate) engine: Arc<TreeEngine>,
    pub(crate) runner: InlineRunner,
    pub(crate) traffic: Arc<PeerTraffic>,
    /// Services for the other members.
    pub(crate) peers: PortService,
}

/// Identity, directory and connections of a member.
#[derive(Clone)]
pub struct EtcdPlace {
    /// Cluster and member ids.
    pub ident: StoreIdent,
    /// Member name.
    pub name: String,
    /// Data directory of the group.
    pub path: PathBuf,
    /// Services of the scheduler's leader. A member may be unable to dial its own address.
    pub scheduler_services: Weak<PortService>,
    /// Replica of the scheduler's region.
    pub scheduler: Router,
    /// Addresses of other members.
    pub addresses: Arc<dyn AddressResolver>,
    /// Settings of the links to them.
    pub transport: TransportOptions,
    /// True if reads are confirmed by a quorum instead of a lease.
    pub quorum_reads: bool,
}

impl EtcdHost {
    /// Resolves once this member is a full part of a group with a leader.
    pub async fn ready(&self) {
        let _ = self.phase.subscribe().wait_for(|phase| phase.is_ready).await;
    }

    /// Returns the reason while the group waits for the end of an upgrade.
    pub fn awaits_upgrade(&self) -> Option<FeatureDisabled> {
        self.phase.borrow().disabled
    }

    /// Returns the member's replicas. Panics before [`EtcdHost::start`].
    pub fn groups(&self) -> &Arc<MemberGroups> {
        self.groups.get().expect("the member has started")
    }

    /// Waits until the replica is open.
    pub async fn opened(&self) -> &Arc<EtcdGroup> {
        let _ = self.phase.subscribe().wait_for(|_| self.group.get().is_some()).await;
        self.group.get().expect("the sender of the phase lives as long as this")
    }

    /// Runs the replica's loop on the calling thread for the messages that arrive there.
    pub async fn run_inline(self: Arc<Self>) {
        let runner = &self.opened().await.runner;
        poll_fn(|context| runner.poll(context)).await;
    }

    /// Waits until the replica is open, and the scheduler's records have no pairs left for it.
    pub async fn with_all_pairs(&self) -> &Arc<EtcdGroup> {
        let group = self.opened().await;
        while group.place.unmoved_pairs().is_some() {
            sleep(RETRY_INTERVAL).await;
        }
        group
    }
}

impl EtcdPlace {
    /// Returns the pairs of `MetaStorage` that the scheduler's records still have.
    pub fn unmoved_pairs(&self) -> Option<MetaStorage> {
        // Damaged records stop the scheduler, which reads them, too.
        load_meta_storage(&*self.scheduler.engine().snapshot()).ok().flatten()
    }
}

/// Returns a new secret for signing tokens.
pub fn token_key() -> kiva_etcd::EtcdResult<Bytes> {
    let mut key = vec![0; 32];
    getrandom::fill(&mut key).map_err(kiva_etcd::EtcdError::other)?;
    Ok(key.into())
}
