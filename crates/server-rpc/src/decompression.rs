//! Decompression of requests.
//!
//! gRPC compresses each message separately, and its header contains the compressed size only. A
//! message may expand a thousandfold, so it is decompressed twice: first through a buffer of some
//! kilobytes to learn its size, then chunk by chunk after an uncompressed header. Services and
//! admission control see an ordinary request, and apply their ordinary limits.
//!
//! `BatchCommands` is the exception: its frames have no size limit, and are read command by command
//! while they are decompressed ([`MessageContent`]).
//!
//! Responses are not compressed: clients do not request it, and TiKV does not do it by default.

use std::io::Write;
use std::sync::Arc;

use axum::body::Body;
use axum::http::Request;
use bytes::buf::Writer;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use flate2::write::GzDecoder;
use futures_util::stream::try_unfold;
use tonic::Status;

use crate::grpc::ENCODING;
use crate::grpc_message::{BodyReader, header};
use crate::limits::REQUEST_SIZE_MAX;
use crate::memory::call::CallMemory;
use crate::memory::request::MessageMeter;

/// Decompresses the messages of a request.
pub(crate) fn inflated(mut request: Request<Body>) -> Request<Body> {
    request.headers_mut().remove(ENCODING);
    let call = CallMemory::of(&request);
    request.map(|body| {
        let messages = Messages {
            body: BodyReader::new(body),
            content: MessageContent::default(),
            call,
            meter: MessageMeter::default(),
        };
        Body::from_stream(try_unfold(messages, Messages::next))
    })
}

/// Messages of a request, one after another.
struct Messages {
    body: BodyReader,
    /// Remaining content of the current message.
    content: MessageContent,
    /// Account of the call, which counts the decompressed messages too.
    call: Option<Arc<CallMemory>>,
    meter: MessageMeter,
}

impl Messages {
    async fn next(mut self) -> Result<Option<(Bytes, Self)>, Status> {
        let chunk = if self.content.has_more(&mut self.body).await? {
            self.content.read_chunk(usize::MAX, &mut self.body).await?
        } else if self.body.has_more().await? {
            self.begin().await?
        } else {
            return Ok(None);
        };
        if let Some(call) = &self.call {
            self.meter.feed(&chunk, call).await?;
        }
        Ok(Some((chunk, self)))
    }

    /// Starts the next message, and returns its uncompressed header.
    async fn begin(&mut self) -> Result<Bytes, Status> {
        let (is_compressed, mut size) = self.body.header().await?;
        self.content = MessageContent::new(size, false);
        if is_compressed {
            let mut sent = BytesMut::new();
            while self.content.has_more(&mut self.body).await? {
                sent.put(self.content.read_chunk(usize::MAX, &mut self.body).await?);
                check(sent.len())?;
            }
            let sent = sent.freeze();
            let mut counted = MessageContent::of(sent.clone());
            size = 0;
            while counted.has_more(&mut self.body).await? {
                size += counted.read_chunk(usize::MAX, &mut self.body).await?.len();
                check(size)?;
                self.call.iter().try_for_each(|call| call.check_size(size))?;
            }
            self.content = MessageContent::of(sent);
        }
        Ok(header(size))
    }
}

fn check(size: usize) -> Result<(), Status> {
    if size <= REQUEST_SIZE_MAX {
        return Ok(());
    }
    let reason = format!("a compressed message has more than {REQUEST_SIZE_MAX} bytes");
    Err(Status::out_of_range(reason))
}

/// Content of one message, decompressed if need be.
#[derive(Default)]
pub struct MessageContent {
    /// Bytes of the message that have not arrived yet.
    left: usize,
    /// Set for a compressed message.
    inflater: Option<Box<Inflater>>,
}

struct Inflater {
    decoder: GzDecoder<Writer<BytesMut>>,
    /// Compressed input.
    sent: Bytes,
    /// Decompressed output.
    inflated: Bytes,
    is_over: bool,
}

impl MessageContent {
    /// Content of a message with `size` bytes on the wire.
    pub fn new(size: usize, is_compressed: bool) -> Self {
        let inflater = is_compressed.then(|| Inflater::new(Bytes::new()));
        Self { left: size, inflater }
    }

    /// Content of a compressed message that has arrived completely.
    fn of(sent: Bytes) -> Self {
        Self { left: 0, inflater: Some(Inflater::new(sent)) }
    }

