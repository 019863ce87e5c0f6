//! Outcomes of other transactions, as the [resolver](crate::resolver) has found them.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use kiva_base::{IgnorePoison, Timestamp};

use crate::knobs::RESOLVED_TXNS_MAX;

/// Cache of finished transactions.
///
/// Outcomes are final, so entries never become stale; the oldest transactions are evicted first. A
/// plain mutex, held for a single access.
#[derive(Debug, Default)]
pub(crate) struct ResolvedTxns {
    outcomes: Mutex<BTreeMap<Timestamp, TxnOutcome>>,
}

/// Commit timestamp of a finished transaction; `None` after a rollback.
pub(crate) type TxnOutcome = Option<Timestamp>;

impl ResolvedTxns {
    fn outcomes(&self) -> MutexGuard<'_, BTreeMap<Timestamp, TxnOutcome>> {
        self.outcomes.lock().ignore_poison()
    }

    pub(crate) fn get(&self, start_ts: Timestamp) -> Option<TxnOutcome> {
        self.outcomes().get(&start_ts).copied()
    }

    pub(crate) fn insert(&self, start_ts: Timestamp, outcome: TxnOutcome) {
        let mut outcomes = self.outcomes();
        outcomes.insert(start_ts, outcome);
        if RESOLVED_TXNS_MAX.is_exceeded(outcomes.len()) {
            outcomes.pop_first();
        }
    }
}
