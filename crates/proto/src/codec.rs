//! Fields of encoded messages, their limit, and the decoder of streams.
//!
//! Responses have no such limit, because the client knows the size of its request.

use std::marker::PhantomData;

use bytes::Buf;
use prost::{Message, decode_length_delimiter};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder};
use tonic_prost::ProstEncoder;

use crate::frame::MethodMessage;

/// Most fields of a request, as its [shape](crate::shape) counts them: one per 64 bytes of the
/// largest request. Clients send some ten thousand keys or ranges at a time. This many empty pairs
/// take 40 MiB.
pub const FIELDS_MAX: usize = 256 * 1024;

/// Smallest encoding of a field in bytes: its tag, and a number or a length.
pub const FIELD_SIZE_MIN: usize = 2;

/// Error: the message ends inside a field, or has a field of an unsupported wire type.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Malformed;

/// Iterator over the fields of an encoded message, in order. It copies nothing and does not look
/// into the fields. It ends after the first [`Malformed`] field.
#[derive(Clone, Debug)]
pub struct MessageFields<'a>(&'a [u8]);

impl<'a> MessageFields<'a> {
    /// Iterates over the fields of `message`.
    pub fn of(message: &'a [u8]) -> Self {
        Self(message)
    }

    /// Counts the fields.
    pub fn total(self) -> Result<usize, Malformed> {
        let mut total = 0;
        for field in self {
            field?;
            total += 1;
        }
        Ok(total)
    }

    fn read(&mut self) -> Option<(usize, &'a [u8])> {
        let key = decode_length_delimiter(&mut self.0).ok()?;
        let size = match key & 7 {
            0 => {
                decode_length_delimiter(&mut self.0).ok()?;
                0
            }
            1 => 8,
            2 => decode_length_delimiter(&mut self.0).ok()?,
            5 => 4,
            _ => return None,
        };
        let (field, rest) = self.0.split_at_checked(size)?;
        self.0 = rest;
        Some((key >> 3, field))
    }
}

/// Yields the number of each field and its bytes. For varint fields the bytes are empty.
impl<'a> Iterator for MessageFields<'a> {
    type Item = Result<(usize, &'a [u8]), Malformed>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        let field = self.read();
        if field.is_none() {
            self.0 = &[];
        }
        Some(field.ok_or(Malformed))
    }
}

/// Rejects a message with too many fields, without a look into them. It is for messages that a
/// request has as `bytes`.
pub fn check(request: &[u8]) -> Result<(), Status> {
    if request.len() <= FIELDS_MAX * FIELD_SIZE_MIN {
        return Ok(());
    }
    match MessageFields::of(request).total() {
        Ok(..=FIELDS_MAX) => Ok(()),
        Ok(total) => Err(Status::out_of_range(format!(
            "a request has {total} fields, the limit is {FIELDS_MAX}: send fewer at a time"
        ))),
        Err(Malformed) => Err(Status::internal("a request is malformed")),
    }
}

/// Codec of a client's stream, which sends `M` and receives `R`.
pub(crate) struct StreamCodec<M, R>(PhantomData<(M, R)>);

impl<M, R> StreamCodec<M, R> {
    pub(crate) fn new() -> Self {
        Self(PhantomData)
    }
}

impl<M: Message + 'static, R: MethodMessage> Codec for StreamCodec<M, R> {
    type Encode = M;
    type Decode = R;
    type Encoder = ProstEncoder<M>;
    type Decoder = MessageDecoder<R>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(BufferSettings::default())
    }

    fn decoder(&mut self) -> Self::Decoder {
        MessageDecoder::default()
    }
}

/// Decoder of the messages of a stream. It takes each out of tonic's buffer first, from which every
/// field would cost several calls.
#[derive(Debug)]
pub(crate) struct MessageDecoder<M>(PhantomData<M>);

impl<M> Default for MessageDecoder<M> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<M: MethodMessage> Decoder for MessageDecoder<M> {
    type Item = M;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<M>, Status> {
        M::decode_slice(buffer.copy_to_bytes(buffer.remaining())).map(Some)
    }
}
