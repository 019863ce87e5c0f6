//! Read access to the directory of a stopped store, for diagnosis.
//!
//! Log and data are opened separately: if a store does not start, one of them is usually intact.
//! Both are locked meanwhile, as by a running store, so their contents cannot change and a running
//! store cannot be inspected by mistake.
//!
//! [`log`] changes nothing. [`Data::open`] opens the engine like a start does, which may clean up
//! the files of an interrupted operation; readable data is never removed. Without the right to
//! write, it opens a [`mirror`] in a temporary directory.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use bytes::Bytes;
use kiva_base::KeyRange;
use kiva_engine::tree::{Options, TreeEngine, mirror};
use kiva_engine::{Engine, EngineError, EngineSnapshot, Order};
use kiva_raftlog::LogOpenError;
use kiva_raftlog::disk::FileDisk;
use kiva_raftstore::meta::{self, MetaError};
use kiva_server_transport::replicas::{ENGINE_FOLDER, LOG_FOLDER};
use tempfile::TempDir;

use crate::limits::INSPECT_CACHE_BYTES;

pub use kiva_engine::Cf;
pub use kiva_raft::{EntryId, HardState};
pub use kiva_raftlog::{
    Damage, InspectedItem, InspectedRecord, InspectedRun, Inspection, Position, Tombstone,
    UnreadableRange,
};
pub use kiva_raftstore::meta::{ApplyState, RegionRecord, StoreIdent};

/// Reasons why a directory cannot be inspected.
#[derive(Debug, thiserror::Error)]
pub enum InspectError {
    /// A transactional record cannot be read.
    #[error(transparent)]
    Record(#[from] kiva_kv::Failure),
    /// The directory belongs to no store.
    #[error("{path} is not the directory of a store: {folder:?} is missing or empty",
        path = path.display())]
    NoStore {
        /// Inspected directory.
        path: PathBuf,
        /// Missing or empty folder.
        folder: &'static str,
    },
    /// The directory belongs to a member of the scheduler, or of `kiva etcd`.
    #[error("{path} is the directory of a member, not of a store", path = path.display())]
    Member {
        /// Inspected directory.
        path: PathBuf,
    },
    /// A running store has locked the directory.
    #[error("{path} is in use: a store runs on it", path = path.display())]
    InUse {
        /// Locked folder.
        path: PathBuf,
    },
    /// Read error of the operating system.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// Unreadable log.
    #[error("{path}: {source}", path = path.display())]
    Log {
        /// Folder of the log.
        path: PathBuf,
        /// Cause of the failure.
        source: LogOpenError,
    },
    /// Failure of the engine.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// A damaged file had the store's identity, or the state of its regions.
    #[error("{path} is damaged, and has records of the store itself", path = path.display())]
    OwnRecordsLost {
        /// The file.
        path: PathBuf,
    },
    /// Unreadable metadata of the store.
    #[error(transparent)]
    Meta(#[from] MetaError),
}

/// Path of a folder in a data directory. An empty or missing folder is an error, because opening
/// would create it.
pub(crate) fn existing_folder(
    data_dir: &Path,
    folder: &'static str,
) -> Result<PathBuf, InspectError> {
    let path = data_dir.join(folder);
    match fs::read_dir(&path).map(|mut entries| entries.next().is_some()) {
        Ok(true) => Ok(path),
        Ok(false) => Err(InspectError::NoStore { path: data_dir.to_owned(), folder }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(InspectError::NoStore { path: data_dir.to_owned(), folder })
        }
        Err(error) => {
            Err(io::Error::new(error.kind(), format!("open {}: {error}", path.display())).into())
        }
    }
}

fn is_forbidden(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem)
}

