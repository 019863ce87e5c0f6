//! Keys of the workload, and the random content of its transactions.
//!
//! Each of two groups of keys begins in a region of its own:
//!
//! | key | operations |
//! |---|---|
//! | `a/marker/N` | one put or addition, by one attempt |
//! | `a/shared/huge` | additions that often overflow |
//! | `a/shared/level` | add, min, max, and overwrites |
//! | `a/shared/stamp` | commit timestamps |
//! | `a/shared/sum` | additions and overwrites; no min or max hides a lost one |

use kiva_base::{Key, KeyRange};
use kiva_client::IsolationLevel;

use super::Mix;
use crate::check::replay::WriteOp;
use crate::sim::{Probability, SimRng};

/// First keys of the initial regions, after the one that has `a/`.
pub(crate) const REGION_STARTS: [&str; 1] = ["b/"];
const GROUPS: [&str; 2] = ["a/", "b/"];
/// Operand that overflows when it is added twice.
const HUGE: i64 = i64::MAX / 3 * 2;

/// Content of a transaction, which is the same in each of its attempts.
pub(super) struct Plan {
    /// Read before the atomic operations.
    pub(super) read: Option<(Key, Read)>,
    /// Atomic operations.
    pub(super) writes: Vec<(Key, WriteOp)>,
    /// Group of the marker.
    group: &'static str,
    marker_op: WriteOp,
}

/// Purpose of a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Read {
    /// Read of a serializable transaction, which need not write the key.
    Serializable,
    /// Read from the snapshot, and a put of the next number.
    Increment,
    /// Read under a lock, and a put of the next number.
    LockedIncrement,
    /// Read from the snapshot, and a deletion.
    Delete,
}

impl Plan {
    pub(super) fn draw(mix: Mix, rng: &mut SimRng) -> Self {
        let group = GROUPS[rng.index(GROUPS.len())];
        let spans_regions = mix == Mix::All && rng.happens(Probability::percent(25));
        let key = |rng: &mut SimRng, name: &str| {
            let group = if spans_regions { GROUPS[rng.index(GROUPS.len())] } else { group };
            Key::from(format!("{group}shared/{name}"))
        };
        let read = match rng.number(0..25) {
            _ if mix == Mix::WithoutLocks => None,
            0..=1 => Some(("sum", Read::Serializable)),
            2 => Some(("level", Read::Serializable)),
            3..=4 => Some(("sum", Read::Increment)),
            5..=6 => Some(("sum", Read::LockedIncrement)),
            7 => Some(("level", Read::Delete)),
            _ => None,
        };
        let read = read.map(|(name, read)| (key(rng, name), read));
        let mut writes = Vec::new();
        for _ in 0..rng.number(1..4) {
            let operand = rng.number(0..200) as i64 - 100;
            let (name, op) = match rng.number(0..8) {
                0..=2 => ("sum", WriteOp::Add(operand)),
                3 => ("level", WriteOp::Add(operand)),
                4 => ("level", WriteOp::Min(operand)),
                5 => ("level", WriteOp::Max(operand)),
                _ => ("stamp", WriteOp::PutCommitTs),
            };
            writes.push((key(rng, name), op));
        }
        if rng.happens(Probability::percent(8)) {
            let operand = [HUGE, -HUGE][rng.index(2)];
            writes.push((key(rng, "huge"), WriteOp::Add(operand)));
        }
        let is_put = rng.happens(Probability::percent(50));
        let marker_op = if is_put { WriteOp::Put("1".into()) } else { WriteOp::Add(1) };
        Self { read, writes, group, marker_op }
    }

    pub(super) fn isolation(&self) -> IsolationLevel {
        match self.read {
            Some((_, Read::Serializable)) => IsolationLevel::Serializable,
            _ => IsolationLevel::Snapshot,
        }
    }

    /// Returns the write of the marker with this number.
    pub(super) fn marker(&self, number: u64) -> (Key, WriteOp) {
        (Key::from(format!("{}marker/{number:08}", self.group)), self.marker_op.clone())
    }

    pub(super) fn may_overflow(&self) -> bool {
        self.writes.iter().any(|(_, op)| matches!(op, WriteOp::Add(it) if it.abs() == HUGE))
    }
}

/// Draws the range of one group's keys, without its markers.
pub(super) fn draw_shared_range(rng: &mut SimRng) -> KeyRange {
    KeyRange::prefix(format!("{}shared/", GROUPS[rng.index(GROUPS.len())]))
}
