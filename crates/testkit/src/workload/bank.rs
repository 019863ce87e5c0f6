//! Bank workload: transactions that transfer money between accounts.
//!
//! All clients try to insert the same key; the first one thereby creates the accounts. Then each
//! client transfers money between two accounts, with optimistic or pessimistic transactions,
//! committed by 1PC, two-phase or async commit. Or it transfers among several accounts in a large
//! transaction: of the real client, or a [manually driven one](super::manual_large_txn). Empty
//! accounts are deleted. Some clients disconnect during a commit and leave their locks. Others sum
//! up all accounts, now or again at an earlier timestamp. Reads go to the leader, to any replica,
//! or to any replica as stale reads; the result must be the same.
//!
//! Covers INV-bank: the total is constant at every timestamp. In addition, every single read is
//! checked by [`crate::check::snapshot_isolation`].

mod feed;
mod large_txn;
mod manual_large_txn;

use std::collections::BTreeMap;
use std::error::Error;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kiva_base::{IgnorePoison, Key, KeyRange, Timestamp};
use kiva_client::{ReadFrom, Transaction, TxnReadError};

use super::{ClientTask, Workload, WorkloadClient};
use crate::check::Value;
use crate::check::feed::FeedCopy;
use crate::check::snapshot_isolation::{self, Anomaly, ObservedOutcome, ObservedRead};
use crate::script::format_bytes;
use crate::sim::Probability;

/// Options of the workload.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Options {
    /// Number of clients.
    pub clients: u64,
    /// Number of further clients that consume the change feed.
    pub consumers: u64,
    /// Number of accounts; few accounts cause many conflicts.
    pub accounts: u64,
    /// Pause between two transactions.
    pub pause: Range<Duration>,
}

impl Default for Options {
    fn default() -> Self {
        let pause = Duration::ZERO..Duration::from_millis(60);
        Self { clients: 8, consumers: 0, accounts: 8, pause }
    }
}

/// Initial balance of each account.
const INITIAL_BALANCE: u64 = 20;

/// Workload of money transfers.
pub struct Bank {
    options: Options,
    shared: Arc<Shared>,
}

struct Shared {
    accounts: u64,
    is_stopped: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Number of client events so far.
    events: u64,
    history: Vec<snapshot_isolation::ObservedTxn>,
    /// Accounts as read by each audit, by timestamp.
    audits: BTreeMap<Timestamp, BTreeMap<Key, Value>>,
    /// Finished copies of the feed's consumers.
    copies: Vec<FeedCopy>,
    /// Number of comparisons of a copy with the cluster.
    feed_comparisons: u64,
    /// Number of events that were not the last part of their transaction.
    feed_parts: u64,
    failure: Option<Anomaly>,
}

/// Key inserted by the client that creates the accounts.
fn init_key() -> Key {
    Key::from("bank")
}

/// Returns the key of an account.
pub(crate) fn account(number: u64) -> Key {
    Key::from(format!("bank-{number:03}"))
}

/// Encodes a balance with the transaction that wrote it.
fn encode_account(balance: u64, writer: Timestamp) -> Value {
    Value::from(format!("{balance} {writer}"))
}

fn decode_account(value: &Value) -> (u64, Timestamp) {
    let text = std::str::from_utf8(value).ok();
    let parts = text.and_then(|text| text.split_once(' '));
    let parts =
        parts.and_then(|(balance, writer)| Some((balance.parse().ok()?, writer.parse().ok()?)));
    let (balance, writer) = parts.expect("only this workload writes these keys");
    (balance, Timestamp(writer))
}

fn observed_read(key: &Key, value: Option<&Value>, is_locked: bool) -> ObservedRead {
    ObservedRead { key: key.clone(), seen: value.map(|value| decode_account(value).1), is_locked }
}

impl Bank {
    /// Creates the workload; the first client creates the accounts.
    pub fn new(options: Options) -> Self {
        let shared = Shared {
            accounts: options.accounts,
            is_stopped: AtomicBool::new(false),
            state: Mutex::default(),
        };
        Self { options, shared: Arc::new(shared) }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().ignore_poison()
    }

    fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    fn event(&self) -> u64 {
        let mut state = self.lock();
        state.events += 1;
        state.events
    }

