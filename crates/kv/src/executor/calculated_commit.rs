//! Steps between the snapshot and the decision of a write whose commit timestamp is
//! [calculated here](crate::async_commit).

use kiva_base::Timestamp;
use kiva_raftstore::router::ReadView;
use kiva_txn::flaw::{self, TxnFlaw};
use kiva_txn::validate::NewerWrite;

use super::Shared;
use super::serializable::Validation;
use super::wait::Blocker;
use crate::async_commit::InFlightGuard;
use crate::capabilities::ClientCapabilities;
use crate::command::{CalculatedCommit, WriteCommand};

/// Place of a commit among the reads and writes of its keys. Other writes have an empty one.
#[derive(Default)]
pub(super) struct CommitSlot {
    /// Lower bound of the commit timestamp. Reads above it wait until this is dropped.
    pub(super) registration: Option<InFlightGuard>,
    /// Write that has changed what the transaction has read.
    pub(super) newer_write: Option<Box<NewerWrite>>,
}

impl Shared {
    /// Registers a commit as in flight, and validates its reads. In doubt the command falls back to
    /// two phases. The caller holds its latches.
    pub(super) async fn commit_slot(
        &self,
        command: &mut impl WriteCommand,
        view: &ReadView,
        client: ClientCapabilities,
        has_met_rival: bool,
    ) -> Result<CommitSlot, Blocker> {
        let Some(commit) = command.calculated_commit() else { return Ok(CommitSlot::default()) };
        let manager = &self.concurrency;
        if !manager.is_max_ts_synced(view.region.id, view.term)
            && !flaw::has(TxnFlaw::CommitTsBeforeMaxTsSync)
        {
            return Err(Blocker::MaxTsSync(manager.max_ts_synced(view.region.id, view.term)));
        }
        let start_ts = command.start_ts();
        let validate = || self.validate(commit.reads, view, start_ts);
        // A command that registers makes its rivals wait, so among rivals it looks first.
        let known = has_met_rival.then(validate);
        let known = known.filter(|it| matches!(it, Validation::Changed(_) | Validation::Wait(_)));
        let keys = if known.is_some() { Vec::new() } else { command.latches(self.api).into_vec() };
        let registration = manager.in_flight().begin(keys, start_ts, manager.max_ts());
        let largest = command.stored_ts().largest;
        let unconfirmed = match known {
            Some(_) => None,
            None => self.unconfirmed_ts(&commit, largest, registration.min_commit_ts()).await,
        };
        if let Some(ts) =
            unconfirmed.filter(|_| !commit.implies_fallback && !client.may_fall_back())
        {
            return Err(Blocker::Scheduler(ts));
        }
        let (is_valid, newer_write) = match known.unwrap_or_else(validate) {
            Validation::Unchanged => (true, None),
            Validation::Changed(write) => (false, Some(Box::new(write))),
            Validation::Uncertain => (false, None),
            Validation::Wait(applied) => return Err(Blocker::Rival(applied)),
        };
        if unconfirmed.is_some() || !is_valid {
            command.fall_back_to_two_phases();
        }
        Ok(CommitSlot { registration: Some(registration), newer_write })
    }

    /// Returns the timestamp that the scheduler has to confirm before a command commits at
    /// `min_commit_ts` or later: one beyond the horizon, or in the future of its validation.
    async fn unconfirmed_ts(
        &self,
        commit: &CalculatedCommit<'_>,
        largest_stored: Timestamp,
        min_commit_ts: Timestamp,
    ) -> Option<Timestamp> {
        let future_ts = self.concurrency.future_ts();
        let largest = min_commit_ts.prev().max(largest_stored);
        if !future_ts.is_within_horizon(largest) {
            return Some(largest);
        }
        let must_be_past = !commit.reads.is_empty()
            && min_commit_ts.prev() > commit.received_ts
            && !flaw::has(TxnFlaw::ValidationInTheFuture);
        (must_be_past && !Box::pin(future_ts.confirm_past(min_commit_ts)).await)
            .then_some(min_commit_ts)
    }
}
