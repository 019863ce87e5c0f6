//! Errors that name the invalid field of a message.

use kiva_base::codec::DecodeError;

/// Reason for an unknown number of an enum.
pub const UNKNOWN: &str = "has a value that this version does not know";

/// Invalid message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("`{field}` {reason}")]
pub struct WireError {
    /// Path of the invalid field.
    pub field: &'static str,
    /// Violated requirement, a phrase that follows the field name.
    pub reason: &'static str,
}

/// Creates the error for a field.
pub const fn invalid(field: &'static str, reason: &'static str) -> WireError {
    WireError { field, reason }
}

impl From<WireError> for DecodeError {
    fn from(error: WireError) -> Self {
        Self::Malformed(error.field)
    }
}
