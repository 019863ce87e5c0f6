//! Change feed: the committed transactions of a key range, in commit order.
//!
//! ```no_run
//! use kiva_client::{Client, FeedEvent, KeyRange};
//!
//! # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
//! let mut feed = client.watch(KeyRange::prefix("orders/")).start().await?;
//! while let Some(event) = feed.next().await? {
//!     match event {
//!         FeedEvent::Commit(txn) => println!("{} keys at {}", txn.changes.len(), txn.commit_ts),
//!         FeedEvent::Resolved(ts) => println!("complete up to {ts}"),
//!         _ => {}
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! A feed works in rounds. Each takes a timestamp, asks the stores which regions have changed since
//! the last resolved one, reads their versions, and sorts them:
//!
//! ```text
//!   region 1 ─┐ pages by key                     ┌─▶ Commit, Commit, …, Resolved(until)
//!   region 2 ─┼───────────────▶ reorder buffer ──┤
//!   region 3 ─┘                 full: lower until└─▶ next round, from until
//! ```
//!
//! The only state is the resolved timestamp, so splits, merges and leader changes are ordinary
//! retries. Nothing is read until the consumer asks for an event. Many feeds can share their rounds
//! in a [`FeedGroup`].

mod buffer;
mod group;
mod pages;
mod raw;
mod reader;
mod round;
mod shared_round;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use kiva_base::{Key, KeyRange, Timestamp};

use crate::Client;
use crate::error::{RawError, SchedulerError, TxnReadError};
use crate::gc_barrier::GcBarrierError;
use crate::limits::FEED_BUFFER_SIZE;
use crate::raw::KvPair;
use crate::raw_snapshot::RawSnapshotError;
pub use group::FeedGroup;
pub use kiva_api::store::{KeyVersion, RangeChange};
pub use pages::ChangeScan;
use reader::FeedReader;

impl Client {
    /// Prepares a feed of the transactions that write keys in `range`. Raw keys have
    /// [another one](Client::watch_raw).
    pub fn watch(&self, range: KeyRange) -> FeedBuilder {
        FeedBuilder {
            client: self.clone(),
            range,
            after: None,
            until: Timestamp::MAX,
            with_snapshot: false,
            with_resets: false,
            with_old_values: false,
            barrier: None,
            group: None,
            buffer_size: FEED_BUFFER_SIZE,
        }
    }
}

/// Options of a feed that has not started yet.
#[derive(Clone)]
#[must_use = "call `start`"]
pub struct FeedBuilder {
    client: Client,
    range: KeyRange,
    after: Option<Timestamp>,
    until: Timestamp,
    with_snapshot: bool,
    with_resets: bool,
    with_old_values: bool,
    /// Name and TTL of a GC barrier.
    barrier: Option<(String, Duration)>,
    group: Option<FeedGroup>,
    buffer_size: usize,
}

impl FeedBuilder {
    /// Delivers the commits above `ts`, such as the last resolved timestamp of an earlier feed.
    /// Default: a timestamp taken during [`start`](Self::start).
    pub fn after(self, ts: Timestamp) -> Self {
        Self { after: Some(ts), ..self }
    }

    /// Ends the feed once `ts` is resolved. It may lie in the future.
    pub fn until(self, ts: Timestamp) -> Self {
        Self { until: ts, ..self }
    }

    /// Delivers the pairs that exist at the start timestamp before the changes after it.
    pub fn with_snapshot(self) -> Self {
        Self { with_snapshot: true, ..self }
    }

    /// Delivers bulk imports and range deletions as [`FeedEvent::Reset`]. Otherwise they end the
    /// feed with [`FeedError::RangeChanged`].
    pub fn with_resets(self) -> Self {
        Self { with_resets: true, ..self }
    }

    /// Adds the replaced value to each change.
    pub fn with_old_values(self) -> Self {
        Self { with_old_values: true, ..self }
    }

    /// Keeps garbage collection behind the feed by a barrier of this name. The barrier follows the
    /// resolved timestamps that the consumer has received, some seconds later. It outlives the feed
    /// by `ttl`, unless it is [removed](crate::SchedulerClient::remove_gc_barrier).
    pub fn with_gc_barrier(self, name: impl Into<String>, ttl: Duration) -> Self {
        Self { barrier: Some((name.into(), ttl)), ..self }
    }

    /// Sets the memory for sorting changes, in bytes; default 64 MiB. A feed that is further behind
    /// reads its range once for each such amount. A transaction above an eighth of it has parts.
    pub fn with_buffer_size(self, buffer_size: usize) -> Self {
        Self { buffer_size, ..self }
    }

    /// Shares requests and memory with the other feeds of a group. While its range has no changes,
    /// the feed then gets a resolved timestamp only about once a second.
    pub fn in_group(self, group: &FeedGroup) -> Self {
        Self { group: Some(group.clone()), ..self }
    }

    /// Starts the feed, after a request to each store that leads a part of the range.
    pub async fn start(self) -> Result<Feed, FeedError> {
        let reader = FeedReader::start(self).await?;
        let steps = stream::unfold(reader, |mut reader| async move {
            let events = reader.step().await.transpose()?;
            Some((events, reader))
        });
        Ok(Feed { events: VecDeque::new(), steps: steps.fuse().boxed() })
    }
}

