//! Clients of other servers, for comparison.

pub(crate) mod echo;
pub(crate) mod etcd;
mod unary;

use std::time::Duration;

use kiva_console::exit::{CliError, ExitStatus};
use kiva_net::Dialer;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status as GrpcStatus};

/// Opens `count` connections, distributed over the endpoints.
async fn connect(
    dialer: &Dialer,
    endpoints: &[String],
    count: usize,
    timeout: Duration,
) -> Result<Vec<Channel>, CliError> {
    let mut channels = Vec::with_capacity(count);
    for address in endpoints.iter().cycle().take(count) {
        let endpoint = Endpoint::from_shared(format!("http://{}", host_and_port(dialer, address)?))
            .map_err(|error| CliError::usage(format!("{address} is not an address: {error}")))?;
        let endpoint = endpoint.connect_timeout(timeout).timeout(timeout);
        let channel = dialer.connect(&endpoint).await.map_err(|error| {
            let message = format!("cannot reach {address}: {}", kiva_net::root_cause(&error));
            CliError::new(ExitStatus::Unreachable, message).with_hint("is the server running?")
        })?;
        channels.push(channel);
    }
    Ok(channels)
}

fn host_and_port<'a>(dialer: &Dialer, address: &'a str) -> Result<&'a str, CliError> {
    kiva_base::address::parse(dialer.strip_https(address))
        .map_err(|error| CliError::usage(format!("`{address}` {error}")))
}

/// Converts the error of a read, which has no side effects.
fn read_failed(status: &GrpcStatus) -> CliError {
    failed(status, ExitStatus::Unreachable)
}

/// Converts the error of a write. Without an answer the outcome is unknown.
fn write_failed(status: &GrpcStatus) -> CliError {
    failed(status, ExitStatus::Unknown)
}

fn failed(status: &GrpcStatus, without_answer: ExitStatus) -> CliError {
    let outcome = match status.code() {
        Code::InvalidArgument
        | Code::Unimplemented
        | Code::PermissionDenied
        | Code::Unauthenticated
        | Code::ResourceExhausted
        | Code::FailedPrecondition => ExitStatus::Refused,
        _ => without_answer,
    };
    CliError::new(outcome, format!("{:?}: {}", status.code(), status.message()))
}
