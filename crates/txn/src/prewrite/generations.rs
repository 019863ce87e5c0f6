//! Repeated prewrites of a large transaction.
//!
//! A client that cannot buffer all writes sends them in parts with increasing *generation* numbers.
//! The first prewrite of a key is checked like any other. After that the lock excludes other
//! writers, so nothing is checked again, and a later generation replaces the write of an earlier
//! one:
//!
//! | request | own lock |
//! |---|---|
//! | not newer than the lock: delayed or repeated | stays |
//! | put or delete | gets the new write |
//! | lock only | stays, with its write |
//! | insert or check for a missing value | fails if the lock is a put |
//!
//! The TTL and `min_commit_ts` of the existing lock are kept: heartbeats have extended the one, and
//! readers rely on the other.
//!
//! Assertions are about the value before the transaction. The first prewrite of the key has checked
//! them.

use kiva_base::error::{KeyError, LockKind};
use kiva_base::{EncodedKey, Timestamp};

use super::{KeyCheck, Mutation, MutationOp, PrewriteChecker};
use crate::lock::Lock;
use crate::outcome::TxnError;
use crate::write::WriteKind;

impl<'a> PrewriteChecker<'a> {
    /// Prewrites a key that an earlier generation of the transaction has locked.
    pub(super) fn rewrite_key(
        &mut self,
        mutation: &'a Mutation,
        key: EncodedKey,
        own: Lock,
    ) -> Result<KeyCheck, TxnError> {
        if own.generation >= self.request.mode.generation() {
            return Ok(KeyCheck::Continue);
        }
        let must_be_absent =
            matches!(mutation.op, MutationOp::Insert(_) | MutationOp::CheckNotExists);
        if must_be_absent && self.has_value(&key, &own)? {
            return Ok(KeyCheck::Refuse(KeyError::AlreadyExist { key: mutation.key.clone() }));
        }
        if !matches!(mutation.op, MutationOp::Lock | MutationOp::SharedLock) {
            self.accepted.add(mutation, key, Some(own));
        }
        Ok(KeyCheck::Continue)
    }

    /// Returns true if the transaction itself sees a value for its locked key.
    fn has_value(&self, key: &EncodedKey, own: &Lock) -> Result<bool, TxnError> {
        Ok(match own.kind {
            LockKind::Put => true,
            LockKind::Delete => false,
            LockKind::Lock | LockKind::Pessimistic => {
                let newest = self.reader.newest_data(key, Timestamp::MAX)?;
                newest.is_some_and(|(_, write)| write.kind == WriteKind::Put)
            }
        })
    }
}
