//! Runs each workload against a correct map, and against one that loses writes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use clap::Parser;
use kiva_base::{Key, KeyRange, Timestamp};
use kiva_client::KvPair;
use kiva_console::exit::ExitStatus;

use super::*;
use crate::workload::{ClientWorkload, Shared};
use crate::{BenchArgs, prepare};

/// Map that loses every `lossy`-th write, or repeats the same timestamp.
#[derive(Default)]
pub(crate) struct Memory {
    pairs: Mutex<BTreeMap<Bytes, Bytes>>,
    writes: AtomicU64,
    lossy: u64,
    clock: AtomicU64,
    stands_still: bool,
}

impl Memory {
    pub(crate) fn get(&self, key: &Bytes) -> Option<Bytes> {
        self.pairs.lock().unwrap().get(key).cloned()
    }

    pub(crate) fn put(&self, key: Bytes, value: Bytes) {
        let count = self.writes.fetch_add(1, Ordering::Relaxed) + 1;
        if self.lossy == 0 || !count.is_multiple_of(self.lossy) {
            self.pairs.lock().unwrap().insert(key, value);
        }
    }

    pub(crate) fn scan(&self, range: &KeyRange, limit: usize) -> Vec<KvPair> {
        let pairs = self.pairs.lock().unwrap();
        let pairs = pairs.iter().filter(|(key, _)| range.contains(key));
        let pair =
            |(key, value): (&Bytes, &Bytes)| KvPair { key: Key(key.clone()), value: value.clone() };
        pairs.take(limit).map(pair).collect()
    }

    pub(crate) fn timestamp(&self) -> Timestamp {
        let step = u64::from(!self.stands_still);
        Timestamp(self.clock.fetch_add(step, Ordering::Relaxed) + 1)
    }
}

#[derive(Parser)]
struct Flags {
    #[command(flatten)]
    bench: BenchArgs,
}

fn plan(flags: &str) -> Result<BenchPlan, CliError> {
    let flags = Flags::try_parse_from(["bench"].into_iter().chain(flags.split_whitespace()));
    BenchPlan::new(flags.map_err(CliError::usage)?.bench)
}

/// Runs some operations of every client, and returns the verification.
async fn verdict(flags: &str, memory: Memory) -> Verification {
    let plan = plan(flags).expect("the flags make sense");
    let target = BenchTarget::Memory(Arc::new(memory));
    if plan.workload.needs_keys() {
        prepare::load(&plan, &target, 0..plan.keys).await.expect("memory answers");
    }
    let shared = Shared { first_sequence: 1_000, ..Shared::default() };
    let mut measured = Measurement::new();
    for client in 0..plan.clients {
        let mut worker = ClientWorkload::new(&plan, client, &shared);
        for _ in 0..200 {
            worker.run_operation(&target, &shared).await.expect("memory answers");
            worker.audit_if_due(&target).await.expect("memory answers");
        }
        measured.absorb(worker.finish(), None);
    }
    let mut verified = Verification {
        checked: measured.compared,
        mismatches: measured.wrong,
        first: measured.first_wrong,
    };
    let left = compare(&plan, plan.workload.family(), &target, &measured.writes).await;
    verified.add(left.expect("memory answers"));
    verified.add(verify_timestamps(&measured.timestamps));
    verified
}

const WORKLOADS: [&str; 8] = [
    "--workload raw-put --clients 4 --keys 100",
    "--workload raw-get --clients 4 --keys 100",
    "--workload txn-commit --clients 4 --keys 100 --txn-size 5",
    "--workload txn-commit --clients 4 --keys 100 --txn-size 5 --spread 3",
    "--workload bank --clients 4 --accounts 10",
    "--workload scan --clients 4 --keys 100 --scan-limit 30",
    "--workload snapshot-scan --clients 4 --keys 100 --scan-limit 30",
    "--workload tso --clients 4",
];

#[tokio::test]
async fn a_correct_store_passes() {
    for flags in WORKLOADS {
        let verified = verdict(flags, Memory::default()).await;
        assert!(verified.checked >= 90, "{flags}: {verified:?}");
        assert_eq!((verified.mismatches, verified.first), (0, None), "{flags}");
    }
}

#[tokio::test]
async fn a_store_that_loses_writes_fails() {
    for flags in WORKLOADS {
        let memory = Memory { lossy: 7, stands_still: true, ..Memory::default() };
        let verified = verdict(flags, memory).await;
        assert!(verified.mismatches > 0, "{flags}: {verified:?}");
        assert!(verified.first.is_some(), "{flags}");
    }
}

