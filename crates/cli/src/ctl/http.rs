//! Requests to the scheduler's HTTP API, for what its gRPC services do not offer.

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{Method, Request, StatusCode};
use futures_util::TryStreamExt;
use kiva_client::{ProbeResult, probe_address_over};
use kiva_console::connection::ConnectionArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::printable;
use kiva_net::{ConnectionDeadlines, Dialer};
use kiva_server_rpc::http::url;
use kiva_server_scheduler::limits::STATUS_SIZE_MAX;
use serde_json::Value;
use tokio::time::timeout;
use tower::ServiceExt;

/// Client of the members in `--schedulers`.
pub(super) struct JsonClient<'a> {
    connection: &'a ConnectionArgs,
    dialer: Dialer,
}

impl<'a> JsonClient<'a> {
    pub(super) fn new(connection: &'a ConnectionArgs) -> Result<Self, CliError> {
        Ok(Self { connection, dialer: connection.dialer()? })
    }

    /// Sends a request to the first member that can be reached: a `POST` with a body, else a `GET`.
    pub(super) async fn send(&self, path: &str, body: Option<&Value>) -> Result<Value, CliError> {
        let mut errors = Vec::new();
        for address in &self.connection.schedulers {
            match self.send_to(address, path, body).await {
                Err(error) if error.status == ExitStatus::Unreachable => errors.push(error),
                answer => return answer,
            }
        }
        Err(no_answer(errors))
    }

    /// Sends a request to one member.
    pub(super) async fn send_to(
        &self,
        address: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, CliError> {
        let address = self.dialer.strip_https(address);
        let error =
            |status, why: &str| CliError::new(status, printable(&format!("{address}: {why}")));
        let connecting = async {
            let endpoint =
                ConnectionDeadlines::CONTROL.endpoint(url(address)).map_err(root_cause)?;
            self.dialer.connect(&endpoint).await.map_err(root_cause)
        };
        let channel = self.in_time(connecting).await;
        let channel = channel.map_err(|why| error(ExitStatus::Unreachable, &why))?;
        let exchange = async {
            let (method, body) =
                body.map_or((Method::GET, String::new()), |it| (Method::POST, it.to_string()));
            let request = Request::builder()
                .method(method)
                .uri(path)
                .header(CONTENT_TYPE, "application/json");
            let request = request.body(tonic::body::Body::new(body)).map_err(root_cause)?;
            let sending = async { channel.oneshot(request).await.map_err(root_cause) };
            let (head, body) = self.in_time(sending).await?.into_parts();
            let body = self.read_body(Body::new(body)).await?;
            Ok::<_, String>((
                head.status,
                serde_json::from_slice::<Value>(&body).unwrap_or_default(),
            ))
        };
        // A change that was sent may have been made.
        let failed = if body.is_some() { ExitStatus::Unknown } else { ExitStatus::Unreachable };
        let (status, json) = match exchange.await {
            Ok(answer) => answer,
            // The error of HTTP/2 does not tell that the server is of another kind, or needs TLS.
            Err(why) => match probe_address_over(&self.dialer, address).await {
                ProbeResult::Other(kind) => return Err(error(ExitStatus::Unreachable, &kind)),
                ProbeResult::Waiting(_) | ProbeResult::Nameless(_) => {
                    return Err(error(failed, &why));
                }
            },
        };
        match (status, json["error"].as_str()) {
            (StatusCode::OK, _) => Ok(json),
            (_, Some(reason)) if status.is_client_error() => {
                Err(CliError::refused(printable(reason)))
            }
            (_, reason) => Err(error(failed, reason.unwrap_or(&status.to_string()))),
        }
    }

    /// Reads a response. Each of its chunks has the whole timeout.
    async fn read_body(&self, body: Body) -> Result<Vec<u8>, String> {
        let mut chunks = body.into_data_stream().map_err(root_cause);
        let mut bytes = Vec::new();
        while let Some(chunk) = self.in_time(chunks.try_next()).await? {
            if bytes.len() + chunk.len() > STATUS_SIZE_MAX {
                return Err(format!("the answer exceeds {STATUS_SIZE_MAX} bytes"));
            }
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes)
    }

    async fn in_time<T>(&self, work: impl Future<Output = Result<T, String>>) -> Result<T, String> {
        timeout(self.connection.timeout, work).await.unwrap_or(Err("no answer in time".into()))
    }
}

/// Combines the errors of all members. A refusal says more than the silence of others.
pub(super) fn no_answer(mut errors: Vec<CliError>) -> CliError {
    if let Some(refusal) = errors.iter().position(|error| error.status == ExitStatus::Refused) {
        return errors.swap_remove(refusal);
    }
    let reasons = Vec::from_iter(errors.into_iter().map(|error| error.message)).join("; ");
    CliError::no_scheduler(format!("no member of the scheduler answers: {reasons}"))
}

fn root_cause(error: impl std::error::Error + 'static) -> String {
    kiva_net::root_cause(&error)
}
