//! Kinds of contention: their transactions and their invariants.

use std::error::Error;
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use kiva_base::{Clock, Key, KeyRange};
use kiva_client::{Client, IsolationLevel, KvPair, LockWait, RunError, Transaction};

use crate::check::Value;
use crate::sim::{Probability, SimRng};

/// First keys of the initial regions, after the one that has `a/`.
pub(crate) const REGION_STARTS: [&str; 2] = ["b/", "c/"];

const COUNTER: &str = "a/counter";
/// Prefix of each guest's last booking, whose count is the night.
const BOOKINGS: &str = "a/room/";
/// Prefix of each guest's last invoice, which equals the booking.
const INVOICES: &str = "b/invoice/";
const ACCOUNTS: [&str; 4] = ["a/account", "b/account", "b/savings", "c/account"];
/// Prefix of the items, in the order of their arrival.
const QUEUE: &str = "a/queue/";
/// Key that exists once the queue has been filled.
const QUEUE_FILLED: &str = "a/filled";
/// Number of items in the queue: more than workers, so that each can find one without a lock.
const QUEUE_ITEMS: u64 = 16;
/// Prefix of each writer's number of sales.
const SALES: &str = "a/sales/";
const REPORT: &str = "b/report";
/// Time between the reads of a report and its commit, in which every writer commits.
const REPORT_TIME: Range<Duration> = Duration::from_millis(20)..Duration::from_millis(60);

/// Error of a transaction's body.
pub(super) type BodyError = Box<dyn Error + Send + Sync>;

/// Kind of contention.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Contention {
    /// One counter, read from the snapshot.
    OptimisticCounter,
    /// One counter, read under a lock.
    PessimisticCounter,
    /// One counter, which half of the clients lock.
    MixedCounter,
    /// Guests scan a room's bookings, book the next night, and write an invoice in another region.
    /// No two of them write the same key.
    Booking,
    /// Transfers between four accounts in three regions, some with locks, which deadlock.
    Transfers,
    /// Workers take the first unlocked item of a queue, and append another.
    SkipLockedQueue,
    /// Workers take the first item of a queue without a lock, and append another.
    OptimisticQueue,
    /// The first client sums up sales in a slow serializable transaction. The others sell, with a
    /// plain begin and commit.
    SlowReport,
}

impl Contention {
    /// All kinds.
    pub const ALL: [Self; 8] = [
        Self::OptimisticCounter,
        Self::PessimisticCounter,
        Self::MixedCounter,
        Self::Booking,
        Self::Transfers,
        Self::SkipLockedQueue,
        Self::OptimisticQueue,
        Self::SlowReport,
    ];

    /// Returns the kind of a seed. Consecutive seeds have all kinds.
    pub fn of_seed(seed: u64) -> Self {
        Self::ALL[(seed % Self::ALL.len() as u64) as usize]
    }

    /// Writes the initial keys, unless another client has.
    pub(super) async fn prepare(self, client: &Client) -> Result<(), RunError> {
        if !matches!(self, Self::SkipLockedQueue | Self::OptimisticQueue) {
            return Ok(());
        }
        let fill = async |txn: &mut Transaction| {
            if txn.get(QUEUE_FILLED).await?.is_none() {
                txn.put(QUEUE_FILLED, Row::default().encode());
                for item in 0..QUEUE_ITEMS {
                    txn.put(numbered(QUEUE, item), Row::default().encode());
                }
            }
            Ok(())
        };
        client.run(IsolationLevel::Snapshot, fill).await
    }

    /// Draws the next transaction of a client.
    pub(super) fn draw_job(self, client: u64, rng: &mut SimRng) -> Job {
        match self {
            Self::OptimisticCounter => Job::Count(Read::Snapshot),
            Self::MixedCounter if client.is_multiple_of(2) => Job::Count(Read::Snapshot),
            Self::PessimisticCounter | Self::MixedCounter => Job::Count(Read::Locking),
            Self::Booking => Job::Book(client),
            Self::Transfers => {
                let from = rng.index(ACCOUNTS.len());
                let to = (from + 1 + rng.index(ACCOUNTS.len() - 1)) % ACCOUNTS.len();
                let locks = rng.happens(Probability::percent(40));
                let read = if locks { Read::Locking } else { Read::Snapshot };
                Job::Transfer { from, to, amount: rng.number(1..10) as i64, read }
            }
            Self::SkipLockedQueue => Job::Take(Read::Locking),
            Self::OptimisticQueue => Job::Take(Read::Snapshot),
            Self::SlowReport if client == 0 => Job::Report(rng.duration(&REPORT_TIME)),
            Self::SlowReport => Job::Sale(client),
        }
    }

    /// Returns the number of transactions that a snapshot of all keys contains, or the invariant
    /// that it violates.
    pub(super) fn total(self, pairs: &[KvPair]) -> Result<u64, String> {
        let below = |prefix: &str| {
            let strip = |pair: &KvPair| {
                let rest = pair.key.as_bytes().strip_prefix(prefix.as_bytes())?;
                Some((rest.to_vec(), Row::decode(&pair.value)))
            };
            Vec::from_iter(pairs.iter().filter_map(strip))
        };
        let rows = || pairs.iter().map(|pair| Row::decode(&pair.value));
        match self {
            Self::Booking if below(BOOKINGS) != below(INVOICES) => {
                Err("the invoices differ from the bookings".into())
            }
            Self::Booking => Ok(rows().map(|row| row.count).max().unwrap_or(0)),
            Self::Transfers if rows().map(|row| row.balance).sum::<i64>() != 0 => {
                Err("the sum of the balances has changed".into())
            }
            Self::SkipLockedQueue | Self::OptimisticQueue
                if !pairs.is_empty() && below(QUEUE).len() as u64 != QUEUE_ITEMS =>
            {
                Err("the number of items has changed".into())
            }
            _ => Ok(rows().map(|row| row.count).sum()),
        }
    }
}