/// Reads the log record by record, in the order of writing.
pub fn log(
    data_dir: &Path,
    visit: &mut dyn FnMut(InspectedRecord),
) -> Result<Inspection, InspectError> {
    let path = existing_folder(data_dir, LOG_FOLDER)?;
    let disk = FileDisk::open(&path).map_err(|error| match error.kind() {
        io::ErrorKind::ResourceBusy => InspectError::InUse { path: path.clone() },
        _ => error.into(),
    })?;
    kiva_raftlog::inspect(&disk.read_only(), visit)
        .map_err(|source| InspectError::Log { path, source })
}

/// Opens and locks the engine of a stopped process, for reading and writing.
pub(crate) fn open_engine(data_dir: &Path) -> Result<TreeEngine, InspectError> {
    let path = existing_folder(data_dir, ENGINE_FOLDER)?;
    let options = Options { cache_bytes: INSPECT_CACHE_BYTES, ..Default::default() };
    TreeEngine::open(path, options).map_err(open_error)
}

pub(crate) fn open_error(error: EngineError) -> InspectError {
    match error {
        EngineError::InUse { path } => InspectError::InUse { path },
        error => error.into(),
    }
}

/// Snapshot of the data of a stopped store.
pub struct Data {
    view: Arc<dyn EngineSnapshot>,
    /// Mirror of a read-only directory, and the lock of that directory.
    _mirror: Option<(TempDir, fs::File)>,
}

/// Size of the data of one column family in a range.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FamilyStats {
    /// Number of keys.
    pub pairs: u64,
    /// Total size of the keys in bytes.
    pub key_bytes: u64,
    /// Total size of the values in bytes.
    pub value_bytes: u64,
}

impl Data {
    /// Opens the data in the directory of a store.
    pub fn open(data_dir: &Path) -> Result<Self, InspectError> {
        let path = existing_folder(data_dir, ENGINE_FOLDER)?;
        let opened = match Self::open_engine(&path) {
            Err(EngineError::Io { source, .. }) if is_forbidden(&source) => {
                let directory = tempfile::Builder::new().prefix("kiva-").tempdir()?;
                mirror(&path, directory.path()).and_then(|lock| {
                    let view = Self::open_engine(directory.path())?;
                    Ok(Self { view, _mirror: Some((directory, lock)) })
                })
            }
            view => view.map(|view| Self { view, _mirror: None }),
        };
        opened.map_err(open_error)
    }

    /// Returns a snapshot, which keeps the directory open and locked.
    fn open_engine(path: &Path) -> Result<Arc<dyn EngineSnapshot>, EngineError> {
        // No data expires without the compaction filter of a running store, and no table is
        // rewritten without free space.
        let options = Options {
            cache_bytes: INSPECT_CACHE_BYTES,
            free_bytes: |_| Some(0),
            ..Default::default()
        };
        Ok(TreeEngine::open(path, options)?.snapshot())
    }

    /// Identity of the store; `None` when it was never registered.
    pub fn ident(&self) -> Result<Option<StoreIdent>, InspectError> {
        Ok(meta::load_ident(&*self.view)?)
    }

    /// Regions with data here, by id.
    pub fn regions(&self) -> Result<Vec<(RegionRecord, ApplyState)>, InspectError> {
        Ok(meta::load_regions(&*self.view)?)
    }

    /// Counts the keys of a column family in `range`, with their sizes.
    pub fn count(&self, cf: Cf, range: &KeyRange) -> Result<FamilyStats, InspectError> {
        let mut stats = FamilyStats::default();
        let mut pairs = self.view.iter(cf, range, Order::Forward);
        while let Some((key, value)) = pairs.next()? {
            stats.pairs += 1;
            stats.key_bytes += key.len() as u64;
            stats.value_bytes += value.len() as u64;
        }
        Ok(stats)
    }

    /// First pairs of a column family in `range`, at most `limit`.
    pub fn pairs(
        &self,
        cf: Cf,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, InspectError> {
        let mut found = Vec::new();
        let mut pairs = self.view.iter(cf, range, Order::Forward);
        while found.len() < limit {
            match pairs.next()? {
                Some(pair) => found.push(pair),
                None => break,
            }
        }
        Ok(found)
    }
}
