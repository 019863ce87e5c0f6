//! Keys and ranges as requests name them, and constructors of common requests.

use std::ops::Bound;

use bytes::Bytes;
use kiva_base::{KeyRange, successor};

use crate::pb::compare::{CompareTarget, TargetUnion};
use crate::pb::{Compare, Operation, RangeRequest, RequestOp};

/// Returns the keys of a request: `key` alone if `end` is empty, all from `key` on if `end` is a
/// zero byte.
pub fn span(key: &Bytes, end: &Bytes) -> KeyRange {
    let end = match &end[..] {
        [] => successor(key),
        [0] => Bytes::new(),
        _ => end.clone(),
    };
    KeyRange::new(key.clone(), end).unwrap_or(KeyRange::EMPTY)
}

/// Returns the request for all keys with a prefix.
pub fn prefix(prefix: impl Into<Bytes>) -> RangeRequest {
    let range = KeyRange::prefix(prefix.into());
    let or_zero = |key: &Bytes| if key.is_empty() { Bytes::from_static(&[0]) } else { key.clone() };
    RangeRequest {
        key: or_zero(range.start()),
        range_end: or_zero(range.end()),
        ..Default::default()
    }
}

/// Returns the condition that a field of a key has this value.
pub fn equals(key: Bytes, value: TargetUnion) -> Compare {
    let target = match value {
        TargetUnion::Version(_) => CompareTarget::Version,
        TargetUnion::CreateRevision(_) => CompareTarget::Create,
        TargetUnion::ModRevision(_) => CompareTarget::Mod,
        TargetUnion::Value(_) => CompareTarget::Value,
        TargetUnion::Lease(_) => CompareTarget::Lease,
    };
    Compare { key, target: target.into(), target_union: Some(value), ..Default::default() }
}

/// Returns a branch of a transaction.
pub fn branch(operations: impl IntoIterator<Item = Operation>) -> Vec<RequestOp> {
    operations.into_iter().map(|it| RequestOp { request: Some(it) }).collect()
}

/// Returns the bounds of a range for a lookup in a map.
pub(crate) fn bounds(range: &KeyRange) -> (Bound<&[u8]>, Bound<&[u8]>) {
    let end = match &range.end()[..] {
        [] => Bound::Unbounded,
        end => Bound::Excluded(end),
    };
    (Bound::Included(range.start()), end)
}
