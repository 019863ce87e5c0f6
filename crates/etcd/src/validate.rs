//! Checks of an operation that need no data.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::error::{EtcdError, EtcdResult};
use crate::keys::{bounds, span};
use crate::limits::{KEY_SIZE_MAX, VALUE_SIZE_MAX};
use crate::pb::range_request::{SortOrder, SortTarget};
use crate::pb::{KeyValue, Operation, RequestOp};

/// Returns `error` if the condition holds.
pub(crate) fn refuse_if(condition: bool, error: EtcdError) -> EtcdResult<()> {
    if condition { Err(error) } else { Ok(()) }
}

/// Checks an operation. A transaction may have `ops_max` compares and operations per branch, and
/// the nested ones the remainder.
pub(crate) fn validate(operation: &Operation, ops_max: usize) -> EtcdResult<()> {
    check_fields(operation, ops_max)?;
    let mut has_duplicate = |it: &Operation| {
        let Operation::RequestTxn(txn) = it else { return false };
        writes_twice(&txn.success) || writes_twice(&txn.failure)
    };
    refuse_if(any(operation, &mut has_duplicate), EtcdError::DUPLICATE_KEY)
}

fn check_fields(operation: &Operation, ops_max: usize) -> EtcdResult<()> {
    match operation {
        Operation::RequestRange(range) => {
            check_keys(&range.key, &range.range_end)?;
            let is_known = SortOrder::try_from(range.sort_order).is_ok()
                && SortTarget::try_from(range.sort_target).is_ok();
            refuse_if(!is_known, EtcdError::INVALID_SORT)
        }
        Operation::RequestPut(put) => {
            check_keys(&put.key, &[])?;
            refuse_if(
                put.key.len() > KEY_SIZE_MAX || put.value.len() > VALUE_SIZE_MAX,
                EtcdError::TOO_LARGE,
            )?;
            refuse_if(put.ignore_value && !put.value.is_empty(), EtcdError::VALUE_PROVIDED)?;
            refuse_if(put.ignore_lease && put.lease != 0, EtcdError::LEASE_PROVIDED)
        }
        Operation::RequestDeleteRange(delete) => check_keys(&delete.key, &delete.range_end),
        Operation::RequestTxn(txn) => {
            let longest = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
            let ops_max = ops_max.checked_sub(longest).ok_or(EtcdError::TOO_MANY_OPS)?;
            txn.compare.iter().try_for_each(|it| check_keys(&it.key, &it.range_end))?;
            txn.success.iter().chain(&txn.failure).try_for_each(|nested| {
                check_fields(nested.request.as_ref().ok_or(EtcdError::KEY_NOT_FOUND)?, ops_max)
            })
        }
    }
}

/// Checks the bounds of a range, which may be the successor of the longest key.
fn check_keys(key: &[u8], end: &[u8]) -> EtcdResult<()> {
    refuse_if(key.is_empty(), EtcdError::EMPTY_KEY)?;
    refuse_if(key.len().max(end.len()) > KEY_SIZE_MAX + 1, EtcdError::TOO_LARGE)
}

/// Returns true if an operation puts a key that another one of the branch puts or deletes. So a
/// revision changes a key at most once.
fn writes_twice(branch: &[RequestOp]) -> bool {
    if branch.len() < 2 {
        return false;
    }
    let operations = || operations(branch).enumerate();
    let mut puts: BTreeMap<Bytes, usize> = BTreeMap::new();
    // Positions are those in this branch. Both branches of a nested transaction may put a key,
    // since only one of them runs.
    let puts_twice = operations().any(|(position, operation)| {
        any(operation, &mut |it| {
            let Operation::RequestPut(put) = it else { return false };
            *puts.entry(put.key.clone()).or_insert(position) != position
        })
    });
    puts_twice
        || operations().any(|(position, operation)| {
            any(operation, &mut |it| {
                let Operation::RequestDeleteRange(delete) = it else { return false };
                let deleted = span(&delete.key, &delete.range_end);
                puts.range::<[u8], _>(bounds(&deleted)).any(|(_, other)| *other != position)
            })
        })
}

pub(crate) fn operations(branch: &[RequestOp]) -> impl Iterator<Item = &Operation> {
    branch.iter().filter_map(|it| it.request.as_ref())
}

/// Returns true if the operation or a nested one, in either branch, satisfies `predicate`.
pub(crate) fn any(operation: &Operation, predicate: &mut impl FnMut(&Operation) -> bool) -> bool {
    if predicate(operation) {
        return true;
    }
    let Operation::RequestTxn(txn) = operation else { return false };
    operations(&txn.success).chain(operations(&txn.failure)).any(|it| any(it, predicate))
}

/// Checks a version that comes from another cluster. Its numbers need room to count on.
pub(crate) fn check_version(it: &KeyValue) -> EtcdResult<()> {
    let is_large = it.key.len() > KEY_SIZE_MAX || it.value.len() > VALUE_SIZE_MAX;
    refuse_if(is_large || it.mod_revision.max(it.version) > i64::MAX / 2, EtcdError::TOO_LARGE)
}
