//! Split of a region by its leader, because it is too large or because of a request.
//!
//! ```text
//!   too large ──▶ split check ──┐
//!   request ────────────────────┴─▶ ids requested ──▶ proposed ──▶ applied: the waiter is answered
//! ```
//!
//! A region has one split in progress at a time. A failure is reported to the waiter, and the next
//! size check starts over.

use std::sync::Arc;

use bytes::Bytes;
use futures_channel::oneshot::{self, Canceled};
use kiva_base::{Epoch, Region, RegionError};
use kiva_engine::Size;
use smallvec::smallvec;

use super::PeerFsm;
use super::size::SizeEstimate;
use crate::command::LogCommand;
use crate::flaw::StoreFlaw;
use crate::limits::{
    PROPOSAL_TIMEOUT_TICKS, SPLIT_COOLDOWN_TICKS, SPLIT_ID_RETRY_TICKS, SPLIT_REGIONS_MAX,
};
use crate::merge::check_can_split_or_merge;
use crate::message::{BackgroundTask, Outbox, SplitRequest, SplitWaiter};
use crate::meta::RegionRecord;
use crate::options::Options;
use crate::placement::SplitIdRequest;
use crate::proposal::{Completion, ProposalError};
use crate::snapshot::size_estimate;
use crate::split::check::SplitCheckResult;
use crate::split::{NewRegionIds, Split};

/// Size of the region and its split in progress.
///
/// Hot fields come last.
#[derive(Default)]
#[repr(C)]
pub(super) struct SplitState {
    is_checking: bool,
    /// Tick at which a split last reduced the range.
    last_split_at: Option<u64>,
    pending: Option<PendingSplit>,
    pub(super) size: SizeEstimate,
}

/// A split in progress.
struct PendingSplit {
    keys: Vec<Bytes>,
    /// Absent if the split was triggered by the region's size or load.
    waiter: Option<SplitWaiter>,
    /// Tick at which the split began.
    since: u64,
    /// Tick of the last id request to the scheduler.
    ids_requested_at: Option<u64>,
    /// State of the proposal.
    outcome: SplitOutcome,
}

enum SplitOutcome {
    NotProposed,
    Proposed(oneshot::Receiver<Result<(), ProposalError>>),
    /// Applied; the peer is about to receive the result.
    Applied,
}

impl SplitState {
    /// Returns true if a size- or load-based split may start: no split is in progress, and the last
    /// one is long enough ago.
    pub(super) fn may_start(&self, now: u64) -> bool {
        self.is_idle() && self.last_split_at.is_none_or(|at| now >= at + SPLIT_COOLDOWN_TICKS)
    }

    /// Returns true if neither a split check nor a split is in progress.
    pub(super) fn is_idle(&self) -> bool {
        !self.is_checking && self.pending.is_none()
    }
}

impl PendingSplit {
    fn answer(self, outcome: Result<Vec<Region>, ProposalError>) {
        if let Some(waiter) = self.waiter {
            // The waiter may be gone.
            let _ = waiter.send(outcome);
        }
    }
}

impl PeerFsm {
    /// Starts the requested split, or refuses it.
    pub(crate) fn request_split(&mut self, request: SplitRequest) {
        let SplitRequest { version, mut keys, waiter } = request;
        keys.sort();
        keys.dedup();
        let refusal = match self.record.clone().filter(|_| self.node.is_leader()) {
            None => Some(self.not_leader()),
            Some(record) => {
                // A region begins there already.
                keys.retain(|key| key != record.region.range.start());
                if keys.is_empty() {
                    let regions = vec![record.region.clone()];
                    if let Some(waiter) = waiter {
                        let _ = waiter.send(Ok(regions.clone()));
                    }
                    return;
                }
                self.check_split(&record, version, &keys)
            }
        };
        match refusal {
            None => self.start_split(keys, waiter),
            Some(refusal) => {
                if let Some(waiter) = waiter {
                    let _ = waiter.send(Err(refusal.clone().into()));
                }
            }
        }
    }

