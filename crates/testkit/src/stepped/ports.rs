//! Test doubles for the ports of a store, and its start on the real threads.
//!
//! NB: The unit tests of `raftstore` include this file, `fixtures` and `engine`, to use them with
//! the build of that crate for shuttle. So these files may use no crate above `raftstore`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kiva_base::{ManualClock, Moment, Peer, RaftTerm, Region, Timestamp};
use kiva_raftstore::meta::RegionRecord;
use kiva_raftstore::observer::{RegionEvent, RegionObserver, SafeTsEstimate};
use kiva_raftstore::open::{LoopPair, OpenedStore};
use kiva_raftstore::placement::{Placement, PlacementCommand, RegionReport, SplitIdRequest};
use kiva_raftstore::router::Router;
use kiva_raftstore::runtime::{LoopParts, StoreThreads};
use kiva_raftstore::snapshot::{ReceiveStart, ReceivedSnapshot, SnapshotBuilder, SnapshotDir};
use kiva_raftstore::split::NewRegionIds;
use kiva_raftstore::transport::Transport;

use super::fixtures::{peer_id, region_id};

/// First id for the regions and peers of splits: above those of the fixtures.
pub(super) const FIRST_SPLIT_ID: u64 = 1_000;

/// Observer that knows no locks, so every timestamp is safe at once.
pub struct Lockless;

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
    timestamp: Option<Arc<AtomicU64>>,
}

impl Placement for Allocator {
    fn report_region(&mut self, _: RegionReport) {}

    fn check_stale_peer(&mut self, _: Arc<RegionRecord>, _: Peer) {}

    fn request_split_ids(&mut self, request: SplitIdRequest) {
        self.router.on_placement_command(split_ids(&request, &mut self.next_id));
    }

    fn request_timestamp(&mut self, now: Moment) {
        if let Some(timestamp) = &self.timestamp {
            self.router.on_timestamp(now, Timestamp(timestamp.load(Ordering::SeqCst)));
        }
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

/// Starts the threads of a store. Its scheduler answers with the current value of `timestamp`;
/// without one, the store loop gets no timestamps.
pub(super) fn start_threads(
    mut opened: OpenedStore,
    clock: &ManualClock,
    transport: Box<dyn Transport>,
    timestamp: Option<Arc<AtomicU64>>,
    alive: Arc<()>,
) -> StoreThreads {
    let LoopPair { store, apply, mailbox } = opened.loops.remove(0);
    let engine = opened.router.engine().clone();
    let placement =
        Box::new(Allocator { router: opened.router, next_id: FIRST_SPLIT_ID, timestamp });
    let loops = vec![LoopParts { store, apply, mailbox, transport, placement }];
    StoreThreads::start(loops, engine, opened.log, Arc::new(clock.clone()), alive).expect("memory")
}

/// Transfers all chunks of a snapshot.
pub fn transfer_snapshot(
    mut builder: SnapshotBuilder,
    snapshot_dir: &SnapshotDir,
    now: Moment,
) -> Result<ReceivedSnapshot, String> {
    let mut next = || match builder.next_chunk() {
        Ok(chunk) => Ok(chunk.expect("the last one completes it").encoded().clone()),
        Err(error) => Err(error.to_string()),
    };
    let begun = snapshot_dir.begin_receive(next()?, now).map_err(|error| error.to_string())?;
    let mut receiving = match begun {
        ReceiveStart::Present(received) => return Ok(received),
        ReceiveStart::Receiving(receiving) => receiving,
    };
    loop {
        let taken = receiving.on_chunk(next()?, now).map_err(|error| error.to_string())?;
        if let Some(received) = taken {
            return Ok(received);
        }
    }
}
