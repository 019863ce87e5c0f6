//! Cost of a million regions in the scheduler: memory per region, time of a lookup by key, and
//! heartbeats per second, without changes as in practice, and with a change in every tenth.
//!
//! ```text
//! cargo bench -p kiva-scheduler --bench regions
//! ```
#![expect(
    clippy::disallowed_methods,
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "a measurement takes the time and prints it, and ends when something is wrong"
)]

use std::fs;
use std::hint::black_box;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use kiva_base::{
    ClusterId, Epoch, KeyRange, ManualClock, Moment, RaftTerm, Region, StoreId, fixtures,
};
use kiva_engine::memory::MemoryEngine;
use kiva_scheduler::flaw::SchedulerFlaws;
use kiva_scheduler::{Options, RegionHeartbeat, RequestedSettings, Scheduler, Store, StoreStats};

const REGIONS: u64 = 1_000_000;
const STORES: u64 = 20;
const ROUNDS: u64 = 3_000_000;

fn store(id: u64) -> Store {
    Store {
        version: "8.5.0".to_owned(),
        ..Store::new(StoreId::new(id).unwrap(), format!("127.0.0.1:{}", 20_000 + id))
    }
}

/// Boundary between regions, like a table key of TiDB with 27 bytes.
fn bound(number: u64) -> Vec<u8> {
    match number {
        0 | REGIONS => Vec::new(),
        number => format!("t_0000000077_r_{number:012}").into_bytes(),
    }
}

fn report(number: u64, conf_ver: u64) -> RegionHeartbeat {
    let peer = |place: u64| fixtures::voter(4 * number + place + 2, (number + place) % STORES + 1);
    let epoch = Epoch { conf_ver, version: 2 };
    let peers = (0..3).map(peer).collect();
    let region = fixtures::region(4 * number + 1, bound(number), bound(number + 1), epoch, peers);
    let leader = Some(peer(0));
    let size_bytes = 96 << 20;
    RegionHeartbeat {
        leader,
        term: RaftTerm(6),
        size_bytes,
        keys: 90_000,
        ..RegionHeartbeat::new(region)
    }
}

fn resident_bytes() -> u64 {
    let status = fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages = status.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok());
    pages.unwrap_or_default() * 4_096
}

/// Returns a deterministic pseudo-random number.
fn mixed(number: u64) -> u64 {
    number.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 24
}

fn main() {
    let options = Options {
        cluster_id_if_new: ClusterId::new(7).unwrap(),
        settings: RequestedSettings::default(),
        flaws: SchedulerFlaws::NONE,
    };
    let engine = Arc::new(MemoryEngine::new());
    // The clock stands still, so that no background work becomes due.
    let clock = Arc::new(ManualClock::new(Moment::default(), 1_700_000_000_000));
    let scheduler = Scheduler::open_single(engine, clock, options).unwrap();
    for _ in 0..=4 * REGIONS / 100_000 {
        scheduler.ids(100_000).now_or_never().unwrap().unwrap();
    }
    let first = report(0, 1).region;
    let whole = Region {
        range: KeyRange::ALL,
        epoch: Epoch::FIRST,
        peers: vec![first.peers[0]],
        ..first.clone()
    };
    scheduler.bootstrap(store(1), RegionHeartbeat::new(whole)).now_or_never().unwrap().unwrap();
    for id in 1..=STORES {
        scheduler.put_store(store(id)).now_or_never().unwrap().unwrap();
        scheduler.on_store_heartbeat(id, StoreStats::default()).unwrap();
    }

    let before = resident_bytes();
    for number in 0..REGIONS {
        scheduler.on_region_heartbeat(report(number, 1)).unwrap();
    }
    let bytes = (resident_bytes() - before) / REGIONS;
    println!("{REGIONS} regions: {bytes} bytes of memory each, keys included");

    let keys: Vec<_> = (0..100_000).map(|number| bound(mixed(number) % REGIONS)).collect();
    let began = Instant::now();
    for number in 0..ROUNDS {
        black_box(scheduler.region_by_key(&keys[number as usize % keys.len()]).unwrap());
    }
    println!("lookup by key: {} ns", began.elapsed().as_nanos() as u64 / ROUNDS);

    for (what, news) in [("nothing is new", u64::MAX), ("one in ten is", 10)] {
        let mut took = Duration::ZERO;
        for round in 0..ROUNDS / 100_000 {
            // Created before the measurement, as they would be decoded from messages.
            let number = |nth: u64| mixed(round * 100_000 + nth) % REGIONS;
            let batch: Vec<_> = (0..100_000)
                .map(|nth| {
                    let mut report = report(number(nth), 1 + round);
                    if !nth.is_multiple_of(news) {
                        let known = scheduler.region_by_id(report.region.id.get()).unwrap();
                        report.region.epoch = known.unwrap().region.epoch;
                    }
                    report
                })
                .collect();
            let began = Instant::now();
            for report in batch {
                // A heartbeat that comes after a newer one is stale, and costs the same.
                let _ = black_box(scheduler.on_region_heartbeat(report));
            }
            took += began.elapsed();
        }
        let rate = ROUNDS as f64 / took.as_secs_f64();
        println!("reports of leaders, {what}: {rate:.0} per second");
    }
}
