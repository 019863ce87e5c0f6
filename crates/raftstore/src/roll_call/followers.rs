//! Log of the followers that hibernate with the leaders of one other store.

use std::collections::BTreeMap;

use kiva_base::{RegionId, Timestamp};
use kiva_raft::EntryId;

use super::{LogPosition, RollCallMsg, SharedSafeTs};
use crate::knobs::ROLL_CALL_REGIONS_MAX;

/// Latest change of each follower, numbered in order.
///
/// Invariants: `changes` and `versions` are inverse; within one `end.log`, no region is forgotten.
#[derive(Default)]
pub(super) struct FollowerLog {
    end: LogPosition,
    /// Regions by version, each with the last entry of its peer; `None` once that has woken.
    changes: BTreeMap<u64, (RegionId, Option<EntryId>)>,
    versions: BTreeMap<RegionId, u64>,
    /// Number of peers that have woken.
    woken: usize,
    safe: SharedSafeTs,
}

impl FollowerLog {
    /// Records that a peer hibernates with this last entry, or has woken.
    pub(super) fn set(&mut self, region: RegionId, last: Option<EntryId>, last_id: &mut u64) {
        self.end.version += 1;
        let before = self.versions.insert(region, self.end.version);
        let before = before.and_then(|version| self.changes.remove(&version));
        self.changes.insert(self.end.version, (region, last));
        self.woken += usize::from(last.is_none());
        self.woken -= usize::from(before.is_some_and(|(_, last)| last.is_none()));
        // A new log is copied from its start, and so need not tell who has woken.
        let is_bloated = self.woken > ROLL_CALL_REGIONS_MAX.get().max(self.changes.len() / 2);
        if self.end.log == 0 || is_bloated {
            *last_id += 1;
            self.end.log = *last_id;
            self.changes.retain(|_, (_, last)| last.is_some());
            self.versions.retain(|_, version| self.changes.contains_key(version));
            self.woken = 0;
        }
    }

    /// Answers a call with the changes that its sender lacks.
    pub(super) fn answer(&self, id: u64, known: LogPosition) -> RollCallMsg {
        let after = if self.end.includes(known) { known.version } else { 0 };
        let mut rest = self.changes.range(after + 1..);
        let changes = ROLL_CALL_REGIONS_MAX.take(rest.by_ref()).map(|(_, change)| *change);
        let changes = changes.collect();
        let next = rest.next().map(|(version, _)| *version);
        let until = LogPosition { version: next.map_or(self.end.version, |it| it - 1), ..self.end };
        RollCallMsg::Answer { id, after, until, is_complete: next.is_none(), changes }
    }

    pub(super) fn on_safe_ts(&mut self, ts: Timestamp, known: LogPosition, except: &[RegionId]) {
        if self.end.includes(known) && ts > self.safe.ts {
            let except = except.iter().copied().collect();
            self.safe = SharedSafeTs { ts, version: known.version, except };
        }
    }

    /// Returns the safe timestamp of a hibernating peer; zero if it has none.
    pub(super) fn safe_ts(&self, region: RegionId) -> Timestamp {
        let since = self.versions.get(&region).filter(|it| self.changes[it].1.is_some());
        since.map_or(Timestamp::ZERO, |since| self.safe.of(region, *since))
    }
}
