//! Start of a store, in this order: [`check_directory`], [`register_store`], [`verify_log`].
//!
//! Each step can be repeated after a crash at any point, and so also after a failed call.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::{TryStreamExt, stream};
use kiva_api::store::RangeChange;
use kiva_base::{
    ClusterId, Epoch, Feature, KeyRange, Peer, PeerId, PeerRole, RaftTerm, Region, RegionId,
    StoreId,
};
use kiva_engine::{Engine, EngineError, WriteBatch};
use kiva_kv::range_journal::keys_of;
use kiva_raftlog::{Log, LogBatch, OpenedLog};
use kiva_raftstore::lost_peers::LostPeers;
use kiva_raftstore::meta::{
    self, MetaError, RegionRecord, StoreIdent, load_ident, load_regions, save_initial_region,
};
use kiva_raftstore::placement::RegionReport;
use kiva_scheduler::log_loss::LogReport;
use kiva_scheduler::wire::WireError;
use kiva_scheduler::{ApiVersion, Store, replica};

use crate::error::{SchedulerCallResult, SchedulerClientError};
use crate::initial_regions;
use crate::port::{LogVerdict, SchedulerCalls};

/// Reasons why a store cannot start from a directory.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// The metadata is unreadable, or of a later version.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// The directory belongs to another cluster.
    #[error(
        "{path} belongs to cluster {found}, the scheduler's is {wanted}: give the store its own \
         --data-dir, or the --schedulers of its cluster", path = path.display()
    )]
    ClusterMismatch {
        /// Data directory.
        path: PathBuf,
        /// Cluster in the directory.
        found: ClusterId,
        /// Cluster of the scheduler.
        wanted: ClusterId,
    },
    /// The directory belongs to a member of the scheduler, whose id a store may have as well.
    #[error(
        "{path} belongs to a member of the scheduler: give the store its own --data-dir",
        path = path.display()
    )]
    MemberDirectory {
        /// Data directory.
        path: PathBuf,
    },
    /// The directory was written with another API version.
    #[error(
        "{path} was written with API version {found}, the cluster's is {wanted}",
        path = path.display()
    )]
    ApiVersionMismatch {
        /// Data directory.
        path: PathBuf,
        /// API version in the directory.
        found: ApiVersion,
        /// API version of the cluster.
        wanted: ApiVersion,
    },
}

/// Refuses a directory that is not for a store of this cluster. Returns the identity from an
/// earlier start.
pub fn check_directory(
    path: &Path,
    engine: &dyn Engine,
    cluster: ClusterId,
    api: ApiVersion,
) -> Result<Option<StoreIdent>, DirectoryError> {
    let path = path.to_owned();
    let view = engine.snapshot();
    // Refuses the directory of a later version before its records are read.
    meta::load_cluster_version(&*view)?;
    let first = meta::load_region(&*view, replica::REGION)?;
    if first.is_some_and(|record| replica::is_member_region(&record.region)) {
        return Err(DirectoryError::MemberDirectory { path });
    }
    match load_ident(&*view)? {
        Some(ident) if ident.cluster != cluster => {
            Err(DirectoryError::ClusterMismatch { path, found: ident.cluster, wanted: cluster })
        }
        Some(ident) if ident.api != api => {
            Err(DirectoryError::ApiVersionMismatch { path, found: ident.api, wanted: api })
        }
        ident => Ok(ident),
    }
}

/// Registers the store as `describe` returns it: allocates and saves its id, and creates the
/// initial regions of an empty cluster.
pub async fn register_store(
    scheduler: &dyn SchedulerCalls,
    engine: &dyn Engine,
    api: ApiVersion,
    describe: &(dyn Fn(StoreId) -> Store + Sync),
) -> SchedulerCallResult<Store> {
    let store = describe(match load_ident(&*engine.snapshot())? {
        Some(ident) => ident.store,
        None => {
            let store = new_id(scheduler, StoreId::new).await?;
            let ident = StoreIdent { cluster: scheduler.members().cluster(), store, api };
            save(engine, |batch| meta::save_ident(&ident, batch))?;
            store
        }
    });
    if !scheduler.is_bootstrapped().await? {
        scheduler
            .bootstrap(store.clone(), first_region(scheduler, engine, store.id).await?)
            .await?;
    }
    for (record, _) in load_regions(&*engine.snapshot())? {
        if initial_regions::is_unsplit(&record.region) {
            finish_bootstrap(scheduler, engine, &record.region, api).await?;
        }
    }
    scheduler.put_store(store.clone()).await?;
    journal_salvages(scheduler, engine).await?;
    report_single_peers(scheduler, engine, store.id).await?;
    Ok(store)
}

/// Enters the regions that were salvaged while the store was stopped as range deletions, before
/// anybody can find that their records are gone.
async fn journal_salvages(
    scheduler: &dyn SchedulerCalls,
    engine: &dyn Engine,
) -> SchedulerCallResult<()> {
    let view = engine.snapshot();
    // Without a journal, the upgrade that begins it records a gap.
    let has_journal = meta::load_cluster_version(&*view)?.allows(Feature::RangeJournal);
    for id in meta::load_salvaged(&*view)? {
        if has_journal && let Some(RegionRecord { region, .. }) = meta::load_region(&*view, id)? {
            let (commit_ts, begin_ts, end_ts) = Default::default();
            let deletion = RangeChange { range: keys_of(&region), commit_ts, begin_ts, end_ts };
            scheduler.record_range_change(deletion, true).await?;
        }
        save(engine, |batch| meta::save_salvaged(id, false, batch))?;
    }
    Ok(())
}

