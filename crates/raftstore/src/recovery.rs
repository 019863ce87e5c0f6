//! Recovery of regions that have lost their majority for good (unsafe recovery).
//!
//! The old Raft group is not revived. Its best surviving replica becomes a *new region* with a
//! single voter, over the same data, and the scheduler replicates that region like any other:
//!
//! ```text
//!   survivors   store 1  ├─── region 2, version 3 ────┤              has missed a split
//!               store 4                ├─ 7, version 4 ┤
//!   afterwards  store 1  ├── region 90 ┤               ├─ region 94 ─┤  empty: nothing was left
//!               store 4                ├─ region 92 ───┤
//! ```
//!
//! New ids and a higher version make the old group irrelevant, whichever split, merge or
//! membership change it was in. [`plan`] decides from the [`ReplicaState`] of all survivors, and
//! each [`Rebuild`] is one atomic write on one store. Nothing else is recorded: an interrupted
//! recovery is planned again from what the stores have.
//!
//! A survivor may hold acknowledged writes that it does not know to be committed, so a rebuild
//! applies its whole log.

mod plan;
mod replay;

use std::sync::Arc;

use kiva_base::{
    Epoch, KeyRange, Peer, PeerRole, Region, RegionError, RegionId, StoreId, Timestamp,
};
use kiva_engine::{Engine, EngineError, WriteBatch};
use kiva_raft::{EntryId, Index, Term};
use kiva_raftlog::{Log, LogBatch, LogWriteError, RegionLog};

use crate::meta::{self, ApplyState, MetaError, RegionRecord};
use crate::snapshot;
pub use plan::{Plan, PlannedRange, PlannedStep, Unsettled, plan};
pub use replay::{has_lost_entries, last_entry, replay};

/// Amount by which [`force_single_voter`] raises `conf_ver` and term: more than the old group can
/// reach if its other members return.
pub(crate) const FORCED_JUMP: u64 = 1 << 24;

/// Replica with data on a surviving store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaState {
    /// The local peer.
    pub peer: Peer,
    /// The region as applied here.
    pub record: RegionRecord,
    /// Last entry in the data or readable from the log.
    pub last: EntryId,
    /// True if the log had later entries, which a rebuild drops.
    pub has_lost_entries: bool,
    /// True if the store knows of keys of the replica that it cannot read.
    pub has_lost_keys: bool,
    /// False if the store has lost a part of its log, so that the peer must not vote.
    pub can_vote: bool,
    /// True if the peer leads and is awake. Such a leader steps down without a majority.
    pub is_leading: bool,
    /// Timestamp up to which the replica has all transactions; zero if unknown.
    pub safe_ts: Timestamp,
}

/// Replacement of at most one replica by new regions, on one store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rebuild {
    /// Region of the replica, with its epoch in the plan. Its keys outside of `regions` are
    /// deleted. Without it the new region is empty.
    pub source: Option<(RegionId, Epoch)>,
    /// Last entry of the replica in the plan. A rebuild that cannot get so far is refused.
    pub last_index: u64,
    /// New regions, each with a single peer, on this store.
    pub regions: Vec<Region>,
}

/// Error of [`force_single_voter`].
#[derive(Debug, thiserror::Error)]
pub enum ForceVoterError {
    /// The metadata is unreadable.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// The engine failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The log failed.
    #[error(transparent)]
    Log(#[from] LogWriteError),
}

impl Rebuild {
    /// Returns the region whose loop runs the rebuild, or an error if the request is malformed.
    pub(crate) fn check(&self, store: StoreId) -> Result<RegionId, RegionError> {
        let is_local = |region: &Region| match region.peers[..] {
            [peer] => peer.store == store && peer.role == PeerRole::Voter,
            _ => false,
        };
        let follows = |pair: &[Region]| {
            !pair[0].range.end().is_empty() && pair[0].range.end() <= pair[1].range.start()
        };
        let is_valid = self.regions.iter().all(|it| is_local(it) && !it.range.is_empty())
            && self.regions.windows(2).all(follows);
        match (self.source, &self.regions[..]) {
            (Some((source, _)), _) if is_valid => Ok(source),
            (None, [empty]) if is_valid => Ok(empty.id),
            _ => Err(RegionError::Other("malformed regions for a rebuild".into())),
        }
    }