    /// Waits for more content; false at the end of the message.
    pub async fn has_more(&mut self, body: &mut BodyReader) -> Result<bool, Status> {
        let Some(inflater) = &mut self.inflater else { return Ok(self.left > 0) };
        while inflater.inflated.is_empty() && !inflater.is_over {
            // Little input may become much output, and other tasks share this thread.
            tokio::task::consume_budget().await;
            if inflater.sent.is_empty() && self.left > 0 {
                inflater.sent = body.read_chunk(self.left).await?;
                self.left -= inflater.sent.len();
            }
            inflater.inflate().map_err(|error| {
                Status::invalid_argument(format!("a message cannot be decompressed: {error}"))
            })?;
        }
        Ok(!inflater.inflated.is_empty())
    }

    /// Reads the next chunk, of 1 to `most` bytes.
    pub async fn read_chunk(
        &mut self,
        most: usize,
        body: &mut BodyReader,
    ) -> Result<Bytes, Status> {
        if !self.has_more(body).await? {
            return Err(Status::invalid_argument("a message ends within a field"));
        }
        let Some(Inflater { inflated, .. }) = self.inflater.as_deref_mut() else {
            let chunk = body.read_chunk(most.min(self.left)).await?;
            self.left -= chunk.len();
            return Ok(chunk);
        };
        Ok(inflated.split_to(most.min(inflated.len())))
    }
}

impl Inflater {
    fn new(sent: Bytes) -> Box<Self> {
        let decoder = GzDecoder::new(BytesMut::new().writer());
        Box::new(Self { decoder, sent, inflated: Bytes::new(), is_over: false })
    }

    /// Decompresses some of the input, into a few kilobytes at most. Without further input, ends
    /// the stream and verifies its checksum.
    fn inflate(&mut self) -> std::io::Result<()> {
        if self.sent.is_empty() {
            self.decoder.try_finish()?;
            self.is_over = true;
        } else {
            // One call returns no more than the decoder's buffer of 32 KiB.
            let taken = self.decoder.write(&self.sent)?;
            if taken == 0 {
                return Err(std::io::Error::other("data after the end of the stream"));
            }
            self.sent.advance(taken);
        }
        self.inflated = self.decoder.get_mut().get_mut().split().freeze();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use flate2::Compression;
    use flate2::write::GzEncoder;
    use futures_util::{StreamExt, stream};
    use http_body_util::BodyExt;

    use super::*;
    use crate::grpc::is_gzip;

    fn compress(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    fn framed(is_compressed: bool, message: &[u8]) -> Vec<u8> {
        let size = (message.len() as u32).to_be_bytes();
        [&[u8::from(is_compressed)], &size[..], message].concat()
    }

    /// Decompresses a request that arrives in chunks of this size.
    async fn decompressed(sent: &[u8], chunk: usize) -> Result<Vec<u8>, axum::Error> {
        let chunks: Vec<_> = sent.chunks(chunk).map(Bytes::copy_from_slice).collect();
        let body = Body::from_stream(stream::iter(chunks).map(Ok::<_, Status>));
        let request = Request::builder().header(ENCODING, "gzip").body(body).unwrap();
        assert!(is_gzip(request.headers()));
        let request = inflated(request);
        assert!(!is_gzip(request.headers()));
        Ok(request.into_body().collect().await?.to_bytes().to_vec())
    }

    #[tokio::test]
    async fn messages_are_decompressed_unchanged() {
        let noise: Vec<u8> = (0..20_000_u32).map(|n| (n.wrapping_mul(n) >> 7) as u8).collect();
        let (zeros, short) = (vec![0; 300_000], b"short".to_vec());
        let compressed = [&noise, &zeros, &short].map(|message| framed(true, &compress(message)));
        let plain = [&noise, &zeros, &short].map(|message| framed(false, message)).concat();
        // Some clients leave messages uncompressed if compression would save nothing.
        let sent = [&plain[..], &compressed.concat(), &plain].concat();
        let plain = plain.repeat(3);
        for chunk in [1, 7, 4_096, 1 << 20] {
            assert!(decompressed(&sent, chunk).await.unwrap() == plain, "pieces of {chunk}");
        }
    }

    #[tokio::test]
    async fn oversized_and_damaged_messages_are_refused() {
        let bomb = framed(true, &compress(&vec![0; REQUEST_SIZE_MAX + 1]));
        let error = decompressed(&bomb, 4_096).await.unwrap_err().to_string();
        assert!(error.contains("has more than"), "{error}");
        let sent = framed(true, &compress(b"some text, and the same text, and the same text"));
        for at in 0..sent.len() {
            assert!(at == 0 || decompressed(&sent[..at], 64).await.is_err(), "cut at {at}");
            let mut changed = sent.clone();
            changed[at] ^= 0x55;
            // The result does not matter, only that reading ends.
            let _ = decompressed(&changed, 64).await;
        }
        let longer = [&compress(b"text")[..], b"more"].concat();
        assert!(decompressed(&framed(true, &longer), 64).await.is_err());
    }
}
