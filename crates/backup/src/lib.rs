//! Backup and restore, through the client. The stores copy between their regions and the location
//! if they can reach it; otherwise this process does, with the same code.
//!
//! ```text
//!   full ─────────── incremental ─────────── incremental        backups, one folder each
//!     └─ segment ─ segment ─ segment ─ segment ─ segment ─▶     log, for the moments between
//! ```
//!
//! A *full backup* has the pairs as of one timestamp. An *incremental backup* has the last change
//! of each key since the backup before it, and a *log segment* has every change of its interval.
//! All three are data files and a manifest. The manifest is written last, so an interrupted backup
//! does not exist. Raw keys have no versions: each backup has all of them, and the log
//! compares snapshots on request (`raw_log`).
//!
//! A restore writes the full backup and then the changes. It records
//! its progress in the cluster, and ends with a comparison of checksums.
//!
//! | module | contents |
//! |---|---|
//! | `create`, `log`, `restore`, `verify`, `retention` | the operations |
//! | `job`, `read`, `copy` | access to the cluster: retries, rate limit, scans into files |
//! | `task`, `dispatch`, `worker` | parts of the work, and their way to a store and on it |
//! | `checkpoint`, `registry` | resuming a backup; its record for the status page |
//! | `range_changes`, `journal_gap` | imports and range deletions; times without a record of them |
//! | `metadata` | users, rules and settings |
//! | `catalog` | contents of a location, and the choice of backups for a moment |
//! | `manifest`, `data_file`, `record`, `crypto` | formats |
//! | `storage` | folders and S3 |
//!
//! Long jobs return boxed futures, which are optimised with this crate even if the caller is not.

mod catalog;
mod checkpoint;
mod copy;
mod create;
mod crypto;
mod data_file;
mod dispatch;
mod error;
mod job;
mod journal_gap;
mod json_forms;
pub mod knobs;
pub mod limits;
mod log;
mod manifest;
mod metadata;
mod range_changes;
mod raw_log;
mod read;
mod record;
mod registry;
mod restore;
mod retention;
mod runtime;
mod scope;
mod storage;
mod task;
pub mod time;
mod verify;
mod worker;

pub use catalog::{BackupCatalog, LogSpan};
pub use create::{BackupBase, BackupRequest};
pub use crypto::EncryptionKey;
pub use dispatch::StoreWorkers;
pub use error::BackupError;
pub use job::{BackupJob, BackupProgress, TransferLimits};
pub use log::LogBackup;
pub use manifest::{
    BackupCompression, BackupKind, BackupManifest, BackupSummary, ChangedRange, ChangedRanges,
    DataFile, DataSetFiles, MetadataFiles,
};
pub use restore::{
    ClusterChanges, PrefixRewrite, RestoreReport, RestoreRequest, RestoreState, unfinished_restore,
};
pub use retention::{ExpiredBackups, Retention};
pub use scope::{BackupScope, DataKind, DataSet, ScopeKinds};
pub use storage::BackupLocation;
pub use verify::VerifyReport;
pub use worker::BackupWorker;
