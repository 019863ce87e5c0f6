//! Errors of backup and restore.

use kiva_base::Timestamp;
use kiva_client::{
    ApiVersion, CommitError, ConnectError, FeedError, GaveUp, GcBarrierError, Key, RawError,
    RawSnapshotError, RetryCause, SchedulerError, TxnReadError,
};

use crate::time::format_time;

/// Error of an operation on backups. Messages contain no credentials.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// Invalid URL, or missing credentials.
    #[error("{0}")]
    InvalidLocation(String),
    /// Failed access to the folder or to S3.
    #[error("cannot {action} {path}: {reason}")]
    Storage {
        /// Verb for the operation.
        action: &'static str,
        /// File or folder, with its location.
        path: String,
        /// Error of the system or the server.
        reason: String,
        /// True during an outage of S3, or while it throttles.
        is_temporary: bool,
    },
    /// File that a manifest or a listing names, and that does not exist.
    #[error("{file} is missing")]
    Missing {
        /// Path within the location.
        file: String,
    },
    /// File that differs from the one that was written.
    #[error("{file} is damaged: {reason}")]
    Damaged {
        /// Path within the location.
        file: String,
        /// Failed check.
        reason: &'static str,
    },
    /// Manifest of a later version of Kiva.
    #[error("{file} has format {format}, which needs a later version of Kiva")]
    NewerFormat {
        /// Path within the location.
        file: String,
        /// Number of its format.
        format: u64,
    },
    /// Encrypted backup, and no key.
    #[error("{0} is encrypted")]
    KeyRequired(String),
    /// Backup that is encrypted with another key.
    #[error("{0} is encrypted with another key")]
    WrongKey(String),
    /// Plain backup, and a key. It is refused because no key is needed to forge one.
    #[error("{0} is not encrypted, so the key cannot prove that it is genuine")]
    NotEncrypted(String),
    /// Location without a complete backup.
    #[error("there is no complete backup in {0}")]
    NoBackup(String),
    /// Location with several series, which are described, and no choice among them.
    #[error("the location has backups of several clusters or selections of keys: {0}")]
    SeveralSeries(String),
    /// Location that has lost files during a backup or a log backup.
    #[error("{0} has lost files that the backup needs")]
    LocationGone(String),
    /// Removal of the only backup that a log builds on.
    #[error("{0} is the only backup that the log builds on")]
    IsBaseOfLog(String),
    /// Name of no complete backup.
    #[error("there is no complete backup named {0}")]
    UnknownBackup(String),
    /// Second backup of the same millisecond.
    #[error("backup {0} exists already")]
    Exists(String),
    /// Incremental backup without the backup before it.
    #[error("backup {name} builds on {base}, which is missing")]
    MissingBase {
        /// Name of the incremental backup.
        name: String,
        /// Name of its base.
        base: String,
    },
    /// Removal of the base of an incremental backup.
    #[error("the incremental backup {dependent} builds on {name}: remove that first")]
    IsBase {
        /// Name of the base.
        name: String,
        /// Name of the incremental backup.
        dependent: String,
    },
    /// Increment or log for the backup of another cluster.
    #[error("the latest backup, {0}, is of another cluster: create a full backup first")]
    OtherCluster(String),
    /// Increment or log for raw keys.
    #[error(
        "the backup has only raw keys, which have no versions: create full backups, or run the log \
         with --raw-interval"
    )]
    NoVersions,
    /// Moment that the cluster has not reached.
    #[error("{} is in the future", format_time(*.0))]
    Future(Timestamp),
    /// Moment before the oldest backup, or before the base of an increment.
    #[error("{} is not after backup {backup}", format_time(*at))]
    TooEarly {
        /// Requested moment.
        at: Timestamp,
        /// Name of the backup.
        backup: String,
    },
    /// Moment after the end of the log, or after a gap in it.
    #[error(
        "{} cannot be restored: backups and log reach only to {}",
        format_time(*at), format_time(*reached)
    )]
    NotCovered {
        /// Requested moment.
        at: Timestamp,
        /// Last moment before it that can be restored.
        reached: Timestamp,
    },
    /// Versions below the GC safe point.
    #[error("versions as of {} may be garbage-collected", format_time(*.0))]
    Collected(Timestamp),
    /// Changes since a moment after which the range journal is not complete.
    #[error(
        "the cluster cannot tell which keys have changed since {}: it was recovered or upgraded \
         after that",
        format_time(*.0)
    )]
    JournalGap(Timestamp),
    /// Keyspace that the cluster or the backup does not have.
    #[error("there is no keyspace {0:?}")]
    UnknownKeyspace(String),
    /// Restore into a cluster with another API version.
    #[error("the backup is of API version {backup}, and the cluster has version {cluster}")]
    OtherApiVersion {
        /// Version of the cluster that was backed up.
        backup: ApiVersion,
        /// Version of the target.
        cluster: ApiVersion,
    },
    /// Restore into a range that has keys.
    #[error("the cluster already has {data}, such as \"{}\"", key.escaped())]
    NotEmpty {
        /// Description of the target.
        data: String,
        /// First key found.
        key: Key,
    },
    /// Cluster with an unfinished restore, which is described.
    #[error("the cluster has an unfinished restore: {0}")]
    Unfinished(String),
    /// Restored keys, which are described, with another checksum than the backup.
    #[error("the restored {0} differ from the backup")]
    Mismatch(String),
    /// Error after a restore has begun to write.
    #[error("the restore is unfinished: {0}")]
    Interrupted(Box<BackupError>),
    /// Snapshot of the raw keys that a store has lost, with the description.
    #[error("{0}")]
    SnapshotLost(String),
    /// Work that was meant for the stores, and that one of them cannot do; with the cause.
    #[error("{0}")]
    StoreUnfit(String),
    /// Temporary failure of the cluster.
    #[error("{0}")]
    Unavailable(String),
    /// Permanent refusal by the cluster.
    #[error("{0}")]
    Refused(String),
}

