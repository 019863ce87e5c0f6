//! Implementation of the ports over gRPC.
//!
//! [`stores`] sends single commands and [`batch`] sends many in the messages of one stream; both
//! share a few connections per store. [`scheduler`] calls the leader of the scheduler, which
//! [`leader`] finds. [`probe`] identifies other servers at a scheduler's address.

pub(crate) mod batch;
pub(crate) mod leader;
pub(crate) mod probe;
pub(crate) mod scheduler;
pub(crate) mod stores;

use std::error::Error;
use std::io;

use kiva_base::RegionError;
use kiva_net::{ConnectionDeadlines, Dialer};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::error::ConnectError;
use crate::rpc::CallError;

/// HTTP/2 windows of a stream and a connection, in bytes. Large enough for a scan page.
const HTTP2_WINDOWS: (u32, u32) = (4 * 1024 * 1024, 16 * 1024 * 1024);

/// Maximum size of a received HTTP/2 frame, in bytes. A scan page arrives in one frame.
const HTTP2_FRAME_SIZE: u32 = 256 * 1024;

/// Returns the endpoint for `host:port` or a URL.
pub(crate) fn endpoint(dialer: &Dialer, address: &str) -> Result<Endpoint, ConnectError> {
    let wrong = |reason| ConnectError::Address { address: address.to_owned(), reason };
    let bare = kiva_base::address::parse(dialer.strip_https(address));
    let bare = bare.map_err(|error| wrong(error.to_string()))?;
    let endpoint = ConnectionDeadlines::CLIENT.endpoint(format!("http://{bare}"));
    let endpoint = endpoint.map_err(|error| wrong(format!("is not an address: {error}")))?;
    Ok(endpoint
        .initial_stream_window_size(HTTP2_WINDOWS.0)
        .initial_connection_window_size(HTTP2_WINDOWS.1)
        .max_frame_size(HTTP2_FRAME_SIZE))
}

/// Returns a connection that opens with the first call and reopens after an error.
pub(crate) fn channel(dialer: &Dialer, address: &str) -> Result<Channel, ConnectError> {
    Ok(dialer.connect_lazy(&endpoint(dialer, address)?))
}

/// Classifies a failed call by whether the command may have been executed.
pub(crate) fn call_error(status: &Status, name: &'static str) -> CallError {
    if was_not_sent(status) {
        return CallError::Unsent(describe(status));
    }
    match status.code() {
        Code::Unimplemented => CallError::Unserved(name),
        // A store of another cluster has the address now. Batch streams report it like this too.
        Code::InvalidArgument if status.message().starts_with("the request is for cluster") => {
            CallError::Region(RegionError::Other(describe(status)))
        }
        // Refusals of the call itself, before its execution.
        Code::InvalidArgument
        | Code::FailedPrecondition
        | Code::PermissionDenied
        | Code::Unauthenticated => CallError::TurnedAway(describe(status)),
        // The other codes also result from broken connections and timeouts.
        _ => CallError::Lost(describe(status)),
    }
}

/// True if the connection failed, so that nothing was sent.
fn was_not_sent(status: &Status) -> bool {
    let mut cause: Option<&(dyn Error + 'static)> = status.source();
    while let Some(error) = cause {
        if error.is::<tonic::ConnectError>() {
            return true;
        }
        if let Some(error) = error.downcast_ref::<io::Error>()
            && error.kind() == io::ErrorKind::ConnectionRefused
        {
            return true;
        }
        cause = error.source();
    }
    false
}

/// Joins the error and its causes into one line, because the outermost one only says "transport
/// error".
pub(crate) fn describe(status: &Status) -> String {
    let mut text = match status.message() {
        "" => status.code().to_string(),
        message => message.to_owned(),
    };
    let mut cause: Option<&(dyn Error + 'static)> = status.source();
    while let Some(error) = cause {
        let more = error.to_string();
        if !text.contains(&more) {
            text.push_str(": ");
            text.push_str(&more);
        }
        cause = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_certain_failures_are_reported_as_not_executed() {
        let error = |code| call_error(&Status::new(code, "why"), "RawPut");
        for code in [
            Code::Unavailable,
            Code::DeadlineExceeded,
            Code::Cancelled,
            Code::Unknown,
            Code::Internal,
            Code::ResourceExhausted,
            Code::OutOfRange,
        ] {
            assert_eq!(error(code), CallError::Lost("why".into()), "{code:?}");
        }
        assert_eq!(error(Code::Unimplemented), CallError::Unserved("RawPut"));
        assert_eq!(error(Code::FailedPrecondition), CallError::TurnedAway("why".into()));
    }

    #[test]
    fn an_address_is_taken_with_and_without_a_scheme() {
        assert!(endpoint(&Dialer::Tcp, "127.0.0.1:1").is_ok());
        assert!(endpoint(&Dialer::Tcp, "http://127.0.0.1:1").is_ok());
        assert!(matches!(
            endpoint(&Dialer::Tcp, "not an address"),
            Err(ConnectError::Address { .. })
        ));
    }
}
