//! Peers whose votes and acknowledgements are missing from the Raft log of their store.

use std::ops::Range;

use kiva_base::PeerId;

/// Set of the peers of one store that lost a part of their log. Peer ids only grow, so a range of
/// them stands for the peers that were created in a period of time.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LostPeers {
    /// Bound of the lost peers: those with smaller ids. Zero if there are none.
    pub below: u64,
    /// Ids below the bound that are not lost, because the directory with their log is back.
    pub intact: Vec<Range<u64>>,
}

impl LostPeers {
    /// The empty set.
    pub const NONE: Self = Self::below(0);

    /// Returns the set of all peers with ids below `id`.
    pub const fn below(id: u64) -> Self {
        Self { below: id, intact: Vec::new() }
    }

    /// Returns true if the peer must not vote, campaign, lead or acknowledge.
    pub fn contains(&self, peer: PeerId) -> bool {
        peer.get() < self.below && !self.intact.iter().any(|ids| ids.contains(&peer.get()))
    }
}
