//! Requests of a test to the replicas of its cluster, and views of their state.

use std::sync::Arc;

use bytes::Bytes;
use kiva_base::{KeyRange, RaftTerm, Region, RegionError, RegionId};
use kiva_engine::{Cf, Engine, Order};
use kiva_raftstore::command::PeerChange;
use kiva_raftstore::message::{AdminCommand, PeerStatus};
use kiva_raftstore::proposal::ProposalError;
use kiva_raftstore::read_delegate::PeerInfo;
use kiva_raftstore::router::{Replica, RequestContext};

use super::{TestCluster, TestStore, context, find_peer, put_batch, store_id};

/// Ticks within which a store must have become the leader: many election timeouts.
const ELECTION_TICKS_MAX: u32 = 200;

impl TestCluster {
    /// Splits a region through its leader on this store, and runs the stores until they are idle.
    pub fn split(
        &mut self,
        number: u64,
        region: &Region,
        keys: &[&str],
    ) -> Result<Vec<Region>, ProposalError> {
        let keys = keys.iter().map(|key| Bytes::copy_from_slice(key.as_bytes())).collect();
        self.split_at(number, region, keys)
    }

    /// Like [`Self::split`], at keys in their stored form.
    pub fn split_at(
        &mut self,
        number: u64,
        region: &Region,
        keys: Vec<Bytes>,
    ) -> Result<Vec<Region>, ProposalError> {
        let router = self.router(number);
        let answer = self.run(router.split(region.id, region.epoch.version, keys));
        // The call returns when the split is applied. The new peers are created right after.
        self.run_until_idle();
        answer
    }

