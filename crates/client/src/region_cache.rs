//! Cache of regions, their leaders, and the addresses of stores.
//!
//! Entries may be outdated at any time. Every request carries the region epoch, so a store notices,
//! and its refusal updates the cache. [`recovery_action`] lists the reaction to each refusal.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, RwLock};

use kiva_base::{IgnorePoison, Moment, Peer, Region, RegionError, StoreId};
use smallvec::SmallVec;

use crate::backoff::BackoffKind;
use crate::rpc::StoreInfo;

/// Route to a region: its range, its leader, and the leader's store.
///
/// Invariants: `leader` is one of the region's peers, the last known leader or a follower that may
/// know it; `store` is the store of that peer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Route {
    pub(crate) region: Region,
    pub(crate) leader: Peer,
    pub(crate) store: Arc<StoreInfo>,
}

/// Cache of routes and stores.
///
/// Reader-writer locks, because operations only read; refusals write. No lock is held across an
/// `await`.
#[derive(Debug, Default)]
pub(crate) struct RegionCache {
    regions: RwLock<RouteMap>,
    stores: RwLock<BTreeMap<StoreId, Arc<StoreInfo>>>,
    /// Unreachable stores, each with the time at which it may be tried again.
    unreachable: RwLock<BTreeMap<StoreId, Moment>>,
}

/// Routes by the start key of their region, in boundary form.
///
/// Invariant: no two regions overlap.
#[derive(Debug, Default)]
struct RouteMap {
    by_start: BTreeMap<Boundary, CachedRoute>,
}

/// Route with the end of its region; `None` is unbounded.
#[derive(Debug)]
struct CachedRoute {
    end: Option<Boundary>,
    route: Arc<Route>,
}

/// Region boundary, ordered like its key.
///
/// Every lookup compares the key with about a dozen boundaries. The first bytes nearly always
/// decide, and as one integer they are compared in an instruction or two.
///
/// Invariant: `head` is the first 16 bytes, padded with zeros. `length` distinguishes padding from
/// zeros in the key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Boundary {
    head: u128,
    /// Key length, or [`Self::LONG`].
    length: u8,
    /// Bytes after the head.
    rest: SmallVec<[u8; 16]>,
}

impl Boundary {
    const HEAD: usize = size_of::<u128>();

    /// Marker for keys longer than the head.
    const LONG: u8 = Self::HEAD as u8 + 1;

    fn new(key: &[u8]) -> Self {
        let (head, rest) = key.split_at(key.len().min(Self::HEAD));
        let mut padded = [0; Self::HEAD];
        padded[..head.len()].copy_from_slice(head);
        let length = if rest.is_empty() { head.len() as u8 } else { Self::LONG };
        Self { head: u128::from_be_bytes(padded), length, rest: SmallVec::from_slice(rest) }
    }
}

impl RegionCache {
    /// Returns the route for a key in boundary form.
    pub(crate) fn find(&self, key: &[u8]) -> Option<Arc<Route>> {
        let key = Boundary::new(key);
        let regions = read(&self.regions);
        let (_, cached) = regions.by_start.range(..=&key).next_back()?;
        cached.end.as_ref().is_none_or(|end| key < *end).then(|| cached.route.clone())
    }

    /// Returns the route for the keys directly below `upper`, in boundary form; empty is unbounded.
    pub(crate) fn find_by_end_key(&self, upper: &[u8]) -> Option<Arc<Route>> {
        let regions = read(&self.regions);
        let (_, CachedRoute { route, .. }) = match upper {
            [] => regions.by_start.last_key_value()?,
            _ => regions.by_start.range(..Boundary::new(upper)).next_back()?,
        };
        reaches(&route.region, upper).then(|| route.clone())
    }

