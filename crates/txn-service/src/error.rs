//! Errors of the service, by what the caller does next.

use bytes::Bytes;
use kiva_base::{KeyError, RegionError};
use kiva_client::{CommitError, ConnectError, FeedError, SchedulerError, TxnReadError};

/// Error of a call. Only [`Self::Unknown`] can mean that a transaction is committed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TxnError {
    /// Another transaction has won: start again.
    #[error("{reason}")]
    Conflict {
        /// Cause of the conflict.
        reason: String,
        /// [Token](crate::token) for the next attempt.
        retry: Bytes,
    },
    /// The transaction may be committed.
    #[error("{0}")]
    Unknown(String),
    /// The same call may succeed later, or on another server.
    #[error("{0}")]
    Unavailable(String),
    /// The request is wrong.
    #[error("{0}")]
    Invalid(String),
    /// The caller lacks a right.
    #[error("{0}")]
    Denied(String),
    /// Garbage collection has passed the timestamp.
    #[error("{0}")]
    TooOld(String),
    /// The request or its response exceeds a limit.
    #[error("{0}")]
    TooLarge(String),
    /// The caller has talked to another cluster before.
    #[error("{0}")]
    WrongCluster(String),
}

impl TxnError {
    /// Creates the error for a wrong request.
    pub fn invalid(reason: impl Into<String>) -> Self {
        Self::Invalid(reason.into())
    }

    /// Creates the error of a server that shuts down.
    pub fn stopping() -> Self {
        Self::Unavailable("the server is stopping: use another one".into())
    }

    /// Converts the error of a commit. A conflict gets the token from `retry`; without one, there
    /// is nothing to read again, and the same call may succeed.
    pub(crate) fn of_commit(error: CommitError, retry: impl FnOnce() -> Option<Bytes>) -> Self {
        let reason = error.to_string();
        match error {
            CommitError::Undetermined { start_ts, last, .. } => Self::Unknown(format!(
                "the outcome of transaction {} is unknown: {last}; ask `settle`",
                start_ts.0
            )),
            CommitError::Refused(KeyError::TooOld { .. })
            | CommitError::RolledBack(KeyError::TooOld { .. }) => Self::TooOld(reason),
            CommitError::Conflict(_) | CommitError::RolledBack(_) | CommitError::Deadlock(_) => {
                match retry() {
                    Some(retry) => Self::Conflict { reason, retry },
                    None => Self::Unavailable(reason),
                }
            }
            CommitError::Region(error) => Self::of_region(&error, reason),
            CommitError::Scheduler(error) => error.into(),
            CommitError::GaveUp(_) | CommitError::Unserved(_) => Self::Unavailable(reason),
            CommitError::AlreadyExists(_) | CommitError::Refused(_) | CommitError::Malformed(_) => {
                Self::Invalid(reason)
            }
        }
    }

    fn of_region(error: &RegionError, reason: String) -> Self {
        match error {
            RegionError::EntryTooLarge { .. } | RegionError::ResponseTooLarge { .. } => {
                Self::TooLarge(reason)
            }
            _ => Self::Unavailable(reason),
        }
    }

    /// Returns the name by which callers tell errors apart.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Conflict { .. } => "conflict",
            Self::Unknown(_) => "unknown",
            Self::Unavailable(_) => "unavailable",
            Self::Invalid(_) => "invalid",
            Self::Denied(_) => "denied",
            Self::TooOld(_) => "too_old",
            Self::TooLarge(_) => "too_large",
            Self::WrongCluster(_) => "wrong_cluster",
        }
    }
}

impl From<SchedulerError> for TxnError {
    fn from(error: SchedulerError) -> Self {
        match error {
            SchedulerError::Refused(_) => Self::Invalid(error.to_string()),
            _ => Self::Unavailable(error.to_string()),
        }
    }
}

impl From<ConnectError> for TxnError {
    fn from(error: ConnectError) -> Self {
        match error {
            ConnectError::Scheduler(error) => error.into(),
            _ => Self::Unavailable(format!("the server cannot reach its scheduler: {error}")),
        }
    }
}

impl From<TxnReadError> for TxnError {
    fn from(error: TxnReadError) -> Self {
        let reason = error.to_string();
        match error {
            TxnReadError::TooOld { .. } => Self::TooOld(reason),
            TxnReadError::Region(error) => Self::of_region(&error, reason),
            TxnReadError::Scheduler(error) => error.into(),
            TxnReadError::GaveUp(_) | TxnReadError::Unserved(_) => Self::Unavailable(reason),
            TxnReadError::Refused(_) | TxnReadError::Malformed(_) => Self::Invalid(reason),
        }
    }
}

impl From<FeedError> for TxnError {
    fn from(error: FeedError) -> Self {
        match error {
            FeedError::Read(error) => error.into(),
            FeedError::Scheduler(error) => error.into(),
            FeedError::TooOld { .. } => Self::TooOld(error.to_string()),
            FeedError::InvalidStart { .. } => Self::Invalid(error.to_string()),
            _ => Self::Unavailable(error.to_string()),
        }
    }
}
