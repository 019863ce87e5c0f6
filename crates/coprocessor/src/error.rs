//! Errors of a request.

use kiva_base::KeyError;
use kiva_base::codec::DecodeError;

/// Result of the coprocessor.
pub type Result<T> = std::result::Result<T, Error>;

/// Reason for which a request has no result.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Error of an expression, which the user sees with MySQL's code.
    #[error("{message}")]
    Sql {
        /// Error code of MySQL.
        code: i32,
        /// Text for the user.
        message: String,
    },
    /// Part of a plan that is not implemented.
    #[error(
        "the coprocessor does not support {0}: keep it in TiDB with \
         mysql.expr_pushdown_blacklist"
    )]
    Unsupported(String),
    /// Invalid plan, or stored bytes that do not fit it.
    #[error("malformed {0}")]
    Malformed(&'static str),
    /// Request that needs too much memory.
    #[error("the {what} of a coprocessor request exceeds {limit} bytes")]
    TooLarge {
        /// Part that is too large.
        what: &'static str,
        /// Limit in bytes.
        limit: usize,
    },
    /// Lock or conflict that a read has met.
    #[error(transparent)]
    Key(Box<KeyError>),
    /// Failure of the snapshot.
    #[error(transparent)]
    Storage(Box<dyn std::error::Error + Send + Sync>),
}

/// Error codes of MySQL.
pub(crate) mod code {
    pub(crate) const TRUNCATED_WRONG_VALUE: i32 = 1292;
    pub(crate) const UNKNOWN_TIME_ZONE: i32 = 1298;
    pub(crate) const DIVISION_BY_ZERO: i32 = 1365;
    pub(crate) const DATA_TOO_LONG: i32 = 1406;
    pub(crate) const OUT_OF_RANGE: i32 = 1690;
}

impl Error {
    /// Creates the error for a result that its type cannot hold.
    pub(crate) fn out_of_range(name: &str, expression: impl std::fmt::Display) -> Self {
        let message = format!("{name} value is out of range in '{expression}'");
        Self::Sql { code: code::OUT_OF_RANGE, message }
    }
}

impl From<prost::DecodeError> for Error {
    fn from(_: prost::DecodeError) -> Self {
        Self::Malformed("plan")
    }
}

impl From<DecodeError> for Error {
    fn from(_: DecodeError) -> Self {
        Self::Malformed("datum")
    }
}
