//! Stores that join and leave under load.
//!
//! There is no fault, so clients must not see an error. New stores receive their share of data and
//! leaders. A store that is removed loses all its peers and becomes a tombstone.
#![expect(clippy::disallowed_methods, reason = "waits for real processes")]
#![expect(clippy::print_stdout, reason = "prints progress")]

use std::time::{Duration, Instant};

use kiva_base::Key;
use kiva_client::rpc::{StoreDetail, StoreStatus};
use kiva_client::{KeyMode, KvPair, SchedulerClient};
use kiva_launcher::LaunchedNode::{Member, Store};
use kiva_testkit::check::OpOutcome;

use crate::client::ClientKind;
use crate::cluster::{Cluster, Layout, TIMEOUT};
use crate::load::Overwrites;
use crate::net::{HOSTS, Net};
use crate::success_times::Gaps;

/// Size of the test.
pub(crate) struct ClusterSize {
    /// Number of scheduler members.
    members: usize,
    /// Number of stores that join.
    joining: usize,
    regions: usize,
    /// Number of values per region, of 1 KiB each.
    values: usize,
    /// Maximum deviation from the mean that counts as balanced, in percent.
    leaders_deviation_max: u64,
    data_deviation_max: u64,
}

pub(crate) const SHORT: ClusterSize = ClusterSize {
    members: 1,
    joining: 1,
    regions: 16,
    values: 0,
    leaders_deviation_max: 50,
    data_deviation_max: 25,
};
pub(crate) const LONG: ClusterSize = ClusterSize {
    members: 3,
    joining: 2,
    regions: 200,
    values: 2_000,
    leaders_deviation_max: 5,
    data_deviation_max: 10,
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn key(region: usize, number: usize) -> Key {
    Key::from(format!("move-{region:04}-{number:06}"))
}

async fn stores(scheduler: &SchedulerClient) -> Vec<StoreDetail> {
    let mut all = Vec::new();
    for store in scheduler.stores().await.expect("the scheduler answers") {
        all.extend(scheduler.describe_store(store.id).await.expect("the scheduler answers"));
    }
    all
}

/// Returns the largest deviation from the mean in percent.
fn deviation(of: &[u64]) -> u64 {
    let mean = of.iter().sum::<u64>() / of.len() as u64;
    let far = of.iter().map(|one| one.abs_diff(mean)).max().unwrap_or_default();
    (far * 100).checked_div(mean).unwrap_or_default()
}

/// Waits until the stores satisfy a condition. Returns the elapsed time.
async fn wait_until(
    scheduler: &SchedulerClient,
    description: &str,
    condition: impl Fn(&[StoreDetail]) -> bool,
) -> Duration {
    let began = Instant::now();
    loop {
        let found = stores(scheduler).await;
        if condition(&found) {
            return began.elapsed();
        }
        assert!(began.elapsed() < 4 * TIMEOUT, "{description}: {found:#?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Loads data, adds stores, and removes one. Returns the interruptions of the writers.
pub(crate) async fn run(size: &ClusterSize, clients: &ClientKind) -> Gaps {
    let mut cluster = Cluster::new(Layout::Stores, Net::Loopback);
    for member in 1..size.members {
        cluster.add(Member(member));
    }
    cluster.start();
    cluster.wait_until_healthy().await;
    let admin = cluster.admin().await;
    let scheduler = admin.scheduler();
    let keys: Vec<_> = (1..size.regions).map(|region| key(region, 0)).collect();
    for keys in keys.chunks(20) {
        let regions = scheduler.split(keys, KeyMode::Raw).await;
        assert_eq!(regions.expect("the scheduler answers").len(), keys.len());
    }
    for region in 0..size.regions {
        for first in (0..size.values).step_by(500) {
            let pair = |number| KvPair {
                key: key(region, number),
                value: vec![number as u8; 1_024].into(),
            };
            let pairs = (first..first + 500).map(pair).collect();
            let written = admin.raw().batch_put(pairs, Duration::ZERO).await;
            written.expect("no fault");
        }
    }
    let mut overwrites = Overwrites::start(&cluster, 0, clients).await;
    let load = &mut overwrites.load;
    load.wait_for_progress(load.now()).await;

    let since = load.now();
    for host in HOSTS..HOSTS + size.joining {
        cluster.add(Store(host));
        cluster.start();
        assert!(cluster.store_ids(&scheduler).await[host].is_some(), "a ready store has joined");
    }
    let deviations = |found: &[StoreDetail]| -> (u64, u64) {
        let leaders: Vec<_> = found.iter().map(|store| store.leaders).collect();
        // Empty regions count as 1 MiB, because their peers have a cost as well.
        let data: Vec<_> =
            found.iter().map(|store| store.size_bytes.max(store.peers << 20)).collect();
        (deviation(&leaders), deviation(&data))
    };
    let is_balanced = |found: &[StoreDetail]| {
        let (leaders, data) = deviations(found);
        leaders <= size.leaders_deviation_max && data <= size.data_deviation_max
    };
    let took = wait_until(&scheduler, "not balanced", is_balanced).await;
    let (leaders, data) = deviations(&stores(&scheduler).await);
    println!("even after {took:.1?}: leaders {leaders} % apart, data {data} %");

    let removed =
        stores(&scheduler).await.first().map(|store| store.store.id).expect("at least one store");
    scheduler.remove_store(removed, false).await.expect("the other stores can take its peers");
    let is_removed = |found: &[StoreDetail]| {
        let detail = found.iter().find(|store| store.store.id == removed);
        detail.is_none_or(|store| store.store.state == StoreStatus::Tombstone)
    };
    let took = wait_until(&scheduler, "not removed", is_removed).await;
    println!("store {removed} empty after {took:.1?}");
    load.wait_for_progress(load.now()).await;
    let gaps = load.successes().gaps(since);

    load.stop().await;
    let errors = overwrites.count(|outcome| !matches!(outcome, OpOutcome::Replied(_)));
    assert_eq!(errors, 0, "no fault, so no error");
    overwrites.verify(&cluster).await;
    cluster.check();
    gaps
}
