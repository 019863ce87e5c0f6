//! Choice of the nearest replica, for reads that any replica may answer.

use std::sync::Arc;

use futures_util::future::join_all;
use kiva_base::{Peer, StoreId, ZONE_LABEL};

use crate::Client;
use crate::region_cache::Route;
use crate::region_request::{ClientCore, RetryState};
use crate::rpc::StoreInfo;

/// Place of a client.
#[derive(Clone)]
pub(crate) enum ClientPlace {
    Zone(String),
    Store(StoreId),
}

impl Client {
    /// Returns a client over the same connections that prefers the replicas in a zone, the value of
    /// their stores' label `zone`. That concerns the reads which [`ReadFrom`](crate::ReadFrom)
    /// lets go to any replica. Without a reachable one there, they go to a random one.
    #[must_use]
    pub fn in_zone(&self, zone: impl Into<String>) -> Self {
        self.at(ClientPlace::Zone(zone.into()))
    }

    /// Does the same for the replicas on one store.
    #[doc(hidden)]
    #[must_use]
    pub fn on_store(&self, store: StoreId) -> Self {
        self.at(ClientPlace::Store(store))
    }

    fn at(&self, place: ClientPlace) -> Self {
        let mut core = ClientCore::new(self.ports(), &self.options(), 0);
        (core.raw, core.txn) = (self.core.raw.clone(), self.core.txn.clone());
        core.cleanups = self.core.cleanups.clone();
        core.place = Some(place);
        Self { core: Arc::new(core) }
    }
}

impl ClientPlace {
    fn has(&self, store: &StoreInfo) -> bool {
        match self {
            Self::Store(id) => store.id == *id,
            Self::Zone(zone) => store.labels.iter().any(|it| it.0 == ZONE_LABEL && it.1 == *zone),
        }
    }
}

impl ClientCore {
    /// Picks a replica whose store is not marked unreachable: a near one, or else any.
    pub(crate) async fn pick_replica(
        &self,
        route: &Route,
        retry: &RetryState,
    ) -> Option<(Peer, Arc<StoreInfo>)> {
        if let Some(near) = self.near_replica(route, retry).await {
            return Some(near);
        }
        let peers = self.reachable_peers(route);
        let peer = *peers.get(self.jitter.index_below(peers.len()))?;
        Some((peer, self.store_if_known(peer.store, retry).await?))
    }

    /// Picks a replica at the place of the client. The leader is best, because it needs no other.
    pub(crate) async fn near_replica(
        &self,
        route: &Route,
        retry: &RetryState,
    ) -> Option<(Peer, Arc<StoreInfo>)> {
        let place = self.place.as_ref()?;
        let with_store =
            async |peer: Peer| Some((peer, self.store_if_known(peer.store, retry).await?));
        let replicas = join_all(self.reachable_peers(route).into_iter().map(with_store)).await;
        let near = Vec::from_iter(replicas.into_iter().flatten().filter(|it| place.has(&it.1)));
        let leader = near.iter().find(|(peer, _)| peer.id == route.leader.id);
        leader.or_else(|| near.get(self.jitter.index_below(near.len()))).cloned()
    }

    fn reachable_peers(&self, route: &Route) -> Vec<Peer> {
        let now = self.clock.now();
        let peers = route.region.peers.iter().copied();
        peers.filter(|peer| !self.regions.is_unreachable(peer.store, now)).collect()
    }
}
