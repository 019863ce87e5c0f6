//! Links on which entries queue for seconds, while the control lane overtakes them.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::atomic::Ordering;

use kiva_base::StoreId;
use kiva_raftstore::message::StoreMsg;
use kiva_raftstore::options::Options;
use kiva_raftstore::proposal::ProposalError;
use kiva_raftstore::transport::{Envelope, Feedback, Lane};
use kiva_raftstore::wire::size_estimate;
use kiva_testkit::stepped::{TestCluster, full_region, poll_once, put_batch, store_id};

const KEYS: [&str; 4] = ["a", "b", "c", "d"];
const VALUE_SIZE: usize = 10_000;
/// Rate of the bulk lane. A value takes a quarter of a second, half of an election timeout.
const BYTES_PER_TICK: usize = VALUE_SIZE / 5;

type PendingWrite = Pin<Box<dyn Future<Output = Result<(), ProposalError>>>>;

/// Three stores with a region for each key, led by store 1.
struct SlowCluster {
    cluster: TestCluster,
    /// Bulk lane to each store.
    lanes: BTreeMap<StoreId, BulkLane>,
    queue_bytes_max: usize,
    writes: Vec<PendingWrite>,
}

#[derive(Default)]
struct BulkLane {
    queue: VecDeque<Envelope>,
    /// Bytes of the first envelope that have arrived.
    arrived: usize,
    /// Bytes that were ever queued.
    total: usize,
    dropped: usize,
}

impl SlowCluster {
    fn new(options: Options) -> Self {
        let mut cluster = TestCluster::led_with(options, 3);
        cluster.split(1, &full_region(3), &KEYS[1..]).expect("splits");
        cluster.tick(4);
        cluster.sent.clear();
        cluster.message_filter = Box::new(|envelope| envelope.content.lane() == Lane::Control);
        Self { cluster, lanes: BTreeMap::new(), queue_bytes_max: usize::MAX, writes: Vec::new() }
    }

    fn write(&mut self, key: &str) {
        let replica = self.cluster.replica(1, key).expect("leads");
        let batch = put_batch(key, &[7; VALUE_SIZE]);
        let mut write: PendingWrite =
            Box::pin(async move { replica.propose(replica.term(), batch, Box::new(())).await });
        assert_eq!(poll_once(&mut write), None);
        self.writes.push(write);
        self.cluster.run_until_idle();
    }

    fn tick(&mut self) {
        for envelope in self.cluster.sent.drain(..).filter(|it| it.content.lane() == Lane::Bulk) {
            let lane = self.lanes.entry(envelope.to.store).or_default();
            let size = size_estimate(&envelope);
            if lane.queue.iter().map(size_estimate).sum::<usize>() + size > self.queue_bytes_max {
                lane.dropped += 1;
                continue;
            }
            lane.total += size;
            lane.queue.push_back(envelope);
        }
        for (store, lane) in &mut self.lanes {
            lane.arrived += BYTES_PER_TICK;
            while let Some(first) = lane.queue.pop_front_if(|it| size_estimate(it) <= lane.arrived)
            {
                lane.arrived -= size_estimate(&first);
                self.cluster.store(store.get()).opened.inbox.deliver([first]);
            }
            if lane.queue.is_empty() {
                lane.arrived = 0;
            }
        }
        self.cluster.tick(1);
    }

    /// Runs until all writes have succeeded, without an election. Returns the number of values that
    /// the lane to store 2 has carried.
    fn finish(&mut self) -> usize {
        while !self.writes.is_empty() {
            self.tick();
            self.writes
                .retain_mut(|write| poll_once(write).map(|it| it.expect("commits")).is_none());
        }
        for store in 1..=3 {
            let router = self.cluster.router(store);
            assert_eq!(router.timings().election_timeouts.load(Ordering::Relaxed), 0);
        }
        self.lanes[&store_id(2)].total / VALUE_SIZE
    }
}

#[test]
fn a_region_that_writes_behind_a_backlog_keeps_its_leader() {
    let mut slow = SlowCluster::new(Options::new(7));
    for _ in 0..8 {
        slow.write("a");
    }
    // An append in every tick, none of which arrives for two seconds.
    for _ in 0..22 {
        slow.write("b");
        slow.tick();
    }
    // The others are empty appends.
    assert!((30..36).contains(&slow.finish()));
}

#[test]
fn idle_regions_hibernate_and_wake_behind_a_backlog() {
    let mut slow = SlowCluster::new(Options { hibernate_ticks: 20, ..Options::new(7) });
    for _ in 0..30 {
        slow.write("a");
    }
    for _ in 0..60 {
        slow.tick();
    }
    let statuses = slow.cluster.store(2).opened.loops[0].store.statuses();
    assert_eq!(statuses.filter(|status| status.raft.is_quiescent).count(), KEYS.len() - 1);
    slow.write("b");
    assert!((31..36).contains(&slow.finish()));
}

#[test]
fn heartbeats_that_overtake_a_probe_do_not_multiply_its_entries() {
    let mut slow = SlowCluster::new(Options::new(7));
    for store in [2, 3] {
        let broken = StoreMsg::Feedback(Feedback::Unreachable(store_id(store)));
        slow.cluster.store(1).opened.loops[0].mailbox.send(broken);
    }
    for key in KEYS.repeat(2) {
        slow.write(key);
    }
    assert!((8..10).contains(&slow.finish()));
}

#[test]
fn entries_that_overflow_the_queue_are_sent_again_once_there_is_room() {
    let mut slow = SlowCluster::new(Options::new(7));
    slow.queue_bytes_max = 10 * VALUE_SIZE;
    for key in KEYS.repeat(6) {
        slow.write(key);
    }
    let carried = slow.finish();
    assert_ne!(slow.lanes[&store_id(2)].dropped, 0);
    assert!((24..32).contains(&carried), "{carried}");
}