impl BackupError {
    /// Converts an error of the client. Unknown outcomes count as temporary, because every write of
    /// this crate may be repeated.
    fn of_client(error: &impl ToString, is_temporary: bool) -> Self {
        if is_temporary {
            Self::Unavailable(error.to_string())
        } else {
            Self::Refused(error.to_string())
        }
    }
}

impl From<RawError> for BackupError {
    fn from(error: RawError) -> Self {
        Self::of_client(&error, error.is_retryable() || error.is_unknown())
    }
}

impl From<RawSnapshotError> for BackupError {
    fn from(error: RawSnapshotError) -> Self {
        match error {
            RawSnapshotError::Raw(error) => error.into(),
            lost => Self::SnapshotLost(lost.to_string()),
        }
    }
}

impl From<CommitError> for BackupError {
    fn from(error: CommitError) -> Self {
        Self::of_client(&error, error.is_retryable() || error.is_unknown())
    }
}

impl From<TxnReadError> for BackupError {
    fn from(error: TxnReadError) -> Self {
        match error {
            TxnReadError::TooOld { as_of } => Self::Collected(as_of),
            // Its owner chooses the TTL, so the lock may stay for years.
            TxnReadError::GaveUp(GaveUp { last: RetryCause::Locked(lock), .. }) => {
                Self::Unavailable(format!(
                    "transaction {start_ts} keeps the key \"{key}\" locked: if its client is gone, \
                     end it with `kiva ctl txn settle {start_ts} KEY`",
                    start_ts = lock.start_ts.0,
                    key = lock.key.escaped(),
                ))
            }
            error => Self::of_client(&error, error.is_retryable()),
        }
    }
}

impl From<FeedError> for BackupError {
    fn from(error: FeedError) -> Self {
        match error {
            FeedError::TooOld { after } => Self::Collected(after),
            error => Self::of_client(&error, error.is_retryable()),
        }
    }
}

impl From<SchedulerError> for BackupError {
    fn from(error: SchedulerError) -> Self {
        Self::of_client(&error, error.is_retryable())
    }
}

impl From<ConnectError> for BackupError {
    fn from(error: ConnectError) -> Self {
        match error {
            ConnectError::Scheduler(error) => error.into(),
            error => Self::of_client(&error, false),
        }
    }
}

impl From<GcBarrierError> for BackupError {
    fn from(error: GcBarrierError) -> Self {
        match error {
            GcBarrierError::TooOld { as_of, .. } => Self::Collected(as_of),
            GcBarrierError::Scheduler(error) => error.into(),
            error => Self::of_client(&error, false),
        }
    }
}