/// Way to read a key that the transaction then writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Read {
    Snapshot,
    Locking,
}

/// Transaction of a rival.
#[derive(Clone, Copy, Debug)]
pub(super) enum Job {
    Count(Read),
    /// Booking by this guest.
    Book(u64),
    /// Transfer between two of the [`ACCOUNTS`].
    Transfer {
        from: usize,
        to: usize,
        amount: i64,
        read: Read,
    },
    Take(Read),
    /// Report that takes this long.
    Report(Duration),
    /// Sale by this writer.
    Sale(u64),
}

impl Job {
    pub(super) fn isolation(self) -> IsolationLevel {
        match self {
            Self::Book(_) | Self::Report(_) => IsolationLevel::Serializable,
            _ => IsolationLevel::Snapshot,
        }
    }

    /// Reads and writes in a transaction. Returns `None`, without writes, if no item is free.
    pub(super) async fn execute(
        self,
        txn: &mut Transaction,
        clock: &dyn Clock,
    ) -> Result<Option<Ticket>, BodyError> {
        Ok(Some(match self {
            Self::Count(read) => count(txn, COUNTER.into(), read, 0).await?,
            Self::Book(guest) => {
                let bookings = txn.scan(KeyRange::prefix(BOOKINGS), usize::MAX).await?;
                let last = bookings.iter().map(|pair| Row::decode(&pair.value).count).max();
                let booking = Row { count: last.unwrap_or(0) + 1, balance: 0 };
                txn.put(numbered(BOOKINGS, guest), booking.encode());
                txn.put(numbered(INVOICES, guest), booking.encode());
                Ticket { key: BOOKINGS.into(), count: booking.count }
            }
            Self::Transfer { from, to, amount, read } => {
                let ticket = count(txn, ACCOUNTS[from].into(), read, -amount).await?;
                let row = Row::read(txn, ACCOUNTS[to].into(), read).await?;
                txn.put(ACCOUNTS[to], Row { balance: row.balance + amount, ..row }.encode());
                ticket
            }
            Self::Take(read) => {
                let queue = KeyRange::prefix(QUEUE);
                let mut first = match read {
                    Read::Snapshot => txn.scan(queue, 1).await?,
                    Read::Locking => txn.scan_for_update(queue, 1, LockWait::SkipLocked).await?,
                };
                let Some(KvPair { key, value }) = first.pop() else { return Ok(None) };
                let next = Row { count: Row::decode(&value).count + 1, balance: 0 };
                txn.delete(key.clone());
                txn.put(numbered(QUEUE, txn.start_ts().0), next.encode());
                Ticket { key, count: next.count }
            }
            Self::Report(duration) => {
                txn.scan(sales(), usize::MAX).await?;
                clock.sleep(duration).await;
                count(txn, report_key(), Read::Snapshot, 0).await?
            }
            Self::Sale(writer) => count(txn, numbered(SALES, writer), Read::Snapshot, 0).await?,
        }))
    }
}

/// Count that a transaction has written, and that no other may write for the same key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Ticket {
    key: Key,
    count: u64,
}

impl fmt::Display for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "count {} of {}", self.count, self.key.escaped())
    }
}

/// Value of a key. An absent key has the default.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Row {
    count: u64,
    /// Balance of an account, which may be overdrawn.
    balance: i64,
}

impl Row {
    async fn read(txn: &mut Transaction, key: Key, read: Read) -> Result<Self, BodyError> {
        let value = match read {
            Read::Snapshot => txn.get(key).await?,
            Read::Locking => txn.get_for_update(key).await?,
        };
        Ok(value.as_ref().map(Self::decode).unwrap_or_default())
    }

    fn encode(self) -> Value {
        Value::from(format!("{} {}", self.count, self.balance))
    }

    fn decode(value: &Value) -> Self {
        let parts = std::str::from_utf8(value).ok().and_then(|text| text.split_once(' '));
        let row = parts.and_then(|(count, balance)| {
            Some(Self { count: count.parse().ok()?, balance: balance.parse().ok()? })
        });
        row.expect("only this workload writes these keys")
    }
}

/// Returns the range that a report reads.
pub(super) fn sales() -> KeyRange {
    KeyRange::prefix(SALES)
}

/// Returns the key that a report writes.
pub(super) fn report_key() -> Key {
    REPORT.into()
}

fn numbered(prefix: &str, number: u64) -> Key {
    Key::from(format!("{prefix}{number:020}"))
}

/// Raises the count of a key by one, and its balance by `amount`.
async fn count(
    txn: &mut Transaction,
    key: Key,
    read: Read,
    amount: i64,
) -> Result<Ticket, BodyError> {
    let old = Row::read(txn, key.clone(), read).await?;
    let new = Row { count: old.count + 1, balance: old.balance + amount };
    txn.put(key.clone(), new.encode());
    Ok(Ticket { key, count: new.count })
}