#[tokio::test]
async fn the_keys_of_a_transaction_are_spread_over_all_regions() {
    let plan = plan("--workload txn-commit --clients 7 --keys 100 --txn-size 6 --spread 4");
    let plan = plan.expect("the flags make sense");
    let shares: Vec<_> = (0..4).map(|position| plan.share(position)).collect();
    assert_eq!(shares, [0..25, 25..50, 50..75, 75..100]);
    let shared = Shared::default();
    for client in 0..plan.clients {
        let mut worker = ClientWorkload::new(&plan, client, &shared);
        let target = BenchTarget::Memory(Arc::default());
        worker.run_operation(&target, &shared).await.expect("memory answers");
        let keys: Vec<_> = worker.finish().writes.into_keys().map(|(index, _)| index).collect();
        let counts =
            shares.iter().map(|share| keys.iter().filter(|key| share.contains(key)).count());
        assert_eq!(counts.collect::<Vec<_>>(), [2, 2, 1, 1], "{keys:?}");
        assert!(keys.iter().all(|key| *key as usize % plan.clients == client), "{keys:?}");
    }
}

#[tokio::test]
async fn only_missing_versions_are_loaded() {
    let memory = Arc::new(Memory::default());
    let target = BenchTarget::Memory(Arc::clone(&memory));
    for (versions, writes) in [(3, 30), (3, 30), (1, 30), (5, 50)] {
        let plan = plan(&format!("--workload snapshot-scan --keys 10 --versions {versions}"));
        prepare::load(&plan.unwrap(), &target, 0..10).await.expect("memory answers");
        assert_eq!(memory.writes.load(Ordering::Relaxed), writes, "{versions} versions");
    }
}

#[test]
fn a_duplicate_timestamp_is_found() {
    assert_eq!(verify_timestamps(&[3, 1, 2]).mismatches, 0);
    let verified = verify_timestamps(&[3, 1, 2, 1]);
    assert_eq!(verified.mismatches, 1);
    assert_eq!(verified.first.as_deref(), Some("timestamp 1 was returned twice"));
}

#[test]
fn contradictory_flags_are_usage_errors() {
    let wrong = [
        "--clients 0",
        "--seconds 0",
        "--keys 0",
        "--value-size 15",
        "--txn-size 0",
        "--threads 5 --connections 4",
        "--connections 5 --clients 4",
        "--workload raw-put --clients 10 --keys 9",
        "--workload txn-commit --clients 10 --keys 99 --txn-size 10",
        "--workload txn-commit --clients 10 --keys 199 --txn-size 2 --spread 20",
        "--workload txn-commit --clients 10 --keys 199 --txn-size 20 --spread 20",
        "--workload txn-commit --spread 0",
        "--workload raw-put --txn-size 2 --spread 2",
        "--workload txn-commit --txn-size 2 --spread 2 --commit one-phase",
        "--workload bank --accounts 1",
        "--workload bank --accounts 100001",
        "--workload bank --serializable",
        "--workload bank --begin",
        "--workload queue --atomic",
        "--workload counter --atomic --pessimistic",
        "--workload counter --txn-reads 1",
        "--workload range --pessimistic",
        "--workload scan --versions 2",
        "--workload bank --skewed",
        "--workload snapshot-scan --versions 0",
        "--target etcd --endpoints 127.0.0.1:1 --workload counter",
        "--target etcd",
        "--endpoints 127.0.0.1:1",
        "--target etcd --endpoints 127.0.0.1:1 --workload scan",
        "--target etcd --endpoints 127.0.0.1:1 --wire batch",
        "--target echo --endpoints 127.0.0.1:1 --workload raw-put",
        "--workload nonsense",
    ];
    for flags in wrong {
        let failure = plan(flags).expect_err(flags);
        assert_eq!(failure.status, ExitStatus::Usage, "{flags}");
    }
    assert!(plan("--target echo --endpoints 127.0.0.1:1 --workload raw-get").is_ok());
}

#[test]
fn clients_and_connections_are_spread_over_all_threads() {
    let plan = plan("--clients 10 --threads 3 --connections 5").expect("the flags make sense");
    let mut clients: Vec<_> = (0..3).flat_map(|thread| plan.clients_of(thread)).collect();
    clients.sort_unstable();
    assert_eq!(clients, (0..10).collect::<Vec<_>>());
    let connections: Vec<_> = (0..3).map(|thread| plan.connections_of(thread)).collect();
    assert_eq!(connections, [2, 2, 1]);
}