    fn fail(&self, what: String) {
        self.lock().failure.get_or_insert(Anomaly(what));
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    fn record(&self, txn: snapshot_isolation::ObservedTxn) {
        self.lock().history.push(txn);
    }

    fn check_sum(&self, at: Timestamp, found: &BTreeMap<Key, Value>) {
        let sum: u64 = found
            .iter()
            .filter(|(key, _)| **key != init_key())
            .map(|(_, it)| decode_account(it).0)
            .sum();
        let expected =
            if found.contains_key(&init_key()) { self.accounts * INITIAL_BALANCE } else { 0 };
        if sum != expected {
            let names: Vec<_> = found.keys().map(|key| format_bytes(key.as_bytes())).collect();
            self.fail(format!(
                "at {at} the total is {sum} instead of {expected}: {names:?}, {found:?}"
            ));
        }
    }

    /// Checks that the total is correct, and that repeated audits at one timestamp agree.
    fn check_total(&self, at: Timestamp, found: BTreeMap<Key, Value>) {
        self.check_sum(at, &found);
        let mut state = self.lock();
        match state.audits.get(&at).map(|earlier| *earlier == found) {
            Some(true) => {}
            Some(false) => {
                drop(state);
                self.fail(format!("two reads of all accounts at {at} differ"));
            }
            None => drop(state.audits.insert(at, found)),
        }
    }
}

impl Workload for Bank {
    fn name(&self) -> &'static str {
        "bank"
    }

    fn clients(&self) -> u64 {
        self.options.clients + self.options.consumers
    }

    fn client(&self, client: WorkloadClient) -> ClientTask {
        let shared = self.shared.clone();
        let pause = self.options.pause.clone();
        let mut bank_client = BankClient { client, shared };
        if bank_client.client.number >= self.options.clients {
            return Box::pin(async move { bank_client.consume_feed().await });
        }
        Box::pin(async move {
            while !bank_client.shared.is_stopped() {
                match bank_client.client.rng.number(0..13) {
                    0..=6 => bank_client.transfer().await,
                    7 => bank_client.transfer_by_manual_large_txn().await,
                    8 => bank_client.transfer_by_large_txn().await,
                    9 | 10 => bank_client.audit(None).await,
                    11 => bank_client.read_ahead().await,
                    _ => {
                        let timestamps: Vec<_> =
                            bank_client.shared.lock().audits.keys().copied().collect();
                        let at = bank_client.client.rng.choose(&timestamps).copied();
                        bank_client.audit(at).await;
                    }
                }
                let pause = bank_client.client.rng.duration(&pause);
                bank_client.client.clock.sleep(pause).await;
            }
        })
    }

    fn stop(&self) {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
    }

    fn has_failed(&self) -> bool {
        self.shared.lock().failure.is_some()
    }

    fn verify(&self, client: WorkloadClient) -> ClientTask {
        let mut bank_client = BankClient { client, shared: self.shared.clone() };
        Box::pin(async move {
            let shared = bank_client.shared.clone();
            let count = || shared.lock().audits.len();
            let before = count();
            while count() == before && shared.lock().failure.is_none() {
                bank_client.audit(None).await;
            }
        })
    }

    fn verdict(&self) -> Result<String, Box<dyn Error>> {
        let state = self.shared.lock();
        if let Some(failure) = &state.failure {
            return Err(Box::new(failure.clone()));
        }
        snapshot_isolation::check(&state.history)?;
        state.copies.iter().try_for_each(|copy| copy.check_history(&state.history))?;
        let feed = match state.copies.iter().map(FeedCopy::txn_count).sum::<usize>() {
            _ if self.options.consumers == 0 => String::new(),
            fed => format!(
                ", {fed} fed, {} parts, {} compared",
                state.feed_parts, state.feed_comparisons
            ),
        };
        let count = |predicate: fn(ObservedOutcome) -> bool| {
            state
                .history
                .iter()
                .filter(|txn| !txn.writes.is_empty() && predicate(txn.outcome))
                .count()
        };
        Ok(format!(
            "isolated: {} committed, {} aborted, {} unknown, {} totals{feed}",
            count(|outcome| matches!(outcome, ObservedOutcome::Committed(..))),
            count(|outcome| outcome == ObservedOutcome::Aborted),
            count(|outcome| outcome == ObservedOutcome::Unknown),
            state.audits.len()
        ))
    }
}

/// Client of the bank.
struct BankClient {
    client: WorkloadClient,
    shared: Arc<Shared>,
}

impl BankClient {
    fn txn_client(&self) -> kiva_client::Client {
        self.client.kv.txn_client().expect("the cluster supports transactions")
    }

    /// Draws the replicas for the next reads.
    fn random_read_from(&mut self) -> ReadFrom {
        let replicas = [ReadFrom::Leader, ReadFrom::AnyReplica, ReadFrom::StaleReplica];
        replicas[self.client.rng.index(replicas.len())]
    }

    /// Reads an account in the future, and ignores the result.
    async fn read_ahead(&mut self) {
        let key = account(self.client.rng.number(0..self.shared.accounts));
        self.client.read_ahead(&self.txn_client(), key).await;
    }

