//! Messages of a repair, and their encoding.

use bytes::Bytes;
use kiva_base::codec::{DecodeError, encode_varint};
use kiva_base::{KeyRange, Timestamp};
use kiva_engine::Cf;
use kiva_raft::{Entry, EntryId, Index};
use kiva_raftlog::codec::{
    Input, PayloadKind, decode_entry_id, decode_payload, encode_bytes, encode_entry_id,
    encode_payload,
};

const WHAT: &str = "a message of a repair";

/// Most bytes of the term, index, kind and length of an entry.
const ENTRY_HEADER_BYTES_MAX: usize = 26;

const DAMAGED: u8 = 0;
const REQUEST: u8 = 1;
const PATCH: u8 = 2;
const NO_COPY: u8 = 3;
const OUTVOTED: u8 = 4;
const ENTRY_REQUEST: u8 = 5;
const ENTRIES: u8 = 6;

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
    /// Request for log entries that the sender cannot read.
    EntryRequest(Vec<EntryId>),
    /// Some of them.
    Entries(Vec<Entry>),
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
            Self::EntryRequest(ids) => ids.len() * ENTRY_HEADER_BYTES_MAX,
            Self::Entries(entries) => entries.iter().map(size_of_entry).sum(),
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
            Self::EntryRequest(ids) => {
                begin(ENTRY_REQUEST, &[ids.len() as u64]);
                for id in ids {
                    encode_entry_id(*id, out);
                }
            }
            Self::Entries(entries) => {
                begin(ENTRIES, &[entries.len() as u64]);
                for entry in entries {
                    encode_entry_id(entry.id(), out);
                    out.push(PayloadKind::of(&entry.payload).number());
                    encode_bytes(&encode_payload(&entry.payload), out);
                }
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
            ENTRY_REQUEST => Self::EntryRequest(
                (0..input.count(2, WHAT)?)
                    .map(|_| decode_entry_id(input))
                    .collect::<Result<_, _>>()?,
            ),
            ENTRIES => Self::Entries(
                (0..input.count(4, WHAT)?)
                    .map(|_| decode_entry(input))
                    .collect::<Result<_, _>>()?,
            ),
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

/// Returns the most bytes that an entry takes in a message.
pub(crate) fn size_of_entry(entry: &Entry) -> usize {
    ENTRY_HEADER_BYTES_MAX + encode_payload(&entry.payload).len()
}

fn decode_entry(input: &mut Input) -> Result<Entry, DecodeError> {
    let EntryId { term, index } = decode_entry_id(input)?;
    let kind = PayloadKind::from_number(input.byte(WHAT)?).ok_or(DecodeError::Malformed(WHAT))?;
    Ok(Entry { index, term, payload: decode_payload(kind, input.bytes(WHAT)?)? })
}