/// Returns the first report of a log. `is_restart` is false for a directory that had no identity.
pub fn first_log_report(opened: &OpenedLog, is_restart: bool) -> LogReport {
    let saved_id = opened.ident.as_deref().and_then(|bytes| bytes.try_into().ok());
    let log_id = is_restart.then(|| saved_id.map_or(0, u64::from_be_bytes));
    if opened.unreadable.is_empty() {
        return LogReport { position: opened.position.0, is_start: is_restart, log_id };
    }
    // An unreadable part may have had the vote of any peer, so this counts as another, empty log.
    LogReport { position: 0, is_start: is_restart, log_id: log_id.map(|_| u64::MAX) }
}

/// Lets a store start despite unreadable parts of its log, if the scheduler has just excluded all
/// its peers: it has given the log a new id, which is above theirs.
pub fn accept_unreadable(opened: &mut OpenedLog, verdict: &LogVerdict) {
    if verdict.log_id != 0 && verdict.lost_peers == LostPeers::below(verdict.log_id) {
        for lost in opened.unreadable.drain(..) {
            tracing::error!(lost.segment, lost.start, "a part of the Raft log cannot be read");
        }
    }
}

/// Asks the scheduler whether this is the log that the store has used last, and saves the id that
/// another log gets: see [`kiva_scheduler::log_loss`].
pub async fn verify_log(
    scheduler: &dyn SchedulerCalls,
    store: StoreId,
    log: &Log,
    report: LogReport,
) -> SchedulerCallResult<LogVerdict> {
    let verdict = scheduler.report_log(store, report).await?;
    if Some(verdict.log_id) != report.log_id && verdict.log_id != 0 {
        let mut batch = LogBatch::new();
        batch.save_ident(&verdict.log_id.to_be_bytes());
        log.sync(&log.write(&batch)?)?;
    }
    Ok(verdict)
}

/// Loads or creates the region of all keys. It must be on disk before the scheduler knows it: in
/// the other order a crash would leave a cluster whose only region is on no store.
async fn first_region(
    scheduler: &dyn SchedulerCalls,
    engine: &dyn Engine,
    store: StoreId,
) -> SchedulerCallResult<Region> {
    if let Some((record, _)) = load_regions(&*engine.snapshot())?.pop() {
        return Ok(record.region);
    }
    let id = new_id(scheduler, RegionId::new).await?;
    let peer = Peer { id: new_id(scheduler, PeerId::new).await?, store, role: PeerRole::Voter };
    let region = Region { id, range: KeyRange::ALL, epoch: Epoch::FIRST, peers: vec![peer] };
    save(engine, |batch| save_initial_region(region.clone(), batch))?;
    Ok(region)
}

/// Splits the first region, or removes it if another store has bootstrapped the cluster.
async fn finish_bootstrap(
    scheduler: &dyn SchedulerCalls,
    engine: &dyn Engine,
    region: &Region,
    api: ApiVersion,
) -> SchedulerCallResult<()> {
    if scheduler.region(region.id).await?.is_none() {
        return Ok(save(engine, |batch| meta::remove_region(region.id, batch))?);
    }
    let boundaries = api.required_split_keys();
    let mut ids = Vec::new();
    for _ in &boundaries {
        ids.push((new_id(scheduler, RegionId::new).await?, new_id(scheduler, PeerId::new).await?));
    }
    // One batch: after a crash either all of the new regions exist or none.
    let regions = initial_regions::split(region, &boundaries, ids);
    save(engine, |batch| {
        for region in regions {
            save_initial_region(region, batch);
        }
    })?;
    Ok(())
}

/// Sends a first heartbeat for each region whose only peer is here, so that clients can find the
/// regions of a store that reports itself ready. The leader of a larger region is not elected yet.
async fn report_single_peers(
    scheduler: &dyn SchedulerCalls,
    engine: &dyn Engine,
    store: StoreId,
) -> SchedulerCallResult<()> {
    let reports = load_regions(&*engine.snapshot())?.into_iter().filter_map(move |(record, _)| {
        Some(RegionReport {
            leader: record.region.peer_on(store).filter(|_| record.region.peers.len() == 1)?,
            record: Arc::new(record),
            // After a restart the scheduler may know a later term; it knows the region then.
            term: RaftTerm(1),
            down: Vec::new(),
            pending: Vec::new(),
            approximate_size: Default::default(),
            load: Default::default(),
        })
    });
    let mut commands = scheduler.open_stream(Box::pin(stream::iter(reports))).await?;
    while commands.try_next().await?.is_some() {}
    Ok(())
}

async fn new_id<T>(
    scheduler: &dyn SchedulerCalls,
    kind: fn(u64) -> Option<T>,
) -> SchedulerCallResult<T> {
    let source = WireError { field: "id", reason: "is 0, which is not a valid id" };
    kind(scheduler.alloc_id().await?)
        .ok_or(SchedulerClientError::Malformed { call: "AllocID", source })
}

fn save(engine: &dyn Engine, fill: impl FnOnce(&mut WriteBatch)) -> Result<(), EngineError> {
    let mut batch = WriteBatch::new();
    fill(&mut batch);
    engine.write(&batch)?;
    engine.flush()
}
