//! Server without storage, and its client. They measure the cost of a unary call to tonic and
//! hyper, with a single-threaded runtime per core as in a store.

use std::io;
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::poll_fn;
use kiva_console::exit::CliError;
use kiva_net::{Dialer, Http2Channel};
use kiva_proto::echopb::echo_client::EchoClient;
use kiva_proto::echopb::echo_server::{Echo as EchoService, EchoServer};
use kiva_proto::echopb::{GetRequest, GetResponse};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, mpsc};
use tonic::transport::Server;
use tonic::{Request, Response, Status as GrpcStatus};

use super::read_failed;
use crate::runtime;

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

/// Starts a server that answers every request with `value`, until `shutdown` is ready. Its threads
/// take connections in turn.
pub fn start_echo(
    listener: std::net::TcpListener,
    threads: usize,
    value: Bytes,
    mut shutdown: BoxFuture<'static, ()>,
) -> io::Result<JoinHandle<io::Result<()>>> {
    listener.set_nonblocking(true)?;
    runtime::spawn_thread("echo", move || {
        let queues = (0..threads.max(1)).map(|_| mpsc::channel(1));
        let (senders, receivers): (Vec<_>, Vec<_>) =
            queues.map(|(sender, receiver)| (sender, Mutex::new(receiver))).unzip();
        let serve = async |thread: usize| {
            let mut sockets = receivers[thread].lock().await;
            let sockets = poll_fn(|context| sockets.poll_recv(context)).map(TcpStream::from_std);
            let service = EchoServer::new(EchoReply { value: value.clone() });
            Server::builder().serve_with_incoming(service, sockets).await.map_err(io::Error::other)
        };
        let accept = async move {
            let listener = TcpListener::from_std(listener)?;
            for sender in senders.iter().cycle() {
                let (socket, _) = tokio::select! {
                    accepted = listener.accept() => accepted?,
                    () = &mut shutdown => break,
                };
                socket.set_nodelay(true)?;
                sender.send(socket.into_std()?).await.map_err(io::Error::other)?;
            }
            Ok(())
        };
        let (served, accepted) = runtime::on_threads(receivers.len(), serve, accept)?;
        served.into_iter().chain([accepted]).collect()
    })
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
