//! Salvage of a stopped store with damaged or missing files.
//!
//! A region with other replicas gives up nothing: its ranges stay marked as lost, and the store
//! asks the others for them after the start. Only a region without another copy becomes readable as
//! it is. What all replicas have lost is given up [while they run](RegionDamage).

mod grpc;
mod log;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use kiva_base::{KeyRange, PeerRole, Region, StoreId};
use kiva_engine::tree::{Options, TreeEngine};
use kiva_engine::{Cf, Engine, WriteBatch};
use kiva_kv::{ApiVersion, GcCompactionFilter, MissingValues};
use kiva_raftstore::meta;
use kiva_raftstore::snapshot::subtract;
use kiva_server_transport::replicas::{ENGINE_FOLDER, ETCD_FOLDER, LOG_FOLDER};

pub use self::grpc::RegionDamage;
pub use self::log::LostEntry;
use self::log::SalvagedLog;
use crate::inspect::{InspectError, existing_folder, open_error};
use crate::limits::INSPECT_CACHE_BYTES;

/// Engine and log of a stopped store, which are locked meanwhile.
pub struct Salvage {
    engine: TreeEngine,
    /// `None` if it is gone.
    log: Option<SalvagedLog>,
    store: Option<StoreId>,
    has_txns: bool,
    regions: Vec<Region>,
}

/// Stored keys of a region that cannot be read.
#[derive(Debug)]
pub struct LostKeys {
    /// The region.
    pub region: Region,
    /// Family of the keys.
    pub cf: Cf,
    /// The keys.
    pub range: KeyRange,
    /// The damaged file.
    pub path: PathBuf,
    /// True if another store may have the keys.
    pub is_replicated: bool,
}

impl Salvage {
    /// Opens the directory of a store. Fails if the store's own records are damaged.
    pub fn open(data_dir: &Path) -> Result<Self, InspectError> {
        let path = existing_folder(data_dir, ENGINE_FOLDER)?;
        // Without some of its records, a member would repeat ids, timestamps or revisions.
        if data_dir.join(ETCD_FOLDER).exists() {
            return Err(InspectError::Member { path: data_dir.to_owned() });
        }
        let open = |compaction_filter| {
            let cache_bytes = INSPECT_CACHE_BYTES;
            let options = Options { cache_bytes, compaction_filter, ..Default::default() };
            TreeEngine::open_for_salvage(&path, options).map_err(open_error)
        };
        let ident = meta::load_ident(&*open(None)?.snapshot())?;
        // It removes nothing, but tells new tables which part of a value the store needs at hand.
        let engine = open(ident.map(|it| Arc::new(GcCompactionFilter::new(it.api)) as _))?;
        let regions = meta::load_regions(&*engine.snapshot())?;
        let regions = regions.into_iter().map(|(record, _)| record.region).collect();
        let has_txns = ident.is_some_and(|it| it.api != ApiVersion::V1Ttl);
        let log = match existing_folder(data_dir, LOG_FOLDER) {
            Err(InspectError::NoStore { .. }) => None,
            path => SalvagedLog::open(path?)?,
        };
        Ok(Self { engine, log, has_txns, store: ident.map(|it| it.store), regions })
    }

    /// Returns about the bytes that [`Self::verify`] reads.
    pub fn size(&self) -> u64 {
        self.engine.stats().levels.iter().map(|level| level.bytes).sum()
    }

    /// Reads all data, and returns the keys that are lost. Changes nothing.
    pub fn verify(&self, on_progress: &mut dyn FnMut(u64)) -> Result<Vec<LostKeys>, InspectError> {
        let mut found = Vec::new();
        for lost in self.engine.verify(on_progress)? {
            if lost.cf == Cf::Local {
                return Err(InspectError::OwnRecordsLost { path: lost.path });
            }
            let regions = self.regions.iter().filter(|it| it.range.overlaps(&lost.range));
            found.extend(regions.map(|region| LostKeys {
                region: region.clone(),
                cf: lost.cf,
                range: lost.range.intersect(&region.range),
                path: lost.path.clone(),
                is_replicated: self.is_replicated(region),
            }));
        }
        Ok(found)
    }

    /// Reads the entries that the store has yet to apply, and returns those that are lost.
    pub fn verify_log(&self) -> Result<Vec<LostEntry>, InspectError> {
        let Some(log) = &self.log else { return Ok(Vec::new()) };
        let regions = meta::load_regions(&*self.engine.snapshot())?;
        let lost = regions.iter().flat_map(|(record, state)| {
            let region = &record.region;
            log.verify(region, state.applied.index, self.is_replicated(region))
        });
        Ok(lost.collect())
    }

    /// Returns true if the log has lost records whose contents are unknown. No salvage mends that:
    /// the store starts with its replicas excluded.
    pub fn has_lost_votes(&self) -> bool {
        self.log.as_ref().is_none_or(SalvagedLog::has_lost_votes)
    }

    /// Returns true if read errors in the log keep the store from starting. [`Self::apply`] gives
    /// up the records that they may hide.
    pub fn has_hidden_records(&self) -> bool {
        self.log.as_ref().is_some_and(SalvagedLog::has_hidden_records)
    }

    /// Returns the number of damaged files that [`Self::verify`] has found. Some may cost no key.
    pub fn damaged_files(&self) -> u64 {
        self.engine.stats().damaged_files
    }

    /// Returns true if the store can remember to have a replica rebuilt.
    pub fn can_rebuild(&self) -> bool {
        self.engine.records_lost_ranges()
    }

    /// Gives up the lost keys and entries of the regions without another replica. Returns the
    /// number of transactional values that are deleted.
    pub fn apply(&self, lost: &[LostKeys], entries: &[LostEntry]) -> Result<u64, InspectError> {
        let replicated = self.regions.iter().filter(|region| self.is_replicated(region));
        let replicated = Vec::from_iter(replicated.map(|region| region.range.clone()));
        let is_given_up =
            |region: &&Region| lost.iter().any(|it| it.region.id == region.id && !it.is_replicated);
        let damaged = || self.regions.iter().filter(is_given_up).filter(|_| self.has_txns);
        // Durable before the loss is. The store tells the range journal at its next start.
        let mut marks = WriteBatch::new();
        let entries = Vec::from_iter(entries.iter().filter(|it| !it.is_replicated));
        for region in damaged().chain(entries.iter().map(|it| &it.region).filter(|_| self.has_txns))
        {
            meta::save_salvaged(region.id, true, &mut marks);
        }
        self.engine.write(&marks)?;
        self.engine.flush()?;
        if let Some(log) = &self.log {
            log.give_up_hidden_records()?;
            log.give_up(&entries)?;
        }
        self.engine.salvage(&subtract(&KeyRange::ALL, &replicated))?;
        let mut deleted = 0;
        for region in damaged() {
            let mut missing = MissingValues::new(&region.range);
            while let Some(batch) =
                missing.next_batch(&*self.engine.snapshot()).map_err(kiva_kv::Failure::from)?
            {
                self.engine.write(&batch)?;
                deleted += batch.len() as u64;
            }
        }
        self.engine.flush()?;
        Ok(deleted)
    }

    /// Returns true if a region has a replica elsewhere. A learner may still wait for its snapshot,
    /// so it counts only if the store can ask it.
    fn is_replicated(&self, region: &Region) -> bool {
        let mut others = region.peers.iter().filter(|it| Some(it.store) != self.store);
        others.any(|it| it.role == PeerRole::Voter || self.can_rebuild())
    }
}