    /// Reads all accounts, now or at an earlier timestamp.
    async fn audit(&mut self, at: Option<Timestamp>) {
        let begin_event = self.shared.event();
        let at = match at {
            Some(at) => at,
            None => match self.txn_client().timestamp().await {
                Ok(now) => now,
                Err(_) => return,
            },
        };
        let snapshot = self.txn_client().snapshot(at).with_read_from(self.random_read_from());
        let keys: Vec<Key> =
            [init_key()].into_iter().chain((0..self.shared.accounts).map(account)).collect();
        let pairs = if self.client.rng.happens(Probability::percent(50)) {
            let range = KeyRange::new(init_key().0, "bank.").expect("start and end are in order");
            snapshot.scan(range, usize::MAX).await
        } else {
            snapshot.batch_get(keys.clone()).await
        };
        let Ok(pairs) = pairs else { return };
        let pairs: BTreeMap<Key, Value> =
            pairs.into_iter().map(|pair| (pair.key, pair.value)).collect();
        let reads = keys.iter().map(|key| observed_read(key, pairs.get(key), false)).collect();
        // An audit at an earlier timestamp does not have to see recently acknowledged commits.
        let is_repeated = self.shared.lock().audits.contains_key(&at);
        let begin_event = if is_repeated { 0 } else { begin_event };
        self.shared.record(snapshot_isolation::ObservedTxn {
            start_ts: at,
            begin_event,
            reads,
            writes: Vec::new(),
            outcome: ObservedOutcome::Aborted,
        });
        self.shared.check_total(at, pairs);
    }

    /// Transfers money between two accounts, or creates the accounts if they do not exist.
    async fn transfer(&mut self) {
        let begin_event = self.shared.event();
        let Ok(txn) = self.txn_client().begin().await else { return };
        let start_ts = txn.start_ts();
        let txn = txn.with_read_from(self.random_read_from());
        let mut txn = txn.with_commit_modes(self.client.random_commit_modes());
        let mut record = snapshot_isolation::ObservedTxn {
            start_ts,
            begin_event,
            reads: Vec::new(),
            writes: Vec::new(),
            outcome: ObservedOutcome::Aborted,
        };
        match txn.get(init_key()).await {
            Ok(None) => {
                record.reads.push(observed_read(&init_key(), None, false));
                let keys = [init_key()].into_iter().chain((0..self.shared.accounts).map(account));
                for key in keys {
                    txn.insert(key.clone(), encode_account(INITIAL_BALANCE, start_ts))
                        .expect("each key is inserted once");
                    record.writes.push((key, true));
                }
            }
            Ok(value) => {
                record.reads.push(observed_read(&init_key(), value.as_ref(), false));
                if self.move_money(&mut txn, &mut record).await.is_err() {
                    return;
                }
            }
            Err(_) => return,
        }
        record.outcome = match self.client.commit(txn).await {
            Some(Ok(Some(commit_ts))) => ObservedOutcome::Committed(commit_ts, self.shared.event()),
            Some(Ok(None)) => ObservedOutcome::Aborted,
            Some(Err(error)) if !error.is_unknown() => ObservedOutcome::Aborted,
            Some(Err(_)) | None => ObservedOutcome::Unknown,
        };
        self.shared.record(record);
    }

    /// Reads two accounts and writes their new balances.
    async fn move_money(
        &mut self,
        txn: &mut Transaction,
        record: &mut snapshot_isolation::ObservedTxn,
    ) -> Result<(), ()> {
        let rng = &mut self.client.rng;
        let from = rng.number(0..self.shared.accounts);
        let to = (from + rng.number(1..self.shared.accounts)) % self.shared.accounts;
        let is_locked = rng.happens(Probability::percent(40));
        let amount = rng.number(1..12);
        let keys = [account(from), account(to)];
        let mut balances = Vec::new();
        if is_locked && rng.happens(Probability::percent(50)) {
            // Locks both at once; the values are read below.
            txn.batch_get_for_update(keys.to_vec()).await.map_err(drop)?;
        }
        for key in keys {
            let value = if is_locked {
                txn.get_for_update(key.clone()).await.map_err(drop)?
            } else {
                txn.get(key.clone()).await.map_err(|_: TxnReadError| ())?
            };
            record.reads.push(observed_read(&key, value.as_ref(), is_locked));
            balances.push((key, value.map_or(0, |value| decode_account(&value).0)));
        }
        let amount = amount.min(balances[0].1);
        if amount == 0 {
            return Ok(());
        }
        balances[0].1 -= amount;
        balances[1].1 += amount;
        for (key, balance) in balances {
            match balance {
                0 => txn.delete(key.clone()),
                _ => txn.put(key.clone(), encode_account(balance, txn.start_ts())),
            }
            record.writes.push((key, balance > 0));
        }
        Ok(())
    }
}
