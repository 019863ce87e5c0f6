//! Large transactions: those of the product's client, and manually driven ones.

use std::collections::BTreeMap;
use std::time::Duration;

use kiva_base::{Key, Timestamp};
use kiva_txn::{MutationOp, TxnDecision};

use super::SwarmFeature::{Deletes, Inserts, Locks, Puts};
use super::program;
use super::steps::Attempt;
use super::{Shared, SwarmClient};
use crate::check::log_replay::{Answer, ObservedTxn};
use crate::sim::Probability;
use crate::workload::manual_large_txn::{LargeTxnError, LockCleanup, ManualLargeTxn};

/// Sizes of a part in bytes: one write, or a few.
const FLUSH_SIZES: [usize; 3] = [1, 1, 400];
/// Lock lifetimes; some transactions are slower.
const LOCK_LIFETIMES: [Duration; 3] =
    [Duration::from_millis(60), Duration::from_secs(1), Duration::from_secs(3)];
const CLEANUPS: [LockCleanup; 3] =
    [LockCleanup::ByKey, LockCleanup::ByRegion, LockCleanup::LeftToOthers];

impl SwarmClient {
    pub(super) async fn run_large(&mut self, shared: &Shared) {
        let mut calls = self.draw_calls(program::LARGE);
        calls.extend(self.draw_calls(program::LARGE));
        let begin = shared.log.event();
        let Ok(txn) = self.cluster.begin_large().await else { return };
        let flush_size = FLUSH_SIZES[self.client.rng.index(FLUSH_SIZES.len())];
        let mut txn = txn.with_flush_size(flush_size).with_read_from(self.draw_replica());
        let start_ts = txn.start_ts();
        let observed = ObservedTxn { start_ts, begin, is_large: true, ..Default::default() };
        let attempt = Attempt::begin(shared, observed);
        for call in &calls {
            if attempt.call_large(&mut txn, call, &*self.client.clock).await.is_err() {
                return attempt.add_answer(Answer::Failed);
            }
        }
        let result = self.await_commit(txn.commit()).await;
        self.finish(attempt, result).await;
    }

    pub(super) async fn run_manual_large(&mut self, shared: &Shared) {
        let begin = shared.log.event();
        let Ok(start_ts) = self.cluster.timestamp().await else { return };
        let observed = ObservedTxn { start_ts, begin, is_large: true, ..Default::default() };
        let attempt = Attempt::begin(shared, observed);
        let lifetime = LOCK_LIFETIMES[self.client.rng.index(LOCK_LIFETIMES.len())];
        let mut txn = ManualLargeTxn::new(&self.client, self.cluster.clone(), start_ts, lifetime);
        let (answer, decision) = match self.flush_and_commit(attempt, &mut txn).await {
            Ok(ts) => (Answer::Committed(Some(ts)), TxnDecision::Committed(ts)),
            Err(LargeTxnError::Aborted(_)) => (Answer::Failed, TxnDecision::RolledBack),
            Err(LargeTxnError::Duplicate(key)) => {
                attempt.add_duplicate(&key);
                (Answer::Failed, TxnDecision::RolledBack)
            }
            Err(LargeTxnError::Unknown) => return self.finish(attempt, None).await,
            Err(LargeTxnError::Violation(violation)) => return attempt.fail(&violation),
        };
        attempt.add_answer(answer);
        let cleanup = CLEANUPS[self.client.rng.index(CLEANUPS.len())];
        if let Err(LargeTxnError::Violation(violation)) =
            txn.clean_up_locks(decision, cleanup).await
        {
            attempt.fail(&violation);
        }
    }

    /// Writes some parts, reads some of them back, and commits.
    async fn flush_and_commit(
        &mut self,
        attempt: Attempt<'_>,
        txn: &mut ManualLargeTxn,
    ) -> Result<Timestamp, LargeTxnError> {
        // A range deletion or a flashback takes locks away without a rollback.
        let may_lose_locks = self.shared.features.has_bulk_changes();
        for _ in 0..self.client.rng.number(1..5) {
            txn.flush(self.draw_part(attempt)).await?;
            if !may_lose_locks && self.client.rng.index(2) == 0 {
                txn.read_back(self.shared.keys()).await?;
            }
            if self.client.rng.happens(Probability::percent(40)) {
                txn.heartbeat().await?;
            }
            if self.client.rng.happens(Probability::percent(5)) {
                return Err(LargeTxnError::Aborted("abandoned by its client"));
            }
            self.pause(80).await;
        }
        if may_lose_locks {
            txn.excuse_lost_locks();
        }
        txn.commit().await
    }

    /// Draws changes of different keys in a random order, and records them.
    fn draw_part(&mut self, attempt: Attempt<'_>) -> Vec<(Key, MutationOp)> {
        let mut changes = BTreeMap::new();
        for call in self.draw_calls(&[Puts, Deletes, Inserts, Locks]) {
            let (key, op, step) = call.into_mutation();
            changes.entry(key).or_insert_with_key(|key| {
                attempt.add_step(key.clone(), step);
                op
            });
        }
        let mut changes = Vec::from_iter(changes);
        self.client.rng.shuffle(&mut changes);
        changes
    }
}
