//! Followers whose disks or engines are slow.

use std::sync::atomic::Ordering;

use kiva_raft::{Body, Message};
use kiva_raftstore::limits::LOG_DELETE_BURST;
use kiva_raftstore::log_gc;
use kiva_raftstore::options::Options;
use kiva_raftstore::transport::Content;
use kiva_testkit::stepped::{TestCluster, full_region, is_snapshot, put_batch};

const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

/// Starts three stores with a region for each key, and makes the third one slow.
fn with_slow_store(options: Options, is_disk: bool) -> TestCluster {
    let mut cluster = TestCluster::led_with(options, 3);
    cluster.split(1, &full_region(3), &KEYS[1..]).expect("splits");
    cluster.tick(4);
    cluster.sent.clear();
    cluster.store(3).is_disk_stalled = is_disk;
    cluster.store(3).is_apply_stalled = !is_disk;
    cluster
}

/// Writes 1,000 bytes to each region in each tick.
fn write(cluster: &mut TestCluster, ticks: u8) {
    for tick in 0..ticks {
        for key in KEYS {
            let (replica, batch) =
                (cluster.replica(1, key).expect("leads"), put_batch(key, &[tick; 1000]));
            cluster.run(replica.propose(replica.term(), batch, Box::new(()))).expect("commits");
        }
        cluster.tick(1);
    }
}

fn assert_catches_up(cluster: &mut TestCluster) {
    cluster.resume_disk(3);
    cluster.resume_apply(3);
    cluster.tick(20);
    assert_eq!(cluster.data(3), cluster.data(1));
}

#[test]
fn all_regions_share_the_window_to_a_slow_disk() {
    let mut cluster =
        with_slow_store(Options { entry_memory_max: 40_000, ..Options::new(7) }, true);
    write(&mut cluster, 30);
    let sent =
        cluster.sent.iter().filter(|it| it.to.store.get() == 3).map(|it| match &it.content {
            Content::Raft(Message { body: Body::Append { slice, .. }, .. }) => {
                slice.entries().size()
            }
            _ => 0,
        });
    let sent: usize = sent.sum();
    assert!((40_000..50_000).contains(&sent), "{sent}");
    assert_eq!(cluster.router(3).timings().dropped_appends.load(Ordering::Relaxed), 0);
    assert_catches_up(&mut cluster);
}

/// The windows of the leaders are as large as those of hundreds of stores with the same budget.
#[test]
fn a_slow_disk_drops_appends_beyond_its_budget_and_keeps_its_leaders() {
    let mut cluster = with_slow_store(Options::new(7), true);
    cluster.options.entry_memory_max = 20_000;
    cluster.crash(3);
    cluster.tick(4);
    write(&mut cluster, 1);
    // The second round shows that the budget was released.
    for _ in 0..2 {
        cluster.store(3).is_disk_stalled = true;
        write(&mut cluster, 60);
        let unsynced = cluster.store(3).unwritten_bytes();
        // Three windows, and the headers of the log.
        assert!((60_000..80_000).contains(&unsynced), "{unsynced}");
        assert_catches_up(&mut cluster);
    }
    assert_eq!(cluster.router(3).timings().election_timeouts.load(Ordering::Relaxed), 0);
}

#[test]
fn a_slow_engine_that_drops_appends_keeps_its_leaders() {
    let options = Options { log_bytes_max: 100_000, log_gc_ticks: 5, ..Options::new(7) };
    let mut cluster = with_slow_store(options, false);
    write(&mut cluster, 80);
    let router = cluster.router(3);
    assert_ne!(router.timings().dropped_appends.load(Ordering::Relaxed), 0);
    assert_eq!(router.timings().election_timeouts.load(Ordering::Relaxed), 0);
    assert_catches_up(&mut cluster);
}

