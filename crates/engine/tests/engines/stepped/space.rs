//! The space of dead data returns without further writes, whatever has made it dead.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kiva_base::{ClusterVersion, split_mix};
use kiva_engine::ReclaimEffort;
use kiva_engine::tree::{Compression, EngineLoad};

use super::*;

/// Bytes beyond 1.5 times the live data that an idle engine may keep: a small table, and manifests.
const SLACK_BYTES: u64 = 96 << 10;

/// Filter of values that begin with the time of their expiry, zero for none.
#[derive(Default)]
struct Ttl {
    now: AtomicU64,
}

impl CompactionFilterFactory for Ttl {
    fn create_filter(self: Arc<Self>) -> Box<dyn CompactionFilter> {
        let now = self.now();
        Box::new(move |cf: Cf, key: &[u8], value: &Bytes| match self.expiry(cf, key, value) {
            Some(expiry) if Some(expiry) <= now => FilterDecision::Remove,
            _ => FilterDecision::Keep,
        })
    }

    fn header_len(&self, _: Cf) -> Option<usize> {
        Some(1)
    }

    fn now(&self) -> Option<u64> {
        Some(self.now.load(Ordering::Relaxed))
    }

    fn expiry(&self, _: Cf, _: &[u8], header: &[u8]) -> Option<u64> {
        header.first().filter(|expiry| **expiry > 0).map(|expiry| u64::from(*expiry))
    }
}

/// Engine with a clock, and the pairs that it should have.
struct AgingTree {
    tree: SteppedTree,
    ttl: Arc<Ttl>,
    options: Options,
    expected: BTreeMap<u32, Bytes>,
}

impl AgingTree {
    fn new(options: Options) -> Self {
        let ttl = Arc::new(Ttl::default());
        let options =
            Options { memtable_bytes: 256 << 10, compaction_filter: Some(ttl.clone()), ..options };
        Self { tree: SteppedTree::new(options.clone()), ttl, options, expected: BTreeMap::new() }
    }

    fn put(&mut self, number: u32, size: usize, expiry: u8) {
        let value = Bytes::from([&[expiry], &noise(number, size)[..]].concat());
        self.tree.write(|batch| batch.put(Cf::Default, &key(number), &value));
        self.expected.insert(number, value);
    }

    fn delete(&mut self, is_deleted: impl Fn(u32, &Bytes) -> bool) {
        for (number, _) in self.expected.extract_if(.., |number, value| is_deleted(*number, value))
        {
            self.tree.write(|batch| batch.delete(Cf::Default, &key(number)));
        }
    }

    fn delete_range(&mut self, numbers: Range<u32>) {
        self.expected.retain(|number, _| !numbers.contains(number));
        self.tree.write(|batch| batch.delete_range(Cf::Default, &key_range(numbers)));
    }

    fn set_time(&mut self, now: u8) {
        self.ttl.now.store(now.into(), Ordering::Relaxed);
        self.expected.retain(|_, value| value[0] == 0 || value[0] > now);
    }

    fn restart(self) -> Self {
        Self { tree: SteppedTree::open(self.tree.close(), self.options.clone()), ..self }
    }

    /// Returns the size of the live pairs, with the few bytes that a table adds to each.
    fn live_bytes(&self) -> u64 {
        self.expected.values().map(|value| 16 + value.len() as u64).sum()
    }

    #[track_caller]
    fn check_idle(&self, what: &str) {
        self.tree.settle();
        let now = self.ttl.now();
        let mut found = self.tree.scan();
        found.retain(|(_, value)| value[0] == 0 || Some(value[0].into()) > now);
        assert!(found.into_iter().eq(self.expected.clone()), "{what}: other data");
        let live = self.live_bytes();
        let disk = disk_bytes(self.tree.engine.path());
        assert!(disk <= live * 3 / 2 + SLACK_BYTES, "{what}: {disk} bytes for {live}");
        let reported = self.tree.engine.stats().live_bytes();
        assert!(reported.abs_diff(live) <= live / 5 + SLACK_BYTES, "{what}: {reported} for {live}");
    }
}

fn disk_bytes(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| disk_bytes(&entry.expect("lists").path())).sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.len()),
    }
}

