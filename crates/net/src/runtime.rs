//! Clocks, and tasks in the background.

use tokio::time::Instant;
use tokio_rustls::rustls::pki_types::UnixTime;

/// Returns the time of day, against which certificates are checked.
pub(crate) fn now() -> UnixTime {
    UnixTime::now()
}

/// Returns the time of the monotonic clock.
pub(crate) fn instant() -> Instant {
    Instant::now()
}

/// Starts a task on the current runtime.
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    tokio::runtime::Handle::current().spawn(task);
}
