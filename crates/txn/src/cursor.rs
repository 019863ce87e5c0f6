//! Cursor over one column family that moves in one direction and chooses between stepping and
//! seeking.

use bytes::Bytes;
use kiva_base::{KeyRange, Timestamp};
use kiva_engine::{Cf, EngineSnapshot, Iter, Order};

use crate::knobs::STEPS_BEFORE_SEEK;
use crate::outcome::TxnError;
use crate::reader::end_of_records;

/// Keys that are passed by a seek without any step, for each one in a row that has needed a seek.
/// That bounds the needless seeks where short histories follow.
const EAGER_SEEKS_FACTOR: usize = 3;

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
    /// Keys in a row that were passed by a seek.
    sought_keys: usize,
    /// Steps so far, and seeks at their cost in steps.
    steps: u64,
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
        Ok(Self {
            view,
            cf,
            range: range.clone(),
            order,
            iter,
            current,
            eager_seeks: 0,
            sought_keys: 0,
            steps: 0,
        })
    }

    /// Returns the current key and value; `None` at the end.
    pub(crate) fn current(&self) -> Option<&(Bytes, Bytes)> {
        self.current.as_ref()
    }

    /// Moves to the next pair.
    pub(crate) fn advance(&mut self) -> Result<(), TxnError> {
        self.steps += 1;
        self.current = self.iter.next()?;
        Ok(())
    }

    /// Returns the current pair, and moves past all records of its key.
    pub(crate) fn take_key(&mut self, key: &[u8]) -> Result<Option<(Bytes, Bytes)>, TxnError> {
        let taken = self.current.take();
        if self.eager_seeks > 0 {
            self.eager_seeks -= 1;
        } else {
            self.advance()?;
            // All records of a key begin with it, and no other key does.
            if self.step_until(|stored| !stored.starts_with(key))? {
                self.sought_keys = 0;
                return Ok(taken);
            }
            self.eager_seeks = EAGER_SEEKS_FACTOR * self.sought_keys;
        }
        self.sought_keys += 1;
        self.seek(match self.order {
            Order::Forward => end_of_records(key),
            Order::Reverse => key.to_vec(),
        })?;
        Ok(taken)
    }

    /// Takes a few steps until `is_reached` accepts the current key or the range ends. Returns
    /// false if more steps are needed.
    pub(crate) fn step_until(
        &mut self,
        mut is_reached: impl FnMut(&[u8]) -> bool,
    ) -> Result<bool, TxnError> {
        let steps = if self.eager_seeks > 0 { 1 } else { STEPS_BEFORE_SEEK.get() };
        for _ in 0..steps {
            match &self.current {
                Some((key, _)) if !is_reached(key) => self.advance()?,
                _ => return Ok(true),
            }
        }
        Ok(self.current.as_ref().is_none_or(|(key, _)| is_reached(key)))
    }

    /// See [`Iter::deleted_until`].
    pub(crate) fn deleted_until(&self, ts: Timestamp) -> Option<Bytes> {
        self.current.as_ref().and_then(|_| self.iter.deleted_until(ts))
    }

    pub(crate) fn steps(&self) -> u64 {
        self.steps
    }

    /// Reports the steps over keys without a value: from the key `first` up to the key `next`, or
    /// to the end of the range. See [`Iter::report_deleted`].
    pub(crate) fn report_deleted(&self, first: &[u8], next: Option<&[u8]>, steps: u64) {
        let range = &self.range;
        let keys = match self.order {
            Order::Forward => KeyRange::new(first.to_vec(), next.unwrap_or(range.end()).to_vec()),
            Order::Reverse => {
                let start = next.map_or_else(|| range.start().to_vec(), end_of_records);
                KeyRange::new(start, end_of_records(first))
            }
        };
        if let Some(keys) = keys {
            self.iter.report_deleted(&keys, steps);
        }
    }

    /// Seeks to `target`, which lies beyond the current key. Forward, this is the first key at or
    /// above it; in reverse, the first key below it.
    pub(crate) fn seek(&mut self, target: Vec<u8>) -> Result<(), TxnError> {
        self.steps += STEPS_BEFORE_SEEK.get() as u64;
        if self.order == Order::Forward && self.iter.seek(&target)? {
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
