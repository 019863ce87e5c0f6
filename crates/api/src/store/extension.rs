//! Requests that only Kiva's stores serve: reservations, atomic operations, scans that skip locks.

use std::time::Duration;

use bytes::Bytes;
use kiva_base::{Key, KeyError, KeyRange, Timestamp};

use super::{KeyResult, Mutation};

/// Request that a client has to do without on other stores.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ExtensionRequest {
    /// Call of `KvReserve`.
    Reserve(Reserve),
    /// Call of `KvAtomicCommit`.
    AtomicCommit(AtomicCommit),
    /// Call of `KvStampLocks`.
    StampLocks(StampLocks),
    /// Call of `KvLockScan`.
    LockScan(LockScan),
}

impl ExtensionRequest {
    /// Returns the name of the gRPC method.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Reserve(_) => "KvReserve",
            Self::AtomicCommit(_) => "KvAtomicCommit",
            Self::StampLocks(_) => "KvStampLocks",
            Self::LockScan(_) => "KvLockScan",
        }
    }
}

/// Reply of a store. The variants correspond to those of [`ExtensionRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ExtensionReply {
    /// Number of older rivals; zero if it is the transaction's turn.
    Reserve(KeyResult<usize>),
    /// Commit timestamp; zero if nothing was written, and the client has to lock the keys.
    AtomicCommit(KeyResult<Timestamp>),
    /// Result of setting the values.
    StampLocks(KeyResult<()>),
    /// Locked pairs.
    LockScan(KeyResult<LockedPage>),
}

/// Request to let a transaction that has lost a conflict go first. It addresses a store, not a
/// region, and decides only who waits: no guarantee of isolation depends on it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Reserve {
    /// Start timestamp of the first attempt, which identifies the reservation. Older ones go first.
    pub age: Timestamp,
    /// Start timestamp of the attempt that begins now; zero to wait for the turn.
    pub start_ts: Timestamp,
    /// Time after which the reservation ends by itself; zero to release it.
    pub hold: Duration,
    /// Keys that must not change during the attempt.
    pub reads: Vec<KeyRange>,
    /// Keys that it writes.
    pub writes: Vec<KeyRange>,
}

impl Reserve {
    /// Most ranges of reads, and of writes.
    pub const RANGES_MAX: usize = 64;
    /// Longest time for which a reservation delays other writers: half of a client's timeout.
    pub const HOLD_MAX: Duration = Duration::from_secs(5);
}

/// Operation on the latest value of a key. Numbers are stored as decimal text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum AtomicOp {
    /// Adds to the number; an absent key counts as zero.
    Add(i64),
    /// Keeps the smaller number; an absent key takes the operand.
    Min(i64),
    /// Keeps the larger number; an absent key takes the operand.
    Max(i64),
    /// Replaces the value by the commit timestamp.
    PutCommitTs,
}

impl AtomicOp {
    /// Returns the new value of a key in a transaction that commits at `commit_ts`.
    pub fn apply(self, value: Option<&[u8]>, commit_ts: Timestamp) -> KeyResult<Bytes> {
        let number = || value.map(parse_number).transpose();
        let result = match self {
            Self::Add(operand) => number()?.unwrap_or(0).checked_add(operand).ok_or_else(|| {
                KeyError::Abort("an atomic add would overflow a signed 64-bit integer".into())
            })?,
            Self::Min(operand) => number()?.map_or(operand, |number| number.min(operand)),
            Self::Max(operand) => number()?.map_or(operand, |number| number.max(operand)),
            Self::PutCommitTs => return Ok(commit_ts.0.to_string().into()),
        };
        Ok(result.to_string().into())
    }
}

fn parse_number(value: &[u8]) -> KeyResult<i64> {
    let number = str::from_utf8(value).ok().and_then(|text| text.parse().ok());
    number.ok_or_else(|| {
        KeyError::Abort(
            "an atomic operation has met a value that is no 64-bit integer in decimal digits"
                .into(),
        )
    })
}

/// One-phase commit of a transaction with atomic operations.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AtomicCommit {
    /// Start timestamp of the transaction.
    pub start_ts: Timestamp,
    /// Least commit timestamp. Stores of 0.4 apply a repetition again if it has a later one.
    pub min_commit_ts: Timestamp,
    /// Writes that conflict with newer ones, as in a prewrite.
    pub mutations: Vec<Mutation>,
    /// Operations that conflict with nothing. They follow the mutations, in this order.
    pub operations: Vec<(Key, AtomicOp)>,
}

impl AtomicCommit {
    /// Returns the keys of all mutations and operations.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        let written = self.mutations.iter().map(|mutation| &mutation.key);
        written.chain(self.operations.iter().map(|(key, _)| key))
    }
}

/// Request to set the values of prewritten keys to the commit timestamp, before the primary is
/// committed. Their locks have the value zero, and take one stamp only.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StampLocks {
    /// Start timestamp of the transaction.
    pub start_ts: Timestamp,
    /// Timestamp at which the client is going to commit.
    pub commit_ts: Timestamp,
    /// Keys whose value is that timestamp.
    pub keys: Vec<Key>,
}

/// Request for pessimistic locks on the first keys of a range that exist and are not locked by
/// other transactions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockScan {
    /// Lower bound, included.
    pub start: Key,
    /// Upper bound, excluded.
    pub end: Key,
    /// Most keys to lock.
    pub limit: usize,
    /// Primary key of the transaction; `None` makes it the first locked key.
    pub primary: Option<Key>,
    /// Start timestamp of the transaction.
    pub start_ts: Timestamp,
    /// Time to live in milliseconds, counted from the physical part of `start_ts`.
    pub ttl_ms: u64,
    /// Timestamp up to which the transaction has seen committed writes.
    pub for_update_ts: Timestamp,
}

/// Reply to a [`LockScan`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LockedPage {
    /// Locked keys with their latest values, in key order.
    pub pairs: Vec<(Key, Bytes)>,
    /// Timestamp of the last lock if it is above that of the request, which all others have;
    /// otherwise zero.
    pub for_update_ts: Timestamp,
    /// True if the range has no further keys in the region. Otherwise there is at least one pair.
    pub is_finished: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_work_on_decimal_text_and_refuse_everything_else() {
        let apply = |op: AtomicOp, value: Option<&str>| {
            op.apply(value.map(str::as_bytes), Timestamp(77)).map_err(|error| error.to_string())
        };
        for (op, before, after) in [
            (AtomicOp::Add(5), None, "5"),
            (AtomicOp::Add(-12), Some("5"), "-7"),
            (AtomicOp::Min(3), None, "3"),
            (AtomicOp::Min(3), Some("-1"), "-1"),
            (AtomicOp::Max(-3), None, "-3"),
            (AtomicOp::Max(10), Some("9"), "10"),
            (AtomicOp::PutCommitTs, Some("no number"), "77"),
        ] {
            assert_eq!(apply(op, before), Ok(after.into()), "{op:?} on {before:?}");
        }
        for value in ["", "1.5", " 1", "one", "9223372036854775808"] {
            let refusal = apply(AtomicOp::Max(0), Some(value)).unwrap_err();
            assert!(refusal.contains("no 64-bit integer"), "{value:?}: {refusal}");
        }
        assert!(apply(AtomicOp::Add(i64::MAX), Some("1")).unwrap_err().contains("overflow"));
    }
}
