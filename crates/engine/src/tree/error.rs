//! Errors that name their file.

use std::io;
use std::path::Path;

use crate::EngineError;

pub(super) type Result<T> = std::result::Result<T, EngineError>;

/// Returns true if the disk or a quota is full.
pub(super) fn is_out_of_space(error: &EngineError) -> bool {
    matches!(error, EngineError::Io { source, .. } if kiva_base::is_out_of_space(source))
}

/// Returns the id of the table or blob file that an error could not read.
pub(super) fn unreadable_file(error: &EngineError) -> Option<u64> {
    let (EngineError::Damaged { path, .. } | EngineError::Io { path, .. }) = error else {
        return None;
    };
    path.file_name()?.to_str()?.parse().ok().filter(|_| error.is_unreadable())
}

pub(super) fn damaged(path: &Path, reason: &str) -> EngineError {
    EngineError::Damaged { path: path.to_owned(), reason: reason.to_owned() }
}

pub(super) fn io_error(action: &'static str, path: &Path, source: io::Error) -> EngineError {
    EngineError::Io { action, path: path.to_owned(), source }
}

/// Converts the error of reading a file that has to be there.
pub(super) fn read_error(path: &Path, source: io::Error) -> EngineError {
    match source.kind() {
        io::ErrorKind::NotFound => damaged(path, "it is missing"),
        io::ErrorKind::UnexpectedEof => damaged(path, "it is truncated"),
        _ => io_error("read", path, source),
    }
}
