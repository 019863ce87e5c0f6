//! Clients of other servers, for comparison, and of the scheduler.

pub(crate) mod echo;
pub(crate) mod etcd;
pub(crate) mod fake_store;
mod unary;

use std::time::Duration;

use kiva_console::exit::{CliError, ExitStatus};
use kiva_net::{ConnectionDeadlines, Dialer};
use tonic::{Code, Status as GrpcStatus};

use unary::UnaryConnection;

/// Opens a connection to each endpoint.
async fn connect(
    dialer: &Dialer,
    endpoints: &[String],
    timeout: Duration,
) -> Result<Vec<UnaryConnection>, CliError> {
    let mut channels = Vec::new();
    for address in endpoints {
        let mut deadlines = ConnectionDeadlines::ETCD;
        deadlines.connect = timeout;
        let channel = dialer.channel(host_and_port(dialer, address)?, deadlines);
        let connection = UnaryConnection { channel, timeout };
        if let Err(status) = connection.probe().await {
            let message = format!("cannot reach {address}: {}", status.message());
            let error = CliError::new(ExitStatus::Unreachable, message);
            return Err(error.with_hint("is the server running?"));
        }
        channels.push(connection);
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
