//! Requests for the [range journal](crate::range_journal).

use kiva_api::store::{RangeChange, RangeChanges};
use kiva_base::{Feature, Timestamp};

use super::Scheduler;
use crate::error::Error;
use crate::flaw::SchedulerFlaw::{UnjournaledDeletion, UnjournaledImport, UnrecordedJournalGap};
use crate::state::StateCommand;

impl Scheduler {
    /// Begins a change if its `begin_ts` is zero, renews its lease, or finishes it. Saves, and
    /// returns its beginning. `now` allocates a timestamp.
    pub async fn record_range_change(
        &self,
        change: RangeChange,
        is_finished: bool,
        now: impl Future<Output = Result<Timestamp, Error>>,
    ) -> Result<Timestamp, Error> {
        // A store records its salvaged regions before it starts.
        self.note_waiting_store();
        let _turn = self.shared.journal_turn.lock().await;
        let now = now.await?;
        let lease_end =
            Timestamp::new(now.physical_ms() + RangeChange::LEASE.as_millis() as u64, 0);
        let begin_ts = if change.begin_ts.is_zero() { now } else { change.begin_ts };
        let end_ts = if is_finished { now } else { lease_end };
        let flaw = if change.commit_ts.is_zero() { UnjournaledDeletion } else { UnjournaledImport };
        if self.shared.flaws.has(flaw) {
            return Ok(begin_ts);
        }
        let mut writer = self.writer().await?;
        let patch = {
            let state = self.shared.state();
            let change = RangeChange { begin_ts, end_ts, ..change };
            state.range_journal().record(change, state.safe_points().safe_point())
        };
        self.save(&mut writer, StateCommand::PatchRangeJournal(patch)).await?;
        Ok(begin_ts)
    }

    /// Records that keys may have changed up to now in ways that the journal does not list. Saves.
    /// `now` allocates a timestamp.
    pub async fn record_journal_gap(
        &self,
        now: impl Future<Output = Result<Timestamp, Error>>,
    ) -> Result<(), Error> {
        let _turn = self.shared.journal_turn.lock().await;
        let now = now.await?;
        let mut writer = self.writer().await?;
        // Without a journal, the upgrade that begins it records a later gap.
        let is_enabled = self.cluster_version().allows(Feature::RangeJournal);
        if !is_enabled || self.shared.flaws.has(UnrecordedJournalGap) {
            return Ok(());
        }
        let patch = self.shared.state().range_journal().record_gap(now);
        self.save(&mut writer, StateCommand::PatchRangeJournal(patch)).await
    }

    /// Returns the changes that end at or after `since`; `None` if stores do not record them yet.
    pub async fn range_changes(&self, since: Timestamp) -> Result<Option<RangeChanges>, Error> {
        let _turn = self.shared.journal_turn.lock().await;
        // Completes the write of a cancelled request.
        let _writer = self.writer().await?;
        let is_enabled = self.cluster_version().allows(Feature::RangeJournal);
        let state = self.shared.state();
        let changes = state.range_journal().since(since).cloned().collect();
        let safe_point = state.safe_points().safe_point();
        Ok(is_enabled.then_some(RangeChanges { changes, safe_point }))
    }
}
