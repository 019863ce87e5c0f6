//! Failures of files, threads and sockets during start-up.

use std::fmt::Display;
use std::io;

/// Failed access to a file, a thread or a socket during start-up.
#[derive(Debug, thiserror::Error)]
#[error("{action} {target}: {source}")]
pub struct StartIoError {
    /// Attempted action, as a verb.
    action: &'static str,
    /// Object of the action.
    target: String,
    /// Error of the operating system.
    source: io::Error,
}

/// Adds the attempted action and its object to an error.
pub fn io_error(
    action: &'static str,
    target: impl Display,
) -> impl FnOnce(io::Error) -> StartIoError {
    let target = target.to_string();
    move |source| StartIoError { action, target, source }
}
