//! Deadlines of leases, in the memory of the leader.
//!
//! A new leader starts every lease again with its full TTL, so a lease never ends early, and a
//! renewal needs no write. It does not wait for the writes of others either: it moves the deadline
//! when it arrives, and is answered as soon as the member knows that it still leads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::MutexGuard;
use std::time::Duration;

use futures_util::future::Either;
use kiva_base::{IgnorePoison, Moment, RaftTerm};

use crate::auth::Rights;
use crate::error::{EtcdError, EtcdResult};
use crate::flaw::EtcdFlaw;
use crate::follow::rules::check_serving;
use crate::limits::{STALL_GRACE, STALL_MIN};
use crate::member::EtcdMember;
use crate::pb::permission::Type;
use crate::pb::{
    AlarmType, Caller, Command, LeaseRecord, LeaseTimeToLiveResponse, Op, Outcome, Reply,
};
use crate::validate::refuse_if;
use crate::view::MvccView;

/// TTL in seconds and deadline of each lease. Only the sequencer adds and removes leases, when it
/// decides a command; so the table is ahead of the data by the batches in flight.
#[derive(Default)]
pub(crate) struct LeaseTable {
    /// Term in which the leases were loaded.
    term: RaftTerm,
    by_id: BTreeMap<i64, (i64, Moment)>,
    by_deadline: BTreeSet<(Moment, i64)>,
    /// Time of the last call of [`Self::expiry_time`].
    checked_at: Moment,
    /// Start of the last stall, and the end of the grace after it.
    stall: (Moment, Moment),
}

impl LeaseTable {
    /// Replaces the leases by the stored ones. Within a term they keep their deadlines, because no
    /// other member has seen a renewal.
    pub(crate) fn load(&mut self, term: RaftTerm, leases: &[LeaseRecord], now: Moment) {
        let known = std::mem::take(&mut self.by_id);
        self.by_deadline.clear();
        for &LeaseRecord { id, ttl } in leases {
            match known.get(&id) {
                Some(&(known_ttl, deadline)) if term == self.term && known_ttl == ttl => {
                    self.insert(id, ttl, deadline);
                }
                _ => self.start(id, ttl, now),
            }
        }
        self.term = term;
    }

    /// Adds or renews a lease.
    pub(crate) fn start(&mut self, id: i64, ttl: i64, now: Moment) {
        self.remove(id);
        self.insert(id, ttl, now + Duration::from_secs(ttl.unsigned_abs()));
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
    pub(crate) fn ids(&self) -> Vec<i64> {
        self.by_deadline.iter().map(|(_, id)| *id).collect()
    }

    /// Returns the time up to which deadlines count as missed. The leader calls this at every tick,
    /// so a gap is a stall, during which renewals may have been held up. They get a moment to
    /// arrive.
    pub(crate) fn expiry_time(&mut self, now: Moment) -> Moment {
        if now.since(self.checked_at) >= STALL_MIN {
            self.stall = (self.checked_at, now + STALL_GRACE);
        }
        self.checked_at = now;
        let (stalled_at, grace_end) = self.stall;
        if now < grace_end { stalled_at } else { now }
    }

    pub(crate) fn first_expired(&self, at: Moment) -> Option<i64> {
        self.by_deadline.first().filter(|(deadline, _)| *deadline <= at).map(|(_, id)| *id)
    }

    /// Removes the first expired lease, and returns its id and TTL.
    pub(crate) fn take_expired(&mut self, at: Moment) -> Option<(i64, i64)> {
        let id = self.first_expired(at)?;
        let (ttl, _) = self.get(id)?;
        self.remove(id);
        Some((id, ttl))
    }

    /// Adds a lease that the table lacks.
    pub(crate) fn insert(&mut self, id: i64, ttl: i64, deadline: Moment) {
        self.by_id.insert(id, (ttl, deadline));
        self.by_deadline.insert((deadline, id));
    }
}

impl EtcdMember {
    pub(crate) fn leases(&self) -> MutexGuard<'_, LeaseTable> {
        self.leases.lock().ignore_poison()
    }

