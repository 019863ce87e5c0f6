//! Tests of the oldest locks, compared with a list of all locks.

use kiva_base::{Key, Timestamp};
use kiva_engine::WriteBatch;

use super::*;

/// Region with its locks, tracked as by a leader.
struct Region {
    locks: OldestLocks,
    /// Start timestamps of the relevant locks, by key.
    start_timestamps: BTreeMap<Bytes, Timestamp>,
}

impl Region {
    fn new() -> Self {
        Self { locks: OldestLocks::unknown(), start_timestamps: BTreeMap::new() }
    }

    /// Returns a region that was scanned.
    fn known() -> Self {
        let mut region = Self::new();
        let (scan_id, found) = region.scan_locks().expect("no lock scan has finished");
        region.locks.finish_scan(&scan_id, found);
        region
    }

    fn apply(&mut self, fill: impl FnOnce(&mut WriteBatch)) {
        let mut batch = WriteBatch::new();
        fill(&mut batch);
        self.locks.apply(&Bytes::copy_from_slice(batch.as_bytes()));
    }

    fn lock(&mut self, key: u64, start: u64, kind: LockKind) {
        let key = key.to_be_bytes();
        let record = lock(start, kind).encode();
        self.start_timestamps.insert(Bytes::copy_from_slice(&key), Timestamp(start));
        self.apply(|batch| batch.put(Cf::Lock, &key, &record));
    }

    fn release(&mut self, key: u64) {
        if self.start_timestamps.remove(&key.to_be_bytes()[..]).is_some() {
            self.apply(|batch| batch.delete(Cf::Lock, &key.to_be_bytes()));
        }
    }

    /// Starts a scan, and returns its result for the current locks.
    fn scan_locks(&mut self) -> Option<(LockScanId, OldestLocks)> {
        let scan_id = self.locks.start_scan()?;
        let mut found = OldestLocks::none();
        for (key, start) in self.start_timestamps.iter() {
            found.add_scanned(key.clone(), Some(*start));
        }
        Some((scan_id, found))
    }

    fn expected_oldest(&self) -> Timestamp {
        self.start_timestamps.values().copied().min().unwrap_or(Timestamp::MAX)
    }
}

fn lock(start: u64, kind: LockKind) -> Lock {
    Lock { txn_size: 1, ..Lock::new(kind, Key::from("k"), Timestamp(start), 3_000) }
}

/// Returns a deterministic random number generator.
fn numbers() -> impl FnMut(u64) -> u64 {
    let mut state = 7_u64;
    move |below| {
        state = state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
        (state >> 33) % below
    }
}

#[test]
fn the_oldest_lock_is_never_reported_too_young() {
    let mut random = numbers();
    let mut region = Region::new();
    let mut running_scan = None;
    let mut exact = 0;
    for clock in 1..20_000 {
        // Twice as many keys as are tracked; most transactions are short.
        let key = random(2 * OLDEST_LOCKS_MAX.get() as u64);
        if random(100) < 45 {
            region.lock(key, clock - random(clock.min(500)), LockKind::Put);
        } else {
            for next in 0..4 {
                region.release(key + next);
            }
        }
        if clock % 1_000 == 0 {
            // All transactions end now and then.
            for key in 0..2 * OLDEST_LOCKS_MAX.get() as u64 + 4 {
                region.release(key);
            }
        }
        running_scan = match running_scan {
            None => region.scan_locks(),
            Some((scan_id, found)) if random(50) == 0 => {
                region.locks.finish_scan(&scan_id, found);
                None
            }
            still => still,
        };
        if clock % 10 == 0 {
            let known = region.locks.oldest();
            let expected_oldest = region.expected_oldest();
            assert!(known <= expected_oldest, "at {clock}: {known} and {expected_oldest}");
            exact += u64::from(known == expected_oldest);
        }
    }
    assert!(exact > 1_000, "exact {exact} times of 2,000");
}

#[test]
fn more_locks_than_are_tracked_are_scanned_again() {
    let mut region = Region::known();
    assert_eq!(region.locks.oldest(), Timestamp::MAX);
    let count = 3 * OLDEST_LOCKS_MAX.get() as u64;
    for start in 1..=count {
        region.lock(start, start, LockKind::Delete);
    }
    assert!(region.locks.known.len() <= OLDEST_LOCKS_MAX.get());
    for start in 1..=count {
        assert!(region.locks.oldest() <= Timestamp(start));
        region.release(start);
        if let Some((scan_id, found)) = region.scan_locks() {
            region.locks.finish_scan(&scan_id, found);
            assert_eq!(region.locks.oldest(), region.expected_oldest());
        }
    }
    assert_eq!(region.locks.oldest(), Timestamp::MAX);
}

#[test]
fn changes_during_a_lock_scan_count() {
    let mut region = Region::new();
    region.lock(1, 5, LockKind::Put);
    region.lock(2, 9, LockKind::Put);
    let (scan_id, found) = region.scan_locks().expect("no lock scan has finished");
    region.release(1);
    region.lock(3, 7, LockKind::Put);
    assert_eq!(region.locks.oldest(), Timestamp::ZERO, "no scan has finished");
    region.locks.finish_scan(&scan_id, found);
    assert_eq!(region.locks.oldest(), Timestamp(7));
}

#[test]
fn a_discarded_lock_scan_has_no_effect() {
    let mut region = Region::new();
    let (first, without) = region.scan_locks().expect("no lock scan has finished");
    region.lock(1, 5, LockKind::Put);
    // The first scan saw no lock, and this range deletion discards the changes since.
    region.apply(|batch| batch.delete_range(Cf::Lock, &KeyRange::new("x", "y").expect("forward")));
    let (second, found) = region.scan_locks().expect("a new lock scan is needed");
    region.locks.finish_scan(&first, without);
    assert_eq!(region.locks.oldest(), Timestamp::ZERO);
    region.locks.finish_scan(&second, found);
    assert_eq!(region.locks.oldest(), Timestamp(5));
}

#[test]
fn locks_without_a_value_do_not_limit_the_safe_timestamp() {
    let mut region = Region::known();
    region.lock(1, 5, LockKind::Pessimistic);
    region.lock(2, 6, LockKind::Lock);
    region.apply(|batch| batch.put(Cf::Lock, b"raw", b"no lock"));
    assert_eq!(region.locks.oldest(), Timestamp::MAX);
    // The prewrite replaces the pessimistic lock.
    region.lock(1, 5, LockKind::Put);
    assert_eq!(region.locks.oldest(), Timestamp(5));
}
