//! gRPC messages as bytes, for requests and responses that bypass the generated services.

use std::convert::Infallible;

use axum::BoxError;
use axum::body::{Body, BodyDataStream, HttpBody};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderValue, Response};
use bytes::Bytes;
use futures_util::stream::{Stream, StreamExt};
use http_body_util::BodyExt;
use prost::Message;
use tonic::Status;

/// Size of the header of a message: a compression flag and the size of the message.
pub(crate) const HEADER_SIZE: usize = 5;

/// Reader of a request body.
pub struct BodyReader {
    chunks: BodyDataStream,
    /// Bytes received and not yet read.
    rest: Bytes,
}

impl BodyReader {
    /// Creates a reader at the start of a body.
    pub fn new(body: Body) -> Self {
        Self { chunks: body.into_data_stream(), rest: Bytes::new() }
    }

    /// Waits for more bytes; false at the end of the body.
    pub async fn has_more(&mut self) -> Result<bool, Status> {
        while self.rest.is_empty() {
            match self.chunks.next().await {
                Some(Ok(chunk)) => self.rest = chunk,
                Some(Err(error)) => return Err(Status::from_error(error.into())),
                None => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Reads the next chunk, of 1 to `most` bytes.
    pub(crate) async fn read_chunk(&mut self, most: usize) -> Result<Bytes, Status> {
        if self.has_more().await? {
            Ok(self.rest.split_to(most.min(self.rest.len())))
        } else {
            Err(Status::invalid_argument("the request ends within a message"))
        }
    }

    /// Reads the header of a message: its compression flag and its size.
    pub async fn header(&mut self) -> Result<(bool, usize), Status> {
        let mut header = [0; HEADER_SIZE];
        let mut known = 0;
        while known < HEADER_SIZE {
            let chunk = self.read_chunk(HEADER_SIZE - known).await?;
            header[known..][..chunk.len()].copy_from_slice(&chunk);
            known += chunk.len();
        }
        let [is_compressed, size @ ..] = header;
        Ok((is_compressed != 0, u32::from_be_bytes(size) as usize))
    }
}

/// Encodes the header of an uncompressed message.
pub fn header(size: usize) -> Bytes {
    let size = u32::try_from(size).expect("messages are far smaller");
    [&[0], &size.to_be_bytes()[..]].concat().into()
}

/// Encodes a message with its header. An approximate size avoids reallocations.
pub fn framed(message: &impl Message, size: usize) -> Bytes {
    // No `BytesMut`, which takes a call for each byte of a varint.
    let mut framed = Vec::with_capacity(HEADER_SIZE + size);
    framed.resize(HEADER_SIZE, 0);
    // `encode` would measure the message once more.
    message.encode_raw(&mut framed);
    let size = (framed.len() - HEADER_SIZE) as u32;
    framed[1..HEADER_SIZE].copy_from_slice(&size.to_be_bytes());
    framed.into()
}

/// Response with encoded messages, and the gRPC status as its trailer.
pub fn response(
    messages: impl Stream<Item = Bytes> + Send + 'static,
    status: impl Future<Output = Status> + Send + 'static,
) -> Response<impl HttpBody<Data = Bytes, Error = impl Into<BoxError>> + Send + 'static> {
    let trailers = async {
        let mut trailers = HeaderMap::new();
        // Special characters of the text are escaped, so the header is always valid.
        let _ = status.await.add_header(&mut trailers);
        Some(Ok(trailers))
    };
    let messages = messages.map(Ok::<_, Infallible>);
    let mut response = Response::new(Body::from_stream(messages).with_trailers(trailers));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}
