//! Errors of commands.
//!
//! Callers must distinguish three cases: the command was not executed ([`Error::Region`],
//! [`Error::Refused`]), the result is unknown ([`Error::Unknown`]), or the storage failed
//! ([`Error::Failed`]).

use kiva_base::api_version::{ApiVersion, KeyMode};
use kiva_base::codec::DecodeError;
use kiva_base::{FeatureDisabled, RegionError, Timestamp};
use kiva_engine::EngineError;
use kiva_raftstore::proposal::ProposalError;
use kiva_txn::TxnError;

use crate::limits::{KEY_SIZE_MAX, VALUE_SIZE_MAX};

/// Error of a command.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Not executed. The client should update its routing, or retry later.
    #[error(transparent)]
    Region(#[from] RegionError),
    /// Not executed, and a retry would fail too.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// Proposed, but it is unknown whether the write was applied.
    #[error("the outcome of the write is unknown: it may or may not be applied")]
    Unknown,
    /// Storage failed before the command was proposed.
    #[error(transparent)]
    Failed(#[from] Failure),
}

impl Error {
    /// Returns true if a command has ended because of the size of its response.
    pub(crate) fn is_large_response(&self) -> bool {
        matches!(self, Self::Region(RegionError::ResponseTooLarge { .. }))
    }

    /// Returns the error of the engine that has ended the command, if any.
    pub(crate) fn of_engine(&self) -> Option<&EngineError> {
        match self {
            Self::Failed(Failure::Engine(error) | Failure::Txn(TxnError::Engine(error))) => {
                Some(error)
            }
            _ => None,
        }
    }

    /// Returns true if the command has met a damaged file, or a disk that fails reads.
    pub(crate) fn is_unreadable(&self) -> bool {
        self.of_engine().is_some_and(EngineError::is_unreadable)
    }

    /// Returns a copy for another command of the same batch.
    pub(crate) fn for_other_caller(&self) -> Self {
        match self {
            Self::Region(error) => Self::Region(error.clone()),
            Self::Refused(refusal) => Self::Refused(refusal.clone()),
            Self::Unknown => Self::Unknown,
            Self::Failed(failure) => Self::Region(RegionError::Other(failure.to_string())),
        }
    }
}

/// Storage failure during a command.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The storage engine failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// An MVCC record is corrupt.
    #[error(transparent)]
    Txn(#[from] TxnError),
    /// Keys are lost on all replicas.
    #[error(
        "no replica has a good copy of some keys ({cause}): see `kiva ctl region salvage {region}`"
    )]
    Lost {
        /// Id of their region.
        region: u64,
        /// Error of this replica.
        cause: String,
    },
    /// A raw key or value is corrupt.
    #[error("corrupt raw record: {0}")]
    Raw(#[from] DecodeError),
    /// The temporary file of an upload failed.
    #[error("the file of an upload failed: {0}")]
    Upload(std::io::Error),
}

impl From<ProposalError> for Error {
    fn from(error: ProposalError) -> Self {
        match error {
            ProposalError::Refused(refusal) => Self::Region(refusal),
            ProposalError::Unknown => Self::Unknown,
            // Commands with a calculated timestamp retry in the executor, so clients never get this
            // error.
            ProposalError::CommitTsTooSmall { .. } => Self::Region(RegionError::StaleCommand),
        }
    }
}

impl From<FeatureDisabled> for Error {
    fn from(error: FeatureDisabled) -> Self {
        Self::Refused(Refusal::Disabled(error))
    }
}

impl From<EngineError> for Error {
    fn from(error: EngineError) -> Self {
        Self::Failed(error.into())
    }
}

impl From<TxnError> for Error {
    fn from(error: TxnError) -> Self {
        match error {
            TxnError::ResponseTooLarge { limit } => {
                Self::Region(RegionError::ResponseTooLarge { limit: limit as u64 })
            }
            error => Self::Failed(error.into()),
        }
    }
}

impl From<DecodeError> for Error {
    fn from(error: DecodeError) -> Self {
        Self::Failed(error.into())
    }
}

