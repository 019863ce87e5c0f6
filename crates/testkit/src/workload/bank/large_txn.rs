//! Transfers in large transactions of the real client: the same transfers as in
//! [`super::manual_large_txn`], but the client decides when to flush.
//!
//! The transaction reads its writes back, wherever they are stored by then. If a write is lost, the
//! transaction must not commit.

use std::collections::BTreeMap;

use kiva_base::{Key, KeyRange};
use kiva_client::{CommitError, KvPair, LargeTransaction};
use kiva_txn::MutationOp;

use super::manual_large_txn::{AccountBalances, THINK_TIME};
use super::{BankClient, init_key, observed_read};
use crate::check::Value;
use crate::check::snapshot_isolation::{self, ObservedOutcome};
use crate::sim::Probability;

/// Part sizes in bytes: flush after every write, or after a few.
const PART_SIZES: [usize; 3] = [1, 400, 1_200];

/// Writes of a transaction.
#[derive(Default)]
struct BufferedWrites {
    values: BTreeMap<Key, Option<Value>>,
    /// Description of a write that could not be read back.
    lost_write: Option<String>,
}

/// Reason why a transaction ends before its commit.
enum BankTxnError {
    /// Permitted abort.
    Aborted,
    /// Violation.
    Violation(String),
}

impl BankClient {
    /// Transfers money among several accounts in a large transaction.
    pub(super) async fn transfer_by_large_txn(&mut self) {
        let begin_event = self.shared.event();
        let Ok(txn) = self.txn_client().begin_large().await else { return };
        let start_ts = txn.start_ts();
        let size = self.client.rng.index(PART_SIZES.len());
        let txn = txn.with_read_from(self.random_read_from());
        let mut txn = txn.with_flush_size(PART_SIZES[size]);
        let keys = self.random_accounts();
        let all = [init_key()].into_iter().chain(keys.iter().cloned()).collect();
        let Ok(pairs) = txn.batch_get(all).await else { return };
        let pairs = by_key(pairs);
        if !pairs.contains_key(&init_key()) {
            return;
        }
        let balances = AccountBalances::new(&keys, &pairs, start_ts);
        let mut written = BufferedWrites::default();
        let result = match self.write_transfers(&mut txn, balances, &mut written).await {
            Ok(()) => self.client.wait_or_cancel(txn.commit()).await,
            Err(BankTxnError::Aborted) => return txn.rollback(),
            Err(BankTxnError::Violation(violation)) => return self.shared.fail(violation),
        };
        let outcome = match result {
            Some(Ok(Some(commit_ts))) => {
                if let Some(lost_write) = written.lost_write {
                    let violation =
                        format!("{start_ts} committed at {commit_ts} although {lost_write}");
                    return self.shared.fail(violation);
                }
                ObservedOutcome::Committed(commit_ts, self.shared.event())
            }
            Some(Ok(None)) => ObservedOutcome::Aborted,
            Some(Err(error)) if !error.is_unknown() => ObservedOutcome::Aborted,
            Some(Err(_)) | None => ObservedOutcome::Unknown,
        };
        // A key that was absent before and after counts as written only if it was flushed in
        // between: otherwise the store only checks its absence, and others may write it before the
        // commit.
        let is_write =
            |(key, value): &(&Key, &Option<Value>)| value.is_some() || pairs.contains_key(*key);
        let writes = written.values.iter().filter(is_write);
        let writes = writes.map(|(key, value)| (key.clone(), value.is_some()));
        self.shared.record(snapshot_isolation::ObservedTxn {
            start_ts,
            begin_event,
            reads: keys.iter().map(|key| observed_read(key, pairs.get(key), false)).collect(),
            writes: writes.collect(),
            outcome,
        });
    }

    async fn write_transfers(
        &mut self,
        txn: &mut LargeTransaction,
        mut balances: AccountBalances,
        written: &mut BufferedWrites,
    ) -> Result<(), BankTxnError> {
        for _ in 0..self.client.rng.number(1..5) {
            for (key, op) in balances.move_money(&mut self.client.rng) {
                written.write(txn, key, op).await.map_err(|error| match error {
                    // The client inserts a key only if it saw no value or deleted it.
                    CommitError::AlreadyExists(_) => BankTxnError::Violation(format!(
                        "{} fails to flush a part: {error}",
                        txn.start_ts()
                    )),
                    _ => BankTxnError::Aborted,
                })?;
            }
            if self.client.rng.happens(Probability::percent(50)) {
                let keys: Vec<Key> = balances.accounts().cloned().collect();
                let is_scan = self.client.rng.happens(Probability::percent(50));
                written.read_back(txn, keys, is_scan).await;
            }
            if self.client.rng.happens(Probability::percent(5)) {
                return Err(BankTxnError::Aborted);
            }
            let pause = self.client.rng.duration(&THINK_TIME);
            self.client.clock.sleep(pause).await;
        }
        Ok(())
    }
}

impl BufferedWrites {
    async fn write(
        &mut self,
        txn: &mut LargeTransaction,
        key: Key,
        op: MutationOp,
    ) -> Result<(), CommitError> {
        match op {
            MutationOp::Put(value) => {
                txn.put(key.clone(), value.clone()).await?;
                self.values.insert(key, Some(value));
            }
            MutationOp::Insert(value) => {
                txn.insert(key.clone(), value.clone()).await?;
                self.values.insert(key, Some(value));
            }
            MutationOp::Delete => {
                txn.delete(key.clone()).await?;
                self.values.insert(key, None);
            }
            MutationOp::Lock | MutationOp::SharedLock | MutationOp::CheckNotExists => {
                txn.lock(key).await?
            }
        }
        Ok(())
    }

    /// Reads these keys in the transaction, and compares them with its writes.
    async fn read_back(&mut self, txn: &LargeTransaction, keys: Vec<Key>, is_scan: bool) {
        let pairs = match (is_scan, keys.iter().min(), keys.iter().max()) {
            (true, Some(first), Some(last)) => {
                let behind = [last.as_bytes(), &[0]].concat();
                let range =
                    KeyRange::new(first.0.clone(), behind).expect("start and end are in order");
                txn.scan(range, usize::MAX).await
            }
            _ => txn.batch_get(keys.clone()).await,
        };
        // A transaction may commit even if this read fails.
        let Ok(pairs) = pairs else { return };
        let pairs = by_key(pairs);
        for key in keys {
            if let Some(wrote) = self.values.get(&key)
                && *wrote != pairs.get(&key).cloned()
            {
                // Another client may have rolled the transaction back; then the commit must fail.
                let seen = pairs.get(&key);
                self.lost_write =
                    Some(format!("{key:?} was read as {seen:?} after {wrote:?} was written"));
            }
        }
    }
}

fn by_key(pairs: Vec<KvPair>) -> BTreeMap<Key, Value> {
    pairs.into_iter().map(|pair| (pair.key, pair.value)).collect()
}
