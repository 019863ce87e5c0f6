//! Server without storage, and its client. They measure the cost of a unary call on the runtime
//! used by stores.

use std::net::SocketAddr;
use std::time::Duration;

use axum::Router;
use bytes::Bytes;
use clap::Args;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, pending};
use kiva_net::Dialer;
use kiva_proto::echopb::echo_client::EchoClient;
use kiva_proto::echopb::echo_server::{Echo as EchoService, EchoServer};
use kiva_proto::echopb::{GetRequest, GetResponse};
use kiva_server::runtime::{self, PortService, RunningServer};
use tonic::service::Routes;
use tonic::transport::Channel;
use tonic::{Request, Response, Status as GrpcStatus};

use super::read_failed;
use crate::exit::{CliError, ExitStatus};
use crate::serve::{self, ServerHandle};

/// Flags of `kiva echo`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  kiva echo --addr 127.0.0.1:23790
  kiva bench --target echo --endpoints 127.0.0.1:23790 --workload raw-get --clients 64")]
pub(crate) struct EchoArgs {
    /// Address to listen on
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:23790")]
    addr: String,
    /// Size of the returned value in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 256)]
    value_size: usize,
    /// Server threads [default: one per core]
    #[arg(long, value_name = "N")]
    threads: Option<usize>,
}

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

/// Runs the server until a signal arrives.
pub(crate) fn run(args: &EchoArgs) -> Result<ExitStatus, CliError> {
    let listener = serve::bind(&args.addr, "--addr")?;
    let value = Bytes::from(vec![b'e'; args.value_size]);
    let make = move || {
        let value = value.clone();
        PortService::new(Routes::new(EchoServer::new(EchoReply { value })), Router::new())
    };
    let threads = args.threads.unwrap_or_else(runtime::cores);
    serve::until_signal(move |shutdown| {
        Ok(Server(runtime::serve("echo", listener, threads, make, shutdown)?))
    })
}

/// Running server.
struct Server(RunningServer);

impl ServerHandle for Server {
    fn addresses(&self) -> Vec<SocketAddr> {
        vec![self.0.address()]
    }

    fn failed(&self) -> BoxFuture<'static, ()> {
        // Without a disk there are no fatal errors.
        pending().boxed()
    }

    fn join(self) -> Result<(), CliError> {
        self.0.join();
        Ok(())
    }
}

/// Connection to the server, shared by its clones.
#[derive(Clone)]
pub(crate) struct Echo {
    client: EchoClient<Channel>,
}

/// Opens `count` connections, distributed over the endpoints.
pub(crate) async fn connect(
    dialer: &Dialer,
    endpoints: &[String],
    count: usize,
    timeout: Duration,
) -> Result<Vec<Echo>, CliError> {
    let channels = super::connect(dialer, endpoints, count, timeout).await?;
    let clients = channels.into_iter().map(|channel| Echo { client: EchoClient::new(channel) });
    Ok(clients.collect())
}

impl Echo {
    /// Requests a value.
    pub(crate) async fn get(&self, key: Bytes) -> Result<Bytes, CliError> {
        match self.client.clone().get(GetRequest { key }).await {
            Ok(answer) => Ok(answer.into_inner().value),
            Err(status) => Err(read_failed(&status)),
        }
    }
}
