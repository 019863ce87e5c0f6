//! Random histories in a tree of several levels, in which writes, flushes and excisions fall
//! between the start and the end of compactions. Reads must agree with a plain map.

use std::collections::BTreeMap;

use kiva_base::split_mix;

use super::*;

const SEEDS: u64 = 4;
const ROUNDS: u32 = 60;
const STEPS_PER_ROUND: u32 = 5;
const KEYS: u32 = 1_000;

/// Smallest value in a blob file.
const SEPARATED: usize = 128;

fn tiny_tables() -> Options {
    Options { table_bytes: 32 << 10, blob_size_min: SEPARATED, threads: 5, ..options() }
}

/// Source of the choices of one history.
struct HistoryDice(u64);

impl HistoryDice {
    fn below(&mut self, end: u32) -> u32 {
        (split_mix::next(&mut self.0) % u64::from(end)) as u32
    }

    fn range(&mut self) -> Range<u32> {
        let start = self.below(KEYS);
        start..start + 1 + self.below(KEYS / 10)
    }

    fn scattered(&mut self) -> Vec<u32> {
        (0..=self.below(10)).map(|_| self.below(KEYS)).collect()
    }

    /// Returns new values for these keys, of which some are separated and some are expired.
    fn pairs(&mut self, numbers: impl IntoIterator<Item = u32>) -> Vec<(u32, Bytes)> {
        let mut value = || {
            let size = if self.below(4) == 0 { SEPARATED } else { SEPARATED / 4 };
            if self.below(5) == 0 { expired(size) } else { noise(self.below(u32::MAX), size) }
        };
        numbers.into_iter().map(|number| (number, value())).collect()
    }
}

#[test]
fn reads_agree_with_a_map_whenever_compactions_start_and_end() {
    for seed in 0..SEEDS {
        let mut dice = HistoryDice(seed);
        let mut tree = SteppedTree::new(tiny_tables());
        let mut model = BTreeMap::from_iter(dice.pairs(0..KEYS));
        tree.ingest(&Vec::from_iter(model.clone()));
        for round in 0..ROUNDS {
            if round == ROUNDS / 2 {
                tree = SteppedTree::open(tree.close(), tiny_tables());
            }
            for _ in 0..STEPS_PER_ROUND {
                take_step(&tree, &mut model, &mut dice);
            }
            // An expired value stays until a compaction meets it.
            let is_live = |(_, value): &(u32, Bytes)| !value.starts_with(EXPIRED);
            let found = tree.scan().into_iter().filter(is_live);
            assert!(
                found.eq(model.clone().into_iter().filter(is_live)),
                "seed {seed}, round {round}"
            );
        }
        assert!(tree.engine.stats().compactions > 0, "seed {seed} compacts nothing");
    }
}

fn take_step(tree: &SteppedTree, model: &mut BTreeMap<u32, Bytes>, dice: &mut HistoryDice) {
    match dice.below(16) {
        kind @ 0..3 => {
            // Ascending keys may fill a gap that an excision has left.
            let numbers = if kind == 0 { dice.range().collect() } else { dice.scattered() };
            let pairs = dice.pairs(numbers);
            tree.write(|batch| put_all(batch, Cf::Default, &pairs));
            model.extend(pairs);
        }
        3 => tree.write(|batch| {
            for number in dice.scattered() {
                batch.delete(Cf::Default, &key(number));
                model.remove(&number);
            }
        }),
        4 => {
            let range = dice.range();
            model.retain(|number, _| !range.contains(number));
            tree.write(|batch| batch.delete_range(Cf::Default, &key_range(range)));
        }
        kind @ 5..7 => {
            let range = dice.range();
            let distance = 1 + dice.below(20) as usize;
            let pairs = dice.pairs(range.clone().step_by(distance));
            let replaced = if kind == 5 { range } else { 0..0 };
            model.retain(|number, _| !replaced.contains(number));
            tree.replace(replaced, &pairs);
            model.extend(pairs);
        }
        7..9 => tree.engine.flush().expect("flushes"),
        9..13 => tree.step(TreeStep::StartCompaction),
        _ => tree.step(TreeStep::FinishCompaction(dice.below(3) as usize / 2)),
    }
}
