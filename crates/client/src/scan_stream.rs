//! Scans as streams, for ranges of any size.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt, TryStreamExt};
use kiva_base::{KeyRange, Order};

use crate::error::TxnReadError;
use crate::knobs::{SCAN_PAGE, STREAM_PAGE_MIN};
use crate::own_writes::OwnRange;
use crate::raw::KvPair;
use crate::read_set::SharedReads;
use crate::snapshot::Snapshot;

/// Pairs of a range, which are read a page at a time as they are taken. It ends after an error.
///
/// The stream of a transaction has the writes that the transaction had made when it was created.
/// Only the pages that it has read count as reads of a serializable transaction.
///
/// ```no_run
/// # use kiva_client::{KeyRange, Transaction, TxnReadError};
/// # async fn example(mut txn: Transaction) -> Result<(), TxnReadError> {
/// let mut sessions = txn.scan_stream(KeyRange::prefix("session/"));
/// while let Some(pair) = sessions.next().await? {
///     txn.delete(pair.key);
/// }
/// # Ok(()) }
/// ```
#[must_use = "a stream reads nothing until it is polled"]
pub struct ScanStream(BoxStream<'static, Result<KvPair, TxnReadError>>);

/// Position of a stream.
struct PageReader {
    snapshot: Snapshot,
    rest: KeyRange,
    order: Order,
    limit: usize,
    own: OwnRange,
    reads: Option<SharedReads>,
}

impl ScanStream {
    pub(crate) fn new(
        snapshot: Snapshot,
        range: KeyRange,
        order: Order,
        own: OwnRange,
        reads: Option<SharedReads>,
    ) -> Self {
        let reader =
            PageReader { snapshot, rest: range, order, limit: STREAM_PAGE_MIN.get(), own, reads };
        let pages = stream::try_unfold(reader, PageReader::next_page);
        let pairs = pages.map_ok(|page| stream::iter(page.into_iter().map(Ok))).try_flatten();
        Self(pairs.fuse().boxed())
    }

    /// Returns the next pair; `None` at the end of the range.
    pub async fn next(&mut self) -> Result<Option<KvPair>, TxnReadError> {
        self.0.try_next().await
    }
}

impl Stream for ScanStream {
    type Item = Result<KvPair, TxnReadError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context)
    }
}

impl PageReader {
    async fn next_page(mut self) -> Result<Option<(Vec<KvPair>, Self)>, TxnReadError> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let whole = self.rest.clone();
        let stored = match self.order {
            Order::Forward => self.snapshot.scan_next_page(&mut self.rest, self.limit).await?,
            Order::Reverse => {
                let stored = self.snapshot.scan_reverse(whole.clone(), self.limit).await?;
                let last = stored.last().filter(|_| stored.len() == self.limit);
                let below = last.and_then(|last| whole.split_at(&last.key.0));
                self.rest = below.map_or(KeyRange::EMPTY, |(below, _)| below);
                stored
            }
        };
        let covered = match self.order {
            _ if self.rest.is_empty() => Some(whole),
            Order::Forward => KeyRange::new(whole.start().clone(), self.rest.start().clone()),
            Order::Reverse => KeyRange::new(self.rest.end().clone(), whole.end().clone()),
        };
        let covered = covered.expect("the rest lies within the range");
        if let Some(reads) = &self.reads {
            reads.update(|reads| reads.add_page(covered.clone(), &stored));
        }
        let page = self.own.merge(&covered, stored, usize::MAX, self.order)?;
        STREAM_PAGE_MIN.crossed_if(!self.rest.is_empty());
        self.limit = (4 * self.limit).min(SCAN_PAGE.get() as usize);
        Ok(Some((page, self)))
    }
}
