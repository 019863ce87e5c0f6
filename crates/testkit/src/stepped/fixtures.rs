//! Regions, peers, requests and messages for tests.

use std::sync::Arc;

use futures_channel::oneshot;
use kiva_base::byte_queue::BytePermit;
use kiva_base::{Epoch, KeyRange, Peer, PeerId, PeerRole, RaftTerm, Region, RegionId, StoreId};
use kiva_engine::{Cf, Engine, EngineError, WriteBatch};
use kiva_raft::{Body, Message, NodeId, Term};
use kiva_raftstore::meta;
use kiva_raftstore::proposal::{Guard, ProposalError, WriteProposal};
use kiva_raftstore::read_delegate::PeerInfo;
use kiva_raftstore::router::{RequestContext, Router};
use kiva_raftstore::transport::{Content, Envelope};

/// Id of the only region in most tests.
pub const REGION: u64 = 2;

/// Returns the region of all keys, with one peer on each of this many stores.
pub fn full_region(stores: u64) -> Region {
    let peers = (1..=stores).map(peer).collect();
    Region { id: region_id(REGION), range: KeyRange::ALL, epoch: Epoch::FIRST, peers }
}

/// Creates an initial region in an engine.
pub fn bootstrap_region(engine: &dyn Engine, region: Region) -> Result<(), EngineError> {
    let mut born = WriteBatch::new();
    meta::save_initial_region(region, &mut born);
    engine.write(&born)?;
    engine.flush()
}

/// Returns the voter of [`full_region`] on a store.
pub fn peer(number: u64) -> Peer {
    Peer { id: peer_id(number + 100), store: store_id(number), role: PeerRole::Voter }
}

/// Returns the same peer as a learner.
pub fn learner(number: u64) -> Peer {
    Peer { role: PeerRole::Learner, ..peer(number) }
}

/// Returns the id of a peer.
pub fn peer_id(id: u64) -> PeerId {
    PeerId::new(id).expect("not zero")
}

/// Returns the id of a store.
pub fn store_id(id: u64) -> StoreId {
    StoreId::new(id).expect("not zero")
}

/// Returns the id of a region.
pub fn region_id(id: u64) -> RegionId {
    RegionId::new(id).expect("not zero")
}

/// Returns the peer of the region with this key.
pub fn find_peer(router: &Router, key: &str) -> Option<Arc<PeerInfo>> {
    let mut initialized = router.regions().into_iter().filter(|it| !it.region.peers.is_empty());
    initialized.find(|it| it.region.range.contains(key.as_bytes()))
}

/// Returns the context of a client request to this peer.
pub fn context(info: &PeerInfo) -> RequestContext {
    RequestContext::to(info)
}

/// Returns a batch with one pair in the default family.
pub fn put_batch(key: &str, value: &[u8]) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(Cf::Default, key.as_bytes(), value);
    batch
}

/// Receiver of the response to a [`proposal`].
pub type Answer = oneshot::Receiver<Result<(), ProposalError>>;

/// Returns a write for a region that has never split, and the receiver of its response.
pub fn proposal(term: RaftTerm, batch: WriteBatch, guard: Guard) -> (WriteProposal, Answer) {
    let (waiter, answer) = oneshot::channel();
    let write = WriteProposal {
        term,
        version: 1,
        batch,
        min_commit_ts: None,
        guard,
        waiter: Some(waiter),
        log_waiter: None,
        permit: BytePermit::default(),
    };
    (write, answer)
}

/// Returns a Raft message under the first epoch.
pub fn raft_envelope(region: u64, from: Peer, to: Peer, term: Term, body: Body) -> Envelope {
    let node = |peer: Peer| NodeId::new(peer.id.get()).expect("not zero");
    let content = Content::Raft(Message { from: node(from), to: node(to), term, body });
    Envelope::new(region_id(region), from, to, Epoch::FIRST, content)
}

/// Returns the notice of peer 1 that peer 3 was removed.
pub fn removal() -> Envelope {
    let epoch = Epoch { conf_ver: 9, version: 1 };
    Envelope::new(region_id(REGION), peer(1), peer(3), epoch, Content::Removed)
}

/// Returns true if the message announces a snapshot.
pub fn is_snapshot(envelope: &Envelope) -> bool {
    matches!(envelope.content, Content::Raft(Message { body: Body::Snapshot(_), .. }))
}
