//! Faults of links, and the choice of a lasting fault that must not stop the cluster.

use kiva_base::{Feature, PeerRole, Region};

use super::{SCHEDULER, SimCluster};
use crate::sim::{Fault, Host, LinkConditions, Probability, StopMode};

impl SimCluster {
    pub(super) fn set_links(&mut self, link: &LinkConditions) {
        self.raft_net.set_default_conditions(link.clone());
        let steady = LinkConditions {
            duplication: Probability::NEVER,
            reordering: Probability::NEVER,
            // Connections that stall for longer are closed by their peers.
            long_delay: LinkConditions::GOOD.long_delay,
            ..link.clone()
        };
        self.snapshot_net.set_default_conditions(steady.clone());
        self.rpc_net
            .set_default_conditions(LinkConditions { reordering: link.reordering, ..steady });
    }

    pub(super) fn set_cut(&mut self, one: Host, other: Host, is_cut: bool) {
        self.raft_net.set_cut(one, other, is_cut);
        self.snapshot_net.set_cut(one, other, is_cut);
        self.rpc_net.set_cut(one, other, is_cut);
    }

    /// Draws the loss of a store that leads, or of one of its links.
    pub(super) fn tolerable_fault(&mut self) -> Option<Fault> {
        let regions = Vec::from_iter(self.placement.records().map(|it| &it.region));
        let region = self.rng.choose(&regions)?;
        let leader = self.placement.leader(region.id)?.store;
        let voters = |it: &Region| it.peers.iter().filter(|it| it.role == PeerRole::Voter).count();
        if regions.iter().any(|it| it.peer_on(leader).is_some() && voters(it) < 3) {
            return None;
        }
        let follower = region.peers.iter().find(|peer| peer.store != leader)?.store;
        let machine = self.store(leader)?;
        let host = machine.host;
        let version = machine.running()?.services.as_ref()?.executor.cluster_version();
        Some(match self.rng.index(4) {
            0 => Fault::StopProcess(host, StopMode::PowerLoss),
            2.. if version.allows(Feature::LeaderHandover) => Fault::CutLink(host, SCHEDULER),
            _ => Fault::CutLink(host, self.store(follower)?.host),
        })
    }
}
