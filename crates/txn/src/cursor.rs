//! Cursor over one column family that moves in one direction and chooses between stepping and
//! seeking.

use bytes::Bytes;
use kiva_base::{KeyRange, Timestamp};
use kiva_engine::{Cf, EngineSnapshot, Iter, Order};

use crate::limits::STEPS_BEFORE_SEEK;
use crate::outcome::TxnError;

/// Seeks without steps before them, after steps have failed. They add one failed step per key to
/// keys with long histories, and bound the needless seeks where short ones follow.
const EAGER_SEEKS: usize = STEPS_BEFORE_SEEK;

/// Current pair of an iteration.
///
/// A few steps are the cheapest way past a key with few versions; a seek is the cheapest way past
/// many. The cursor tries steps first, unless they have just failed: neighbouring keys tend to have
/// similar histories.
pub(crate) struct Cursor<'a> {
    view: &'a dyn EngineSnapshot,
    cf: Cf,
    range: KeyRange,
    order: Order,
    iter: Box<dyn Iter>,
    current: Option<(Bytes, Bytes)>,
    /// Seeks that are left until steps get another try.
    eager_seeks: usize,
}

impl<'a> Cursor<'a> {
    /// Opens a cursor at the first pair of `range` in `order`.
    pub(crate) fn open(
        view: &'a dyn EngineSnapshot,
        cf: Cf,
        range: &KeyRange,
        order: Order,
    ) -> Result<Self, TxnError> {
        let mut iter = view.iter(cf, range, order);
        let current = iter.next()?;
        Ok(Self { view, cf, range: range.clone(), order, iter, current, eager_seeks: 0 })
    }

    /// Returns the current key and value; `None` at the end.
    pub(crate) fn current(&self) -> Option<&(Bytes, Bytes)> {
        self.current.as_ref()
    }

    /// Moves to the next pair.
    pub(crate) fn advance(&mut self) -> Result<(), TxnError> {
        self.current = self.iter.next()?;
        Ok(())
    }

    /// Moves to the next pair, and returns the one that was current.
    pub(crate) fn take(&mut self) -> Result<Option<(Bytes, Bytes)>, TxnError> {
        Ok(std::mem::replace(&mut self.current, self.iter.next()?))
    }

    /// Takes a few steps until `is_reached` accepts the current key or the range ends. Returns
    /// false if more steps are needed.
    pub(crate) fn step_until(
        &mut self,
        mut is_reached: impl FnMut(&[u8]) -> bool,
    ) -> Result<bool, TxnError> {
        // One step passes a key with one version, so that it never costs a seek.
        let steps = if self.eager_seeks > 0 { 1 } else { STEPS_BEFORE_SEEK };
        for _ in 0..steps {
            match &self.current {
                Some((key, _)) if !is_reached(key) => self.advance()?,
                _ => return Ok(true),
            }
        }
        Ok(self.current.as_ref().is_none_or(|(key, _)| is_reached(key)))
    }

    /// See [`Iter::deleted_until`].
    pub(crate) fn deleted_until(&mut self, ts: Timestamp, passed: u64) -> Option<Bytes> {
        self.current.as_ref().and_then(|_| self.iter.deleted_until(ts, passed))
    }

    /// Seeks to `target`, which lies beyond the current key. Forward, this is the first key at or
    /// above it; in reverse, the first key below it.
    pub(crate) fn seek(&mut self, target: Vec<u8>) -> Result<(), TxnError> {
        if self.order == Order::Forward && self.iter.seek(&target)? {
            self.eager_seeks = self.eager_seeks.checked_sub(1).unwrap_or(EAGER_SEEKS);
            return self.advance();
        }
        self.eager_seeks = 0;
        // No pairs remain if the target lies outside the range.
        let Some(rest) = remaining_range(&self.range, target, self.order) else {
            self.current = None;
            return Ok(());
        };
        self.iter = self.view.iter(self.cf, &rest, self.order);
        self.advance()
    }
}

/// Returns the part of a range that a seek to `target` leaves: forward, the keys from it on; in
/// reverse, the keys below it. `None` if the target lies outside.
pub(crate) fn remaining_range(range: &KeyRange, target: Vec<u8>, order: Order) -> Option<KeyRange> {
    match order {
        Order::Forward => KeyRange::new(target, range.end().clone()),
        Order::Reverse => KeyRange::new(range.start().clone(), target),
    }
}