#[test]
fn an_idle_engine_ends_near_its_live_data_after_any_history() {
    let seeds = std::env::var("KIVA_SIM_SEEDS").map_or(24, |it| it.parse().expect("a number"));
    for seed in 0..seeds {
        let mut state = seed;
        let mut random = |below: u32| (split_mix::next(&mut state) % u64::from(below)) as u32;
        let mut aging = AgingTree::new(options());
        let mut next = 0;
        let mut now = 0;
        for _ in 0..4 + random(24) {
            let from = random(next + 1);
            let some = from..from + random(next + 1);
            match random(12) {
                0..5 => {
                    let sizes = [0, 1].map(|_| [10, 200, 3_000, 40_000][random(4) as usize]);
                    let is_ascending = random(2) == 0;
                    let period = 1 + random(8);
                    let expiries =
                        [0, 1].map(|_| [0, now + 1 + random(3) as u8][random(2) as usize]);
                    let count = (1_000_000 / sizes[0].max(sizes[1]) as u32 * period).min(3_000);
                    for position in 0..count {
                        let kind = usize::from(position % period == 0);
                        next += u32::from(is_ascending);
                        let number = if is_ascending { next } else { random(next + 100) };
                        aging.put(number, sizes[kind], expiries[kind]);
                    }
                }
                5 => aging.delete(|_, value| value.len() > 1_000),
                6 => aging.delete(|number, _| some.contains(&number) && number % 5 != 0),
                7 => aging.delete_range(some),
                8 => {
                    // A region moves away.
                    aging.expected.retain(|number, _| !some.contains(number));
                    aging.tree.replace(some, &[]);
                }
                9 => {
                    now += 1 + random(3) as u8;
                    aging.set_time(now);
                }
                10 => aging = aging.restart(),
                _ => aging.check_idle(&format!("seed {seed}, in between")),
            }
            aging.tree.step(TreeStep::StartCompaction);
            aging.tree.step(TreeStep::FinishCompaction(0));
        }
        aging.check_idle(&format!("seed {seed}"));
    }
}

#[test]
fn expired_values_with_ascending_keys_leave_also_after_a_restart() {
    for size in [100, 4_000] {
        let mut aging = AgingTree::new(options());
        let count = 4_000_000 / size as u32;
        for number in 0..count {
            aging.put(number, size, 1 + (4 * number / count) as u8);
        }
        aging.check_idle("before");
        aging = aging.restart();
        for now in 1..=4 {
            aging.set_time(now);
            aging.check_idle(&format!("{size} bytes at {now}"));
        }
    }
}

/// Returns the size of the files after these deletes, with an engine that stays busy.
fn size_under_load(tree: &SteppedTree, deleted: impl Iterator<Item = u32>) -> u64 {
    tree.flush(|batch| {
        for number in deleted {
            batch.delete(Cf::Default, &key(number));
        }
    });
    for _ in 0..10 {
        tree.step(TreeStep::Maintain(EngineLoad::Busy, Duration::ZERO));
    }
    tree.engine.stats().file_bytes
}

#[test]
fn a_busy_engine_frees_a_deleted_stretch_beside_much_live_data() {
    let tree = SteppedTree::new(options());
    tree.ingest(&pairs(0..20_000, 200));
    let before = tree.engine.stats().file_bytes;
    let after = size_under_load(&tree, 0..4_000);
    assert!(after < before * 85 / 100, "{after} of {before}");
}

#[test]
fn a_busy_engine_frees_scattered_deletes_in_either_format() {
    for tree in [SteppedTree::new(options()), SteppedTree::legacy(options())] {
        tree.ingest(&pairs(0..5_000, 200));
        let before = tree.engine.stats().file_bytes;
        let after = size_under_load(&tree, (0..5_000).filter(|number| number % 3 > 0));
        assert!(after < before * 2 / 3, "{after} of {before}");
        assert_eq!(tree.scan(), pairs((0..5_000).step_by(3), 200));
    }
}

/// Files of ten large chunks, each with a small record after them.
fn with_files(options: Options) -> AgingTree {
    let mut aging = AgingTree::new(options);
    for number in 0..220 {
        aging.put(number, if number % 11 == 10 { 30 } else { 30_000 }, 0);
    }
    aging.check_idle("before");
    aging
}

#[test]
fn large_values_between_small_ones_leave_after_deletes_of_either_kind() {
    let mut aging = with_files(options());
    for file in 0..20 {
        aging.delete_range(11 * file..11 * file + 10);
    }
    aging.check_idle("range deletions");
    let mut aging = with_files(options());
    aging.delete(|_, value| value.len() > 1_000);
    aging.check_idle("deletes");
}

#[test]
fn a_full_disk_gets_back_the_space_of_deleted_and_of_expired_data() {
    let free_bytes = |path: &Path| Some(6_100_000_u64.saturating_sub(disk_bytes(path)));
    let mut aging = with_files(Options { free_bytes, ..options() });
    aging.delete(|_, value| value.len() > 1_000);
    while aging.tree.engine.reclaim_space(ReclaimEffort::Moderate).expect("runs") > 0 {}
    assert!(disk_bytes(aging.tree.engine.path()) < SLACK_BYTES);
    for number in 1_000..31_000 {
        aging.put(number, 190, 1);
    }
    aging.tree.settle();
    aging.set_time(1);
    aging.check_idle("expired");
}