    fn check_split(
        &self,
        record: &RegionRecord,
        version: u64,
        keys: &[Bytes],
    ) -> Option<RegionError> {
        let region = &record.region;
        let other = |reason: String| Some(RegionError::Other(reason));
        if version != region.epoch.version {
            return Some(RegionError::EpochNotMatch { current: vec![region.clone()] });
        }
        if let Some(key) = keys.iter().find(|key| region.range.split_at(key).is_none()) {
            return Some(RegionError::KeyNotInRegion {
                key: key.clone(),
                region: region.id,
                start: region.range.start().clone(),
                end: region.range.end().clone(),
            });
        }
        if keys.len() > SPLIT_REGIONS_MAX {
            let count = keys.len();
            return other(format!("{count} split keys, the limit is {SPLIT_REGIONS_MAX}"));
        }
        if let Err(refusal) = check_can_split_or_merge(record) {
            return Some(refusal);
        }
        let is_busy = self.split.pending.is_some();
        is_busy.then(|| RegionError::Other(format!("region {} is being split", region.id)))
    }

    pub(super) fn start_split(&mut self, keys: Vec<Bytes>, waiter: Option<SplitWaiter>) {
        self.split.pending = Some(PendingSplit {
            keys,
            waiter,
            since: self.clock.ticks,
            ids_requested_at: None,
            outcome: SplitOutcome::NotProposed,
        });
    }

    /// Takes the next step of the split in progress, at the end of an iteration.
    pub(super) fn advance_split(&mut self, options: &Options, out: &mut Outbox) {
        self.check_size(options, out);
        if self.split.pending.is_none() {
            return;
        }
        let record = self.record.clone().filter(|_| self.node.is_leader());
        let now = self.clock.ticks;
        let not_leader = self.not_leader();
        let pending = self.split.pending.as_mut().expect("checked above");
        let failure = match (&mut pending.outcome, record) {
            (SplitOutcome::Applied, _) => return,
            (SplitOutcome::Proposed(result), _) => match result.try_recv() {
                Ok(None) => return,
                Ok(Some(Ok(()))) => {
                    pending.outcome = SplitOutcome::Applied;
                    return;
                }
                Ok(Some(Err(error))) => error,
                Err(Canceled) => ProposalError::Unknown,
            },
            (SplitOutcome::NotProposed, None) => not_leader.into(),
            (SplitOutcome::NotProposed, Some(_))
                if now > pending.since + PROPOSAL_TIMEOUT_TICKS =>
            {
                RegionError::Other(
                    "timeout waiting for the scheduler to allocate region ids".into(),
                )
                .into()
            }
            (SplitOutcome::NotProposed, Some(record)) => {
                if pending.ids_requested_at.is_none_or(|at| now >= at + SPLIT_ID_RETRY_TICKS) {
                    pending.ids_requested_at = Some(now);
                    out.split_id_requests
                        .push(SplitIdRequest { record, count: pending.keys.len() });
                }
                return;
            }
        };
        self.finish_split(Err(failure));
    }

    fn finish_split(&mut self, outcome: Result<Vec<Region>, ProposalError>) {
        if let Some(pending) = self.split.pending.take() {
            pending.answer(outcome);
        }
    }

    /// Proposes the split with the ids that the scheduler has allocated for the region at `epoch`.
    pub(crate) fn on_split_ids(&mut self, epoch: Epoch, ids: Vec<NewRegionIds>) {
        let Some(record) = self.record.clone() else { return };
        let Some(pending) = &mut self.split.pending else { return };
        let is_open = matches!(pending.outcome, SplitOutcome::NotProposed);
        if !is_open || ids.len() != pending.keys.len() || epoch != record.region.epoch {
            // The ids will be requested again.
            return;
        }
        let pieces = pending.keys.iter().cloned().zip(ids).collect();
        let (waiter, result) = oneshot::channel();
        pending.outcome = SplitOutcome::Proposed(result);
        self.propose_unlogged_writes();
        let proposed = self.propose_range_change(LogCommand::split(&Split { epoch, pieces }));
        self.track_proposal(proposed, smallvec![Completion::new(waiter, Box::new(()))]);
    }

