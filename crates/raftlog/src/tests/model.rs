//! Model test: the log against a plain map. Readers and recovery see one of the states that the map
//! went through, and never one before the last sync.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kiva_base::{Epoch, PeerId, RegionId};
use kiva_raft::{Entries, Entry, EntryId, HardState, Index, Term};
use proptest::collection::vec;
use proptest::prelude::*;

use super::{SMALL, collect_all, hard_state, id, open, payload, region};
use crate::disk::MemoryDisk;
use crate::{Log, LogBatch, LogWriteError, OpenedLog, Tombstone, UnsyncedWrite};

/// Region in the model.
#[derive(Clone, Default, PartialEq, Debug)]
struct Region {
    start: EntryId,
    /// Entries after `start`.
    entries: Vec<Entry>,
    /// Last compacted index.
    floor: Index,
    hard_state: HardState,
}

impl Region {
    fn last(&self) -> EntryId {
        self.entries.last().map_or(self.start, Entry::id)
    }

    /// Returns the live entries.
    fn needed(&self) -> &[Entry] {
        &self.entries[self.floor.max(self.start.index).since(self.start.index) as usize..]
    }
}

/// State of the model.
#[derive(Clone, Default, PartialEq, Debug)]
struct State {
    regions: BTreeMap<RegionId, Region>,
    tombstones: BTreeMap<RegionId, Tombstone>,
    ident: Option<Bytes>,
}

/// Log operation.
#[derive(Clone, Debug)]
pub(super) enum Op {
    /// Writes one batch.
    Write(Vec<Part>),
    Sync,
    /// Marks the log, copies its directories, and scrubs a part.
    Mark,
    /// Syncs, then compacts this region to the given percentage of its entries.
    Compact(u64, u64),
    /// Runs this many steps of GC.
    Gc(usize),
    /// Reopens the log without a crash.
    Reopen,
}

/// Part of a batch.
#[derive(Clone, Debug)]
pub(super) enum Part {
    /// Replaces the last `back` entries of a region and appends `count` new ones.
    Append {
        region: u64,
        back: u64,
        count: u64,
        size: usize,
    },
    HardState(u64),
    /// Resets a region to an index this far after its last entry.
    Reset(u64, u64),
    Remove(u64),
    Tombstone(u64),
    Ident(u8),
}

/// Log with the model states it may be in.
pub(super) struct CheckedLog {
    pub(super) disk: MemoryDisk,
    opened: OpenedLog,
    /// Possible states, each with the end of its batch: from the last synced one to the latest.
    states: Vec<(u64, State)>,
    last_written: Option<UnsyncedWrite>,
    /// Counter that makes terms and votes unique.
    count: u64,
}

impl CheckedLog {
    pub(super) fn new() -> Self {
        let disk = MemoryDisk::new();
        let opened = open(&disk);
        let states = vec![(0, State::default())];
        Self { disk, opened, states, last_written: None, count: 0 }
    }

    /// Opens a log on a disk that will crash; `Err` if it already has.
    pub(super) fn on(disk: MemoryDisk) -> Result<Self, ()> {
        let opened = Log::open(std::sync::Arc::new(disk.clone()), SMALL).map_err(drop)?;
        let states = vec![(0, State::default())];
        Ok(Self { disk, opened, states, last_written: None, count: 0 })
    }

    pub(super) fn log(&self) -> &Log {
        &self.opened.log
    }

    fn latest(&self) -> &State {
        &self.states.last().expect("there is always one").1
    }

    pub(super) fn run(&mut self, op: &Op) -> Result<(), LogWriteError> {
        self.count += 1;
        match op {
            Op::Write(parts) => {
                let mut state = self.latest().clone();
                let mut batch = LogBatch::new();
                for part in parts.iter() {
                    self.add(part, &mut state, &mut batch);
                }
                // After a failed write the batch may still be on the disk.
                self.states.push((u64::MAX, state));
                let written = self.log().write(&batch)?;
                self.states.last_mut().expect("just pushed").0 = written.end().0;
                self.last_written = Some(written);
            }
            Op::Sync => self.sync()?,
            Op::Mark => {
                self.log().mark_durable()?;
                self.log().maintain(Duration::MAX, Duration::MAX)?;
                assert_eq!(self.log().status().damaged_segments, 0, "the scrub finds nothing");
            }
            Op::Compact(of, percent) => {
                self.sync()?;
                let of = region(*of);
                let (_, state) = self.states.last_mut().expect("there is always one");
                if let Some(found) = state.regions.get_mut(&of) {
                    let start = found.floor.max(found.start.index);
                    let upto =
                        start.plus((found.last().index.since(start) * percent / 100) as usize);
                    found.floor = upto;
                    self.opened.log.compact(of, upto);
                }
            }
            Op::Gc(steps) => {
                for _ in 0..*steps {
                    if self.log().gc()?.is_none() {
                        break;
                    }
                }
            }
            Op::Reopen => {
                let opened = Log::open(std::sync::Arc::new(self.disk.clone()), SMALL);
                let Ok(opened) = opened else { return self.log().mark_durable().map(drop) };
                self.opened = opened;
                self.check_opened();
            }
        }
        self.check_log();
        Ok(())
    }

