//! The apply loop: the writer of user data, but for snapshots and bulk writes.
//!
//! Committed entries arrive in log order per region. The entries of one iteration, over all
//! regions, become one engine batch (or a few large ones). The batch includes the applied index of
//! each region, so `data` always tells which entries it has, and after a crash the rest is replayed
//! from the log.
//!
//! All replicas decide alike: a write has no effect if the range has changed since it was proposed,
//! and neither has a membership change that was decided under another `conf_ver`. After its own
//! removal a peer applies nothing, and the removal itself is not stored: until the tombstone is
//! durable, a restarted peer is still a member and can vote. The other members may not know of the
//! removal yet, and need that vote.

pub(crate) mod queue;
mod state_ring;

use std::sync::Arc;

use bytes::Bytes;
use kiva_base::map::SeededMap;
use kiva_base::{Epoch, Region, RegionError, RegionId, StoreId, Timestamp};
use kiva_engine::{Engine, EngineError, Size, WriteBatch};
use kiva_raft::{Entries, Entry, EntryId, Index, MembershipChange, Payload};
use kiva_raftlog::{Log, RegionLog};

use crate::command::LogCommand;
use crate::flashback::{FlashbackStep, apply_flashback_step};
use crate::flaw::{StoreFlaw, StoreFlaws};
use crate::knobs::APPLY_BATCH_MAX;
use crate::membership;
use crate::merge::{self, apply_merge_step, check_can_split_or_merge};
use crate::message::{
    ApplyMsg, ApplyResult, DuePatch, EntryCompletions, EntryView, MemberChange, RegionChange,
};
use crate::meta::{self, ApplyState, RegionRecord};
use crate::observer::{RegionEvent, RegionObserver, SafeTsEstimate};
use crate::options::Options;
use crate::proposal::{Completions, ProposalError};
use crate::repair::receiver::PatchReceiver;
use crate::safe_ts::{LedRegion, SafeTs, SafeTsCandidate};
use crate::split::{Split, apply_split};
use state_ring::ApplyStateRing;

/// Apply loop of some regions, without its thread.
///
/// Invariants:
/// - Between calls, `state` of every region equals that in the engine's newest snapshot, unless the
///   peer was removed or is paused.
/// - A removed region applies nothing until its data is deleted.
pub struct ApplyLoop {
    store: StoreId,
    engine: Arc<dyn Engine>,
    log: Log,
    flaws: StoreFlaws,
    observer: Option<Arc<dyn RegionObserver>>,
    regions: SeededMap<RegionId, ApplyDelegate>,
    /// The batch being built, and the completions to run once it is written.
    batch: WriteBatch,
    completions: Vec<CompletionBatch>,
    /// Parts of the batch that change locks, for the observer.
    lock_changes: Vec<(RegionId, Bytes)>,
    /// Splits and merges in the batch, for the observer.
    range_changes: Vec<RegionEvent<'static>>,
    /// Regions whose apply state is not in the batch yet.
    dirty: Vec<RegionId>,
    state_ring: ApplyStateRing,
}

/// Apply state of one region. Hot fields come first ([`crate::peer`]).
#[repr(C)]
struct ApplyDelegate {
    /// Copies of the record's fields that each write needs, to avoid a cache miss: the version of
    /// the range, and whether the region merges into another one. Updated by
    /// [`ApplyDelegate::set_record`].
    version: u64,
    is_merge_source: bool,
    /// True if the region is in `dirty`.
    is_dirty: bool,
    state: ApplyState,
    /// Bytes and keys written since the last result.
    written: Size,
    /// Number of the shared record with the newest apply state; `None` if the region's own record
    /// has it.
    ring_position: Option<u64>,
    /// Set when the peer is removed: the state to store from then on.
    state_before_removal: Option<ApplyState>,
    record: Arc<RegionRecord>,
    log: RegionLog,
}

// Two cache lines for the fields that every write touches.
const _: () = assert!(std::mem::offset_of!(ApplyDelegate, record) <= 2 * 64);

/// Completions of one entry and their common outcome.
type CompletionBatch = (Completions, Result<(), ProposalError>);