/// Running change feed. Stores keep no subscription, so dropping it is enough to end it.
pub struct Feed {
    events: VecDeque<FeedEvent>,
    /// Owns the step in progress, which therefore survives a cancelled call.
    steps: BoxStream<'static, Result<Vec<FeedEvent>, FeedError>>,
}

impl Feed {
    /// Waits for the next event; `None` after the [end](FeedBuilder::until).
    ///
    /// No event is lost or repeated if the future is dropped, or if the call is made again after a
    /// [retryable](FeedError::is_retryable) error.
    pub async fn next(&mut self) -> Result<Option<FeedEvent>, FeedError> {
        while self.events.is_empty() {
            let Some(events) = self.steps.next().await else { break };
            self.events = events?.into();
        }
        Ok(self.events.pop_front())
    }
}

/// Event of a feed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum FeedEvent {
    /// Some of the pairs that exist at the start, or in the range of a [`Reset`](Self::Reset). All
    /// of them precede the next other event.
    Snapshot {
        /// Start timestamp of the feed, or the last resolved one.
        version: Timestamp,
        /// Pairs in key order, at least one.
        pairs: Vec<KvPair>,
    },
    /// Committed transaction. Commit timestamps never decrease; transactions with equal ones have
    /// no key in common.
    Commit(CommittedTxn),
    /// All commits at or below this timestamp have been delivered, and none above it. A new feed
    /// can resume [after](FeedBuilder::after) it. The first one is the start timestamp.
    Resolved(Timestamp),
    /// A bulk import, a range deletion or a recovery has changed this range. The consumer removes
    /// its keys, and gets the current ones as a snapshot. Sent only
    /// [on request](FeedBuilder::with_resets).
    Reset(KeyRange),
}

/// Writes of one transaction within the range of a feed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CommittedTxn {
    /// Start timestamp, which identifies the transaction.
    pub start_ts: Timestamp,
    /// Timestamp from which its writes are visible.
    pub commit_ts: Timestamp,
    /// Changes in key order, at least one.
    pub changes: Vec<KeyChange>,
    /// False if the next event continues this transaction, which is too large for one.
    pub is_complete: bool,
}

/// Put or delete of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyChange {
    /// Key that was written.
    pub key: Key,
    /// New value; `None` for a delete.
    pub value: Option<Bytes>,
    /// Replaced value; `None` if there was none, or if old values were not requested.
    pub old_value: Option<Bytes>,
}

/// Error of a feed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FeedError {
    /// Position below the GC safe point: some changes may be gone.
    #[error(
        "garbage collection has passed timestamp {after}, so the changes after it are incomplete: \
         start again with a snapshot"
    )]
    TooOld {
        /// Position of the feed.
        after: Timestamp,
    },
    /// Bulk import or range deletion in a feed without [resets](FeedBuilder::with_resets).
    #[error(
        "a bulk import or a range deletion has changed keys that the feed has delivered up to \
         {after}: start again with resets, or with a snapshot"
    )]
    RangeChanged {
        /// Position of the feed.
        after: Timestamp,
    },
    /// Recovery or upgrade of the cluster, in a feed without [resets](FeedBuilder::with_resets).
    #[error(
        "the cluster was recovered or upgraded, and cannot tell if the keys that the feed has \
         delivered up to {after} are still right: start again with resets, or with a snapshot"
    )]
    JournalGap {
        /// Position of the feed.
        after: Timestamp,
    },
    /// Start in the future, or after the end.
    #[error("the feed cannot start at {after}: that is after its end or the present, {limit}")]
    InvalidStart {
        /// Start timestamp.
        after: Timestamp,
        /// Latest possible start.
        limit: Timestamp,
    },
    /// Error of a request to a store.
    #[error(transparent)]
    Read(TxnReadError),
    /// Error of a snapshot of raw keys.
    #[error(transparent)]
    Raw(#[from] RawSnapshotError),
    /// Error of a request to the scheduler.
    #[error(transparent)]
    Scheduler(#[from] SchedulerError),
}

impl FeedError {
    /// True if the same call may succeed later, because a part of the cluster was unavailable.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Read(error) => error.is_retryable(),
            Self::Scheduler(error) => error.is_retryable(),
            Self::Raw(RawSnapshotError::Lost { .. }) => true,
            Self::Raw(RawSnapshotError::Raw(RawError::Scheduler(error))) => error.is_retryable(),
            Self::Raw(RawSnapshotError::Raw(error)) => error.is_retryable(),
            Self::TooOld { .. }
            | Self::InvalidStart { .. }
            | Self::RangeChanged { .. }
            | Self::JournalGap { .. } => false,
        }
    }
}

impl From<GcBarrierError> for FeedError {
    fn from(error: GcBarrierError) -> Self {
        match error {
            GcBarrierError::TooOld { as_of, .. } => Self::TooOld { after: as_of },
            GcBarrierError::Scheduler(error) => Self::Scheduler(error),
        }
    }
}

impl From<TxnReadError> for FeedError {
    fn from(error: TxnReadError) -> Self {
        match error {
            TxnReadError::TooOld { as_of } => Self::TooOld { after: as_of },
            error => Self::Read(error),
        }
    }
}
