//! Server without storage, and its client. They measure the cost of a unary call to tonic and
//! hyper, on the runtimes that stores use.

use std::time::Duration;

use axum::Router;
use bytes::Bytes;
use kiva_console::exit::CliError;
use kiva_net::{Dialer, Http2Channel};
use kiva_proto::echopb::echo_client::EchoClient;
use kiva_proto::echopb::echo_server::{Echo as EchoService, EchoServer};
use kiva_proto::echopb::{GetRequest, GetResponse};
use kiva_server::runtime::PortService;
use tonic::service::Routes;
use tonic::{Request, Response, Status as GrpcStatus};

use super::read_failed;

/// Service that returns the same value for every key.
struct EchoReply {
    value: Bytes,
}

#[tonic::async_trait]
impl EchoService for EchoReply {
    async fn get(&self, _: Request<GetRequest>) -> Result<Response<GetResponse>, GrpcStatus> {
        let value = self.value.clone();
        Ok(Response::new(GetResponse { value }))
    }
}

/// Returns the service of one server thread, which answers every request with `value`.
pub fn echo_service(value: Bytes) -> PortService {
    PortService::new(Routes::new(EchoServer::new(EchoReply { value })), Router::new()).with_hyper()
}

/// Connection to the server, shared by its clones.
#[derive(Clone)]
pub(crate) struct Echo {
    client: EchoClient<Http2Channel>,
    timeout: Duration,
}

/// Opens a connection to each endpoint.
pub(crate) async fn connect(
    dialer: &Dialer,
    endpoints: &[String],
    timeout: Duration,
) -> Result<Vec<Echo>, CliError> {
    let channels = super::connect(dialer, endpoints, timeout).await?;
    let clients =
        channels.into_iter().map(|it| Echo { client: EchoClient::new(it.channel), timeout });
    Ok(clients.collect())
}

impl Echo {
    /// Requests a value.
    pub(crate) async fn get(&self, key: Bytes) -> Result<Bytes, CliError> {
        let mut client = self.client.clone();
        let call = tokio::time::timeout(self.timeout, client.get(GetRequest { key }));
        match call.await.unwrap_or_else(|_| Err(GrpcStatus::unavailable("no answer in time"))) {
            Ok(answer) => Ok(answer.into_inner().value),
            Err(status) => Err(read_failed(&status)),
        }
    }
}
