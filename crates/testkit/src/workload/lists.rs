//! Workload of transactions that read and append to a few lists, and insert new keys.
//!
//! [`crate::check::dependency_graph`] checks the observations without timestamps. Some transactions
//! read a snapshot, others lock the keys they read. Another transaction may write a key that this
//! one reads but does not write, so write skew occurs, and is counted.
//!
//! Now and then a client uses timestamps from a clock that is ahead. No other transaction may
//! notice, and its own commits must be visible once they are acknowledged.
//!
//! In the variant [`Lists::serializable`] most transactions are serializable, and some scan. The
//! lists are replaced by a new generation all the time, so that scans meet phantoms.

use std::error::Error;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kiva_base::{IgnorePoison, Key, KeyRange, Timestamp};
use kiva_client::{CommitError, IsolationLevel, Transaction};

use super::{ClientTask, Workload, WorkloadClient};
use crate::check::Value;
use crate::check::dependency_graph::{ListAppendTxn, check};
use crate::sim::Probability;

const CLIENTS: u64 = 5;
/// Number of lists; few lists cause many conflicts.
const LISTS: u64 = 4;
/// Number of keys to insert.
const INSERT_KEYS: u64 = 12;
/// Elements of a generation of lists.
const GENERATION_ELEMENTS: u64 = 16;
/// Pause between two transactions.
const PAUSE: std::ops::Range<Duration> = Duration::ZERO..Duration::from_millis(60);

/// Workload of transactions on lists.
#[derive(Default)]
pub struct Lists {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    /// Level of the transactions that are checked for serializability, if there are any.
    serializable_as: Option<IsolationLevel>,
    is_stopped: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Number of client events so far.
    events: u64,
    elements: u64,
    history: Vec<ListAppendTxn>,
}

impl Lists {
    /// Creates the variant with serializable transactions, which really run at this level.
    pub fn serializable(level: IsolationLevel) -> Self {
        Self { shared: Arc::new(Shared { serializable_as: Some(level), ..Shared::default() }) }
    }
}

impl Shared {
    /// Returns the number of the first list of the current generation.
    fn first_list(&self) -> u64 {
        self.serializable_as.map_or(0, |_| self.lock().elements / GENERATION_ELEMENTS * LISTS)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().ignore_poison()
    }

    fn event(&self) -> u64 {
        let mut state = self.lock();
        state.events += 1;
        state.events
    }

    fn element(&self) -> u64 {
        let mut state = self.lock();
        state.elements += 1;
        state.elements
    }
}

fn list_key(number: u64) -> Key {
    Key::from(format!("list-{number:04}"))
}

fn decode_list(value: Option<&Value>) -> Vec<u64> {
    let text = value.map_or("", |value| std::str::from_utf8(value).expect("lists are text"));
    text.split_whitespace().map(|word| word.parse().expect("lists contain numbers")).collect()
}

/// Returns true for a committed transaction, false for an aborted one, and `None` for an unknown
/// outcome.
fn outcome(committed: &Option<Result<Option<Timestamp>, CommitError>>) -> Option<bool> {
    match committed {
        Some(Ok(_)) => Some(true),
        Some(Err(error)) if !error.is_unknown() => Some(false),
        Some(Err(_)) | None => None,
    }
}

impl Workload for Lists {
    fn name(&self) -> &'static str {
        if self.shared.serializable_as.is_some() { "serializable" } else { "lists" }
    }

    fn clients(&self) -> u64 {
        CLIENTS
    }

    fn client(&self, client: WorkloadClient) -> ClientTask {
        let mut list_client = ListClient { client, shared: self.shared.clone() };
        Box::pin(async move {
            while !list_client.shared.is_stopped.load(Ordering::Relaxed) {
                let _ = match list_client.client.rng.number(0..20) {
                    0..=2 => list_client.read_ahead().await,
                    3 => list_client.write_ahead().await,
                    _ => list_client.transact().await,
                };
                let pause = list_client.client.rng.duration(&PAUSE);
                list_client.client.clock.sleep(pause).await;
            }
        })
    }

    fn stop(&self) {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
    }

    fn has_failed(&self) -> bool {
        // Only the complete history can be checked.
        false
    }

    fn verify(&self, client: WorkloadClient) -> ClientTask {
        let mut reader = ListClient { client, shared: self.shared.clone() };
        Box::pin(async move { while reader.read_all().await.is_err() {} })
    }

    fn verdict(&self) -> Result<String, Box<dyn Error>> {
        let found = check(&self.shared.lock().history)?;
        Ok(format!("isolated: {} committed, {} skewed", found.committed, found.write_skews))
    }
}

/// Client of the lists.
struct ListClient {
    client: WorkloadClient,
    shared: Arc<Shared>,
}

/// Transaction that failed before its commit, and has no effect.
struct NotCommitted;

impl ListClient {
    fn txn_client(&self) -> kiva_client::Client {
        self.client.kv.txn_client().expect("the cluster supports transactions")
    }

    /// Reads all lists at one timestamp.
    async fn read_all(&mut self) -> Result<(), NotCommitted> {
        self.read((0..self.shared.first_list() + LISTS).map(list_key)).await
    }

