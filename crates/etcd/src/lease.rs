//! Deadlines of leases, in the memory of the leader.
//!
//! A new leader starts every lease again with its full TTL, so a lease never ends early, and a
//! renewal needs no write.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kiva_base::Moment;

/// TTL in seconds and deadline of each lease.
#[derive(Default)]
pub(crate) struct LeaseTable {
    by_id: BTreeMap<i64, (i64, Moment)>,
    by_deadline: BTreeSet<(Moment, i64)>,
}

impl LeaseTable {
    /// Adds or renews a lease.
    pub(crate) fn start(&mut self, id: i64, ttl: i64, now: Moment) {
        self.remove(id);
        let deadline = now + Duration::from_secs(ttl.unsigned_abs());
        self.by_id.insert(id, (ttl, deadline));
        self.by_deadline.insert((deadline, id));
    }

    pub(crate) fn remove(&mut self, id: i64) {
        if let Some((_, deadline)) = self.by_id.remove(&id) {
            self.by_deadline.remove(&(deadline, id));
        }
    }

    pub(crate) fn get(&self, id: i64) -> Option<(i64, Moment)> {
        self.by_id.get(&id).copied()
    }

    /// Returns the ids, the next to expire first.
    pub(crate) fn ids(&self) -> impl Iterator<Item = i64> {
        self.by_deadline.iter().map(|(_, id)| *id)
    }

    pub(crate) fn first_expired(&self, now: Moment) -> Option<i64> {
        self.by_deadline.first().filter(|(deadline, _)| *deadline <= now).map(|(_, id)| *id)
    }
}
