//! Background tasks: work that would block a store loop, such as installing snapshots, deleting the
//! data of destroyed peers, scanning regions, and flushing before a message to another loop.
//!
//! These tasks wait for the disk, so each [`TaskQueue`] has its own thread. While a snapshot is
//! being installed, its peer applies nothing and writes nothing to the log, and a peer whose data
//! is being deleted is inactive. So no other thread touches the data that a task changes, but
//! for garbage collection ([`crate::gc_watermark`]).

use std::sync::Arc;

use kiva_base::{KeyRange, RegionId};
use kiva_engine::{Engine, EngineError, Size, WriteBatch};
use kiva_raft::EntryId;

use crate::digest::{DigestFilter, compute_digest};
use crate::flaw::{StoreFlaw, StoreFlaws};
use crate::ingest::ingest;
use crate::message::{ApplyResult, BackgroundTask, EntryView, StoreMsg};
use crate::meta::{self, ApplyState, MergeState, MetaError, RegionRecord};
use crate::observer::RegionScan;
use crate::repair;
use crate::snapshot::{self, ReceivedSnapshot, SnapshotTotals, WriteMethod};
use crate::split::check::find_split_keys;
use crate::transport::{Content, Envelope};

impl BackgroundTask {
    /// Runs the task. An error is final: the outcome is unknown, and the store stops.
    ///
    /// An installed snapshot is durable on return, because the log is about to drop all earlier
    /// entries. A deletion need not be: the tombstone causes it to be repeated.
    pub fn run(self, engine: &dyn Engine) -> Result<ApplyResult, EngineError> {
        self.run_throttled(engine, &mut |_| true)
    }

    /// Like [`Self::run`], for throttled tasks: `should_continue` gets the number of bytes read,
    /// may block, and stops the task by returning false.
    pub fn run_throttled(
        self,
        engine: &dyn Engine,
        should_continue: &mut dyn FnMut(usize) -> bool,
    ) -> Result<ApplyResult, EngineError> {
        match self {
            Self::ComputeDigest { region, entry_view, expiry_filter } => {
                let filter = expiry_filter(entry_view.vanished_ms);
                Ok(digest(region, &entry_view, filter, should_continue))
            }
            Self::ReadRegion(region) => {
                let read = compute_digest(&*engine.snapshot(), region, None, should_continue);
                Ok(ApplyResult::RegionRead { region, is_intact: matches!(read, Ok(Some(_))) })
            }
            Self::InstallSnapshot { record, last, file, gc_watermark, flaws } => {
                if !flaws.has(StoreFlaw::SnapshotWithoutGcWatermark) {
                    gc_watermark.raise(file.meta().gc_watermark, engine)?;
                }
                let _paused = gc_watermark.pause_gc();
                install_snapshot(engine, record, last, &file, flaws)
            }
            Self::Ingest { region, entry, state } => {
                let written = ingest(engine, region, &entry, state)?;
                Ok(ApplyResult::Ingested { region, state, written })
            }
            Self::FlushSplit(new_peers) => {
                engine.flush()?;
                Ok(ApplyResult::SplitFlushed(new_peers))
            }
            Self::DestroyPeer { region, keeps_data } => {
                let mut batch = WriteBatch::new();
                meta::remove_region(region, &mut batch);
                // The current range: since the removal a split may have been applied, or a snapshot
                // installed.
                let range = stored_range(engine, region)?.filter(|_| !keeps_data);
                let _ = snapshot::clear(engine, range.as_slice(), batch)?;
                Ok(ApplyResult::PeerDestroyed { region })
            }
            Self::Rebuild { rebuild, log, waiter } => {
                let source = rebuild.source.map(|(region, _)| region);
                let created = rebuild.run(engine, &log).map_err(engine_error)?;
                let done = StoreMsg::Rebuilt { source, created, waiter };
                Ok(ApplyResult::Notify(log.id(), Box::new(done)))
            }
            Self::CheckSplit { region, version, range, bounds, boundary } => {
                let measured = match find_split_keys(&*engine.snapshot(), &range, &bounds, boundary)
                {
                    Err(error) if error.is_unreadable() => None,
                    measured => Some(measured?),
                };
                Ok(ApplyResult::SplitChecked { region, version, measured })
            }
            Self::Notify { region, message, flush_first } => {
                if flush_first {
                    engine.flush()?;
                }
                Ok(ApplyResult::Notify(region, message))
            }
            Self::ReadPatch(request, reply) => {
                let answer =
                    repair::source::answer(engine, reply.region, reply.epoch.version, &request);
                Ok(send_answer(answer, *reply))
            }
            Self::ReadEntries(log, wanted, reply) => {
                Ok(send_answer(repair::entries::answer(&log, &wanted), *reply))
            }
            Self::RepairEntries(log, entries) => {
                repair::entries::receive(&log, &entries);
                Ok(ApplyResult::NoResult)
            }
            Self::RaiseGcWatermark(it, to) => it.raise(to, engine).map(|()| ApplyResult::NoResult),
            Self::ClearUnownedDamage => {
                repair::receiver::clear_unowned(engine).map(|()| ApplyResult::NoResult)
            }
            Self::FetchLog(fetch) => {
                fetch.run();
                Ok(ApplyResult::NoResult)
            }
            Self::Scan(RegionScan(scan)) => {
                scan(engine)?;
                Ok(ApplyResult::NoResult)
            }
        }
    }
}