    /// Reads some lists at one timestamp.
    async fn read(&mut self, keys: impl IntoIterator<Item = Key>) -> Result<(), NotCommitted> {
        let mut record =
            ListAppendTxn { begin_event: self.shared.event(), ..ListAppendTxn::default() };
        let now = self.txn_client().timestamp().await.map_err(|_| NotCommitted)?;
        let snapshot = self.txn_client().snapshot(now);
        for key in keys {
            let value = snapshot.get(key.clone()).await.map_err(|_| NotCommitted)?;
            record.reads.push((key, decode_list(value.as_ref())));
        }
        record.is_committed = Some(true);
        record.end_event = self.shared.event();
        self.shared.lock().history.push(record);
        Ok(())
    }

    /// Reads a list in the future, and ignores the result.
    async fn read_ahead(&mut self) -> Result<(), NotCommitted> {
        let key = list_key(self.shared.first_list() + self.client.rng.number(0..LISTS));
        self.client.read_ahead(&self.txn_client(), key).await;
        Ok(())
    }

    /// Creates a list in a transaction that starts in the future, and reads it back in the present.
    async fn write_ahead(&mut self) -> Result<(), NotCommitted> {
        let client = self.txn_client();
        let ahead = self.client.timestamp_ahead(&client).await.ok_or(NotCommitted)?;
        let begin_event = self.shared.event();
        let key = Key::from(format!("ahead-{begin_event}"));
        let mut txn = client.begin_at(ahead).with_commit_modes(self.client.random_commit_modes());
        txn.put(key.clone(), "0");
        let is_committed = outcome(&self.client.commit(txn).await);
        let end_event = self.shared.event();
        let appends = vec![(key.clone(), 0)];
        let record =
            ListAppendTxn { begin_event, end_event, is_committed, appends, ..Default::default() };
        self.shared.lock().history.push(record);
        self.read([key]).await
    }

    /// Scans a generation from one of its ends. Missing lists count as read and empty.
    async fn scan(
        &mut self,
        txn: &Transaction,
        first: u64,
        record: &mut ListAppendTxn,
    ) -> Result<(), NotCommitted> {
        let range = KeyRange::new(list_key(first).0, list_key(first + LISTS).0).expect("ascending");
        let mut keys = Vec::from_iter((first..first + LISTS).map(list_key));
        let limit = self.client.rng.number(1..LISTS + 1) as usize;
        let pairs = if self.client.rng.happens(Probability::percent(50)) {
            keys.reverse();
            txn.scan_reverse(range, limit).await
        } else {
            txn.scan(range, limit).await
        };
        let pairs = pairs.map_err(|_| NotCommitted)?;
        let mut seen = 0;
        for key in keys {
            let value = pairs.iter().find(|pair| pair.key == key).map(|pair| &pair.value);
            record.reads.push((key, decode_list(value)));
            seen += usize::from(value.is_some());
            if seen == limit {
                break;
            }
        }
        Ok(())
    }

    async fn transact(&mut self) -> Result<(), NotCommitted> {
        let mut record =
            ListAppendTxn { begin_event: self.shared.event(), ..ListAppendTxn::default() };
        let is_variant = self.shared.serializable_as.is_some();
        record.is_serializable = is_variant && self.client.rng.happens(Probability::percent(80));
        let level = self.shared.serializable_as.filter(|_| record.is_serializable);
        let txn = self
            .txn_client()
            .begin_with(level.unwrap_or_default())
            .await
            .map_err(|_| NotCommitted)?;
        let mut txn = txn.with_commit_modes(self.client.random_commit_modes());
        let locks = self.client.rng.happens(Probability::percent(30));
        let first = self.client.rng.number(0..LISTS);
        let generation = self.shared.first_list();
        // Only a serializable transaction may combine its snapshot with the latest values.
        let may_scan = is_variant && (!locks || level == Some(IsolationLevel::Serializable));
        if may_scan && self.client.rng.happens(Probability::percent(40)) {
            self.scan(&txn, generation, &mut record).await?;
        }
        for number in 0..self.client.rng.number(1..4) {
            let key = list_key(generation + (first + number) % LISTS);
            let value = if locks {
                txn.get_for_update(key.clone()).await.map_err(|_| NotCommitted)?
            } else {
                txn.get(key.clone()).await.map_err(|_| NotCommitted)?
            };
            let mut elements = decode_list(value.as_ref());
            record.reads.push((key.clone(), elements.clone()));
            if self.client.rng.happens(Probability::percent(50)) {
                let more = self.client.rng.number(1..3);
                for _ in 0..more {
                    let element = self.shared.element();
                    elements.push(element);
                    record.appends.push((key.clone(), element));
                }
                let numbers: Vec<_> = elements.iter().map(u64::to_string).collect();
                txn.put(key, numbers.join(" "));
            }
        }
        if self.client.rng.happens(Probability::percent(10)) {
            let key = Key::from(format!("name-{}", self.client.rng.number(0..INSERT_KEYS)));
            if txn.insert(key.clone(), "mine").is_ok() {
                record.inserts.push(key);
            }
        }
        let committed = self.client.commit(txn).await;
        record.is_committed = outcome(&committed);
        // A lock may have been lost before later keys were locked. Only a committed write proves
        // that all reads were valid.
        if locks && !matches!(committed, Some(Ok(Some(_)))) {
            record.reads.clear();
        }
        record.end_event = self.shared.event();
        self.shared.lock().history.push(record);
        Ok(())
    }
}
