//! Reader for the long values of a scan, which are stored in key order.

use bytes::Bytes;
use kiva_base::{EncodedKey, KeyRange, Timestamp, codec};
use kiva_engine::{EngineSnapshot, Order};

use crate::cursor::{Cursor, remaining_range};
use crate::outcome::TxnError;
use crate::reader::MvccReader;
use crate::record::ValueFamily;

/// Point lookups before an iterator is opened, which costs as much as a few of them.
const LOOKUPS_BEFORE_ITERATOR: usize = 8;

/// Reads the long values of keys in scan order.
///
/// If most keys have a long value, the next one is a step away. If many unneeded versions lie in
/// between, a point lookup is cheaper. The reader tries stepping, and after each failed attempt
/// doubles the number of point lookups before the next one.
pub(crate) struct LongValues<'a> {
    reader: MvccReader<'a>,
    range: KeyRange,
    order: Order,
    family: ValueFamily,
    cursor: Option<Cursor<'a>>,
    /// Point lookups left before the next attempt to step.
    lookups_left: usize,
    /// Point lookups after the next failed attempt.
    next_lookups: usize,
    /// Stored key of the wanted value. A field, to reuse its memory.
    stored_key: Vec<u8>,
}

impl<'a> LongValues<'a> {
    /// Creates a reader for the keys of a range. Reads nothing yet.
    pub(crate) fn new(
        view: &'a dyn EngineSnapshot,
        range: &KeyRange,
        order: Order,
        family: ValueFamily,
    ) -> Self {
        Self {
            reader: MvccReader::new(view),
            range: range.clone(),
            order,
            family,
            cursor: None,
            lookups_left: LOOKUPS_BEFORE_ITERATOR,
            next_lookups: 2 * LOOKUPS_BEFORE_ITERATOR,
            stored_key: Vec::new(),
        }
    }

    /// Returns the value that the transaction of `start_ts` wrote to a key. Keys out of order are
    /// found too, at a higher cost.
    pub(crate) fn get(&mut self, key: &[u8], start_ts: Timestamp) -> Result<Bytes, TxnError> {
        let reader = self.reader;
        let family = self.family;
        let by_key = || {
            let key = EncodedKey(Bytes::copy_from_slice(key));
            reader.expect_long_value(&key, start_ts, family)
        };
        if self.lookups_left > 0 {
            self.lookups_left -= 1;
            return by_key();
        }
        self.stored_key.clear();
        self.stored_key.extend_from_slice(key);
        codec::encode_timestamp_desc(start_ts, &mut self.stored_key);
        if let Some(value) = self.step_to_value()? {
            return Ok(value);
        }
        self.cursor = None;
        self.lookups_left = self.next_lookups;
        self.next_lookups *= 2;
        by_key()
    }

    fn step_to_value(&mut self) -> Result<Option<Bytes>, TxnError> {
        let stored_key = &self.stored_key;
        let order = self.order;
        let cursor = match &mut self.cursor {
            Some(cursor) => cursor,
            none => {
                let target = match order {
                    Order::Forward => stored_key.clone(),
                    Order::Reverse => [stored_key, &[0][..]].concat(),
                };
                let remaining = remaining_range(&self.range, target, order)
                    .unwrap_or_else(|| self.range.clone());
                none.insert(Cursor::open(self.reader.view(), self.family.cf(), &remaining, order)?)
            }
        };
        cursor.step_until(|key| match order {
            Order::Forward => key >= &stored_key[..],
            Order::Reverse => key <= &stored_key[..],
        })?;
        Ok(cursor.current().filter(|(key, _)| key == stored_key).map(|(_, value)| value.clone()))
    }
}
