//! Unary calls with a timeout, whose responses can be read as they arrive.

use std::time::Duration;

use bytes::{Buf, Bytes};
use http_body_util::BodyExt;
use kiva_net::Http2Channel;
use kiva_proto::client::to_http;
use kiva_proto::frame::{HEADER_SIZE, MethodMessage};
use tokio::time::timeout;
use tonic::{Request, Status};

/// Connection, shared by its clones. After a failure the next call opens it again.
#[derive(Clone)]
pub(super) struct UnaryConnection {
    pub(super) channel: Http2Channel,
    pub(super) timeout: Duration,
}

fn lost(error: impl ToString) -> Status {
    Status::unavailable(error.to_string())
}

impl UnaryConnection {
    /// Opens the connection by a health check, of which any answer will do.
    pub(super) async fn probe(&self) -> Result<(), Status> {
        let empty = Request::new(Bytes::from_static(&[0; HEADER_SIZE]));
        let call = self.channel.send(to_http("/grpc.health.v1.Health/Check", empty));
        timeout(self.timeout, call).await.map_err(lost)?.map(drop)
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
        let response = self.channel.send(to_http(path, Request::new(message.into_frame(None)?)));
        let call = async {
            let mut response = response.await?;
            let mut header_left = HEADER_SIZE;
            while let Some(frame) = response.body_mut().frame().await {
                match frame?.into_data() {
                    Ok(mut part) => {
                        let skipped = header_left.min(part.len());
                        header_left -= skipped;
                        part.advance(skipped);
                        on_part(part);
                    }
                    Err(last) => *response.headers_mut() = last.into_trailers().unwrap_or_default(),
                }
            }
            let last = response.headers();
            if last.get(Status::GRPC_STATUS).is_some_and(|code| code == "0") {
                return Ok(());
            }
            Err(Status::from_header_map(last).unwrap_or(Status::unknown("no gRPC server")))
        };
        timeout(self.timeout, call).await.map_err(lost)?
    }
}