/// Invalid request. The message names the limit or the rule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The key is too long. Transactional keys are measured encoded.
    #[error("a key of {size} bytes is above the limit of {KEY_SIZE_MAX} bytes")]
    KeyTooLarge {
        /// Size of the key in bytes.
        size: usize,
    },
    /// The command is too long.
    #[error("a command of {size} bytes is above the limit of {limit} bytes: send less at a time")]
    CommandTooLarge {
        /// Size of the command in bytes.
        size: usize,
        /// Largest command in bytes.
        limit: usize,
    },
    /// The value is too long.
    #[error("a value of {size} bytes is above the limit of {VALUE_SIZE_MAX} bytes")]
    ValueTooLarge {
        /// Size of the value in bytes.
        size: usize,
    },
    /// The value would not fit into a response to this client.
    #[error(
        "this client could not read back a value of {size} bytes, because it accepts responses of \
         4 MiB: the limit is {limit} bytes"
    )]
    ValueNotReadable {
        /// Size of the value in bytes.
        size: usize,
        /// Largest value that the client can read, in bytes.
        limit: usize,
    },
    /// The response is too large, and would be so for smaller regions as well.
    #[error("the response exceeds the limit of {limit} bytes: request fewer keys or columns")]
    ResponseTooLarge {
        /// Largest response in bytes.
        limit: u64,
    },
    /// The cluster does not accept requests of this API version.
    #[error(
        "a cluster of API version {cluster} accepts no {mode} request marked as version {requested}"
    )]
    ApiVersion {
        /// API version of the cluster.
        cluster: ApiVersion,
        /// API version of the request.
        requested: ApiVersion,
        /// Key mode of the request.
        mode: KeyMode,
    },
    /// The key lacks the prefix of its mode, which API version 2 requires.
    #[error(
        "in a cluster of API version 2 the keys of a {mode} request marked as API version \
         {requested} begin with {}", prefixes(*requested, *mode)
    )]
    KeyPrefix {
        /// API version of the request.
        requested: ApiVersion,
        /// Key mode of the request.
        mode: KeyMode,
    },
    /// The scheduler has not handed out this timestamp yet.
    #[error("timestamp {ts} is in the future: the newest timestamp of the scheduler is {newest}")]
    FutureTimestamp {
        /// Timestamp of the request.
        ts: Timestamp,
        /// Newest timestamp of the scheduler.
        newest: Timestamp,
    },
    /// The column family does not exist, or is not available in this mode.
    #[error("unknown column family {name:?}: {allowed}")]
    UnknownFamily {
        /// Name as sent, truncated and escaped.
        name: String,
        /// Description of the valid names.
        allowed: &'static str,
    },
    /// The cluster does not support TTLs.
    #[error("a cluster of API version {cluster} does not support TTL; API versions 1ttl and 2 do")]
    NoTtl {
        /// API version of the cluster.
        cluster: ApiVersion,
    },

    /// The range is empty in the requested direction.
    #[error("range {position} is empty or its bounds do not match the scan direction")]
    BackwardRange {
        /// Position of the range, from 0.
        position: usize,
    },
    /// The reservation has too many ranges.
    #[error("a reservation may have {limit} ranges of reads, and as many of writes")]
    TooManyRanges {
        /// Most ranges of each kind.
        limit: usize,
    },
    /// The range is unbounded, which is too dangerous for this request.
    #[error("an unbounded range cannot be destroyed: specify both bounds")]
    OpenRange,
    /// The upload of an import breaks a rule.
    #[error("invalid upload: {0}")]
    Upload(&'static str),
    /// The flashback is impossible.
    #[error("invalid flashback: {0}")]
    Flashback(String),
    /// The cluster version is too low for the request.
    #[error(transparent)]
    Disabled(FeatureDisabled),
    /// The checksum algorithm is not supported.
    #[error("unknown checksum algorithm {0}: only 0, CRC-64/XZ, is served")]
    UnknownChecksum(i32),
    /// The store has no raw coprocessor plug-in.
    #[error("no raw coprocessor plug-in is installed")]
    NoPlugin,
}

fn prefixes(requested: ApiVersion, mode: KeyMode) -> &'static str {
    match (requested, mode) {
        (ApiVersion::V2, KeyMode::Raw) => "'r'",
        (ApiVersion::V2, KeyMode::Txn) => "'x'",
        _ => "'m' or 't'",
    }
}
