//! Opens a store: creates its replicas from the data on disk.
//!
//! Removals interrupted by a crash are completed first: the data of peers with a tombstone is
//! deleted. Then a peer is created for every region with data. A region that exists only in the log
//! never had data. Its vote stays in the log, and its peer is created by the first message from its
//! group. A replica whose log has lost votes is excluded: it keeps its data, and takes no part.

use std::collections::BTreeSet;
use std::sync::Arc;

use kiva_base::{Clock, StoreId};
use kiva_engine::{Engine, EngineError, WriteBatch};
use kiva_raftlog::{Damage, Log, OpenedLog};

use crate::apply::ApplyLoop;
use crate::flaw::StoreFlaw;
use crate::gc_watermark::GcWatermark;
use crate::lost_peers::LostPeers;
use crate::mailbox::{Inbox, Mailbox, loop_of};
use crate::meta::{self, MetaError, RegionRecord};
use crate::observer::RegionObserver;
use crate::options::Options;
use crate::proposal_quota::ProposalQuota;
use crate::registry::RegionRegistry;
use crate::router::Router;
use crate::snapshot;
use crate::store::{OpenPeerError, StoreLoop};

/// Error of opening the replicas of a store.
#[derive(Debug, thiserror::Error)]
pub enum OpenStoreError {
    /// The engine failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The metadata in the engine is unreadable.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// The log of a region does not match its data.
    #[error(transparent)]
    Peer(#[from] OpenPeerError),
    /// Parts of the log are unreadable, and votes of unknown peers may be lost.
    #[error(
        "{count} ranges of the log are unreadable, the first in segment {segment}: votes of any \
         peer may be lost; keep this directory and replace the node by an empty one, or for the \
         last member see `kiva ctl recover member`"
    )]
    UnreadableLog {
        /// Number of unreadable ranges.
        count: usize,
        /// Segment of the first one.
        segment: u32,
    },
}

/// Store loop with its apply loop and its mailbox. The driver adds the ports.
pub struct LoopPair {
    /// Store loop.
    pub store: StoreLoop,
    /// Apply loop for the regions of the store loop.
    pub apply: ApplyLoop,
    /// Mailbox of the store loop.
    pub mailbox: Mailbox,
}

/// Replicas of an opened store, not running yet.
pub struct OpenedStore {
    /// Router for executing commands.
    pub router: Router,
    /// Inbox for messages from other stores.
    pub inbox: Inbox,
    /// Loops in the order of their numbers.
    pub loops: Vec<LoopPair>,
    /// Raft log shared by all loops.
    pub log: Log,
}

impl OpenedStore {
    /// Registers the observer of region events.
    pub fn set_observer(&mut self, observer: &Arc<dyn RegionObserver>) {
        for pair in &mut self.loops {
            pair.store.set_observer(observer.clone());
            pair.apply.set_observer(observer.clone());
        }
    }
}

/// Opens the replicas of store `id`, on `loop_count` loops. The `lost_peers` are excluded: the
/// scheduler has noticed that this store lost part of its log.
pub fn open(
    id: StoreId,
    options: &Options,
    engine: &Arc<dyn Engine>,
    opened: OpenedLog,
    clock: Arc<dyn Clock>,
    loop_count: usize,
    lost_peers: &LostPeers,
) -> Result<OpenedStore, OpenStoreError> {
    let OpenedLog { log, tombstones, damage, unreadable, .. } = opened;
    if let Some(first) = unreadable.first() {
        return Err(OpenStoreError::UnreadableLog {
            count: unreadable.len(),
            segment: first.segment,
        });
    }
    let has_lost_state =
        |region| damage.get(&region).is_some_and(|damage: &Damage| damage.is_state_lost);
    let now = clock.now();
    let regions = RegionRegistry::with_gc_watermark(GcWatermark::new(meta::load_gc_watermark(
        &*engine.snapshot(),
    )?));
    regions.roll_calls.seed(options.seed ^ now.elapsed().as_nanos() as u64);
    let mailboxes: Arc<[Mailbox]> = (0..loop_count.max(1)).map(|_| Mailbox::new()).collect();
    let mut loops: Vec<_> = mailboxes
        .iter()
        .zip(0..)
        .map(|(mailbox, number)| LoopPair {
            store: StoreLoop::new(
                id,
                options.clone(),
                engine.clone(),
                log.clone(),
                regions.clone(),
                now,
            ),
            apply: ApplyLoop::new(id, number, engine.clone(), log.clone(), options),
            mailbox: mailbox.clone(),
        })
        .collect();
    for (number, pair) in loops.iter_mut().enumerate() {
        pair.store.share_store(number, mailboxes.len());
        pair.store.set_lost_peers(lost_peers.clone());
    }
    for (region, tombstone) in &tombstones {
        loops[loop_of(*region, loop_count)].store.add_tombstones([(*region, *tombstone)]);
    }
    let view = engine.snapshot();
    let records = meta::load_regions(&*view)?;
    let mut batch = WriteBatch::new();
    meta::clear_state_ring(&*view, &records, &mut batch)?;
    if !batch.is_empty() {
        engine.write(&batch)?;
    }
    drop(view);
    // A merge target needs the data of its source.
    let without_source: BTreeSet<_> = records
        .iter()
        .filter(|(record, _)| has_lost_state(record.region.id))
        .filter_map(|(record, _)| Some(record.merge_target()?.id))
        .collect();
    let mut excluded = 0_usize;
    for (record, state) in records {
        let region = record.region.id;
        let peer = record.region.peer_on(id);
        let is_dead = tombstones
            .get(&region)
            .is_some_and(|tombstone| peer.is_none_or(|peer| tombstone.covers(peer.id)));
        let deletes_lost = options.flaws.has(StoreFlaw::ExcludedReplicaDeleted);
        if is_dead || peer.is_none_or(|peer| deletes_lost && lost_peers.contains(peer.id)) {
            finish_removal(&**engine, &record)?;
            continue;
        }
        let store_loop = &mut loops[loop_of(region, loop_count)].store;
        match peer {
            Some(peer)
                if lost_peers.contains(peer.id)
                    || has_lost_state(region)
                    || without_source.contains(&region) =>
            {
                excluded += 1;
                store_loop.exclude_peer(Arc::new(record), peer)?;
            }
            _ => store_loop.open_peer(Arc::new(record), state, now)?,
        }
    }
    if excluded > 0 {
        tracing::error!(
            replicas = excluded,
            "the Raft log has lost votes and entries: the directory is an older copy, or the disk \
             has lost data. The affected replicas do not vote or serve, and keep their data until \
             their regions have replaced them. If regions stay unavailable, start again with the \
             latest directory; if that is gone, see `kiva ctl recover`"
        );
    }
    for pair in &mut loops {
        pair.store.wake_gradually();
    }
    let router = {
        let engine = engine.clone();
        let log = log.clone();
        let loops = mailboxes.clone();
        Router::new(
            id,
            engine,
            log,
            regions,
            loops,
            clock,
            ProposalQuota::new(options.proposal_bytes_max),
        )
    };
    Ok(OpenedStore { router, inbox: Inbox::new(mailboxes), loops, log })
}

fn finish_removal(engine: &dyn Engine, record: &RegionRecord) -> Result<(), EngineError> {
    let region = &record.region;
    tracing::info!(region_id = region.id.get(), "completing the removal of a replica");
    let mut batch = WriteBatch::new();
    meta::remove_region(region.id, &mut batch);
    snapshot::clear(engine, std::slice::from_ref(&region.range), batch).map(|_| ())
}
