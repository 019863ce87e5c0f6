//! Memory accounting of incoming requests.
//!
//! A write is counted by the executor once its command has been decoded
//! ([`kiva_kv::Executor::write`]). But large requests arrive concurrently and in chunks: a thousand
//! clients with a megabyte each would fill the memory before the first request is complete. So a
//! large request is counted from its first chunk until it has been read, by the size in its gRPC
//! header.
//!
//! Beyond the limit a request is refused as busy, like its command would be, and its remaining
//! bytes are discarded as they arrive. Batch streams account for their memory separately.

use std::future::ready;
use std::sync::{Arc, OnceLock};

use axum::BoxError;
use axum::body::{Body, BodyDataStream, HttpBody};
use axum::http::{Request, Response};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use kiva_base::RegionError;
use kiva_kv::Executor;
use kiva_kv::admission::{AdmissionClass, AdmissionPermit};
use tonic::Status;

use crate::grpc_message::{HEADER_SIZE, response};
use crate::limits::{COUNTED_MESSAGE_SIZE_MIN, REQUEST_SIZE_MAX};
use crate::service::store::busy_response;

/// Refusal of a request for lack of memory, if any.
#[derive(Clone, Default)]
pub(crate) struct BusyRefusal(Arc<OnceLock<RegionError>>);

impl BusyRefusal {
    /// Response to the request: the refusal if there is one, otherwise the response of the service.
    pub(crate) fn or(&self, served: Response<Body>) -> Response<Body> {
        let Some(error) = self.0.get() else { return served };
        let refusal = stream::iter([busy_response(error.clone())]);
        response(refusal, ready(Status::ok(""))).map(Body::new)
    }
}

/// True for methods with values in their requests.
pub(crate) fn may_be_large(path: &str) -> bool {
    let services = ["/tikvpb.Tikv/", "/tinykvpb.TinyKv/"];
    let method = services.iter().find_map(|it| path.strip_prefix(it)).unwrap_or_default();
    matches!(method, "RawPut" | "RawBatchPut" | "RawCompareAndSwap" | "KvPrewrite" | "KvFlush")
}

/// Adds accounting to a request.
pub(crate) fn count_request<B>(
    request: Request<B>,
    refusal: BusyRefusal,
    executor: Executor,
) -> Request<Body>
where
    B: HttpBody<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    request.map(|body| {
        let chunks = Body::new(body).into_data_stream();
        let counted_body = CountedBody {
            chunks,
            executor,
            refusal,
            header: [0; HEADER_SIZE],
            header_read: 0,
            reservation: None,
        };
        Body::from_stream(stream::try_unfold(counted_body, CountedBody::next))
    })
}

/// Request body that is counted while it is read.
struct CountedBody {
    chunks: BodyDataStream,
    executor: Executor,
    refusal: BusyRefusal,
    /// Header of the message, and the number of its bytes read so far.
    header: [u8; HEADER_SIZE],
    header_read: usize,
    /// Reservation of a large message.
    reservation: Option<AdmissionPermit>,
}

impl CountedBody {
    async fn next(mut self) -> Result<Option<(Bytes, Self)>, BoxError> {
        let Some(chunk) = self.chunks.next().await else { return Ok(None) };
        let chunk = chunk?;
        if self.header_read < HEADER_SIZE {
            let new = chunk.len().min(HEADER_SIZE - self.header_read);
            self.header[self.header_read..][..new].copy_from_slice(&chunk[..new]);
            self.header_read += new;
            if self.header_read == HEADER_SIZE {
                let [_, size @ ..] = self.header;
                // The service refuses larger messages.
                let size = (u32::from_be_bytes(size) as usize).min(REQUEST_SIZE_MAX);
                if size >= COUNTED_MESSAGE_SIZE_MIN {
                    self.reservation = Some(self.reserve(size).await?);
                }
            }
        }
        Ok(Some((chunk, self)))
    }

    async fn reserve(&mut self, size: usize) -> Result<AdmissionPermit, RegionError> {
        let reservation = self.executor.admit(AdmissionClass::IncomingWrite, size);
        if let Err(busy) = &reservation {
            // The body is read to its end: a client that gets many early responses closes the
            // connection.
            while self.chunks.next().await.is_some_and(|chunk| chunk.is_ok()) {}
            let _ = self.refusal.0.set(busy.clone());
        }
        reservation
    }
}