    /// Returns bounds and leader of each region on a store, in key order.
    pub fn regions(&self, number: u64) -> Vec<(String, String, Option<u64>)> {
        let mut peer_infos = self.router(number).regions();
        peer_infos.retain(|peer_info| !peer_info.region.peers.is_empty());
        peer_infos.sort_by_key(|peer_info| peer_info.region.range.start().clone());
        let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).expect("text");
        let told = peer_infos.iter().map(|peer_info| {
            let range = &peer_info.region.range;
            let leader = peer_info.leader.map(|leader| leader.store.get());
            (text(range.start()), text(range.end()), leader)
        });
        told.collect()
    }

    /// Makes the peer of a store the leader. Returns its term.
    pub fn elect(&mut self, number: u64) -> RaftTerm {
        for _ in 0..ELECTION_TICKS_MAX {
            self.tick(1);
            if let Some(leader) = self.leader() {
                if leader == number {
                    return self.peer_info(number).term;
                }
                let to = self.peer_info(number).peer;
                let _ = self.admin(AdminCommand::TransferLeader(to));
            }
        }
        panic!("store {number} does not come to lead");
    }

    /// Makes the peer of a region on this store its leader. Time passes only while the region has
    /// no leader, or the transfer fails.
    pub fn move_leader(&mut self, region: RegionId, number: u64) {
        let store = store_id(number);
        for _ in 0..ELECTION_TICKS_MAX {
            if let Some(leader) = self.leader_of(region).filter(|it| it.peer.store != store) {
                let to = leader.region.peer_on(store).expect("a peer on this store");
                let transfer = AdminCommand::TransferLeader(to);
                // A refused transfer is repeated after the next tick.
                let _ = self.admin_on(leader.peer.store.get(), &leader.region, transfer);
                self.run_until_idle();
            }
            if self.leader_of(region).is_some_and(|it| it.peer.store == store) {
                return;
            }
            self.tick(1);
        }
        panic!("store {number} does not come to lead region {region}");
    }

    /// Returns the leader of a region, once it has applied an entry of its term.
    pub fn leader_of(&self, region: RegionId) -> Option<Arc<PeerInfo>> {
        let mut peers = self.stores.values().flat_map(|store| store.opened.router.regions());
        peers.find(|it| it.region.id == region && it.is_serving)
    }

    /// Returns the store of the leader, once it has applied an entry of its term.
    pub fn leader(&self) -> Option<u64> {
        let leads = |store: &&TestStore| {
            store.opened.router.regions().iter().any(|peer_info| peer_info.is_serving)
        };
        self.stores.values().find(leads).map(|store| store.id.get())
    }

    /// Returns the first peer of a store.
    pub fn peer_info(&self, number: u64) -> Arc<PeerInfo> {
        let peer_infos = self.stores[&number].opened.router.regions();
        peer_infos.first().expect("a peer on this store").clone()
    }

    /// Returns the status of the first peer of a store.
    pub fn status(&self, number: u64) -> PeerStatus {
        let core = &self.stores[&number].opened.loops[0];
        core.store.statuses().next().expect("a peer on this store")
    }

    /// Returns the context of a client request to the peer of this store.
    pub fn request_context(&self, number: u64) -> RequestContext {
        context(&self.peer_info(number))
    }

    /// Writes a pair through the peer of a store.
    pub fn put(&mut self, number: u64, key: &str, value: &str) -> Result<(), ProposalError> {
        let answer = self.try_put(number, key, value);
        answer.expect("the stores are idle, but the future is pending")
    }

    /// Like [`TestCluster::put`]. Returns `None` if the stores become idle without a result.
    pub fn try_put(
        &mut self,
        number: u64,
        key: &str,
        value: &str,
    ) -> Option<Result<(), ProposalError>> {
        let replica = match self.router(number).replica(&self.request_context(number)) {
            Ok(replica) => replica,
            Err(refusal) => return Some(Err(refusal.into())),
        };
        let term = self.peer_info(number).term;
        self.poll(replica.propose(term, put_batch(key, value.as_bytes()), Box::new(())))
    }

    /// Returns the peer of the region with this key on a store.
    pub fn peer_for_key(&self, number: u64, key: &str) -> Arc<PeerInfo> {
        find_peer(&self.router(number), key).expect("some region has it")
    }

    /// Returns the replica of the region with this key, with an up-to-date request context.
    pub fn replica(&self, number: u64, key: &str) -> Result<Replica, RegionError> {
        self.router(number).replica(&context(&self.peer_for_key(number, key)))
    }

    /// Returns the first replica of a store for reads, also on a follower.
    pub fn any_replica(&self, number: u64) -> Replica {
        let context = RequestContext { replica_read: true, ..self.request_context(number) };
        self.router(number).replica(&context).expect("it has data")
    }

    /// Returns the region with this key, as a store knows it.
    pub fn region(&self, number: u64, key: &str) -> Region {
        Region::clone(&self.peer_for_key(number, key).region)
    }

    /// Writes to the region with this key. Returns `None` if the stores become idle without a
    /// result.
    pub fn write(&mut self, number: u64, key: &str) -> Option<Result<(), ProposalError>> {
        let replica = match self.replica(number, key) {
            Ok(replica) => replica,
            Err(refusal) => return Some(Err(refusal.into())),
        };
        let view = match self.poll(replica.read_view())? {
            Ok(view) => view,
            Err(refusal) => return Some(Err(refusal.into())),
        };
        self.poll(replica.propose(view.term, put_batch(key, b"value"), Box::new(())))
    }

    /// Returns all pairs of a store.
    pub fn data(&self, number: u64) -> Vec<(Bytes, Bytes)> {
        let view = self.stores[&number].engine.snapshot();
        let mut pairs = view.iter(Cf::Default, &KeyRange::ALL, Order::Forward);
        std::iter::from_fn(|| pairs.next().expect("memory")).collect()
    }

    /// Runs an admin command on the leader.
    pub fn admin(&mut self, command: AdminCommand) -> Result<(), ProposalError> {
        let leader = self.leader().expect("there is a leader");
        self.admin_on(leader, &self.peer_info(leader).region, command)
    }

    /// Runs an admin command on the peer of a region on this store.
    pub fn admin_on(
        &mut self,
        number: u64,
        region: &Region,
        command: AdminCommand,
    ) -> Result<(), ProposalError> {
        self.run(self.router(number).admin(region.id, region.epoch, command))
    }

    /// Runs a single membership change on the leader.
    pub fn change_peer(&mut self, change: PeerChange) -> Result<(), ProposalError> {
        self.admin(AdminCommand::ChangePeers(vec![change]))
    }

    /// Reads a key through the peer of a store.
    pub fn get(&mut self, number: u64, key: &str) -> Result<Option<String>, RegionError> {
        let replica = self.router(number).replica(&self.request_context(number))?;
        let view = self.run(replica.read_view())?;
        let value = view.snapshot.get(Cf::Default, key.as_bytes()).expect("memory");
        Ok(value.map(|value| String::from_utf8(value.to_vec()).expect("text")))
    }

    /// Returns the value in the engine of a store, without a leader.
    pub fn stored_value(&self, number: u64, key: &str) -> Option<String> {
        let view = self.stores[&number].engine.snapshot();
        let value = view.get(Cf::Default, key.as_bytes()).expect("memory")?;
        Some(String::from_utf8(value.to_vec()).expect("text"))
    }
}

/// Like [`TestCluster::write`], but there must be a result.
pub fn put(cluster: &mut TestCluster, number: u64, key: &str) -> Result<(), ProposalError> {
    cluster.write(number, key).expect("the stores are idle, but the future is pending")
}
