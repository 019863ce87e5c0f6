//! Reading of one interval from all regions of a feed. Each step leaves a consistent state, also
//! when it fails, so that it can be repeated.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use kiva_api::store::ScanChanges;
use kiva_base::Timestamp;

use super::FeedEvent;
use super::buffer::{ReorderBuffer, TxnAssembler, detached};
use super::pages::{read_page, split_first_region};
use crate::error::TxnReadError;
use crate::limits::REGION_CONCURRENCY;
use crate::region_request::ClientCore;

/// Round that reads several regions at a time into a buffer.
pub(super) struct FeedRound {
    /// Requests for the next page of each region in progress.
    started: Vec<ScanChanges>,
    /// Request for the keys behind them.
    rest: Option<ScanChanges>,
    /// Number of regions begun.
    pub(super) regions: u32,
    pub(super) buffer: ReorderBuffer,
}

impl FeedRound {
    pub(super) fn new(request: Option<ScanChanges>, buffer: ReorderBuffer) -> Self {
        Self { started: Vec::new(), rest: request, regions: 0, buffer }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.started.is_empty() && self.rest.is_none()
    }

    /// Reads one page of each of the next regions.
    pub(super) async fn step(&mut self, core: &Arc<ClientCore>) -> Result<(), TxnReadError> {
        while self.started.len() < REGION_CONCURRENCY
            && let Some(request) = &self.rest
        {
            let (first, rest) = split_first_region(core, request).await?;
            self.started.push(first);
            self.rest = rest;
            self.regions = self.regions.saturating_add(1);
        }
        let until = self.buffer.until();
        for request in &mut self.started {
            request.until = until;
        }
        let pages = join_all(self.started.iter().map(|request| read_page(core, request))).await;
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
                    self.started.push(request);
                    errors.push(error);
                }
            }
        }
        errors.into_iter().min_by_key(TxnReadError::is_retryable).map_or(Ok(()), Err)
    }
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