    fn sync(&mut self) -> Result<(), LogWriteError> {
        if let Some(written) = self.last_written {
            self.log().sync(&written)?;
            let latest = self.states.pop().expect("there is always one");
            self.states = vec![latest];
        }
        Ok(())
    }

    fn add(&self, part: &Part, state: &mut State, batch: &mut LogBatch) {
        match *part {
            Part::Append { region: of, back, count, size } => {
                let found = state.regions.entry(region(of)).or_default();
                let first = found.last().index.next();
                // Compacted entries are committed and cannot be replaced.
                let keep = found.floor.max(found.start.index).next();
                let first = Index(first.0.saturating_sub(back)).max(keep);
                let term = found.last().term.0.max(1) + u64::from(back > 0);
                let all: Entries = (0..count.max(1))
                    .map(|offset| Entry {
                        index: first.plus(offset as usize),
                        term: Term(term),
                        payload: kiva_raft::Payload::Command(payload(self.count, offset, size)),
                    })
                    .collect();
                found.entries.truncate(first.since(found.start.index.next()) as usize);
                found.entries.extend_from_slice(&all);
                batch.append(region(of), &all);
            }
            Part::HardState(of) => {
                let found = state.regions.entry(region(of)).or_default();
                let before = found.hard_state;
                let committed = before.commit.0.max(found.last().index.0);
                found.hard_state = hard_state(before.term.0 + 1, self.count % 5, committed);
                batch.save_hard_state(region(of), found.hard_state);
            }
            Part::Reset(of, ahead) => {
                let found = state.regions.entry(region(of)).or_default();
                let last = found.last();
                found.start = id(last.term.0 + 1, last.index.0 + ahead);
                found.floor = found.start.index;
                found.entries.clear();
                batch.reset(region(of), found.start);
            }
            Part::Remove(of) => {
                state.regions.remove(&region(of));
                state.tombstones.remove(&region(of));
                batch.remove_region(region(of));
            }
            Part::Tombstone(of) => {
                let epoch = Epoch { conf_ver: self.count, version: of };
                let peer_id_max = PeerId::new(self.count).expect("not zero");
                state.regions.remove(&region(of));
                state.tombstones.insert(region(of), Tombstone { peer_id_max, epoch });
                batch.save_tombstone(region(of), peer_id_max, epoch);
            }
            Part::Ident(byte) => {
                state.ident = Some(Bytes::from(vec![byte; usize::from(byte)]));
                batch.save_ident(&vec![byte; usize::from(byte)]);
            }
        }
    }

    /// Checks that readers see a possible state.
    fn check_log(&self) {
        let wrong = |state: &State| difference(self.log(), state, false);
        self.find(&wrong);
    }

    /// Checks that recovery found a possible state, and keeps only that one.
    fn check_opened(&mut self) {
        assert_eq!(self.opened.unreadable, []);
        assert!(self.opened.damage.is_empty(), "damage: {:?}", self.opened.damage);
        let wrong = |state: &State| {
            let OpenedLog { regions, tombstones, ident, .. } = &self.opened;
            if *tombstones != state.tombstones || *ident != state.ident {
                return Some(format!("{tombstones:?}, {ident:?}"));
            }
            if regions.keys().ne(state.regions.keys()) {
                return Some(format!("{:?}", regions.keys()));
            }
            difference(self.log(), state, true)
        };
        let position = self.find(&wrong);
        let (_, state) = self.states.swap_remove(position);
        for (id, region) in &state.regions {
            self.opened.log.compact(*id, region.floor);
        }
        self.states = vec![(self.opened.position.0, state)];
        self.last_written = None;
    }

    /// Returns the newest state that matches.
    fn find(&self, wrong: &dyn Fn(&State) -> Option<String>) -> usize {
        let mut reasons = Vec::new();
        for (position, (end, state)) in self.states.iter().enumerate().rev() {
            match wrong(state) {
                None => return position,
                Some(reason) => reasons.push(format!("not the state at {end}: {reason}")),
            }
        }
        panic!("{}", reasons.join("\n"));
    }

