//! Retry tokens: the [`Priority`] of a transaction that has lost, which its caller carries to the
//! next attempt.
//!
//! A token is a version byte and a protobuf message. It is not signed: it claims nothing that the
//! caller could not claim at a store, and its ranges are checked against the caller's rights.

use std::time::Duration;

use bytes::Bytes;
use kiva_base::key::prefix_end;
use kiva_base::{KeyRange, Timestamp};
use kiva_client::Priority;
use prost::Message;

use crate::error::TxnError;
use crate::limits::{TOKEN_BOUND_SIZE, TOKEN_HOLD_MAX, TOKEN_LOSSES_MAX, TOKEN_SIZE_MAX};

const VERSION: u8 = 1;

#[derive(Message)]
struct WireToken {
    #[prost(uint64, tag = "1")]
    age: u64,
    #[prost(uint32, tag = "2")]
    losses: u32,
    #[prost(uint64, tag = "3")]
    hold_us: u64,
    /// Start and end of each range.
    #[prost(bytes = "bytes", repeated, tag = "4")]
    reads: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "5")]
    writes: Vec<Bytes>,
}

/// Encodes a token of at most [`TOKEN_SIZE_MAX`] bytes. Ranges that do not fit are widened.
pub fn encode(mut priority: Priority) -> Bytes {
    loop {
        let token = WireToken {
            age: priority.age.0,
            losses: priority.losses.min(TOKEN_LOSSES_MAX),
            hold_us: priority.hold.min(TOKEN_HOLD_MAX).as_micros() as u64,
            reads: bounds(&priority.reads),
            writes: bounds(&priority.writes),
        };
        if token.encoded_len() < TOKEN_SIZE_MAX {
            return [&[VERSION][..], &token.encode_to_vec()].concat().into();
        }
        priority.reads = halved(&priority.reads);
        priority.writes = halved(&priority.writes);
    }
}

/// Decodes a token.
pub fn decode(token: &[u8]) -> Result<Priority, TxnError> {
    try_decode(token).ok_or_else(bad_token)
}

/// Returns the error for bytes that are no token.
pub fn bad_token() -> TxnError {
    TxnError::invalid("`retry` is no token of a conflict: pass it on unchanged, or leave it out")
}

fn try_decode(token: &[u8]) -> Option<Priority> {
    let message = token.strip_prefix(&[VERSION]).filter(|_| token.len() <= TOKEN_SIZE_MAX)?;
    let token = WireToken::decode(message).ok()?;
    let hold = Duration::from_micros(token.hold_us);
    if token.age == 0 || token.losses > TOKEN_LOSSES_MAX || hold > TOKEN_HOLD_MAX {
        return None;
    }
    Some(Priority {
        age: Timestamp(token.age),
        losses: token.losses,
        hold,
        reads: ranges(&token.reads)?,
        writes: ranges(&token.writes)?,
    })
}

fn bounds(ranges: &[KeyRange]) -> Vec<Bytes> {
    ranges.iter().flat_map(|range| [range.start().clone(), range.end().clone()]).collect()
}

fn ranges(bounds: &[Bytes]) -> Option<Vec<KeyRange>> {
    let (pairs, []) = bounds.as_chunks::<2>() else { return None };
    if pairs.len() > Priority::RANGES_MAX {
        return None;
    }
    pairs.iter().map(|[start, end]| KeyRange::new(start.clone(), end.clone())).collect()
}

/// Returns half as many ranges with short bounds, which cover the given ones.
fn halved(ranges: &[KeyRange]) -> Vec<KeyRange> {
    let cover = |pair: &[KeyRange]| shortened(&pair[0].hull(&pair[pair.len() - 1]));
    ranges.chunks(2).map(cover).collect()
}

fn shortened(range: &KeyRange) -> KeyRange {
    let start = range.start().slice(..range.start().len().min(TOKEN_BOUND_SIZE));
    let end = match range.end() {
        end if end.len() > TOKEN_BOUND_SIZE => prefix_end(&end[..TOKEN_BOUND_SIZE]),
        end => end.clone(),
    };
    KeyRange::new(start, end).expect("the start has not risen, and the end has not fallen")
}
