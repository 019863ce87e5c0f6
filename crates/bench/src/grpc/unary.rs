//! Unary calls on HTTP/2 without tonic's channel, which costs as much as a fast server's answer.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use h2::client::{Builder, SendRequest};
use kiva_net::{Dialer, HttpVersion};
use kiva_proto::frame::{HEADER_SIZE, MethodMessage};
use tokio::io::BufReader;
use tokio::sync::Mutex;
use tonic::codegen::http::header::{CONTENT_TYPE, TE};
use tonic::codegen::http::uri::{Authority, PathAndQuery, Scheme};
use tonic::codegen::http::{HeaderValue, Request, Uri};
use tonic::metadata::GRPC_CONTENT_TYPE;
use tonic::{Code, Status};

use crate::runtime;

/// Flow-control window of a stream and of the connection: the largest that grpc-go grows to.
const WINDOW: u32 = 16 * 1024 * 1024;
/// Bytes that are read at a time.
const READ_SIZE: usize = 128 * 1024;

/// Connection, shared by its clones. After a failure the next call opens it again.
#[derive(Clone)]
pub(super) struct UnaryConnection {
    requests: Arc<Mutex<SendRequest<Bytes>>>,
    dialer: Dialer,
    authority: Authority,
    timeout: Duration,
}

fn lost(error: impl ToString) -> Status {
    Status::unavailable(error.to_string())
}

async fn handshake(dialer: &Dialer, authority: &Authority) -> Result<SendRequest<Bytes>, Status> {
    let socket = dialer.open(authority.as_str(), HttpVersion::Http2).await.map_err(lost)?;
    let (socket, flusher) = kiva_net::coalesce_writes(socket);
    let socket = BufReader::with_capacity(READ_SIZE, socket);
    let mut builder = Builder::new();
    builder.initial_window_size(WINDOW).initial_connection_window_size(WINDOW);
    let (requests, connection) = builder.handshake(socket).await.map_err(lost)?;
    runtime::spawn(flusher.drive(connection));
    Ok(requests)
}

impl UnaryConnection {
    pub(super) async fn open(
        dialer: &Dialer,
        address: &str,
        timeout: Duration,
    ) -> Result<Self, Status> {
        let authority = address.parse().map_err(lost)?;
        let requests = Arc::new(Mutex::new(handshake(dialer, &authority).await?));
        Ok(Self { requests, dialer: dialer.clone(), authority, timeout })
    }

    async fn ready(&self) -> Result<SendRequest<Bytes>, Status> {
        let mut requests = self.requests.lock().await;
        if let Ok(ready) = requests.clone().ready().await {
            return Ok(ready);
        }
        *requests = Box::pin(handshake(&self.dialer, &self.authority)).await?;
        Ok(requests.clone())
    }

    /// Calls a method.
    pub(super) async fn call<R: MethodMessage>(
        &self,
        path: &'static str,
        request: impl MethodMessage,
    ) -> Result<R, Status> {
        let mut response = Vec::new();
        self.call_in_parts(path, request, |part| response.extend_from_slice(&part)).await?;
        R::decode_slice(response.into())
    }

    /// Calls a method, and passes on the encoded response as it arrives.
    pub(super) async fn call_in_parts(
        &self,
        path: &'static str,
        message: impl MethodMessage,
        mut on_part: impl FnMut(Bytes),
    ) -> Result<(), Status> {
        let uri = Uri::builder().scheme(Scheme::HTTP).authority(self.authority.clone());
        let uri = uri.path_and_query(PathAndQuery::from_static(path)).build().map_err(lost)?;
        let request = Request::post(uri).header(CONTENT_TYPE, GRPC_CONTENT_TYPE);
        let request =
            request.header(TE, HeaderValue::from_static("trailers")).body(()).map_err(lost)?;
        let call = async {
            let mut requests = self.ready().await?;
            let (response, mut body) = requests.send_request(request, false).map_err(lost)?;
            body.send_data(message.into_frame(None)?, true).map_err(lost)?;
            let (head, mut body) = response.await.map_err(lost)?.into_parts();
            let mut header_left = HEADER_SIZE;
            while let Some(mut part) = body.data().await.transpose().map_err(lost)? {
                body.flow_control().release_capacity(part.len()).map_err(lost)?;
                header_left -= part.split_to(header_left.min(part.len())).len();
                on_part(part);
            }
            let last = body.trailers().await.map_err(lost)?.unwrap_or(head.headers);
            if last.get(Status::GRPC_STATUS).is_some_and(|code| code == "0") {
                return Ok(());
            }
            Err(Status::from_header_map(&last)
                .unwrap_or(Status::new(Code::Unknown, "no gRPC server")))
        };
        tokio::time::timeout(self.timeout, call).await.map_err(lost)?
    }
}