impl ApplyLoop {
    /// Creates a loop without regions; they are added by [`ApplyMsg::Register`]. Each apply loop of
    /// a store has its own `number`.
    pub fn new(
        store: StoreId,
        number: u16,
        engine: Arc<dyn Engine>,
        log: Log,
        options: &Options,
    ) -> Self {
        let flaws = options.flaws;
        Self {
            store,
            engine,
            log,
            flaws,
            observer: None,
            regions: SeededMap::default(),
            batch: WriteBatch::new(),
            completions: Vec::new(),
            lock_changes: Vec::new(),
            range_changes: Vec::new(),
            dirty: Vec::new(),
            state_ring: ApplyStateRing::new(number, options),
        }
    }

    /// Sets the observer of applied entries.
    pub fn set_observer(&mut self, observer: Arc<dyn RegionObserver>) {
        self.observer = Some(observer);
    }

    /// Applies a batch of messages. An error is final: the outcome is unknown, and the store stops.
    pub fn handle(
        &mut self,
        messages: impl IntoIterator<Item = ApplyMsg>,
    ) -> Result<Vec<ApplyResult>, EngineError> {
        let mut applied = Vec::new();
        for message in messages {
            match message {
                ApplyMsg::Register(record, state) => {
                    let id = record.region.id;
                    let log = self.log.region(id);
                    let written = Size::default();
                    let delegate = ApplyDelegate {
                        version: record.region.epoch.version,
                        is_merge_source: record.merge_target().is_some(),
                        record,
                        log,
                        state,
                        written,
                        state_before_removal: None,
                        ring_position: None,
                        is_dirty: false,
                    };
                    self.regions.insert(id, delegate);
                }
                ApplyMsg::Entries { region, entries, completions } => {
                    let changes = self.apply_entries(region, &entries, completions)?;
                    let Some(delegate) = self.regions.get_mut(&region) else { continue };
                    let state = delegate.state;
                    let written = std::mem::take(&mut delegate.written);
                    applied.push(ApplyResult::Entries { region, state, changes, written });
                }
                ApplyMsg::Remove(region) => {
                    self.write_batch()?;
                    if let Some(mut delegate) = self.regions.remove(&region) {
                        state_ring::leave(region, &mut delegate, &mut self.batch);
                    }
                }
                ApplyMsg::Pause(region) => {
                    self.write_batch()?;
                    if let Some(delegate) = self.regions.get_mut(&region) {
                        state_ring::leave(region, delegate, &mut self.batch);
                    }
                }
                ApplyMsg::Patch(region, patch) => {
                    self.write_batch()?;
                    // Like a snapshot, it may bring back what a step of GC takes for deleted.
                    match patch.gc_watermark.unless_installing(|| self.apply_patch(region, &patch))
                    {
                        Some(written) => written?,
                        None => applied.push(ApplyResult::PatchDeferred(region, patch)),
                    }
                }
                ApplyMsg::ComputeSafeTs(fresh, led) => {
                    self.write_batch()?;
                    applied.push(self.compute_safe_ts(fresh, &led));
                }
            }
        }
        self.write_batch()?;
        Ok(applied)
    }

    /// Returns the apply progress of all regions that are not removed, to compare replicas in
    /// tests.
    pub fn states(&self) -> impl Iterator<Item = (&RegionRecord, ApplyState)> {
        let regions =
            self.regions.values().filter(|delegate| delegate.state_before_removal.is_none());
        regions.map(|delegate| (&*delegate.record, delegate.state))
    }

    /// Writes a patch, if it still fits. Otherwise the peer requests another.
    fn apply_patch(&self, region: RegionId, due: &DuePatch) -> Result<(), EngineError> {
        let Some(ApplyDelegate { record, state, log, state_before_removal: None, .. }) =
            self.regions.get(&region)
        else {
            return Ok(());
        };
        let receiver = PatchReceiver {
            record,
            applied: state.applied,
            log,
            lost: self.engine.lost_ranges(),
            gc_watermark: due.gc_watermark.get(),
            flaws: self.flaws,
        };
        receiver.batch_for(&due.patch).map_or(Ok(()), |batch| self.engine.write(&batch))
    }

