//! Connection of a store's commands to the range journal.

use std::sync::Arc;

use kiva_api::store::RangeChange;
use kiva_base::clock::BoxFuture;
use kiva_base::{Clock, Timestamp};
use kiva_kv::range_journal::RangeJournalPort;

use crate::error::retry_during_election;
use crate::port::SchedulerCalls;

/// Journal in the scheduler. Calls wait for the end of an election.
pub struct SchedulerJournal(pub Arc<dyn SchedulerCalls>, pub Arc<dyn Clock>);

impl RangeJournalPort for SchedulerJournal {
    fn record(
        &self,
        change: RangeChange,
        is_finished: bool,
    ) -> BoxFuture<'_, Result<Timestamp, String>> {
        let Self(scheduler, clock) = self;
        Box::pin(async move {
            let attempt = || scheduler.record_range_change(change.clone(), is_finished);
            retry_during_election(&**clock, || false, attempt).await.map_err(|it| it.to_string())
        })
    }
}
