//! Local reads: the published state of a peer, and its lease.
//!
//! A leader with a valid lease serves reads locally. Every reading thread has to follow this order:
//!
//! 1. load the [`PeerInfo`]: range, epoch, term, and that an entry of this term is applied
//! 2. take the engine's snapshot
//! 3. check the lease, and that the [`PeerInfo`] has not changed
//!
//! A lease that is valid at 3 was valid at 2, so the snapshot includes all writes that any leader
//! had acknowledged by then. The lease ends before a leader transfer begins:
//! [`ReadDelegate::end_lease`] is called before the message that makes the target campaign is sent.
//!
//! **Lease and clock.** Raft measures a lease in ticks, and a tick has a nominal moment: the
//! store's first tick plus a number of intervals. Ticks may be late but never early, so a lease
//! that ends at the nominal moment of its last tick ends too early rather than too late. Followers
//! measure their vote restriction in ticks as well, and make up for late ticks before they step the
//! next message. The two ticks between the longest lease and the shortest election timeout cover
//! the tick in progress on either side, and clocks that differ by up to a tenth (Ongaro's thesis
//! §6.4.1). A clock that stands still while its machine is paused breaks that assumption; such
//! stores need [`quorum_reads`](crate::options::Options::quorum_reads).

use std::sync::Arc;
use std::time::Duration;

use kiva_base::{IgnorePoison, Moment, Peer, RaftTerm, Region, RegionId, StoreId, Timestamp};

use crate::load::AccessCounter;
use crate::placement::FollowerLag;
use crate::sync::RwLock;
use crate::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

/// Published state of a peer, for readers and proposers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerInfo {
    /// The region as applied locally.
    pub region: Arc<Region>,
    /// The local peer.
    pub peer: Peer,
    /// Current term.
    pub term: RaftTerm,
    /// Leader of the term, if known.
    pub leader: Option<Peer>,
    /// True if the peer leads and has applied an entry of its own term, and so all writes
    /// acknowledged by its predecessors.
    pub is_serving: bool,
    /// Target of a merge in progress. Until the merge is decided, the region serves no requests.
    pub merges_into: Option<RegionId>,
    /// Start timestamp of a [flashback](crate::flashback) in progress.
    pub flashback: Option<Timestamp>,
}

impl PeerInfo {
    /// Returns true if the local peer leads.
    pub fn is_leader(&self) -> bool {
        self.leader.is_some_and(|leader| leader.id == self.peer.id)
    }
}

/// State that a region's loop shares with readers on all threads.
#[derive(Debug)]
pub struct ReadDelegate {
    /// Replaced by the loop on changes, read by every request.
    info: RwLock<Arc<PeerInfo>>,
    /// Nanoseconds after the clock's start; zero without a lease. Separate, because it changes with
    /// every tick.
    lease_end: AtomicU64,
    /// All writes committed at or below this timestamp are applied here; zero if unknown.
    safe_ts: AtomicU64,
    /// Incremented before the replica's data is deleted or replaced.
    data_generation: AtomicU32,
    /// Number of views taken under the lease, to detect activity.
    views: AtomicU32,
    /// Counters for load-based splits.
    accesses: AccessCounter,
    /// True while the peer hibernates.
    is_hibernating: AtomicBool,
    /// Generation of the data when it last began to.
    idle_generation: AtomicU32,
    /// True if the replica has lost keys, and so has every other one.
    is_beyond_repair: AtomicBool,
    /// Unhealthy followers, as of the last time that the peer led.
    follower_lags: RwLock<Vec<(StoreId, FollowerLag)>>,
}

impl ReadDelegate {
    /// Creates a delegate without a lease.
    pub(crate) fn new(info: PeerInfo) -> Self {
        Self {
            info: RwLock::new(Arc::new(info)),
            lease_end: AtomicU64::new(0),
            safe_ts: AtomicU64::new(0),
            data_generation: AtomicU32::new(0),
            views: AtomicU32::new(0),
            accesses: AccessCounter::default(),
            is_hibernating: AtomicBool::new(false),
            idle_generation: AtomicU32::new(0),
            is_beyond_repair: AtomicBool::new(false),
            follower_lags: RwLock::default(),
        }
    }

    /// Returns the current state.
    pub fn info(&self) -> Arc<PeerInfo> {
        self.info.read().ignore_poison().clone()
    }

    /// Returns true if the replica has lost keys, and all others have answered that they lack them.
    pub fn is_beyond_repair(&self) -> bool {
        self.is_beyond_repair.load(Ordering::SeqCst)
    }