    /// Refuses a rebuild that would lose more than its plan has shown, which may be minutes old.
    pub(crate) fn check_log(&self, engine: &dyn Engine, log: &Log) -> Result<(), RegionError> {
        let Some((region, _)) = self.source.filter(|_| !self.regions.is_empty()) else {
            return Ok(());
        };
        let state = meta::load_apply_state(&*engine.snapshot(), region);
        let state = state.map_err(|error| RegionError::Other(error.to_string()))?;
        if state
            .is_some_and(|it| last_entry(&log.region(region), it.applied).index.0 < self.last_index)
        {
            let reason = format!("the log of region {region} has lost entries since the plan");
            return Err(RegionError::Other(reason));
        }
        Ok(())
    }

    /// Changes the data durably, and returns the new regions. The source's peer must be stopped.
    ///
    /// After a crash the replica is either replaced, or still there with more of its log applied
    /// than it knows. Its group is dead, so only another rebuild applies these entries again.
    pub(crate) fn run(
        self,
        engine: &dyn Engine,
        log: &RegionLog,
    ) -> Result<Vec<Arc<RegionRecord>>, MetaError> {
        let mut records: Vec<_> = self.regions.into_iter().map(RegionRecord::new).collect();
        let mut local = WriteBatch::new();
        let cleared = match self.source {
            Some((source, _)) => {
                let Some((old, state)) = load(engine, source)? else { return Ok(Vec::new()) };
                // A split may have been applied since the request was checked.
                records.retain_mut(|record| {
                    record.region.range = record.region.range.intersect(&old.region.range);
                    !record.region.range.is_empty()
                });
                let last = last_entry(log, state.applied).index.max(Index(self.last_index));
                let replayed = replay(engine, log, &old, [state.applied.index, last])?;
                for record in &mut records {
                    record.flashback = replayed.flashback;
                }
                meta::remove_region(source, &mut local);
                snapshot::subtract(&old.region.range, &ranges_of(&records))
            }
            None => ranges_of(&records),
        };
        for record in &records {
            meta::save_initial_region(record.region.clone(), &mut local);
            meta::save_region(record, &mut local);
        }
        let _ = snapshot::clear(engine, &cleared, local)?;
        engine.flush()?;
        Ok(records.into_iter().map(Arc::new).collect())
    }
}

/// Makes the replica of a stopped process the only voter of its group, with its whole log applied.
/// For groups with a fixed region and fixed peer ids, such as the scheduler's. Fails if the log no
/// longer reaches `planned`. Returns the last entry that the replica had; `None` if it has no data.
pub fn force_single_voter(
    engine: &dyn Engine,
    log: &Log,
    (region, store): (RegionId, StoreId),
    planned: Index,
) -> Result<Option<EntryId>, ForceVoterError> {
    let Some((old, state)) = load(engine, region)? else { return Ok(None) };
    let Some(peer) = old.region.peer_on(store) else { return Ok(None) };
    let entries = log.region(region);
    let last = last_entry(&entries, state.applied);
    replay(engine, &entries, &old, [state.applied.index, last.index.max(planned)])?;

    let epoch = Epoch { conf_ver: old.region.epoch.conf_ver + FORCED_JUMP, ..old.region.epoch };
    let peers = vec![Peer { role: PeerRole::Voter, ..peer }];
    let term = Term(last.term.max(entries.hard_state().term).0 + FORCED_JUMP);
    // Behind the whole log, so that a start after a crash resets the log by itself.
    let start = EntryId::new(term, last.index.max(entries.last().index).next());
    let mut batch = WriteBatch::new();
    meta::save_region(&RegionRecord::new(Region { epoch, peers, ..old.region }), &mut batch);
    meta::save_apply_state(region, ApplyState { applied: start, truncated: start }, &mut batch);
    engine.write(&batch)?;
    engine.flush()?;

    let mut reset = LogBatch::new();
    // Also lifts a tombstone and the mark of a damaged log.
    reset.remove_region(region);
    log.sync(&log.write(&reset)?)?;
    // Frees the segments with unreadable ranges, which would keep the process from starting.
    while log.gc()?.is_some() {}
    Ok(Some(last))
}

fn load(
    engine: &dyn Engine,
    region: RegionId,
) -> Result<Option<(RegionRecord, ApplyState)>, MetaError> {
    let view = engine.snapshot();
    Ok(meta::load_region(&*view, region)?.zip(meta::load_apply_state(&*view, region)?))
}

fn ranges_of(records: &[RegionRecord]) -> Vec<KeyRange> {
    records.iter().map(|record| record.region.range.clone()).collect()
}
