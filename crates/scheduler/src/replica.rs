//! The region with the scheduler's records, replicated to every member.
//!
//! It is replicated like any region of a store, by the same code, and is never split. Its leader is
//! the leader of the scheduler for one term: writes are rejected in a later term, and the lease
//! tells whether there can be one already.

use std::sync::Arc;

use kiva_base::clock::BoxFuture;
use kiva_base::{Clock, Epoch, KeyRange, PeerRole, RaftTerm, Region, RegionId};
use kiva_engine::{EngineSnapshot, WriteBatch};
use kiva_raftstore::meta::{load_region, save_initial_region};
use kiva_raftstore::read_delegate::ReadDelegate;
use kiva_raftstore::router::{ReadView, Replica, RequestContext, Router};

use crate::error::SchedulerOpenError;
use crate::members::Member;
use crate::state::{ClusterMeta, StateCommand, leader_record};
use crate::storage::{LeadershipLost, RecordStorage};

/// Id of the region. It cannot conflict with data regions, which are on other stores.
pub const REGION: RegionId = RegionId::new(1).expect("not zero");

/// Returns true for a replica of this region, false for one of a store. The ids of stores and their
/// peers come from one sequence, so only a member's peer has the id of its host.
pub fn is_member_region(region: &Region) -> bool {
    region.id == REGION && region.peers.iter().all(|peer| peer.id.get() == peer.store.get())
}

/// Adds the initial data of a new cluster to `batch`, for the disk of its first member: the region
/// and its first records.
pub fn create_cluster(meta: ClusterMeta, first: &Member, batch: &mut WriteBatch) {
    let peers = vec![first.peer(PeerRole::Voter)];
    let region = Region { id: REGION, range: KeyRange::ALL, epoch: Epoch::FIRST, peers };
    save_initial_region(region, batch);
    batch.append(&StateCommand::CreateCluster(meta).records());
    batch.append(&StateCommand::PutMember(first.clone()).records());
}

/// Local replica of the region while it leads in one term.
pub struct LeaderReplica {
    router: Router,
    slot: Arc<ReadDelegate>,
    clock: Arc<dyn Clock>,
    term: RaftTerm,
}

impl LeaderReplica {
    /// Returns the replica if it is the leader now.
    pub fn if_leader(router: &Router, clock: &Arc<dyn Clock>) -> Option<Self> {
        let slot = router.read_delegate(REGION)?;
        let status = slot.info();
        let router = router.clone();
        let clock = clock.clone();
        status.is_leader().then(|| Self { router, slot, clock, term: status.term })
    }

    /// Returns true if the replica still leads in the same term, as far as is known locally.
    pub fn is_still_leader(&self) -> bool {
        let status = self.slot.info();
        status.is_leader() && status.term == self.term
    }

    /// Starts the term with a write, and reads all records saved before.
    pub async fn take_over(&self) -> Result<ReadView, LeadershipLost> {
        self.save(leader_record(self.router.store())).await?;
        self.view().await
    }

    /// Reads all records. Fails if another member may have written.
    async fn view(&self) -> Result<ReadView, LeadershipLost> {
        let view = self.replica()?.read_view().await.map_err(|_| LeadershipLost)?;
        if view.term == self.term && self.is_still_leader() {
            Ok(view)
        } else {
            Err(LeadershipLost)
        }
    }

    fn replica(&self) -> Result<Replica, LeadershipLost> {
        let status = self.slot.info();
        let header = RequestContext::to(&status);
        self.router.replica(&header).map_err(|_| LeadershipLost)
    }
}

impl RecordStorage for LeaderReplica {
    fn save(&self, records: WriteBatch) -> BoxFuture<'static, Result<(), LeadershipLost>> {
        let replica = self.replica();
        let term = self.term;
        Box::pin(async move {
            let saved = replica?.propose(term, records, Box::new(())).await;
            saved.map_err(|error| {
                tracing::debug!(%error, "write failed");
                LeadershipLost
            })
        })
    }

    fn has_lease(&self) -> bool {
        let status = self.slot.info();
        status.term == self.term && self.slot.holds_lease(&status, self.clock.now())
    }

    fn confirm_leadership(&self) -> BoxFuture<'static, Result<(), LeadershipLost>> {
        let router = self.router.clone();
        let slot = self.slot.clone();
        let clock = self.clock.clone();
        let leader = Self { router, slot, clock, term: self.term };
        // The term is checked after the read: another leader may have been elected in between.
        Box::pin(async move { leader.view().await.map(|_| ()) })
    }
}

/// Reads records at the start of a member. Returns `None` if they are damaged and it has peers:
/// their repair needs its replica, so it has to start without them.
pub fn load_unless_damaged<T>(
    view: &dyn EngineSnapshot,
    load: impl FnOnce(&dyn EngineSnapshot) -> Result<T, SchedulerOpenError>,
) -> Result<Option<T>, SchedulerOpenError> {
    let has_peers =
        || matches!(load_region(view, REGION), Ok(Some(it)) if it.region.peers.len() > 1);
    match load(view) {
        Err(SchedulerOpenError::Engine(error)) if error.is_unreadable() && has_peers() => Ok(None),
        loaded => loaded.map(Some),
    }
}
