//! Reasons why no store can take a peer.

use kiva_base::{Epoch, KeyRange, Peer, PeerId, PeerRole, Region, RegionId, StoreId};

use super::{ClusterView, PeerHealth};
use crate::regions::RegionHeartbeat;
use crate::store::StoreState;

/// First requirement that none of the remaining stores meets.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PlacementObstacle {
    /// There are too few stores.
    #[error("every store in service has a peer already")]
    Stores,
    /// The placement rules.
    #[error("the placement rules allow no other store")]
    Rules,
    /// The `isolation-level`.
    #[error("the isolation-level allows no other store")]
    Isolation,
    /// The health of the stores, which may return.
    #[error("the stores that are allowed are silent, slow, nearly full or taken")]
    Health,
}

impl ClusterView {
    /// Returns why a region cannot replace a peer that it needs, however long it waits.
    pub fn lasting_obstacle(&self, region: &Region, peer: &Peer) -> Option<PlacementObstacle> {
        let (count, desired) = self.peer_counts(region, peer.role);
        self.places(region, Some(peer), peer.role).err().filter(|_| count <= desired)
    }

    /// Describes a peer that a region lacks or has to replace, if no store can take it now.
    pub fn unmet_need(&self, report: &RegionHeartbeat) -> Option<String> {
        let region = &report.region;
        [(PeerRole::Voter, "voter"), (PeerRole::Learner, "learner")].into_iter().find_map(
            |(role, noun)| {
                let (count, desired) = self.peer_counts(region, role);
                let misplaced = self.misplaced_peers(region, role);
                let old =
                    region.peers.iter().filter(|it| it.role == role && count == desired).find(
                        |it| {
                            self.peer_health(report, it) != PeerHealth::Healthy
                                || misplaced.contains(&it.id)
                        },
                    );
                let need = match old {
                    Some(old) => format!("its {noun} on store {} has to be replaced", old.store),
                    None if count < desired => format!("it has {count} of {desired} {noun}s"),
                    None => return None,
                };
                let obstacle =
                    self.places(region, old, role).err().unwrap_or(PlacementObstacle::Health);
                self.select_store(report, old, role)
                    .is_none()
                    .then(|| format!("{need}, but {obstacle}"))
            },
        )
    }

    /// Describes the rules, and the default for all other keys, that these stores cannot satisfy.
    pub fn unsatisfiable_rules(&self) -> Vec<String> {
        let rules = self
            .rules
            .iter()
            .map(|it| (format!("the rule `{}`", it.name), it.range.clone(), it.role.peer()));
        let has_default = self.rules.of(&KeyRange::ALL, PeerRole::Voter).is_empty();
        let default =
            has_default.then(|| ("the setting `replicas`".into(), KeyRange::ALL, PeerRole::Voter));
        let describe = |(name, range, role)| {
            let obstacle = self.place_all(range, role).err()?;
            Some(format!("{name} cannot be met: {obstacle}"))
        };
        default.into_iter().chain(rules).filter_map(describe).collect()
    }

    /// Tries to give a new region all its peers in one role.
    fn place_all(&self, range: KeyRange, role: PeerRole) -> Result<(), PlacementObstacle> {
        let id = RegionId::new(1).expect("not zero");
        let mut region = Region { id, range, epoch: Epoch::FIRST, peers: Vec::new() };
        let (_, desired) = self.peer_counts(&region, role);
        for id in (1..=desired as u64).filter_map(PeerId::new) {
            let store = self.places(&region, None, role)?[0];
            region.peers.push(Peer { id, store, role });
        }
        Ok(())
    }

    /// Returns the number of peers in a role, and the desired number.
    fn peer_counts(&self, region: &Region, role: PeerRole) -> (usize, usize) {
        let desired = self.desired_peers(region);
        let desired = if role == PeerRole::Voter { desired.voters } else { desired.learners };
        (region.peers.iter().filter(|it| it.role == role).count(), desired)
    }

    /// Returns the stores that may take a new peer when they are healthy; at least one.
    fn places(
        &self,
        region: &Region,
        removed: Option<&Peer>,
        role: PeerRole,
    ) -> Result<Vec<StoreId>, PlacementObstacle> {
        let mut stores = Vec::from_iter(self.stores.keys().copied());
        let mut require = |obstacle, holds: &dyn Fn(StoreId) -> bool| {
            stores.retain(|id| holds(*id));
            if stores.is_empty() { Err(obstacle) } else { Ok(()) }
        };
        // A peer in the other role can make room.
        let is_free = |id| region.peer_on(id).is_none_or(|it| it.role != role);
        require(PlacementObstacle::Stores, &|id| {
            self.stores[&id].state == StoreState::Up && is_free(id)
        })?;
        require(PlacementObstacle::Rules, &|id| self.rules_allow(region, removed, role, id))?;
        require(PlacementObstacle::Isolation, &|id| {
            self.is_isolated_place(region, removed, role, id)
        })?;
        Ok(stores)
    }
}
