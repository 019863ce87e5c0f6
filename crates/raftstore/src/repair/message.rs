//! Messages of a repair, and their encoding.

use bytes::Bytes;
use kiva_base::codec::{DecodeError, encode_varint};
use kiva_base::{KeyRange, Timestamp};
use kiva_engine::Cf;
use kiva_raft::Index;
use kiva_raftlog::codec::{Input, encode_bytes};

const WHAT: &str = "a message of a repair";

const DAMAGED: u8 = 0;
const REQUEST: u8 = 1;
const PATCH: u8 = 2;
const NO_COPY: u8 = 3;
const OUTVOTED: u8 = 4;

/// Message between the members of a region.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RepairMsg {
    /// The sender has lost keys, and should not lead. Repeated as long as that holds.
    Damaged,
    /// Request for these keys.
    Request(PatchRequest),
    /// Some of them.
    Patch(Patch),
    /// The sender has none of the keys in the request with this id.
    NoCopy(u64),
    /// The data of the receiver differs from the majority, so it must send no patch.
    Outvoted,
}

/// Request for lost ranges.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PatchRequest {
    /// Number that changes with the ranges.
    pub id: u64,
    /// GC watermark of the sender.
    pub gc_watermark: Timestamp,
    /// The ranges.
    pub ranges: Vec<(Cf, KeyRange)>,
}

/// Content of some ranges as of one entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Patch {
    /// Version of the region's range.
    pub version: u64,
    /// The entry.
    pub applied: Index,
    /// GC watermark of the sender.
    pub gc_watermark: Timestamp,
    /// Encoded batch: for each range its deletion, and then its pairs.
    pub batch: Bytes,
}

impl RepairMsg {
    /// Returns about the bytes of its keys and values.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Request(request) => request.ranges.iter().map(PatchRequest::size_of).sum(),
            Self::Patch(patch) => patch.batch.len(),
            Self::Damaged | Self::NoCopy(_) | Self::Outvoted => 0,
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let mut begin = |kind, numbers: &[u64]| {
            out.push(kind);
            for number in numbers {
                encode_varint(*number, out);
            }
        };
        match self {
            Self::Damaged => begin(DAMAGED, &[]),
            Self::Outvoted => begin(OUTVOTED, &[]),
            Self::NoCopy(id) => begin(NO_COPY, &[*id]),
            Self::Request(PatchRequest { id, gc_watermark, ranges }) => {
                begin(REQUEST, &[*id, gc_watermark.0, ranges.len() as u64]);
                for (cf, range) in ranges {
                    out.push(cf.byte());
                    encode_bytes(range.start(), out);
                    encode_bytes(range.end(), out);
                }
            }
            Self::Patch(Patch { version, applied, gc_watermark, batch }) => {
                begin(PATCH, &[*version, applied.0, gc_watermark.0]);
                encode_bytes(batch, out);
            }
        }
    }

    pub(crate) fn decode(input: &mut Input) -> Result<Self, DecodeError> {
        Ok(match input.byte(WHAT)? {
            DAMAGED => Self::Damaged,
            OUTVOTED => Self::Outvoted,
            NO_COPY => Self::NoCopy(input.varint()?),
            REQUEST => Self::Request(PatchRequest {
                id: input.varint()?,
                gc_watermark: Timestamp(input.varint()?),
                ranges: (0..input.count(3, WHAT)?)
                    .map(|_| decode_range(input))
                    .collect::<Result<_, _>>()?,
            }),
            PATCH => Self::Patch(Patch {
                version: input.varint()?,
                applied: Index(input.varint()?),
                gc_watermark: Timestamp(input.varint()?),
                batch: input.bytes(WHAT)?,
            }),
            _ => return Err(DecodeError::Malformed(WHAT)),
        })
    }
}

impl PatchRequest {
    /// Returns the most bytes that a range takes, with its family and two lengths.
    pub(crate) fn size_of((_, range): &(Cf, KeyRange)) -> usize {
        7 + range.start().len() + range.end().len()
    }
}

fn decode_range(input: &mut Input) -> Result<(Cf, KeyRange), DecodeError> {
    let cf = Cf::from_byte(input.byte(WHAT)?);
    cf.zip(KeyRange::new(input.bytes(WHAT)?, input.bytes(WHAT)?))
        .ok_or(DecodeError::Malformed(WHAT))
}