#[test]
fn entries_beyond_the_budget_wait_for_a_slow_engine_in_the_log() {
    let mut cluster =
        with_slow_store(Options { entry_memory_max: 40_000, ..Options::new(7) }, false);
    write(&mut cluster, 30);
    cluster.apply_held_back(3);
    assert_eq!(Vec::from_iter(cluster.data(3).iter().map(|(_, value)| value[0])), [4; 8]);
    assert_catches_up(&mut cluster);
    assert!(!cluster.sent.iter().any(is_snapshot));
}

#[test]
fn a_slow_follower_gets_snapshots_only_before_it_would_fill_a_log() {
    for (is_disk, log_bytes_max) in [(true, 400_000), (false, 400_000), (true, 2_000_000)] {
        let options =
            Options { entry_memory_max: 40_000, log_bytes_max, log_gc_ticks: 5, ..Options::new(7) };
        let mut cluster = with_slow_store(options, is_disk);
        write(&mut cluster, 130);
        for store in 1..=3 {
            cluster.flush(store);
            let bytes = cluster.store(store).opened.log.status().live_bytes;
            assert!(bytes < log_bytes_max + 100_000, "store {store}: {bytes}");
        }
        assert_catches_up(&mut cluster);
        assert_eq!(cluster.sent.iter().any(is_snapshot), log_bytes_max < 1_000_000);
    }
}

/// The slow store lags in five regions of eight. Too little of a segment is garbage for GC.
#[test]
fn garbage_between_retained_entries_counts_towards_the_limit_of_the_log() {
    let options = Options { log_bytes_max: 2_000_000, log_gc_ticks: 5, ..Options::new(7) };
    let mut cluster = with_slow_store(options, true);
    cluster.resume_disk(3);
    let lagging = Vec::from_iter(KEYS[..5].iter().map(|key| cluster.region(1, key).id));
    cluster.message_filter =
        Box::new(move |it| it.to.store.get() != 3 || !lagging.contains(&it.region));
    let mut peak = 0;
    for _ in 0..100 {
        write(&mut cluster, 5);
        for store in [1, 2] {
            cluster.flush(store);
            peak = peak.max(cluster.store(store).opened.log.status().bytes);
        }
    }
    assert!((1_800_000..2_100_000).contains(&peak), "{peak}");
    cluster.heal();
    assert_catches_up(&mut cluster);
}

/// The leader reads its log for a follower's slow disk, and a follower for its slow engine.
#[test]
fn no_loop_waits_for_entries_that_have_left_the_page_cache() {
    for (is_disk, reader) in [(true, 1), (false, 3)] {
        let mut cluster =
            with_slow_store(Options { entry_memory_max: 40_000, ..Options::new(7) }, is_disk);
        write(&mut cluster, 30);
        cluster.store(reader).machine.disk.set_cache_cold(true);
        cluster.store(reader).is_task_stalled = true;
        let reads = cluster.store(reader).opened.log.status().disk_reads;
        cluster.resume_disk(3);
        cluster.resume_apply(3);
        // Long enough to hibernate.
        cluster.tick(400);
        assert_eq!(cluster.store(reader).opened.log.status().disk_reads, reads);
        assert_ne!(cluster.data(3), cluster.data(1));
        cluster.resume_tasks(reader);
        assert_catches_up(&mut cluster);
        assert!(!cluster.sent.iter().any(is_snapshot));
    }
}

#[test]
fn the_deletion_of_a_long_log_is_paced() {
    let mut cluster = with_slow_store(Options { log_gc_ticks: 5, ..Options::new(7) }, true);
    write(&mut cluster, 130);
    assert_catches_up(&mut cluster);
    let (store, mut pauses) = (cluster.store(1), Vec::new());
    let dropped = || store.opened.log.status().segments_dropped;
    log_gc::flush_and_compact(&store.engine, &store.opened.log, || pauses.push(dropped()))
        .expect("collects");
    assert_eq!(pauses[..3], [1, 2, 3].map(|it| LOG_DELETE_BURST + it));
}
