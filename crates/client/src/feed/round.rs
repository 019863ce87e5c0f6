//! Reading of one interval from all regions of a feed. Each step leaves a consistent state, also
//! when it fails, so that it can be repeated.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kiva_api::flaw::{self, TxnFlaw};
use kiva_api::store::{FindQuietRanges, KeyVersion, ScanChanges, VersionPosition};
use kiva_base::{Key, KeyRange, Timestamp};

use super::FeedEvent;
use super::buffer::{ReorderBuffer, TxnAssembler, detached};
use super::pages::read_page;
use crate::error::TxnReadError;
use crate::knobs::{REGION_CONCURRENCY, SMALL_READS_MAX};
use crate::limits::{FEED_PAUSE_MAX, FEED_PAUSE_MIN, FEED_PAUSE_PER_REGION};
use crate::region_request::ClientCore;

/// Round that reads the regions with changes into a buffer, many at a time.
pub(super) struct FeedRound {
    /// Request for the whole range, until its quiet parts are known.
    whole: Option<ScanChanges>,
    /// Requests for the next page of each region in progress.
    started: Vec<ScanChanges>,
    /// Requests for the regions behind them.
    waiting: VecDeque<ScanChanges>,
    /// Load of the round on the stores, in requests.
    pub(super) cost: usize,
    pub(super) buffer: ReorderBuffer,
}

impl FeedRound {
    pub(super) fn new(whole: Option<ScanChanges>, buffer: ReorderBuffer) -> Self {
        Self { whole, started: Vec::new(), waiting: VecDeque::new(), cost: 0, buffer }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.whole.is_none() && self.started.is_empty() && self.waiting.is_empty()
    }

    /// Asks the stores for the regions that may have changes, and queues their requests.
    async fn plan(&mut self, core: &ClientCore) -> Result<(), TxnReadError> {
        let Some(whole) = &self.whole else { return Ok(()) };
        let ScanChanges { start, end, after, until, seen_at, .. } = whole.clone();
        let range = KeyRange::new(start.key.0, end.0).unwrap_or(KeyRange::EMPTY);
        let request = FindQuietRanges { range, until, after: Some(after), seen_at };
        let busy = core.busy_ranges(&request).await?;
        self.cost = busy.cost();
        self.waiting.extend(busy.ranges.iter().map(|range| ScanChanges {
            start: VersionPosition::first_of(Key(range.start().clone())),
            end: Key(range.end().clone()),
            ..whole.clone()
        }));
        self.whole = None;
        Ok(())
    }

    /// Reads one page of each of the next regions.
    pub(super) async fn step(&mut self, core: &Arc<ClientCore>) -> Result<(), TxnReadError> {
        self.plan(core).await?;
        let added =
            SMALL_READS_MAX.cap(self.started.len() + self.waiting.len()) - self.started.len();
        self.started.extend(self.waiting.drain(..added));
        // The pages in flight share the same memory, however many they are.
        let shares = self.started.len().div_ceil(REGION_CONCURRENCY.get());
        let until = self.buffer.until();
        let pages =
            join_all(self.started.iter().map(|request| read_part(core, request, until, shares)));
        let pages = pages.await;
        let mut errors = Vec::new();
        for (request, page) in std::mem::take(&mut self.started).into_iter().zip(pages) {
            match page {
                Ok((versions, rest)) => {
                    for version in versions.iter() {
                        self.buffer.add(version);
                    }
                    self.started.extend(rest);
                }
                Err(error) => {
                    if !flaw::has(TxnFlaw::FeedForgetsFailedRequest) {
                        self.started.push(request);
                    }
                    errors.push(error);
                }
            }
        }
        errors.into_iter().min_by_key(TxnReadError::is_retryable).map_or(Ok(()), Err)
    }
}

/// Returns the pause after a round of this cost.
pub(super) fn pause_after(cost: usize) -> Duration {
    let requests = u32::try_from(cost).unwrap_or(u32::MAX);
    (FEED_PAUSE_PER_REGION * requests).clamp(FEED_PAUSE_MIN, FEED_PAUSE_MAX)
}

/// Reads a page that ends at `until`, with this share of the request's size.
async fn read_part(
    core: &Arc<ClientCore>,
    request: &ScanChanges,
    until: Timestamp,
    shares: usize,
) -> Result<(Vec<KeyVersion>, Option<ScanChanges>), TxnReadError> {
    let page_size = request.page_size;
    let part = ScanChanges { until, page_size: page_size / shares, ..request.clone() };
    let (versions, rest) = read_page(core, &part).await?;
    Ok((versions, rest.map(|rest| ScanChanges { page_size, ..rest })))
}

/// Round for one commit timestamp whose versions exceed the buffer. Within a transaction key order
/// is the order of delivery, so pages are passed on as they come, in one pass for each transaction.
pub(super) struct OversizedRound {
    first: ScanChanges,
    /// Request for the next page of this pass; `None` after the last pass.
    rest: Option<ScanChanges>,
    /// Start timestamp of the transaction of this pass, once one is found.
    current: Option<Timestamp>,
    /// All transactions found so far, and those among them that wait for their pass.
    found: BTreeSet<Timestamp>,
    waiting: BTreeSet<Timestamp>,
    parts: TxnAssembler,
}

impl OversizedRound {
    pub(super) fn new(request: ScanChanges, part_size: usize) -> Self {
        Self {
            first: request.clone(),
            rest: Some(request),
            current: None,
            found: BTreeSet::new(),
            waiting: BTreeSet::new(),
            parts: TxnAssembler::new(part_size),
        }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.rest.is_none()
    }

    /// Reads one page, and returns the parts that it finishes.
    pub(super) async fn step(
        &mut self,
        core: &Arc<ClientCore>,
    ) -> Result<Vec<FeedEvent>, TxnReadError> {
        let Some(request) = &self.rest else { return Ok(Vec::new()) };
        let (versions, rest) = read_page(core, request).await?;
        for version in &versions {
            let is_new = self.found.insert(version.start_ts);
            if *self.current.get_or_insert(version.start_ts) == version.start_ts {
                self.parts.add(detached(version));
            } else if is_new {
                self.waiting.insert(version.start_ts);
            }
        }
        self.rest = rest;
        if self.rest.is_none() {
            self.parts.end_txn();
            self.current = self.waiting.pop_first();
            self.rest = self.current.map(|_| self.first.clone());
        }
        Ok(self.parts.take_events())
    }
}
