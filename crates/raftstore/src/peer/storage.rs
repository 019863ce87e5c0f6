//! Log storage of a Raft node: the region's part of the shared log, and snapshots of `data`.

use std::sync::{Arc, Mutex};

use kiva_base::{IgnorePoison, RegionId};
use kiva_engine::Engine;
use kiva_raft::{
    Entries, EntryId, Index, InitialState, LogError, LogStore, Membership, NodeId, Snapshot, Term,
};
use kiva_raftlog::RegionLog;

use crate::log_fetch::LogFetchState;
use crate::meta;
use crate::snapshot::size_estimate;

/// State shared by a peer and its [`PeerStorage`], which belongs to the Raft node.
pub(super) struct SharedLogState {
    /// Last truncated entry: no follower will be sent it again.
    pub(super) truncated: EntryId,
    /// An entry that Raft has requested and that the disk has lost.
    pub(super) lost_entry: Option<Index>,
    /// View of the most recent snapshot that Raft has requested, until it is sent.
    pub(super) view: Option<SnapshotView>,
    pub(super) fetch: LogFetchState,
}

/// Data of a snapshot that Raft has requested.
pub(super) struct SnapshotView {
    /// Last entry whose effect the view includes.
    pub(super) last: EntryId,
    pub(super) data: Arc<dyn kiva_engine::EngineSnapshot>,
    /// Approximate size of the region's data.
    pub(super) size: u64,
}

/// The log store of one peer.
pub(super) struct PeerStorage {
    pub(super) region: RegionId,
    pub(super) log: RegionLog,
    pub(super) engine: Arc<dyn Engine>,
    pub(super) membership: Membership,
    pub(super) applied: Index,
    pub(super) log_state: Arc<Mutex<SharedLogState>>,
}

impl PeerStorage {
    fn truncated(&self) -> EntryId {
        self.log_state.lock().ignore_poison().truncated
    }
}

impl LogStore for PeerStorage {
    fn initial_state(&self) -> Result<InitialState, LogError> {
        let mut hard_state = self.log.hard_state();
        let last = self.last();
        if hard_state.term < last.term {
            // A new region begins behind an entry of a term without members, and after a crash a
            // snapshot may be installed whose term is not in the log yet. In both cases this peer
            // has not voted in that term.
            hard_state.term = last.term;
            hard_state.vote = None;
        }
        Ok(InitialState { hard_state, membership: self.membership.clone(), applied: self.applied })
    }

    fn first_index(&self) -> Index {
        self.truncated().index.next()
    }

    fn last(&self) -> EntryId {
        let last = self.log.last();
        let truncated = self.truncated();
        if last.index > truncated.index { last } else { truncated }
    }

    fn term(&self, index: Index) -> Result<Term, LogError> {
        let truncated = self.truncated();
        match index.cmp(&truncated.index) {
            std::cmp::Ordering::Equal => Ok(truncated.term),
            std::cmp::Ordering::Less => Err(LogError::Compacted { first: truncated.index.next() }),
            std::cmp::Ordering::Greater => self.log.term(index),
        }
    }

    fn entries(&self, first: Index, end: Index, bytes_max: usize) -> Result<Entries, LogError> {
        let truncated = self.truncated();
        if first <= truncated.index {
            return Err(LogError::Compacted { first: truncated.index.next() });
        }
        let mut state = self.log_state.lock().ignore_poison();
        let found = state.fetch.read(&self.log, first, end, bytes_max);
        if let Err(LogError::Damaged { index }) = &found {
            state.lost_entry = Some(*index);
        }
        found
    }

    fn snapshot(&self, _to: NodeId, index: Index) -> Result<Snapshot, LogError> {
        take_snapshot(&*self.engine, self.region, index, &self.log_state)
    }
}

/// Describes the current content of `data`. The view is kept for the sender; nothing is built
/// until then.
pub(super) fn take_snapshot(
    engine: &dyn Engine,
    region: RegionId,
    index: Index,
    log_state: &Mutex<SharedLogState>,
) -> Result<Snapshot, LogError> {
    let view = engine.snapshot();
    let loaded = meta::load_region(&*view, region)
        .and_then(|record| Ok(record.zip(meta::load_apply_state(&*view, region)?)));
    let (record, state) = match loaded {
        Ok(Some(loaded)) => loaded,
        Ok(None) => return Err(LogError::Pending),
        Err(error) => {
            let region_id = region.get();
            tracing::error!(region_id, %error, "failed to read the snapshot state");
            return Err(LogError::Pending);
        }
    };
    if state.applied.index < index {
        return Err(LogError::Pending);
    }
    let data = meta::encode_region(&record).into();
    let size = size_estimate(engine, &record.region.range).bytes;
    let mut log_state = log_state.lock().ignore_poison();
    log_state.view = Some(SnapshotView { last: state.applied, data: view, size });
    Ok(Snapshot { last: state.applied, membership: record.membership, data })
}