    /// Adds a route and removes the routes that it overlaps. Returns `false`, without a change, if
    /// an overlapping route is newer.
    pub(crate) fn insert(&self, route: Arc<Route>) -> bool {
        let mut regions = write(&self.regions);
        let overlapping = regions.overlapping(&route.region);
        let is_stale = overlapping.iter().any(|cached| {
            cached.region.epoch.version > route.region.epoch.version
                || cached.region.id == route.region.id
                    && route.region.epoch.is_stale_against(cached.region.epoch)
        });
        if is_stale {
            return false;
        }
        for cached in overlapping {
            regions.by_start.remove(&Boundary::new(cached.region.range.start()));
        }
        let start = route.region.range.start();
        let end = route.region.range.end();
        let start = Boundary::new(start);
        let end = (!end.is_empty()).then(|| Boundary::new(end));
        regions.by_start.insert(start, CachedRoute { end, route });
        true
    }

    /// Removes a route, unless it has been replaced.
    pub(crate) fn invalidate(&self, route: &Arc<Route>) {
        let mut regions = write(&self.regions);
        let start = Boundary::new(route.region.range.start());
        if regions.by_start.get(&start).is_some_and(|cached| Arc::ptr_eq(&cached.route, route)) {
            regions.by_start.remove(&start);
        }
    }

    /// Returns a store if its address is known.
    pub(crate) fn store(&self, id: StoreId) -> Option<Arc<StoreInfo>> {
        read(&self.stores).get(&id).cloned()
    }

    /// Returns all stores with a known address.
    pub(crate) fn stores(&self) -> Vec<Arc<StoreInfo>> {
        read(&self.stores).values().cloned().collect()
    }

    /// Adds a store. Existing routes keep the old address until a request fails.
    pub(crate) fn insert_store(&self, store: StoreInfo) -> Arc<StoreInfo> {
        let mut stores = write(&self.stores);
        match stores.get(&store.id) {
            Some(cached) if **cached == store => cached.clone(),
            _ => {
                let store = Arc::new(store);
                stores.insert(store.id, store.clone());
                store
            }
        }
    }

    /// Removes a store and the routes to it, unless its address has been updated since. So of many
    /// requests that fail together, the later ones do not undo the update after the first.
    pub(crate) fn invalidate_store(&self, store: &Arc<StoreInfo>) {
        let mut stores = write(&self.stores);
        if stores.get(&store.id).is_some_and(|cached| Arc::ptr_eq(cached, store)) {
            stores.remove(&store.id);
        }
        drop(stores);
        write(&self.regions).by_start.retain(|_, cached| !Arc::ptr_eq(&cached.route.store, store));
    }

    /// Marks a store as unreachable until this time.
    pub(crate) fn mark_unreachable(&self, store: StoreId, until: Moment) {
        write(&self.unreachable).insert(store, until);
    }

    /// True if a store is marked unreachable at `now`.
    pub(crate) fn is_unreachable(&self, store: StoreId, now: Moment) -> bool {
        read(&self.unreachable).get(&store).is_some_and(|until| now < *until)
    }

    /// Chooses the peer to ask in a region last led by `leader`: the leader, or, while it is
    /// unknown or its store unreachable, the other peers in turn. They learn of a new leader before
    /// the scheduler does.
    pub(crate) fn choose_peer(
        &self,
        region: &Region,
        leader: Option<Peer>,
        now: Moment,
        attempt: u32,
    ) -> Option<Peer> {
        let is_reachable = |peer: &&Peer| !self.is_unreachable(peer.store, now);
        if leader.as_ref().is_some_and(|leader| is_reachable(&leader)) {
            return leader;
        }
        let others: Vec<_> = region.peers.iter().filter(is_reachable).copied().collect();
        let chosen =
            (attempt as usize).checked_rem(others.len()).and_then(|attempt| others.get(attempt));
        chosen.copied().or(leader)
    }

    /// Chooses the peer to ask after that of `route` has known no leader: it may be cut off from a
    /// majority that has one. Returns `None` once per turn through the peers, so that the scheduler
    /// is asked too: the region may have moved.
    pub(crate) fn next_peer(&self, route: &Route, now: Moment, attempt: u32) -> Option<Peer> {
        let peers = &route.region.peers;
        if (attempt as usize + 1).is_multiple_of(peers.len()) {
            return None;
        }
        let position = peers.iter().position(|peer| peer.id == route.leader.id)?;
        let mut others = peers[position + 1..].iter().chain(&peers[..position]);
        others.find(|peer| !self.is_unreachable(peer.store, now)).copied()
    }
}