#[test]
fn a_full_disk_gets_back_the_space_of_a_few_scattered_deletes() {
    let free_bytes = |path: &Path| Some(6_000_000_u64.saturating_sub(disk_bytes(path)));
    // In tables, and in blob files.
    for size in [200, 20_000] {
        let mut aging = AgingTree::new(Options { table_bytes: 256 << 10, free_bytes, ..options() });
        for number in 0..4_000_000 / size {
            aging.put(number, size as usize, 0);
        }
        aging.tree.settle();
        aging.tree.engine.compact().expect("compacts");
        let full = disk_bytes(aging.tree.engine.path());
        aging.delete(|number, _| number % 12 == 0);
        let engine = &aging.tree.engine;
        let reclaim = |effort| {
            while engine.reclaim_space(effort).expect("runs") > 0 {}
            full.saturating_sub(disk_bytes(engine.path()))
        };
        assert!(reclaim(ReclaimEffort::Moderate) < full / 50, "{size}");
        assert!(reclaim(ReclaimEffort::Utmost) > full / 20, "{size}");
        let written = engine.stats().written_bytes;
        reclaim(ReclaimEffort::Utmost);
        assert_eq!(engine.stats().written_bytes, written, "{size}: it has come to rest");
        aging.check_idle("afterwards");
    }
}

#[test]
fn a_manual_compaction_frees_its_range_in_little_space_and_leaves_the_rest() {
    let free_bytes = |path: &Path| Some(5_200_000_u64.saturating_sub(disk_bytes(path)));
    let mut aging = AgingTree::new(Options { table_bytes: 256 << 10, free_bytes, ..options() });
    for number in 0..20_000 {
        aging.put(number, 200, 0);
    }
    aging.tree.settle();
    aging.delete(|number, _| number % 10 != 0);
    let engine = &aging.tree.engine;
    engine.flush().expect("flushes");
    let before = engine.stats().file_bytes;
    let mut rest = Some(key_range(5_000..15_000));
    let mut steps = 0;
    while let Some(range) = rest {
        rest = engine.compact_range(Cf::Default, &range).expect("compacts");
        steps += 1;
    }
    let after = engine.stats().file_bytes;
    assert!(steps > 2 && (before / 2..before * 2 / 3).contains(&after), "{steps} {after} {before}");
    assert!(aging.tree.scan().into_iter().eq(aging.expected));
}

/// Returns a document with the repetitions and the variety of an order in a shop.
fn document(number: u32) -> Bytes {
    let mut state = number.into();
    let mut random = |below: u64| split_mix::next(&mut state) % below;
    let status = ["open", "paid", "shipped", "returned"][random(4) as usize];
    let [customer, age, sku, price] = [1 << 20, 1 << 24, 5_000, 20_000].map(random);
    let created = 1_790_000_000 + age;
    let head = format!(r#""id":{number},"customer":{customer},"status":"{status}""#);
    let item = format!(r#"{{"sku":"A-{sku}","quantity":1,"price":{price}}}"#);
    let text = format!(r#"{{{head},"created":{created},"items":[{item}],"currency":"EUR"}}"#);
    text.into()
}

#[test]
fn zstd_waits_for_its_cluster_version_and_then_saves_a_quarter() {
    let documents = Vec::from_iter((0..10_000).map(|number| (number, document(number))));
    let size = |compression, version| {
        let tree = SteppedTree::legacy(Options { compression, ..Options::default() });
        tree.engine.upgrade_format_for(ClusterVersion(version)).expect("upgrades");
        tree.flush(|batch| put_all(batch, Cf::Default, &documents));
        tree.engine.compact().expect("compacts");
        // Readers need no setting.
        let tree = SteppedTree::open(tree.close(), Options::default());
        assert_eq!(tree.scan(), documents);
        tree.engine.stats().file_bytes
    };
    let lz4 = size(Compression::Lz4, 5);
    assert_eq!(size(Compression::Zstd, 4), lz4);
    let zstd = size(Compression::Zstd, 5);
    assert!(4 * zstd <= 3 * lz4, "{zstd} against {lz4}");
}

#[test]
fn the_estimate_of_hidden_data_includes_the_index_of_long_keys() {
    let tree = SteppedTree::new(options());
    let long_key = |number: u32| noise(number, 3_000);
    tree.flush(|batch| {
        for number in 0..400 {
            batch.put(Cf::Default, &long_key(number), b"");
        }
    });
    tree.engine.compact().expect("compacts");
    let whole = tree.engine.stats().file_bytes;
    tree.flush(|batch| {
        for number in 0..40 {
            batch.delete(Cf::Default, &long_key(number));
        }
    });
    tree.settle();
    let before = tree.engine.stats();
    tree.engine.compact().expect("compacts");
    let freed = before.file_bytes - tree.engine.stats().file_bytes;
    assert!(freed > whole / 10, "{freed} of {whole}");
    assert!(before.hidden_bytes > freed * 8 / 10, "{} for {freed}", before.hidden_bytes);
}