    /// Asks the observer for the new safe timestamps.
    fn compute_safe_ts(&self, fresh: Timestamp, led: &[LedRegion]) -> ApplyResult {
        let mut found = Vec::with_capacity(led.len());
        let mut scans = Vec::new();
        for LedRegion { region, term, version } in led {
            let Some(observer) = &self.observer else { break };
            let Some(ApplyDelegate { record, state, .. }) = self.regions.get(region) else {
                continue;
            };
            if record.region.epoch.version != *version {
                // The timestamp may be older than reads of the keys that the region has taken over.
                continue;
            }
            let SafeTsEstimate { safe_ts, scan } =
                observer.on_timestamp(&record.region, *term, fresh);
            scans.extend(scan);
            found.extend(safe_ts.map(|ts| {
                let region = *region;
                let index = state.applied.index;
                SafeTsCandidate {
                    term: *term,
                    safe_ts: SafeTs { region, version: *version, index, ts },
                }
            }));
        }
        ApplyResult::SafeTsComputed { found, scans }
    }

    fn apply_entries(
        &mut self,
        region: RegionId,
        entries: &Entries,
        completions: EntryCompletions,
    ) -> Result<Vec<RegionChange>, EngineError> {
        let mut completions = completions.into_iter().peekable();
        let mut changes = Vec::new();
        for entry in entries {
            let waiting =
                completions.next_if(|(index, _)| *index == entry.index).map(|(_, waiting)| waiting);
            let Some(delegate) =
                self.regions.get_mut(&region).filter(|it| it.state_before_removal.is_none())
            else {
                // The entry is committed, so the other replicas apply it: the proposal must not be
                // reported as refused.
                for completion in waiting.into_iter().flatten() {
                    completion.complete(Err(ProposalError::Unknown));
                }
                continue;
            };
            assert_eq!(
                entry.index,
                delegate.state.applied.index.next(),
                "entries of region {region} are applied in log order"
            );
            let before = delegate.state;
            let mut compare = None;
            let mut out = EntryOutput {
                engine: &*self.engine,
                flaws: self.flaws,
                batch: &mut self.batch,
                lock_changes: &mut self.lock_changes,
                range_changes: &mut self.range_changes,
                changes: &mut changes,
                compare: &mut compare,
            };
            let outcome = delegate.apply(entry, self.store, &mut out)?;
            // Also for a refused entry, which would otherwise be applied again after a restart.
            delegate.state.applied = entry.id();
            let may_be_removed = matches!(entry.payload, Payload::Membership(_));
            if may_be_removed && delegate.record.region.peer_on(self.store).is_none() {
                delegate.state_before_removal = Some(before);
            }
            if !std::mem::replace(&mut delegate.is_dirty, true) {
                self.dirty.push(region);
            }
            if let Some(waiting) = waiting {
                self.completions.push((waiting, outcome));
            }
            // Replicas compare their data as of exactly this entry, so the snapshot must have it
            // and no later one.
            if APPLY_BATCH_MAX.is_reached(self.batch.size())
                || (compare.is_some() && !self.flaws.has(StoreFlaw::DigestOfLaterState))
            {
                self.write_batch()?;
            }
            if let Some(vanished_ms) = compare {
                let index = entry.index;
                let view = self.engine.snapshot();
                changes.push(RegionChange::Compare(EntryView { index, view, vanished_ms }));
            }
        }
        Ok(changes)
    }

    /// Writes the apply states separately and first, if this bug is seeded.
    fn write_states_by_flaw(&mut self) -> Result<(), EngineError> {
        if self.flaws.has(StoreFlaw::AppliedIndexWrittenFirst) {
            let mut alone = WriteBatch::new();
            self.state_ring.save(&self.dirty, &mut self.regions, &mut alone);
            self.dirty.clear();
            self.engine.write(&alone)?;
        }
        Ok(())
    }