    /// Estimates the size of each of `pieces` equal parts of the region.
    pub(crate) fn piece_size(&self, pieces: usize) -> Size {
        self.split.size.current().part_of(pieces)
    }

    /// Sets the approximate size of the region after a split.
    pub(crate) fn on_split_size(&mut self, size: Size) {
        self.split.size.reset(size);
        self.split.last_split_at = Some(self.clock.ticks);
    }

    /// Updates the region after a split was applied: it is the first of `pieces`.
    pub(super) fn on_split(&mut self, pieces: &[Arc<RegionRecord>]) {
        self.set_record(pieces[0].clone());
        self.on_split_size(self.piece_size(pieces.len()));
        if !self.flaws.has(StoreFlaw::SplitReportedLate) {
            self.clock.ticks_until_report = 0;
        }
        // The new peers on this store are about to request votes from other stores.
        self.node.announce_commit();
        let is_ours =
            self.split.pending.as_mut().is_some_and(|pending| match &mut pending.outcome {
                SplitOutcome::Proposed(result) => matches!(result.try_recv(), Ok(Some(Ok(())))),
                SplitOutcome::Applied => true,
                SplitOutcome::NotProposed => false,
            });
        if is_ours {
            let regions = pieces.iter().map(|piece| piece.region.clone()).collect();
            self.finish_split(Ok(regions));
        }
    }

    /// Starts a split check if the region seems too large.
    fn check_size(&mut self, options: &Options, out: &mut Outbox) {
        if !self.node.is_leader() || !self.split.may_start(self.clock.ticks) {
            return;
        }
        let SplitState { size, is_checking, .. } = &mut self.split;
        let bounds = options.region_bounds;
        let now = self.clock.ticks + self.clock.hibernated_ticks;
        let is_refresh_due = size.is_refresh_due(now);
        if !size.is_unmeasured() && !is_refresh_due && !bounds.is_exceeded(size.current()) {
            // The usual case: avoids a cache miss on the region record.
            return;
        }
        let Some(record) = self.record.as_ref().filter(|it| it.merge.is_none()) else { return };
        let region = &record.region;
        let tables = || size_estimate(&*self.engine, &region.range);
        let is_first = size.estimate_from_tables(tables);
        if is_refresh_due {
            size.refresh_from_tables(now, tables());
        }
        if !bounds.is_exceeded(size.current())
            || !(is_first || bounds.is_recheck_due(size.written()))
        {
            return;
        }
        let was_small = !bounds.is_exceeded(size.current().minus(size.written()));
        if was_small && size.discount_overwrites(tables()) {
            return;
        }
        *is_checking = true;
        out.tasks.push(BackgroundTask::CheckSplit {
            region: region.id,
            version: region.epoch.version,
            range: region.range.clone(),
            bounds,
            boundary: options.boundary,
        });
    }

    /// Handles the result of a split check.
    pub(crate) fn on_split_checked(&mut self, version: u64, measured: Option<SplitCheckResult>) {
        self.split.is_checking = false;
        let is_current = self.record.as_ref().is_some_and(|it| it.region.epoch.version == version);
        if !is_current {
            return;
        }
        // After damage, the next check waits for more writes like any other.
        let unknown =
            || SplitCheckResult { size: self.split.size.current(), split_keys: Vec::new() };
        let SplitCheckResult { size, split_keys } = measured.unwrap_or_else(unknown);
        self.split.size.set_measured(size);
        if !split_keys.is_empty() && self.split.pending.is_none() && self.node.is_leader() {
            self.start_split(split_keys, None);
        }
    }

    /// Fails the split in progress because the peer is destroyed.
    pub(super) fn fail_split(&mut self, refusal: &RegionError) {
        let is_open = |pending: &PendingSplit| matches!(pending.outcome, SplitOutcome::NotProposed);
        let outcome = if self.split.pending.as_ref().is_some_and(is_open) {
            ProposalError::Refused(refusal.clone())
        } else {
            ProposalError::Unknown
        };
        self.finish_split(Err(outcome));
    }
}
