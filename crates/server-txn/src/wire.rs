//! Validation of requests, which gRPC and JSON share.

use std::time::Duration;

use bytes::Bytes;
use kiva_base::{Key, KeyRange, Order, Timestamp};
use kiva_client::Priority;
use kiva_kv::limits::{KEY_SIZE_MAX, VALUE_SIZE_MAX};
use kiva_proto::kivatxnpb::mutation::Op;
use kiva_proto::kivatxnpb::{
    CommitRequest, GetRequest, HoldRequest, Mutation, Range, ScanRequest, SettleRequest,
    WatchRequest,
};
use kiva_txn_service::limits::PAGE_PAIRS_MAX;
use kiva_txn_service::{KeyWrite, TxnError, ValidCommit, ValidGet, ValidScan, ValidSettle, token};

use crate::limits::{BOUND_SIZE_MAX, HOLD_NAME_SIZE_MAX};

/// Barrier that advances garbage collection instead. The inner client would have the right to that.
const COLLECTOR_BARRIER: &str = "gc_worker";

/// Valid start of a watch.
pub(crate) struct ValidWatch {
    pub(crate) range: KeyRange,
    pub(crate) after: Option<Timestamp>,
    pub(crate) with_snapshot: bool,
    pub(crate) with_old_values: bool,
}

pub(crate) fn get(request: GetRequest) -> Result<ValidGet, TxnError> {
    Ok(ValidGet { start_ts: timestamp(request.start_ts)?, keys: all(request.keys, key)? })
}

pub(crate) fn scan(request: ScanRequest) -> Result<ValidScan, TxnError> {
    Ok(ValidScan {
        start_ts: timestamp(request.start_ts)?,
        range: required_range(request.range)?,
        limit: match request.limit {
            0 => PAGE_PAIRS_MAX,
            limit => PAGE_PAIRS_MAX.min(limit as usize),
        },
        order: if request.reverse { Order::Reverse } else { Order::Forward },
    })
}

pub(crate) fn commit(request: CommitRequest) -> Result<ValidCommit, TxnError> {
    let commit = ValidCommit {
        start_ts: timestamp(request.start_ts)?,
        writes: all(request.mutations, write)?,
        read_keys: all(request.read_keys, key)?,
        read_ranges: all(request.read_ranges, range)?,
        scanned: all(request.scanned, range)?,
    };
    if commit.has_reads() && commit.start_ts.is_none() {
        return Err(TxnError::invalid("a commit with reads needs the `start_ts` of the reads"));
    }
    Ok(commit)
}

pub(crate) fn settle(request: SettleRequest) -> Result<ValidSettle, TxnError> {
    let missing = || TxnError::invalid("`settle` needs the `start_ts` of the transaction");
    let start_ts = timestamp(request.start_ts)?.ok_or_else(missing)?;
    Ok(ValidSettle { start_ts, key: key(request.key)? })
}

pub(crate) fn watch(request: WatchRequest) -> Result<ValidWatch, TxnError> {
    Ok(ValidWatch {
        range: required_range(request.range)?,
        after: timestamp(request.after)?,
        with_snapshot: request.snapshot,
        with_old_values: request.old_values,
    })
}

/// Returns the timestamp and the TTL of a GC barrier; `None` for its removal.
pub(crate) fn hold(request: &HoldRequest) -> Result<Option<(Timestamp, Duration)>, TxnError> {
    if !(1..=HOLD_NAME_SIZE_MAX).contains(&request.name.len()) {
        return Err(TxnError::invalid("the name of a hold is empty, or too long"));
    }
    if request.name == COLLECTOR_BARRIER {
        return Err(TxnError::invalid("this name is reserved: give the hold another one"));
    }
    match (timestamp(request.ts)?, request.ttl_seconds) {
        (Some(ts), ttl @ 1..) => Ok(Some((ts, Duration::from_secs(ttl.into())))),
        (None, 0) => Ok(None),
        _ => Err(TxnError::invalid("a hold has a `ts`, unless a `ttl_seconds` of 0 removes it")),
    }
}

pub(crate) fn cluster_id(header: &[u8]) -> Result<u64, TxnError> {
    let id = str::from_utf8(header).ok().and_then(|text| text.parse().ok());
    id.ok_or_else(|| TxnError::invalid("the header `kiva-cluster` is no decimal id"))
}

/// Decodes the token of a request, if it has one.
pub(crate) fn priority(retry: &[u8]) -> Result<Option<Priority>, TxnError> {
    (!retry.is_empty()).then(|| token::decode(retry)).transpose()
}

fn all<T, V>(items: Vec<T>, decode: fn(T) -> Result<V, TxnError>) -> Result<Vec<V>, TxnError> {
    items.into_iter().map(decode).collect()
}

fn timestamp(number: u64) -> Result<Option<Timestamp>, TxnError> {
    match Timestamp(number) {
        Timestamp::ZERO => Ok(None),
        // Stores take it for "the latest version", which is no snapshot.
        Timestamp::MAX => Err(TxnError::invalid("the timestamp is in the future: use `begin`")),
        ts => Ok(Some(ts)),
    }
}

fn key(bytes: Bytes) -> Result<Key, TxnError> {
    within(bytes, "key", KEY_SIZE_MAX).map(Key)
}

fn within(bytes: Bytes, name: &str, size_max: usize) -> Result<Bytes, TxnError> {
    let size = bytes.len();
    if size <= size_max {
        return Ok(bytes);
    }
    let reason = format!("a {name} of {size} bytes is above the limit of {size_max} bytes");
    Err(TxnError::TooLarge(reason))
}

fn required_range(given: Option<Range>) -> Result<KeyRange, TxnError> {
    range(given.ok_or_else(|| TxnError::invalid("`range` is missing: an empty one is all keys"))?)
}

fn range(Range { start, end, prefix }: Range) -> Result<KeyRange, TxnError> {
    let bound = |bytes| within(bytes, "bound", BOUND_SIZE_MAX);
    if prefix.is_empty() {
        KeyRange::new(bound(start)?, bound(end)?).ok_or_else(|| {
            TxnError::invalid("a range ends before its start: `start` is always the lower bound")
        })
    } else if start.is_empty() && end.is_empty() {
        Ok(KeyRange::prefix(bound(prefix)?))
    } else {
        Err(TxnError::invalid("a range has either `prefix`, or `start` and `end`"))
    }
}

fn write(mutation: Mutation) -> Result<(Key, KeyWrite), TxnError> {
    let Mutation { op, key: written, value, operand } = mutation;
    let write = match (Op::try_from(op), value.is_empty(), operand) {
        (Ok(Op::Put), _, 0) => KeyWrite::Put(within(value, "value", VALUE_SIZE_MAX)?),
        (Ok(Op::Delete), true, 0) => KeyWrite::Delete,
        (Ok(Op::Add), true, _) => KeyWrite::Add(operand),
        (Ok(Op::Min), true, _) => KeyWrite::Min(operand),
        (Ok(Op::Max), true, _) => KeyWrite::Max(operand),
        (Ok(Op::PutCommitTs), true, 0) => KeyWrite::PutCommitTs,
        (Ok(Op::Unspecified) | Err(_), ..) => {
            return Err(TxnError::invalid("a mutation has no `op` that this server knows"));
        }
        _ => return Err(wrong_arguments()),
    };
    Ok((key(written)?, write))
}

pub(crate) fn wrong_arguments() -> TxnError {
    TxnError::invalid(
        "a mutation has the wrong fields: put has `value`; add, min and max have `operand`; the \
         others have neither",
    )
}