    /// Writes the batch, then answers the waiters, whose writes are visible now.
    fn write_batch(&mut self) -> Result<(), EngineError> {
        self.write_states_by_flaw()?;
        // In the batch of the data. Apart from it, a crash could skip entries or apply them twice.
        self.state_ring.save(&self.dirty, &mut self.regions, &mut self.batch);
        self.dirty.clear();
        if self.batch.is_empty() {
            return Ok(());
        }
        self.engine.write(&self.batch)?;
        self.batch.clear();
        // The observer before the waiters: they release the latches, and the next command must find
        // the locks in memory up to date.
        for (region, batch) in self.lock_changes.drain(..) {
            if let Some(observer) = &self.observer {
                observer.on_event(&RegionEvent::Applied { region, batch: &batch });
            }
        }
        for event in self.range_changes.drain(..) {
            if let Some(observer) = &self.observer {
                observer.on_event(&event);
            }
        }
        for (completions, outcome) in self.completions.drain(..) {
            for completion in completions {
                completion.complete(outcome.clone());
            }
        }
        Ok(())
    }
}

/// Destinations of an entry's effects.
struct EntryOutput<'a> {
    engine: &'a dyn Engine,
    flaws: StoreFlaws,
    batch: &'a mut WriteBatch,
    lock_changes: &'a mut Vec<(RegionId, Bytes)>,
    range_changes: &'a mut Vec<RegionEvent<'static>>,
    changes: &'a mut Vec<RegionChange>,
    /// Set by an entry that starts a consistency check.
    compare: &'a mut Option<u64>,
}

impl ApplyDelegate {
    /// Replaces the region record and its cached fields.
    fn set_record(&mut self, record: Arc<RegionRecord>) {
        self.version = record.region.epoch.version;
        self.is_merge_source = record.merge_target().is_some();
        self.record = record;
    }

    /// Returns the state to store.
    fn state_to_save(&self) -> ApplyState {
        self.state_before_removal.unwrap_or(self.state)
    }

    /// Adds the effect of an entry to `out`, either completely or not at all.
    fn apply(
        &mut self,
        entry: &Entry,
        store: StoreId,
        out: &mut EntryOutput<'_>,
    ) -> Result<Result<(), ProposalError>, EngineError> {
        match &entry.payload {
            Payload::Empty => Ok(Ok(())),
            Payload::Command(bytes) => self.command(bytes, entry.index, out),
            Payload::Membership(change) => {
                let outcome = self.change_members(change, entry.index, store, out);
                Ok(outcome.map_err(ProposalError::from))
            }
        }
    }

    fn command(
        &mut self,
        bytes: &Bytes,
        index: Index,
        out: &mut EntryOutput<'_>,
    ) -> Result<Result<(), ProposalError>, EngineError> {
        // A committed entry that this version cannot decode must not be skipped.
        let command = LogCommand::decode(bytes)
            .map_err(|_| EngineError::Malformed("a log entry with an invalid command"))?;
        match command {
            LogCommand::Write { version, batches } => {
                // A split or merge may have come between the check of the proposal and its entry.
                if version != self.version && !out.flaws.has(StoreFlaw::EpochUnchecked) {
                    return Ok(Err(self.epoch_not_match().into()));
                }
                if self.is_merge_source {
                    let refusal =
                        check_can_split_or_merge(&self.record).expect_err("the region is merging");
                    return Ok(Err(refusal.into()));
                }
                for encoded in batches {
                    let tally = out.batch.extend_encoded(encoded)?;
                    let size = Size { bytes: encoded.len() as u64, keys: tally.count as u64 };
                    self.written = self.written.plus(size);
                    if tally.changes_locks {
                        out.lock_changes.push((self.record.region.id, bytes.slice_ref(encoded)));
                    }
                }
                Ok(Ok(()))
            }
            LogCommand::CompactLog { upto } => {
                if self.may_truncate(upto, index) {
                    self.state.truncated = upto;
                }
                Ok(Ok(()))
            }
            LogCommand::Split(split) => {
                let outcome = self.split(&split, out);
                Ok(outcome.map_err(ProposalError::from))
            }
            LogCommand::Compare { vanished_ms } => {
                *out.compare = Some(vanished_ms);
                Ok(Ok(()))
            }
            LogCommand::Merge(step) => {
                let outcome = self.merge(&step, out)?;
                Ok(outcome.map_err(ProposalError::from))
            }
            LogCommand::Flashback(epoch, step) => {
                Ok(self.flashback(epoch, step, out).map_err(ProposalError::from))
            }
        }
    }