fn digest(
    region: RegionId,
    entry_view: &EntryView,
    mut filter: Option<Box<dyn DigestFilter>>,
    should_continue: &mut dyn FnMut(usize) -> bool,
) -> ApplyResult {
    let filter = filter.as_mut().map(|filter| &mut **filter as &mut dyn DigestFilter);
    let found = compute_digest(&*entry_view.view, region, filter, should_continue);
    match found {
        Ok(Some(found)) => {
            let sum = found.sum();
            let size = found.size();
            let range = found.record.region.range;
            ApplyResult::DigestComputed { region, index: entry_view.index, range, sum, size }
        }
        // The region is gone, or the store is shutting down.
        Ok(None) => ApplyResult::NoResult,
        Err(error) => {
            // The store can still serve its other regions.
            let region_id = region.get();
            tracing::error!(region_id, %error, "failed to read a replica");
            ApplyResult::NoResult
        }
    }
}

fn send_answer(answer: Option<repair::RepairMsg>, mut reply: Envelope) -> ApplyResult {
    let Some(answer) = answer else { return ApplyResult::NoResult };
    reply.content = Content::Repair(Box::new(answer));
    ApplyResult::Notify(reply.region, Box::new(StoreMsg::Send(vec![reply])))
}

/// Replaces the data of a region by a snapshot, durably.
fn install_snapshot(
    engine: &dyn Engine,
    record: Arc<RegionRecord>,
    last: EntryId,
    file: &ReceivedSnapshot,
    flaws: StoreFlaws,
) -> Result<ApplyResult, EngineError> {
    let state = ApplyState { applied: last, truncated: last };
    let mut local = WriteBatch::new();
    if let Some(MergeState::From { source, .. }) = &record.merge {
        // The snapshot includes the source's keys. The source may still be on this store, which was
        // away during the merge.
        meta::remove_region(source.id, &mut local);
    }
    meta::save_apply_state(record.region.id, state, &mut local);
    meta::save_region(&record, &mut local);
    let replaced = replaced_range(engine, record.region.id, flaws)?;
    let written = snapshot::install(engine, file, replaced.as_slice(), local)?;
    if written == WriteMethod::Batch && !flaws.has(StoreFlaw::SnapshotNotFlushed) {
        engine.flush()?;
    }
    let SnapshotTotals { bytes, pairs: keys, .. } = file.totals();
    Ok(ApplyResult::SnapshotInstalled { record, state, size: Size { bytes, keys } })
}

/// Returns the range whose data a snapshot replaces: the current one, because a split may have been
/// applied since the snapshot arrived.
fn replaced_range(
    engine: &dyn Engine,
    region: RegionId,
    flaws: StoreFlaws,
) -> Result<Option<KeyRange>, EngineError> {
    let range = stored_range(engine, region)?;
    Ok(range.filter(|_| !flaws.has(StoreFlaw::SnapshotKeepsOldRange)))
}

/// Returns the range in the stored record of a region.
fn stored_range(engine: &dyn Engine, region: RegionId) -> Result<Option<KeyRange>, EngineError> {
    let record = meta::load_region(&*engine.snapshot(), region).map_err(engine_error)?;
    Ok(record.map(|record| record.region.range))
}

fn engine_error(error: MetaError) -> EngineError {
    match error {
        MetaError::Engine(error) => error,
        _ => EngineError::Malformed("a region record"),
    }
}
