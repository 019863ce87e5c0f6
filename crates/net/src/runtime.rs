//! The system clock, against which certificates are checked.

use tokio_rustls::rustls::pki_types::UnixTime;

/// Returns the time of day.
pub(crate) fn now() -> UnixTime {
    UnixTime::now()
}