    fn flashback(
        &mut self,
        epoch: Epoch,
        step: FlashbackStep,
        out: &mut EntryOutput<'_>,
    ) -> Result<(), RegionError> {
        let record = Arc::new(apply_flashback_step(&self.record, epoch, step)?);
        meta::save_region(&record, out.batch);
        self.set_record(record.clone());
        let region = record.region.id;
        let version = self.version;
        out.range_changes.push(RegionEvent::Flashback { region, version });
        out.changes.push(RegionChange::Flashback(record));
        Ok(())
    }

    /// Applies a merge step. The target takes over its neighbour in one batch, which also removes
    /// the neighbour's record.
    fn merge(
        &mut self,
        step: &merge::MergeStep,
        out: &mut EntryOutput<'_>,
    ) -> Result<Result<(), RegionError>, EngineError> {
        let record = match apply_merge_step(&self.record, step) {
            Ok(record) => Arc::new(record),
            Err(refusal) => return Ok(Err(refusal)),
        };
        if let merge::MergeStep::Commit { source, .. } = step {
            // All replicas have confirmed that they have the source. Continuing without it would
            // lose data.
            let here = match meta::load_region(&*out.engine.snapshot(), source.id) {
                Err(meta::MetaError::Engine(error)) => return Err(error),
                loaded => loaded.ok().flatten(),
            };
            if here.is_none_or(|here| here.region.epoch != source.epoch) {
                return Err(EngineError::Malformed(
                    "a committed merge whose source is not on this store",
                ));
            }
            meta::remove_region(source.id, out.batch);
            out.range_changes.push(RegionEvent::Grown { region: record.region.id });
        }
        meta::save_region(&record, out.batch);
        self.set_record(record.clone());
        out.changes.push(RegionChange::Merge(record));
        Ok(Ok(()))
    }

    /// Shrinks the region and creates the new ones in one batch.
    fn split(&mut self, split: &Split, out: &mut EntryOutput<'_>) -> Result<(), RegionError> {
        let pieces: Vec<_> = apply_split(&self.record, split)?.into_iter().map(Arc::new).collect();
        let (first, others) = pieces.split_first().expect("the old region is the first");
        meta::save_region(first, out.batch);
        for piece in others {
            meta::save_initial_region(piece.region.clone(), out.batch);
        }
        self.set_record(first.clone());
        out.range_changes
            .push(RegionEvent::Shrunk { region: first.region.id, version: self.version });
        out.changes.push(RegionChange::Split(pieces));
        Ok(())
    }

    /// Returns true if the entry at `index` may truncate the log up to `upto`: it must be a newer,
    /// applied entry, and have the term found in the log. Otherwise followers would have to agree
    /// with a different entry.
    fn may_truncate(&self, upto: EntryId, index: Index) -> bool {
        let is_another = || self.log.term(upto.index).is_ok_and(|term| term != upto.term);
        upto.index > self.state.truncated.index && upto.index < index && !is_another()
    }

    fn change_members(
        &mut self,
        change: &MembershipChange,
        index: Index,
        store: StoreId,
        out: &mut EntryOutput<'_>,
    ) -> Result<(), RegionError> {
        let changed = membership::apply_membership_change(&self.record, change);
        let outcome = match changed {
            Ok(record) => {
                if record.region.peer_on(store).is_some() {
                    meta::save_region(&record, out.batch);
                }
                self.set_record(Arc::new(record));
                Ok(())
            }
            Err(refusal) => Err(refusal),
        };
        let record = outcome.is_ok().then(|| self.record.clone());
        out.changes.push(RegionChange::Members(MemberChange { index, record }));
        outcome
    }

    fn epoch_not_match(&self) -> RegionError {
        RegionError::EpochNotMatch { current: vec![Region::clone(&self.record.region)] }
    }
}

#[cfg(test)]
mod tests;
