//! Parts of a backup or a restore that a store can execute, and their outcomes. Both travel as
//! JSON.

use std::num::NonZeroU64;

use kiva_base::Timestamp;
use kiva_client::ApiVersion;
use serde::{Deserialize, Serialize};

use crate::copy::CopyPart;
use crate::error::BackupError;
use crate::json_forms::{HexRange, timestamp};
use crate::manifest::{DataFile, api_version_name};
use crate::record::PairSum;
use crate::restore::{PlannedFile, RestoreTarget};
use crate::scope::DataSet;
use crate::storage::SharedLocation;

/// Work for one call to a store. Each may be repeated, and may still run after it was given up.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum BackupTask {
    /// Copies the beginning of a part, until a file is full.
    Copy {
        part: CopyPart,
        /// Contents of the probe file in the part's folder.
        probe: String,
    },
    /// Restores a file.
    Write {
        file: PlannedFile,
        target: RestoreTarget,
        /// Timestamp of its transactional keys. The command allocates it, so that an attempt that
        /// it has given up cannot overwrite the changes of later files.
        #[serde(with = "timestamp")]
        commit_ts: Timestamp,
    },
    /// Reads a range of a target back.
    Sum {
        target: RestoreTarget,
        range: HexRange,
        #[serde(with = "timestamp")]
        ts: Timestamp,
    },
}

impl BackupTask {
    /// Returns the data set that the task reads or writes.
    pub(crate) fn data_set(&self) -> &DataSet {
        match self {
            Self::Copy { part, .. } => &part.set,
            Self::Write { target, .. } | Self::Sum { target, .. } => &target.target,
        }
    }
}

/// Task with all that a store needs for it.
#[derive(Serialize, Deserialize)]
pub(crate) struct TaskOrder {
    pub(crate) task: BackupTask,
    pub(crate) location: SharedLocation,
    #[serde(with = "api_version_name")]
    pub(crate) api_version: ApiVersion,
    pub(crate) bytes_per_s: Option<NonZeroU64>,
}

/// Result of a task. Each kind sets its own fields.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct TaskResult {
    /// Files that a copy has written.
    pub(crate) files: Vec<DataFile>,
    /// True if it has keys left behind them.
    pub(crate) has_more: bool,
    /// Checksum of the pairs that were written or read back.
    pub(crate) sum: PairSum,
    /// Number of keys that were read back.
    pub(crate) keys: u64,
    /// Steps and bytes for the progress.
    pub(crate) progress: (u64, u64),
}

/// Failure of a task, by what the command does about it.
#[derive(Serialize, Deserialize)]
pub(crate) enum TaskError {
    /// The store cannot use the location, or does not understand the task. The command may.
    Unfit(String),
    /// S3 is down or throttles. Commands of 0.4 take this answer for `Unfit`.
    Outage(String),
    Unavailable(String),
    Collected(u64),
    SnapshotLost(String),
    Mismatch(String),
    Refused(String),
}

pub(crate) type TaskOutcome = Result<TaskResult, TaskError>;

impl From<BackupError> for TaskError {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::Storage { is_temporary: true, .. } => Self::Outage(error.to_string()),
            BackupError::InvalidLocation(_)
            | BackupError::Storage { .. }
            | BackupError::Missing { .. }
            | BackupError::Damaged { .. } => Self::Unfit(error.to_string()),
            BackupError::Unavailable(cause) => Self::Unavailable(cause),
            BackupError::Collected(ts) => Self::Collected(ts.0),
            BackupError::SnapshotLost(cause) => Self::SnapshotLost(cause),
            BackupError::Mismatch(data) => Self::Mismatch(data),
            other => Self::Refused(other.to_string()),
        }
    }
}

impl From<TaskError> for BackupError {
    fn from(error: TaskError) -> Self {
        match error {
            TaskError::Unfit(cause) => Self::StoreUnfit(cause),
            TaskError::Outage(reason) => Self::Storage {
                action: "use",
                path: "S3 from a store".into(),
                reason,
                is_temporary: true,
            },
            TaskError::Unavailable(cause) => Self::Unavailable(cause),
            TaskError::Collected(ts) => Self::Collected(Timestamp(ts)),
            TaskError::SnapshotLost(cause) => Self::SnapshotLost(cause),
            TaskError::Mismatch(data) => Self::Mismatch(data),
            TaskError::Refused(cause) => Self::Refused(cause),
        }
    }
}