impl RouteMap {
    fn overlapping(&self, region: &Region) -> Vec<Arc<Route>> {
        let start = region.range.start();
        let end = region.range.end();
        let upper =
            if end.is_empty() { Bound::Unbounded } else { Bound::Excluded(Boundary::new(end)) };
        let mut found = Vec::new();
        for (_, CachedRoute { route, .. }) in self.by_start.range((Bound::Unbounded, upper)).rev() {
            // Cached regions do not overlap, so the first one that ends before `start` ends the
            // search.
            if !route.region.range.end().is_empty() && route.region.range.end() <= start {
                break;
            }
            found.push(route.clone());
        }
        found
    }
}

/// True if a region that begins below `upper` contains the keys directly below it.
fn reaches(region: &Region, upper: &[u8]) -> bool {
    let end = &region.range.end()[..];
    end.is_empty() || !upper.is_empty() && end >= upper
}

/// Ignores poisoning: after a panic the maps still hold whole routes.
fn read<T>(lock: &RwLock<T>) -> std::sync::RwLockReadGuard<'_, T> {
    lock.read().ignore_poison()
}

/// See [`read`].
fn write<T>(lock: &RwLock<T>) -> std::sync::RwLockWriteGuard<'_, T> {
    lock.write().ignore_poison()
}

/// Reaction to a refusal.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RecoveryAction<'a> {
    /// Send the request to this peer, the new leader.
    FollowLeader(Peer),
    /// Send the request to another peer, after a delay.
    TryNextPeer,
    /// Cache these regions, led by the store that answered, and retry without a delay.
    UpdateRegions(&'a [Region]),
    /// Drop the route, ask the scheduler, and retry with this delay.
    InvalidateRoute(BackoffKind),
    /// Drop the route and the store's address, ask the scheduler for both, and retry with this
    /// delay.
    InvalidateStore(BackoffKind),
    /// Keep the route and retry with this delay, because the store is overloaded.
    Wait(BackoffKind),
    /// Do not retry: the command itself is invalid.
    Fail,
}

/// Returns the reaction to each region error.
pub(crate) fn recovery_action(error: &RegionError) -> RecoveryAction<'_> {
    match error {
        RegionError::NotLeader { leader: Some(leader), .. } => {
            RecoveryAction::FollowLeader(*leader)
        }
        RegionError::NotLeader { leader: None, .. } => RecoveryAction::TryNextPeer,
        RegionError::EpochNotMatch { current } if current.is_empty() => {
            RecoveryAction::InvalidateRoute(BackoffKind::Hint)
        }
        RegionError::EpochNotMatch { current } => RecoveryAction::UpdateRegions(current),
        RegionError::RegionNotFound { .. }
        | RegionError::MismatchPeerId { .. }
        | RegionError::DataIsNotReady { .. }
        | RegionError::Merging { .. }
        | RegionError::StaleCommand => RecoveryAction::InvalidateRoute(BackoffKind::Soon),
        RegionError::KeyNotInRegion { .. }
        | RegionError::StoreNotMatch { .. }
        | RegionError::Other(_) => RecoveryAction::InvalidateStore(BackoffKind::Soon),
        RegionError::ServerIsBusy { .. }
        | RegionError::DiskFull { .. }
        | RegionError::FlashbackInProgress { .. } => RecoveryAction::Wait(BackoffKind::Busy),
        RegionError::EntryTooLarge { .. }
        | RegionError::ResponseTooLarge { .. }
        | RegionError::FlashbackNotPrepared { .. } => RecoveryAction::Fail,
    }
}

#[cfg(test)]
mod tests {
    use kiva_base::{Epoch, PeerId, PeerRole, fixtures};

    use super::*;
    use crate::rpc::StoreStatus;