    /// Sets that, and returns the earlier value.
    pub(crate) fn set_beyond_repair(&self, is_beyond: bool) -> bool {
        self.is_beyond_repair.swap(is_beyond, Ordering::SeqCst)
    }

    /// Returns the followers that are down or pending; none unless the peer leads.
    pub(crate) fn follower_lags(&self) -> Vec<(StoreId, FollowerLag)> {
        let lags = self.follower_lags.read().ignore_poison().clone();
        if lags.is_empty() || self.info().is_leader() { lags } else { Vec::new() }
    }

    pub(crate) fn set_follower_lags(&self, lags: Vec<(StoreId, FollowerLag)>) {
        *self.follower_lags.write().ignore_poison() = lags;
    }

    /// Returns true if the local leader may serve a read at `now` without a message, under an
    /// earlier loaded `info`.
    pub fn holds_lease(&self, info: &Arc<PeerInfo>, now: Moment) -> bool {
        let end = self.lease_end.load(Ordering::SeqCst);
        let is_running = now < Moment::after_start(Duration::from_nanos(end));
        is_running && info.is_serving && Arc::ptr_eq(info, &self.info.read().ignore_poison())
    }

    /// Returns true if `info` is still the published state, and the replica still has the data
    /// with which it began to hibernate.
    pub(crate) fn is_current(&self, info: &Arc<PeerInfo>) -> bool {
        Arc::ptr_eq(info, &self.info.read().ignore_poison())
            && self.data_generation() == self.idle_generation.load(Ordering::SeqCst)
    }

    /// Counts a view taken under the lease.
    pub(crate) fn count_view(&self) {
        self.views.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of views taken, modulo 2³².
    pub(crate) fn views(&self) -> u32 {
        self.views.load(Ordering::Relaxed)
    }

    /// Returns the access counters.
    pub(crate) fn accesses(&self) -> &AccessCounter {
        &self.accesses
    }

    /// Returns true while the peer hibernates. Only roll calls advance its safe timestamp then.
    pub fn is_hibernating(&self) -> bool {
        self.is_hibernating.load(Ordering::Relaxed)
    }

    pub(crate) fn set_hibernating(&self, is_hibernating: bool) {
        if is_hibernating {
            self.idle_generation.store(self.data_generation(), Ordering::SeqCst);
        }
        self.is_hibernating.store(is_hibernating, Ordering::Relaxed);
    }

    /// Returns the timestamp up to which stale reads need no message ([`crate::safe_ts`]).
    pub fn safe_ts(&self) -> Timestamp {
        Timestamp(self.safe_ts.load(Ordering::SeqCst))
    }

    pub(crate) fn raise_safe_ts(&self, ts: Timestamp) {
        self.safe_ts.fetch_max(ts.0, Ordering::SeqCst);
    }

    /// Returns a number that changes before the replica's data is deleted or replaced. A reader
    /// that waited between its checks and its snapshot compares it after the snapshot.
    pub(crate) fn data_generation(&self) -> u32 {
        self.data_generation.load(Ordering::SeqCst)
    }

    /// Fails all reads in progress, because the data is about to be deleted or replaced.
    pub(crate) fn invalidate(&self) {
        self.data_generation.fetch_add(1, Ordering::SeqCst);
        self.end_lease();
        self.reset_safe_ts();
    }

    /// Resets the safe timestamp when the region gains keys, which it does not cover. To be called
    /// before the new range is published.
    pub(crate) fn reset_safe_ts(&self) {
        self.safe_ts.store(0, Ordering::SeqCst);
    }

    pub(crate) fn set_info(&self, info: PeerInfo) {
        if !info.is_serving {
            self.end_lease();
        }
        *self.info.write().ignore_poison() = Arc::new(info);
    }

    pub(crate) fn extend_lease(&self, end: Moment) {
        self.set_lease_end(u64::try_from(end.elapsed().as_nanos()).unwrap_or(u64::MAX));
    }

    pub(crate) fn end_lease(&self) {
        self.set_lease_end(0);
    }

    /// Stores only changes. The loop is the only writer, most iterations change nothing, and each
    /// store would have to invalidate the copies of other cores.
    fn set_lease_end(&self, nanos: u64) {
        if self.lease_end.load(Ordering::Relaxed) != nanos {
            self.lease_end.store(nanos, Ordering::SeqCst);
        }
    }
}
