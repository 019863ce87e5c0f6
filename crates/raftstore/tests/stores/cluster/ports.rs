//! Test doubles for the ports of a store, and its start on the real threads.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kiva_base::{ManualClock, Moment, Peer, RaftTerm, Region, Timestamp};
use kiva_raftstore::meta::RegionRecord;
use kiva_raftstore::observer::{RegionEvent, RegionObserver, SafeTsEstimate};
use kiva_raftstore::open::{LoopPair, OpenedStore};
use kiva_raftstore::placement::{Placement, PlacementCommand, RegionReport, SplitIdRequest};
use kiva_raftstore::router::Router;
use kiva_raftstore::runtime::{LoopParts, StoreThreads};
use kiva_raftstore::split::NewRegionIds;
use kiva_raftstore::transport::Transport;

use super::{peer_id, region_id};

/// Observer that knows no locks, so every timestamp is safe at once.
pub(crate) struct Lockless;

impl RegionObserver for Lockless {
    fn on_event(&self, _: &RegionEvent<'_>) {}

    fn on_timestamp(&self, _: &Region, _: RaftTerm, fresh: Timestamp) -> SafeTsEstimate {
        SafeTsEstimate { safe_ts: Some(fresh), scan: None }
    }
}

/// Scheduler that only hands out ids and timestamps.
struct Allocator {
    router: Router,
    next_id: u64,
    timestamp: Arc<AtomicU64>,
}

impl Placement for Allocator {
    fn report_region(&mut self, _: RegionReport) {}

    fn check_stale_peer(&mut self, _: Arc<RegionRecord>, _: Peer) {}

    fn request_split_ids(&mut self, request: SplitIdRequest) {
        self.router.on_placement_command(split_ids(&request, &mut self.next_id));
    }

    fn request_timestamp(&mut self, now: Moment) {
        self.router.on_timestamp(now, Timestamp(self.timestamp.load(Ordering::SeqCst)));
    }
}

/// Allocates the ids for a split.
pub(super) fn split_ids(request: &SplitIdRequest, next_id: &mut u64) -> PlacementCommand {
    let region = &request.record.region;
    let mut next = || {
        *next_id += 1;
        *next_id - 1
    };
    let new = |_| NewRegionIds {
        region: region_id(next()),
        peers: region.peers.iter().map(|_| peer_id(next())).collect(),
    };
    let ids = (0..request.count).map(new).collect();
    PlacementCommand::SplitIds { region: region.id, epoch: region.epoch, ids }
}

/// Starts the threads of a store. Its scheduler answers with the current value of `timestamp`.
pub(crate) fn start_threads(
    mut opened: OpenedStore,
    clock: &ManualClock,
    transport: Box<dyn Transport>,
    timestamp: Arc<AtomicU64>,
    alive: Arc<()>,
) -> StoreThreads {
    let LoopPair { store, apply, mailbox } = opened.loops.remove(0);
    let engine = opened.router.engine().clone();
    let placement = Box::new(Allocator { router: opened.router, next_id: 1_000, timestamp });
    let loops = vec![LoopParts { store, apply, mailbox, transport, placement }];
    StoreThreads::start(loops, engine, opened.log, Arc::new(clock.clone()), alive).expect("memory")
}
