//! Implementation of the ports over gRPC.
//!
//! [`stores`] sends single commands and [`batch`] sends many in the messages of one stream; both
//! share a few connections per store, and the deadlines of [`transfer`]. [`scheduler`] calls the
//! leader of the scheduler, which [`leader`] finds. [`probe`] identifies other servers at a
//! scheduler's address.

pub(crate) mod batch;
mod import;
pub(crate) mod leader;
pub(crate) mod probe;
pub(crate) mod scheduler;
pub(crate) mod stores;
mod transfer;

use std::future::poll_fn;
use std::sync::Arc;

use kiva_base::RegionError;
use kiva_base::clock::BoxFuture;
use kiva_net::{ChannelActivity, ConnectionDeadlines, Dialer, Http2Channel};
use tokio::runtime::Handle;
use tonic::codegen::http::uri::Authority;
use tonic::{Code, Status};

use crate::error::ConnectError;
use crate::rpc::CallError;

/// Returns the `host:port` of an address or a URL.
pub(crate) fn endpoint<'a>(dialer: &Dialer, address: &'a str) -> Result<&'a str, ConnectError> {
    let wrong = |reason| ConnectError::Address { address: address.to_owned(), reason };
    let bare = kiva_base::address::parse(dialer.strip_https(address));
    let bare = bare.map_err(|error| wrong(error.to_string()))?;
    Authority::try_from(bare).map_err(|error| wrong(format!("is not an address: {error}")))?;
    Ok(bare)
}

/// Returns a connection that opens with the first call and reopens after an error, with its
/// activity.
pub(crate) fn channel(
    dialer: &Dialer,
    address: &str,
) -> Result<(Http2Channel, Arc<ChannelActivity>), ConnectError> {
    Ok(dialer.observed_channel(endpoint(dialer, address)?, ConnectionDeadlines::CLIENT))
}

/// Returns a future that is polled within `runtime`, whatever executor polls it; without one, the
/// future itself.
pub(crate) fn within<T: 'static>(
    runtime: Option<&Handle>,
    mut future: BoxFuture<'static, T>,
) -> BoxFuture<'static, T> {
    match runtime.cloned() {
        None => future,
        Some(runtime) => Box::pin(poll_fn(move |context| {
            let _entered = runtime.enter();
            future.as_mut().poll(context)
        })),
    }
}

/// Classifies a failed call by whether the command may have been executed.
pub(crate) fn call_error(status: &Status, name: &'static str) -> CallError {
    if Http2Channel::is_unsent(status) {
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

/// Returns the message of a status, or else its code.
pub(crate) fn describe(status: &Status) -> String {
    match status.message() {
        "" => status.code().to_string(),
        message => message.to_owned(),
    }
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
