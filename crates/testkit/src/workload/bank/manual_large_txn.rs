//! Transfers in manually driven large transactions, which write several accounts repeatedly before
//! the commit.
//!
//! Each part transfers money between accounts that earlier parts may have changed. So every part
//! preserves the total, and a mixture of two does not. Some transactions are abandoned midway;
//! others encounter their locks and must roll them back.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use kiva_base::{Key, Timestamp};
use kiva_txn::MutationOp;

use super::{BankClient, account, decode_account, init_key, observed_read};
use crate::check::Value;
use crate::check::snapshot_isolation::{self, ObservedOutcome};
use crate::sim::{Probability, SimRng};
use crate::workload::manual_large_txn::{LargeTxnError, LockCleanup, ManualLargeTxn};

/// Lock lifetimes; some transactions are slower.
const LOCK_LIFETIMES: [Duration; 3] =
    [Duration::from_millis(60), Duration::from_secs(1), Duration::from_secs(3)];
/// Pause between two parts.
pub(super) const THINK_TIME: Range<Duration> = Duration::ZERO..Duration::from_millis(80);
/// Widths of a balance: a short value is stored in the lock, a long one separately.
const VALUE_WIDTHS: [usize; 2] = [1, 600];

/// Balances as a transaction sees them.
pub(super) struct AccountBalances {
    balances: BTreeMap<Key, u64>,
    writer: Timestamp,
}

impl BankClient {
    /// Transfers money among several accounts, in several parts.
    pub(super) async fn transfer_by_manual_large_txn(&mut self) {
        let begin_event = self.shared.event();
        let Ok(start_ts) = self.txn_client().timestamp().await else { return };
        let keys = self.random_accounts();
        let snapshot = self.txn_client().snapshot(start_ts).with_read_from(self.random_read_from());
        let all = [init_key()].into_iter().chain(keys.iter().cloned()).collect();
        let Ok(pairs) = snapshot.batch_get(all).await else { return };
        let pairs: BTreeMap<Key, Value> =
            pairs.into_iter().map(|pair| (pair.key, pair.value)).collect();
        if !pairs.contains_key(&init_key()) {
            return;
        }
        let balances = AccountBalances::new(&keys, &pairs, start_ts);
        let lock_lifetime = LOCK_LIFETIMES[self.client.rng.index(LOCK_LIFETIMES.len())];
        let mut txn = ManualLargeTxn::new(&self.client, self.txn_client(), start_ts, lock_lifetime);
        let result = self.flush_parts(&mut txn, balances).await;
        let writes = txn.written().iter().map(|(key, value)| (key.clone(), value.is_some()));
        self.shared.record(snapshot_isolation::ObservedTxn {
            start_ts,
            begin_event,
            reads: keys.iter().map(|key| observed_read(key, pairs.get(key), false)).collect(),
            writes: writes.collect(),
            outcome: match &result {
                Ok(commit_ts) => ObservedOutcome::Committed(*commit_ts, self.shared.event()),
                Err(LargeTxnError::Unknown) => ObservedOutcome::Unknown,
                Err(LargeTxnError::Aborted(_) | LargeTxnError::Violation(_)) => {
                    ObservedOutcome::Aborted
                }
            },
        });
        let outcome = match result {
            Ok(commit_ts) => kiva_txn::TxnDecision::Committed(commit_ts),
            Err(LargeTxnError::Aborted(_)) => kiva_txn::TxnDecision::RolledBack,
            Err(LargeTxnError::Unknown) => return,
            Err(LargeTxnError::Violation(violation)) => return self.shared.fail(violation),
        };
        let endings = [LockCleanup::ByKey, LockCleanup::ByRegion, LockCleanup::LeftToOthers];
        let cleanup = endings[self.client.rng.index(endings.len())];
        if let Err(LargeTxnError::Violation(violation)) = txn.clean_up_locks(outcome, cleanup).await
        {
            self.shared.fail(violation);
        }
    }

    /// Draws a few accounts in random order.
    pub(super) fn random_accounts(&mut self) -> Vec<Key> {
        let mut keys: Vec<Key> = (0..self.shared.accounts).map(account).collect();
        self.client.rng.shuffle(&mut keys);
        keys.truncate(self.client.rng.number(2..6) as usize);
        keys
    }

    /// Writes all parts, reads some of them back, and commits.
    async fn flush_parts(
        &mut self,
        txn: &mut ManualLargeTxn,
        mut balances: AccountBalances,
    ) -> Result<Timestamp, LargeTxnError> {
        for _ in 0..self.client.rng.number(1..5) {
            let changes = balances.move_money(&mut self.client.rng);
            txn.flush(changes).await?;
            if self.client.rng.happens(Probability::percent(50)) {
                txn.read_back(balances.accounts().cloned().collect()).await?;
            }
            if self.client.rng.happens(Probability::percent(40)) {
                txn.heartbeat().await?;
            }
            if self.client.rng.happens(Probability::percent(5)) {
                return Err(LargeTxnError::Aborted("abandoned by its client"));
            }
            let pause = self.client.rng.duration(&THINK_TIME);
            self.client.clock.sleep(pause).await;
        }
        txn.commit().await
    }
}

impl AccountBalances {
    /// Creates the balances from the values that the transaction has read.
    pub(super) fn new(keys: &[Key], pairs: &BTreeMap<Key, Value>, writer: Timestamp) -> Self {
        let balance = |key: &Key| pairs.get(key).map_or(0, |value| decode_account(value).0);
        Self { balances: keys.iter().map(|key| (key.clone(), balance(key))).collect(), writer }
    }

    pub(super) fn accounts(&self) -> impl Iterator<Item = &Key> {
        self.balances.keys()
    }

    /// Makes one or two transfers. Returns the changes: first the writes, then sometimes a lock on
    /// an account that must stay unchanged.
    pub(super) fn move_money(&mut self, rng: &mut SimRng) -> Vec<(Key, MutationOp)> {
        let mut keys: Vec<Key> = self.balances.keys().cloned().collect();
        let before = self.balances.clone();
        let mut changed = BTreeSet::new();
        for _ in 0..rng.number(1..3) {
            rng.shuffle(&mut keys);
            let amount = rng.number(1..12).min(self.balances[&keys[0]]);
            if amount > 0 {
                *self.balances.entry(keys[0].clone()).or_default() -= amount;
                *self.balances.entry(keys[1].clone()).or_default() += amount;
                changed.extend(keys[..2].iter().cloned());
            }
        }
        let mut changes = Vec::new();
        for key in &changed {
            let width = VALUE_WIDTHS[rng.index(VALUE_WIDTHS.len())];
            let value = Value::from(format!("{:0width$} {}", self.balances[key], self.writer));
            let op = match (self.balances[key], before[key]) {
                (0, _) => MutationOp::Delete,
                (_, 0) => MutationOp::Insert(value),
                _ => MutationOp::Put(value),
            };
            changes.push((key.clone(), op));
        }
        // Any of the keys may become the primary.
        rng.shuffle(&mut changes);
        let unchanged = keys.into_iter().find(|key| !changed.contains(key));
        if let Some(key) = unchanged.filter(|_| !changes.is_empty() && rng.number(0..4) == 0) {
            changes.push((key, MutationOp::Lock));
        }
        changes
    }
}
