//! Recovery of the scheduler, on directories of stopped processes.

use std::net::{TcpStream, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::{fs, io};

use kiva_base::{Clock, KeyRange, PeerRole, Region, RegionId, Timestamp};
use kiva_engine::memory::MemoryEngine;
use kiva_engine::tree::TreeEngine;
use kiva_engine::{Cf, Engine, EngineError, Order, WriteBatch};
use kiva_raft::EntryId;
use kiva_raftlog::{Log, LogOpenError, OpenedLog};
use kiva_raftstore::meta::{self, MetaError, RegionRecord, StoreIdent};
use kiva_raftstore::recovery::{
    ForceVoterError, force_single_voter, has_lost_entries, last_entry, replay,
};
use kiva_scheduler::limits::{TIMESTAMP_ADVANCE_MAX, TIMESTAMP_WINDOW};
use kiva_scheduler::recovery::{StoreEvidence, records_for_stores, records_of_last_member};
use kiva_scheduler::replica::REGION;
use kiva_scheduler::state::{self, ClusterMeta, ETCD_FOUNDER};
use kiva_scheduler::{ClusterSettings, Member, SchedulerOpenError};
use kiva_server_rpc::clock::SystemClock;
use kiva_server_rpc::limits::SCHEDULER_TIMEOUT;
use kiva_server_scheduler::limits::MEMBER_SEGMENT_BYTES;
use kiva_server_transport::log_folder::{has_log, open_last_log_folder};
use kiva_server_transport::private_dir::create_engine_folder;
use kiva_server_transport::replicas::{ENGINE_FOLDER, ETCD_FOLDER};

use crate::inspect::{InspectError, open_engine};

/// Error of a recovery of the scheduler.
#[derive(Debug, thiserror::Error)]
pub enum SchedulerRecoveryError {
    /// The directory is missing, in use or damaged.
    #[error(transparent)]
    Directory(#[from] InspectError),
    /// The directory is of another kind.
    #[error("{path} is not the directory of {wanted}", path = path.display())]
    WrongDirectory {
        /// The directory.
        path: PathBuf,
        /// Kind that the command needs.
        wanted: &'static str,
    },
    /// The directory for a new scheduler has data.
    #[error("{path} is not empty: a new scheduler needs a new directory", path = .0.display())]
    NotEmpty(PathBuf),
    /// Another member answers, whose data may be newer.
    #[error(
        "member {name} is running at {address}: stop all members first, unless they still have a \
         majority and need no recovery"
    )]
    Running {
        /// Name of the member.
        name: String,
        /// Address for other members.
        address: String,
    },
    /// A file operation has failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The damaged segments of a log could not be freed, and would keep the member from starting.
    #[error("the log in {} is still damaged: free some disk space, and repeat this", .0.display())]
    StillDamaged(PathBuf),
    /// The engine has failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The metadata is unreadable.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// The log is unreadable.
    #[error(transparent)]
    Log(#[from] LogOpenError),
    /// The scheduler's records are unreadable.
    #[error(transparent)]
    Records(#[from] SchedulerOpenError),
    /// The group could not be changed.
    #[error(transparent)]
    Force(#[from] ForceVoterError),
}

type Result<T> = std::result::Result<T, SchedulerRecoveryError>;

/// Locked directory of a stopped member of the scheduler, or of `kiva etcd`.
pub struct LastMember {
    path: PathBuf,
    engine: TreeEngine,
    /// Cluster and id of the member.
    pub ident: StoreIdent,
    /// Members as far as this one has applied them.
    pub members: Vec<Member>,
    /// State of the scheduler's group, and of etcd's if there is one.
    pub last: (GroupState, Option<GroupState>),
    /// Last moment at which it is known to have been up to date.
    pub complete_ts: Timestamp,
}

/// Part of a group's data that a member has.
#[derive(Clone, Copy)]
pub struct GroupState {
    /// Last entry in the data or readable from the log.
    pub last: EntryId,
    /// True if the log may have had later entries, which a recovery drops.
    pub has_lost_entries: bool,
}

impl LastMember {
    /// Opens the directory. Changes nothing that a start would not change.
    pub fn open(path: &Path) -> Result<Self> {
        let wrong = || SchedulerRecoveryError::WrongDirectory {
            path: path.to_owned(),
            wanted: "a scheduler member that has joined its cluster",
        };
        let engine = open_engine(path)?;
        let view = engine.snapshot();
        meta::load_cluster_version(&*view)?;
        let ident = meta::load_ident(&*view)?.ok_or_else(wrong)?;
        let state = state::load(&*view)?.ok_or_else(wrong)?;
        let members = state.members().present().cloned().collect();
        let opened = read_log(path)?;
        let own = group_state(&engine, &opened, REGION)?.ok_or_else(wrong)?;
        let log = opened.log;
        let folder = path.join(ETCD_FOLDER);
        let etcd = match open_etcd_engine(&folder)? {
            Some(engine) => group_state(&engine, &read_log(&folder)?, kiva_etcd::REGION)?,
            None => None,
        };
        // The leader saves a new window of timestamps every few seconds while they are in use.
        let window_end_ms = state.window_end_ms().max(unapplied_window_end_ms(&engine, &log)?);
        let saved_ms = window_end_ms.saturating_sub(TIMESTAMP_WINDOW.as_millis() as u64);
        let complete_ts = Timestamp::new(saved_ms.max(state.cluster_meta().created_ms), 0);
        Ok(Self { path: path.to_owned(), engine, ident, members, last: (own, etcd), complete_ts })
    }

    /// Fails if one of the other members accepts a connection.
    pub fn check_others_are_down(&self) -> Result<()> {
        for member in self.members.iter().filter(|member| member.id != self.ident.store) {
            let address = member.peer_address.rsplit("://").next().unwrap_or_default();
            let mut sockets = address.to_socket_addrs().into_iter().flatten();
            if sockets.any(|it| TcpStream::connect_timeout(&it, SCHEDULER_TIMEOUT).is_ok()) {
                let name = member.name.escape_debug().to_string();
                return Err(SchedulerRecoveryError::Running { name, address: address.to_owned() });
            }
        }
        Ok(())
    }

    /// Makes this member the only one of both groups. Can be repeated after a crash.
    pub fn recover(self) -> Result<()> {
        let member = self.ident.store;
        let mut batch = WriteBatch::new();
        let (own, etcd) = self.last;
        let etcd_folder = self.path.join(ETCD_FOLDER);
        if let Some((engine, etcd)) = open_etcd_engine(&etcd_folder)?.zip(etcd) {
            let log = salvage_log(&etcd_folder)?;
            force_single_voter(&engine, &log, (kiva_etcd::REGION, member), etcd.last.index)?;
        } else {
            // The member had not received etcd's data yet, so it founds that group again.
            let (family, key) = ETCD_FOUNDER;
            batch.delete(family, key);
            match fs::remove_dir_all(&etcd_folder) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
                _ => {}
            }
        }
        let log = salvage_log(&self.path)?;
        force_single_voter(&self.engine, &log, (REGION, member), own.last.index)?;
        let state = state::load(&*self.engine.snapshot())?.ok_or(SchedulerOpenError::NoCluster)?;
        let users = state::load_known_policy(&*self.engine.snapshot())?;
        batch.append(&records_of_last_member(&state, users, member, SystemClock.wall_ms()));
        self.engine.write(&batch)?;
        self.engine.flush()?;
        drop(log);
        for folder in [self.path, etcd_folder].into_iter().filter(|it| has_log(it)) {
            if !open_log(&folder)?.unreadable.is_empty() {
                return Err(SchedulerRecoveryError::StillDamaged(folder));
            }
        }
        Ok(())
    }
}

/// Facts about a cluster, from the directory of a stopped store.
pub struct SurvivingStore {
    /// Cluster and id of the store.
    pub ident: StoreIdent,
    /// Number of replicas for the new scheduler to keep.
    pub replicas: u32,
    /// True if its log is damaged, and may have had later timestamps and ids.
    pub has_lost_entries: bool,
    evidence: StoreEvidence,
}

impl SurvivingStore {
    /// Reads the directory, including the timestamps of all commits.
    pub fn read(path: &Path) -> Result<Self> {
        let wrong =
            || SchedulerRecoveryError::WrongDirectory { path: path.to_owned(), wanted: "a store" };
        let view = open_engine(path)?.snapshot();
        let version = meta::load_cluster_version(&*view)?;
        let ident = meta::load_ident(&*view)?.ok_or_else(wrong)?;
        if path.join(ETCD_FOLDER).exists() {
            return Err(wrong());
        }
        // After a crash, the latest changes are in the log only.
        let OpenedLog { log, unreadable, .. } = read_log(path)?;
        let unflushed = MemoryEngine::new();
        let mut regions = Vec::new();
        let mut is_damaged = !unreadable.is_empty();
        for (record, state) in meta::load_regions(&*view)? {
            regions.push(replay_readable(&unflushed, &log, &record, state.applied)?.region);
            let entries = log.region(record.region.id);
            is_damaged |= has_lost_entries(&entries, last_entry(&entries, state.applied));
        }
        let voters = |it: &Region| it.peers.iter().filter(|it| it.role == PeerRole::Voter).count();
        // Too high rather than too low, which would remove replicas.
        let replicas = regions.iter().map(voters).max().unwrap_or(0) as u32;
        let replicas = replicas.max(ClusterSettings::default().replicas);
        let peers = regions.iter().flat_map(|region| &region.peers);
        let ids = peers.flat_map(|peer| [peer.id.get(), peer.store.get()]);
        let id_max = ids
            .chain(regions.iter().map(|region| region.id.get()))
            .fold(ident.store.get(), u64::max);

        let now_ms = SystemClock.wall_ms();
        // Raw keys of early versions share this family, and end in any bytes.
        let plausible_ms = now_ms + TIMESTAMP_ADVANCE_MAX.as_secs() * 1_000;
        let safe_point = meta::load_gc_watermark(&*view)?;
        let mut timestamp_max = safe_point;
        for view in [view, unflushed.snapshot()] {
            let mut commits = view.iter(Cf::Write, &KeyRange::ALL, Order::Forward);
            while let Some((key, _)) = commits.next()? {
                let ts = key.last_chunk().map(|suffix| Timestamp(!u64::from_be_bytes(*suffix)));
                let ts = ts.filter(|ts| ts.physical_ms() <= plausible_ms).unwrap_or_default();
                timestamp_max = timestamp_max.max(ts);
            }
        }

        let settings = ClusterSettings { api_version: ident.api, replicas, ..Default::default() };
        let meta = ClusterMeta { cluster: ident.cluster, settings, created_ms: now_ms };
        let evidence = StoreEvidence { meta, version, id_max, timestamp_max, safe_point };
        Ok(Self { ident, replicas, has_lost_entries: is_damaged, evidence })
    }

    /// Returns the timestamp of the store's latest commit, or its GC safe point if that is later.
    pub fn latest_ts(&self) -> Timestamp {
        self.evidence.timestamp_max
    }

    /// Creates the directory of a new scheduler for this store's cluster, in one atomic write.
    pub fn create_scheduler(mut self, path: &Path, tick_ms: u32) -> Result<()> {
        create_engine_folder(path)?;
        let engine = TreeEngine::open(path.join(ENGINE_FOLDER), Default::default())?;
        // An interrupted attempt leaves an engine without records.
        for cf in Cf::ALL {
            if engine.snapshot().iter(cf, &KeyRange::ALL, Order::Forward).next()?.is_some() {
                return Err(SchedulerRecoveryError::NotEmpty(path.to_owned()));
            }
        }
        self.evidence.meta.settings.replicas = self.replicas;
        self.evidence.meta.settings.tick_ms = tick_ms;
        // A member registers its name and its addresses at each start.
        let unset = || "127.0.0.1:0".to_owned();
        let first = Member::founder("recovered".into(), unset(), unset());
        let mut batch = records_for_stores(self.evidence, &first, SystemClock.wall_ms());
        meta::save_ident(&StoreIdent { store: first.id, ..self.ident }, &mut batch);
        engine.write(&batch)?;
        Ok(engine.flush()?)
    }
}

fn open_log(path: &Path) -> Result<OpenedLog> {
    let disk = open_last_log_folder(path)?;
    Ok(Log::open(disk, kiva_raftlog::Options { segment_size: MEMBER_SEGMENT_BYTES })?)
}

/// Opens a log for a plan, which gives nothing up.
fn read_log(path: &Path) -> Result<OpenedLog> {
    match open_log(path) {
        Err(error @ SchedulerRecoveryError::Log(LogOpenError::HiddenRecords { .. })) => {
            Log::open_read_only(open_last_log_folder(path)?)?.ok_or(error)
        }
        opened => opened,
    }
}

/// Opens a log without the records that read errors hide.
fn salvage_log(path: &Path) -> Result<Log> {
    Log::give_up_hidden_records(&*open_last_log_folder(path)?)?;
    Ok(open_log(path)?.log)
}

fn open_etcd_engine(folder: &Path) -> Result<Option<TreeEngine>> {
    match open_engine(folder) {
        Ok(engine) => Ok(Some(engine)),
        Err(InspectError::NoStore { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn group_state(
    engine: &TreeEngine,
    opened: &OpenedLog,
    id: RegionId,
) -> Result<Option<GroupState>> {
    let state = meta::load_apply_state(&*engine.snapshot(), id)?;
    Ok(state.map(|state| {
        let entries = opened.log.region(id);
        let last = last_entry(&entries, state.applied);
        let has_lost_entries = has_lost_entries(&entries, last)
            || !opened.unreadable.is_empty()
            // All segments are gone.
            || !opened.regions.contains_key(&id);
        GroupState { last, has_lost_entries }
    }))
}

fn replay_readable(
    engine: &MemoryEngine,
    log: &Log,
    record: &RegionRecord,
    applied: EntryId,
) -> Result<RegionRecord> {
    let entries = log.region(record.region.id);
    Ok(replay(engine, &entries, record, [applied.index, last_entry(&entries, applied).index])?)
}

/// Returns the last end of the timestamp window that a member has in its log only, or 0.
fn unapplied_window_end_ms(engine: &TreeEngine, log: &Log) -> Result<u64> {
    let unapplied = MemoryEngine::new();
    for (record, state) in meta::load_regions(&*engine.snapshot())? {
        replay_readable(&unapplied, log, &record, state.applied)?;
    }
    Ok(state::load_window_end_ms(&*unapplied.snapshot())?)
}
