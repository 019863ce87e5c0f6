//! Throughput of a snapshot scan, compared with the engine's own iterator over the same pairs: with
//! short and long values, with one version of each key and with ten, in both orders. The two
//! alternate, and the median of the ratios is reported.
//!
//! `cargo bench -p kiva-txn --bench scan -- [KEYS PER SCAN]`

#![expect(clippy::print_stdout, reason = "it prints what it measured")]
#![expect(clippy::disallowed_methods, reason = "it measures time")]

use std::hint::black_box;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kiva_base::error::LockKind;
use kiva_base::{Key, KeyRange, Timestamp};
use kiva_engine::tree::{Options, TreeEngine};
use kiva_engine::{Cf, Engine, EngineSnapshot, Order};
use kiva_txn::lock::Lock;
use kiva_txn::write::Write;
use kiva_txn::writer::MvccWriter;
use kiva_txn::{ReadRules, Scan, scan};

const KEYS: usize = 100_000;
const TURNS: usize = 9;
const TURN: Duration = Duration::from_millis(150);

/// Data set with this value size and number of versions per key.
struct Case {
    value_size: usize,
    versions: u64,
}

fn main() {
    let mut arguments = std::env::args().skip(1).filter(|argument| argument != "--bench");
    let limit =
        arguments.next_back().map_or(1_000, |limit| limit.parse().expect("a number of keys"));
    println!("{limit} keys at a time of {KEYS} with 16 bytes; thousands of pairs per second\n");
    println!("value  versions  order    engine    scan   ratio");
    for case in [
        Case { value_size: 100, versions: 1 },
        Case { value_size: 100, versions: 10 },
        Case { value_size: 600, versions: 1 },
        Case { value_size: 600, versions: 10 },
    ] {
        let directory = tempfile::tempdir().expect("makes a directory");
        let engine = TreeEngine::open(directory.path(), Options::default()).expect("opens");
        engine.upgrade_format().expect("upgrades");
        fill(&engine, &case);
        engine.compact().expect("compacts");
        let view = engine.snapshot();
        for order in [Order::Forward, Order::Reverse] {
            let mut rates = Vec::new();
            for _ in 0..TURNS {
                let engine = rate(limit, |start| iterate(&*view, start, limit, order));
                let scan = rate(limit, |start| scan_from(&*view, start, limit, order));
                rates.push((scan / engine, engine, scan));
            }
            rates.sort_by(|a, b| a.0.total_cmp(&b.0));
            let (ratio, engine, scan) = rates[TURNS / 2];
            let Case { value_size, versions } = case;
            println!(
                "{value_size:>5}  {versions:>8}  {:<7}  {:>6.0}  {:>6.0}  {ratio:>6.2}",
                format!("{order:?}").to_lowercase(),
                engine / 1e3,
                scan / 1e3,
            );
        }
    }
}

fn key(number: usize) -> Key {
    Key::from(format!("key-{number:012}"))
}

fn fill(engine: &TreeEngine, case: &Case) {
    let value = vec![b'v'; case.value_size];
    for version in 0..case.versions {
        let start_ts = Timestamp(10 * version + 1);
        let commit_ts = Timestamp(10 * version + 2);
        for numbers in (0..KEYS).collect::<Vec<_>>().chunks(256) {
            let mut writer = MvccWriter::new();
            for &number in numbers {
                let key = key(number);
                let is_short = value.len() <= kiva_txn::limits::SHORT_VALUE_SIZE_MAX;
                let lock = Lock {
                    short_value: is_short.then(|| Bytes::from(value.clone())),
                    ..Lock::new(LockKind::Put, key.clone(), start_ts, 3_000)
                };
                let write = Write::from_lock(&lock).expect("a put leaves a record");
                writer.put_write(&key.encode(), commit_ts, &write);
                if !is_short {
                    let _ = writer.put_value(&key.encode(), start_ts, &value);
                }
            }
            engine.write(&writer.into_batch()).expect("writes");
        }
    }
}

/// Returns pairs per second of `read`, called with different start positions.
fn rate(limit: usize, mut read: impl FnMut(usize) -> usize) -> f64 {
    let begin = Instant::now();
    let mut pairs = 0;
    let mut start = 0;
    while begin.elapsed() < TURN {
        pairs += read(start);
        start = (start + 7_919) % (KEYS - limit);
    }
    pairs as f64 / begin.elapsed().as_secs_f64()
}

/// Returns the range of a scan in this order, with at least `limit` keys.
fn range(start: usize, limit: usize, order: Order) -> KeyRange {
    let range = match order {
        Order::Forward => KeyRange::new(key(start).encode().0, Bytes::new()),
        Order::Reverse => KeyRange::new(Bytes::new(), key(start + limit).encode().0),
    };
    range.expect("runs forward")
}

/// Iterates over the family with the values at full speed.
fn iterate(view: &dyn EngineSnapshot, start: usize, limit: usize, order: Order) -> usize {
    let mut iter = view.iter(Cf::Write, &range(start, limit, order), order);
    (0..limit).filter(|_| black_box(iter.next().expect("iterates")).is_some()).count()
}

fn scan_from(view: &dyn EngineSnapshot, start: usize, limit: usize, order: Order) -> usize {
    let request = Scan { order, limit, version: Timestamp(1_000), ..Scan::default() };
    let pairs = scan(view, &request, &range(start, limit, order), &ReadRules::default())
        .expect("reads")
        .expect("meets no lock");
    black_box(&pairs).len()
}