    fn route(id: u64, start: &'static str, end: &'static str, version: u64) -> Arc<Route> {
        let store = StoreId::new(1).expect("not zero");
        let leader = Peer { id: PeerId::new(id).expect("not zero"), store, role: PeerRole::Voter };
        Arc::new(Route {
            region: fixtures::region(id, start, end, Epoch { conf_ver: 1, version }, vec![leader]),
            leader,
            store: Arc::new(StoreInfo {
                id: store,
                address: "s1".into(),
                state: StoreStatus::Up,
                version: String::new(),
                status_address: String::new(),
                labels: vec![],
            }),
        })
    }

    fn id(route: Option<Arc<Route>>) -> Option<u64> {
        route.map(|route| route.region.id.get())
    }

    /// Trailing zeros are part of a key and must not be confused with padding.
    #[test]
    fn boundaries_are_in_the_order_of_their_keys() {
        let mut keys: Vec<Vec<u8>> = vec![Vec::new()];
        for length in 1..20 {
            for last in [0, 1, 255] {
                for rest in [0, 7] {
                    let mut key = vec![rest; length];
                    key[length - 1] = last;
                    keys.push(key);
                }
            }
        }
        for one in &keys {
            for other in &keys {
                let order = Boundary::new(one).cmp(&Boundary::new(other));
                assert_eq!(order, one.cmp(other), "{one:?} and {other:?}");
            }
        }
    }

    #[test]
    fn a_key_is_found_in_the_region_that_holds_it() {
        let cache = RegionCache::default();
        assert!(cache.insert(route(1, "", "b", 1)));
        assert!(cache.insert(route(2, "d", "", 1)));
        assert_eq!(id(cache.find(b"a")), Some(1));
        assert_eq!(id(cache.find(b"b")), None);
        assert_eq!(id(cache.find(b"d")), Some(2));
    }

    #[test]
    fn the_keys_below_a_bound_are_found_in_the_region_that_ends_there() {
        let cache = RegionCache::default();
        assert!(cache.insert(route(1, "", "b", 1)));
        assert!(cache.insert(route(2, "b", "d", 1)));
        assert_eq!(id(cache.find_by_end_key(b"b")), Some(1));
        assert_eq!(id(cache.find_by_end_key(b"b\0")), Some(2));
        assert_eq!(id(cache.find_by_end_key(b"d")), Some(2));
        assert_eq!(id(cache.find_by_end_key(b"e")), None);
        assert_eq!(id(cache.find_by_end_key(b"")), None);
        assert!(cache.insert(route(3, "d", "", 1)));
        assert_eq!(id(cache.find_by_end_key(b"")), Some(3));
    }

    #[test]
    fn a_newer_route_replaces_all_overlapping_ones_and_an_older_is_ignored() {
        let cache = RegionCache::default();
        assert!(cache.insert(route(1, "a", "z", 1)));
        assert!(cache.insert(route(1, "a", "m", 2)));
        assert_eq!(id(cache.find(b"n")), None);
        assert!(!cache.insert(route(1, "a", "z", 1)));
        assert!(cache.insert(route(2, "m", "z", 2)));
        assert!(cache.insert(route(1, "a", "z", 3)));
        assert_eq!(id(cache.find(b"n")), Some(1));
    }

    #[test]
    fn a_late_refusal_does_not_invalidate_a_newer_route() {
        let cache = RegionCache::default();
        let old = route(1, "", "", 1);
        assert!(cache.insert(old.clone()));
        assert!(cache.insert(route(1, "", "", 2)));
        cache.invalidate(&old);
        assert_eq!(id(cache.find(b"a")), Some(1));
    }

    #[test]
    fn invalidating_a_store_removes_its_routes() {
        let cache = RegionCache::default();
        let cached = route(1, "", "", 1);
        let store = cache.insert_store((*cached.store).clone());
        let cached = Arc::new(Route {
            region: cached.region.clone(),
            leader: cached.leader,
            store: store.clone(),
        });
        assert!(cache.insert(cached));
        cache.invalidate_store(&store);
        assert_eq!(id(cache.find(b"a")), None);
        assert_eq!(cache.store(store.id), None);
    }
}
