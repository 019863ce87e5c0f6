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
    /// Rows, groups or samples that exceed a response or the memory. Those of fewer rows may fit.
    #[error("the result of a coprocessor request is too large")]
    ResultTooLarge,
    /// Lock or conflict that a read has met.
    #[error(transparent)]
    Key(Box<KeyError>),
    /// Failure of the snapshot.
    #[error(transparent)]
    Storage(Box<dyn std::error::Error + Send + Sync>),
}

/// Error codes of MySQL.
pub(crate) mod code {
    pub(crate) const UNKNOWN: i32 = 1105;
    pub(crate) const REGEXP: i32 = 1139;
    pub(crate) const ZLIB_DATA: i32 = 1259;
    pub(crate) const TRUNCATED_WRONG_VALUE: i32 = 1292;
    pub(crate) const UNKNOWN_TIME_ZONE: i32 = 1298;
    pub(crate) const INVALID_CHARACTER_STRING: i32 = 1300;
    pub(crate) const PACKET_OVERFLOW: i32 = 1301;
    pub(crate) const DIVISION_BY_ZERO: i32 = 1365;
    pub(crate) const DATA_TOO_LONG: i32 = 1406;
    pub(crate) const WRONG_VALUE_FOR_TYPE: i32 = 1411;
    pub(crate) const DATETIME_OVERFLOW: i32 = 1441;
    pub(crate) const DEPRECATED_SYNTAX: i32 = 1681;
    pub(crate) const OUT_OF_RANGE: i32 = 1690;
    pub(crate) const INVALID_LOGARITHM: i32 = 3020;
    pub(crate) const INVALID_JSON_TEXT: i32 = 3140;
    pub(crate) const INVALID_JSON_PATH: i32 = 3143;
    pub(crate) const JSON_PATH_WILDCARD: i32 = 3149;
    pub(crate) const JSON_VACUOUS_PATH: i32 = 3153;
    pub(crate) const JSON_TOO_DEEP: i32 = 3157;
    pub(crate) const JSON_NULL_KEY: i32 = 3158;
    pub(crate) const CANNOT_CONVERT_STRING: i32 = 3854;
    pub(crate) const BAD_NUMBER: i32 = 8029;
    pub(crate) const WRAPPED_TO_SIGNED: i32 = 8030;
    pub(crate) const WRAPPED_TO_UNSIGNED: i32 = 8031;
    pub(crate) const INCORRECT_DATETIME: i32 = 8034;
    pub(crate) const JSON_KEY_TOO_LONG: i32 = 8129;
    pub(crate) const SKIPPED_TIMESTAMP: i32 = 8179;
}

impl Error {
    /// Creates the error of an expression.
    pub(crate) fn sql(code: i32, message: impl Into<String>) -> Self {
        Self::Sql { code, message: message.into() }
    }

    /// Creates the error for a text that is not entirely a value of the named type.
    pub(crate) fn truncated(name: &str, text: &[u8]) -> Self {
        let text = String::from_utf8_lossy(&text[..text.len().min(128)]);
        Self::sql(
            code::TRUNCATED_WRONG_VALUE,
            format!("Truncated incorrect {name} value: '{text}'"),
        )
    }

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