    /// Executes a command on this member, which assumes that it is the leader.
    pub(crate) fn execute_here(&self, command: Command) -> impl Future<Output = EtcdResult<Reply>> {
        let Command { caller: Some(_), op: Some(Op::LeaseKeepAlive(lease)) } = command else {
            return Either::Left(self.local.push(command));
        };
        Either::Right(Box::pin(async move {
            let caller = command.caller.clone().unwrap_or_default();
            match self.renew_on_arrival(&caller, lease).await? {
                Some(reply) => Ok(reply),
                // Later renewals of its stream or its member wait for this one.
                None => self.local.push_first(command).await,
            }
        }))
    }

    /// Starts the TTL of a lease again, also after its deadline, and returns it.
    pub(crate) fn renew(&self, lease: i64) -> Option<i64> {
        let mut leases = self.leases();
        let (ttl, _) = leases.get(lease)?;
        if !self.options.flaws.has(EtcdFlaw::RenewalIgnored) {
            leases.start(lease, ttl, self.clock.now());
        }
        Some(ttl)
    }

    /// Answers a renewal without the sequencer. Returns `None` if only that can tell the outcome:
    /// the lease is being revoked, or a new leader has yet to load it.
    async fn renew_on_arrival(&self, caller: &Caller, lease: i64) -> EtcdResult<Option<Reply>> {
        let authorize = |view: &MvccView| {
            Rights::of(&*self.auth(view)?, caller)?
                .check_lease(Type::Write, || view.lease_keys(lease))
        };
        let authorized_at = {
            let view = self.local_view()?;
            authorize(&view).is_ok().then_some(view.state.sequence)
        };
        if authorized_at.is_some() {
            // A later deadline is safe on any member, and the read below may have to wait.
            self.renew(lease);
        }

        let read = async { self.replica(false).ok()?.read_view().await.ok() }.await;
        refuse_if(self.local.is_closed(), EtcdError::STOPPED)?;
        let view = MvccView::open(read.ok_or(EtcdError::NOT_LEADER)?.snapshot)?;
        if authorized_at != Some(view.state.sequence) {
            authorize(&view)?;
        }
        refuse_if(view.has_alarm(AlarmType::Corrupt), EtcdError::CORRUPT)?;
        check_serving(&view.state)?;
        let ttl = match view.lease(lease)? {
            // It has ended, or its grant is not acknowledged yet.
            None => 0,
            Some(stored) if self.renew(lease) == Some(stored.ttl) => stored.ttl,
            Some(_) => return Ok(None),
        };
        let outcome = Some(lease_outcome(lease, ttl));
        Ok(Some(Reply { revision: view.state.revision, sequence: view.state.sequence, outcome }))
    }
}

/// Returns the outcome of a command on a lease.
pub(crate) fn lease_outcome(id: i64, ttl: i64) -> Outcome {
    Outcome::Lease(LeaseTimeToLiveResponse { id, ttl, ..Default::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_term_starts_the_leases_again() {
        let at = |seconds| Moment::after_start(Duration::from_secs(seconds));
        let stored = [LeaseRecord { id: 1, ttl: 4 }];
        let mut table = LeaseTable::default();
        for (term, now, deadline) in [(1, 10, 14), (1, 13, 14), (2, 13, 17)] {
            table.load(RaftTerm(term), &stored, at(now));
            assert_eq!(table.get(1), Some((4, at(deadline))));
        }
    }

    #[test]
    fn leases_expire_also_if_one_stall_follows_the_other() {
        let at = |ms| Moment::after_start(Duration::from_millis(ms));
        let mut table = LeaseTable::default();
        let times =
            [100, 800, 1_500, 1_600, 2_000, 2_400, 2_500].map(|it| table.expiry_time(at(it)));
        assert_eq!(times, [100, 100, 800, 800, 800, 800, 2_500].map(at));
    }
}