    /// Crashes and reopens, optionally with a second crash during recovery.
    pub(super) fn crash(&mut self, draw: &mut dyn FnMut(usize) -> usize, again_after: Option<u64>) {
        self.disk = self.disk.crash(draw);
        if let Some(count) = again_after {
            self.disk.crash_after(count);
            let opened = Log::open(std::sync::Arc::new(self.disk.clone()), SMALL);
            drop(opened);
            self.disk = self.disk.crash(draw);
        }
        self.opened = open(&self.disk);
        self.check_opened();
    }
}

/// Returns the first difference between the log and a state.
fn difference(log: &Log, state: &State, is_fresh: bool) -> Option<String> {
    for number in 1..=REGIONS {
        let id = region(number);
        let found = log.region(id);
        let expected = state.regions.get(&id).cloned().unwrap_or_default();
        let start = found.start();
        let last = found.last();
        if found.hard_state() != expected.hard_state || last != expected.last() {
            let is = found.hard_state();
            let should = expected.hard_state;
            let should_end = expected.last();
            return Some(format!("region {id}: {is:?} {last}, not {should:?} {should_end}"));
        }
        let floor = expected.floor.max(expected.start.index);
        if start.index > floor || (!is_fresh && start.index != floor) {
            return Some(format!("region {id} starts at {start}, not at {floor}"));
        }
        if start.index == expected.start.index && start != expected.start {
            return Some(format!("region {id} starts at {start}, not at {}", expected.start));
        }
        let needed = expected.needed();
        if let (Some(first), Some(last)) = (needed.first(), needed.last()) {
            let read = found.entries(first.index, last.index.next(), usize::MAX);
            if read.as_deref() != Ok(needed) {
                return Some(format!("region {id}: {read:?}, not {needed:?}"));
            }
        }
        for entry in needed {
            assert_eq!(found.term(entry.index), Ok(entry.term));
        }
    }
    None
}

/// Number of regions in the model.
const REGIONS: u64 = 4;

/// Returns a generator of numbers below a bound, from a seed.
pub(super) fn draws(seed: u64) -> impl FnMut(usize) -> usize {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    move |count| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        ((state >> 11) % count as u64) as usize
    }
}

fn part() -> impl Strategy<Value = Part> {
    let of = 1..=REGIONS;
    let append = (of.clone(), 0..4_u64, 1..6_u64, prop_oneof![0..40_usize, 0..900_usize]);
    prop_oneof![
        8 => append.prop_map(|(region, back, count, size)| {
            let back = if back == 3 { 2 } else { 0 };
            Part::Append { region, back, count, size }
        }),
        3 => of.clone().prop_map(Part::HardState),
        1 => (of.clone(), 0..9_u64).prop_map(|(of, ahead)| Part::Reset(of, ahead)),
        1 => of.clone().prop_map(Part::Remove),
        1 => of.prop_map(Part::Tombstone),
        1 => any::<u8>().prop_map(Part::Ident),
    ]
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        8 => vec(part(), 1..4).prop_map(Op::Write),
        4 => Just(Op::Sync),
        1 => Just(Op::Mark),
        4 => (1..=REGIONS, 0..=100_u64).prop_map(|(of, percent)| Op::Compact(of, percent)),
        3 => (1..4_usize).prop_map(Op::Gc),
        1 => Just(Op::Reopen),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]

    #[test]
    fn the_log_behaves_like_a_durable_map(
        lives in vec((vec(op(), 1..30), any::<u64>()), 1..4),
    ) {
        let mut checked = CheckedLog::new();
        for (ops, seed) in lives {
            for op in ops {
                checked.run(&op).expect("nothing fails");
            }
            let mut draw = draws(seed);
            let again_after = (seed % 3 == 0).then_some(seed % 7);
            checked.crash(&mut draw, again_after);
        }
        for of in 1..=REGIONS {
            checked.run(&Op::Compact(of, 100)).expect("nothing fails");
        }
        collect_all(checked.log());
        checked.check_log();
        let status = checked.log().status();
        prop_assert_eq!(status.segments, 1, "{:?}", status);
        for of in 1..=REGIONS {
            checked.run(&Op::Write(vec![Part::Remove(of)])).expect("nothing fails");
        }
        checked.run(&Op::Sync).expect("nothing fails");
        let ident = checked.latest().ident.is_some();
        let expected = if ident { 32 } else { 0 };
        prop_assert_eq!(checked.log().status().live_bytes, expected, "obsolete data is counted");
    }
}
