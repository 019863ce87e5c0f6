//! Messages of unary calls as frames: a header of five bytes, and the encoded message.
//!
//! A message is encoded and decoded here, in code that is compiled once. A crate that calls
//! `prost` for it compiles the whole message again, with all messages inside.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, BufMut, Bytes};
use http_body::{Body, Frame};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use prost::Message;
use tonic::codec::{DecodeBuf, Decoder};
use tonic::codegen::http::{HeaderMap, HeaderValue};
use tonic::codegen::tokio_stream::{self, StreamExt};
use tonic::metadata::MetadataValue;
use tonic::{Status, body};

/// Size of the header: a compression flag and the size of the message.
pub const HEADER_SIZE: usize = 5;

/// Largest received message by the default of gRPC.
const DEFAULT_SIZE_MAX: usize = 4 * 1024 * 1024;

/// Message of a method.
pub trait MethodMessage: Sized + Send + Sync + 'static {
    /// Encodes the message with its header. Fails if it has more than `limit` bytes.
    fn into_frame(self, limit: Option<usize>) -> Result<Bytes, Status>;

    /// Decodes a message without its header. Its `bytes` fields are slices of `message`.
    fn decode_slice(message: Bytes) -> Result<Self, Status>;
}

/// Implements [`MethodMessage`].
macro_rules! method_message {
    ($message:ty) => {
        impl crate::frame::MethodMessage for $message {
            fn into_frame(self, limit: Option<usize>) -> Result<bytes::Bytes, tonic::Status> {
                crate::frame::encode(&self, limit)
            }

            fn decode_slice(message: bytes::Bytes) -> Result<Self, tonic::Status> {
                crate::frame::decode(message)
            }
        }
    };
}
pub(crate) use method_message;

pub(crate) fn encode(message: &impl Message, limit: Option<usize>) -> Result<Bytes, Status> {
    let size = message.encoded_len();
    let mut frame = with_header(size, limit)?;
    // `encode` would measure the message once more.
    message.encode_raw(&mut frame);
    Ok(frame.into())
}

fn with_header(size: usize, limit: Option<usize>) -> Result<Vec<u8>, Status> {
    if let Some(limit) = limit.filter(|&limit| size > limit) {
        return Err(Status::out_of_range(format!(
            "Error, encoded message length too large: found {size} bytes, the limit is: {limit} \
             bytes"
        )));
    }
    let encoded = u32::try_from(size).map_err(|_| {
        Status::resource_exhausted(format!(
            "Cannot return body with more than 4GB of data but got {size} bytes"
        ))
    })?;
    // No `BytesMut`, which takes a call for each byte of a varint.
    let mut frame = Vec::with_capacity(HEADER_SIZE + size);
    frame.put_u8(0);
    frame.put_u32(encoded);
    Ok(frame)
}

pub(crate) fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|error| Status::internal(error.to_string()))
}

/// Refuses compressed messages. Those of our clients are decompressed before.
pub(crate) fn refuse_compressed(headers: &HeaderMap) -> Result<(), Status> {
    let encoding = match headers.get("grpc-encoding").map(HeaderValue::as_bytes) {
        None | Some(b"identity") => return Ok(()),
        Some(encoding) => match std::str::from_utf8(encoding) {
            Ok(name) => name.to_owned(),
            Err(_) => format!("{encoding:?}"),
        },
    };
    let reason = format!("Content is compressed with `{encoding}` which isn't supported");
    let mut status = Status::unimplemented(reason);
    let accepted = MetadataValue::from_static("identity");
    status.metadata_mut().insert("grpc-accept-encoding", accepted);
    Err(status)
}

/// Decoder that leaves a message as it is.
pub(crate) struct SliceDecoder;

impl Decoder for SliceDecoder {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

/// Takes the first message of a body without a copy, if it is the whole first chunk, as small ones
/// are. Otherwise the body stays as it was.
pub(crate) async fn take_whole(
    body: &mut body::Body,
    limit: Option<usize>,
) -> Result<Option<Bytes>, Status> {
    let Some(mut first) = body.frame().await.transpose()? else {
        *body = body::Body::empty();
        return Ok(None);
    };
    if let Some(chunk) = first.data_mut()
        && let Some(([0, size @ ..], message)) = chunk.split_first_chunk::<HEADER_SIZE>()
        && message.len() == u32::from_be_bytes(*size) as usize
        && message.len() <= limit.unwrap_or(DEFAULT_SIZE_MAX)
    {
        chunk.advance(HEADER_SIZE);
        return Ok(Some(std::mem::take(chunk)));
    }
    let frames = tokio_stream::once(Ok(first)).chain(BodyStream::new(std::mem::take(body)));
    *body = body::Body::new(StreamBody::new(frames));
    Ok(None)
}

/// Waits for the end of a body, and returns its trailers.
pub(crate) async fn trailers(body: &mut body::Body) -> Result<Option<HeaderMap>, Status> {
    while let Some(frame) = body.frame().await {
        if let Ok(trailers) = frame?.into_trailers() {
            return Ok(Some(trailers));
        }
    }
    Ok(None)
}

/// Body with a single message. Its size is not announced, as usual in gRPC.
struct SingleFrame {
    frame: Option<Bytes>,
    trailers: Option<HeaderMap>,
}

/// Creates a body from a frame and the trailers after it.
pub(crate) fn body(frame: Bytes, trailers: Option<HeaderMap>) -> body::Body {
    body::Body::new(SingleFrame { frame: Some(frame), trailers })
}

impl Body for SingleFrame {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let data = self.frame.take().map(Frame::data);
        let frame = data.or_else(|| self.trailers.take().map(Frame::trailers));
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.frame.is_none() && self.trailers.is_none()
    }
}
