//! Iteration over a legacy table, which may have several entries of a key.

use std::iter::Peekable;

use bytes::Bytes;
use lsm_tree::InternalValue;

use super::{LegacyTable, VersionedEntries};
use crate::Order;
use crate::tree::SeqNo;
use crate::tree::error::Result;
use crate::tree::format::table::ScanState;
use crate::tree::span::KeySpan;

/// Cursor at the newest entry of a key.
pub(crate) struct LegacyCursor {
    entry: InternalValue,
    rest: NewestEntries,
}

/// Filter for the newest entry of each key.
struct NewestEntries {
    entries: Peekable<VersionedEntries>,
    /// Far bound of the scan.
    limit: Bytes,
}

impl LegacyCursor {
    /// Opens a cursor at the first entry of a span; `None` if it has none.
    pub(crate) fn open(
        table: &LegacyTable,
        span: &KeySpan,
        scan: &ScanState,
    ) -> Result<Option<Self>> {
        let entries = table.entries(span, scan)?.peekable();
        let (_, limit) = scan.order.orient(&span.start, &span.end);
        let mut rest = NewestEntries { entries, limit: limit.clone() };
        // No stored key is empty.
        Ok(rest.next(&[], scan.order)?.map(|entry| Self { entry, rest }))
    }

    /// Moves to the next key. Returns false at the end.
    #[inline]
    pub(crate) fn advance(&mut self, order: Order) -> Result<bool> {
        let Some(next) = self.rest.next(&self.entry.key.user_key, order)? else { return Ok(false) };
        self.entry = next;
        Ok(true)
    }

    #[inline]
    pub(crate) fn key(&self) -> &[u8] {
        &self.entry.key.user_key
    }

    #[inline]
    pub(crate) fn shared_key(&self) -> Bytes {
        self.entry.key.user_key.clone().into()
    }

    pub(crate) fn seqno(&self) -> SeqNo {
        self.entry.key.seqno
    }

    /// Returns the value; `None` for a tombstone.
    #[inline]
    pub(crate) fn value(&self) -> Option<&[u8]> {
        (!self.entry.is_tombstone()).then_some(&self.entry.value)
    }

    /// Like [`Self::value`], and shares the memory of the entry.
    #[inline]
    pub(crate) fn shared_value(&self) -> Option<Bytes> {
        (!self.entry.is_tombstone()).then(|| self.entry.value.clone().into())
    }
}

impl NewestEntries {
    /// Returns the entry of the key after `current`.
    fn next(&mut self, current: &[u8], order: Order) -> Result<Option<InternalValue>> {
        // The block after the last key of a scan may be damaged.
        if order == Order::Forward
            && self.limit.strip_suffix(&[0]) == Some(current)
            && !current.is_empty()
        {
            return Ok(None);
        }
        while let Some(entry) = self.entries.next().transpose()? {
            let key = &*entry.key.user_key;
            if (*key < *self.limit) == (order == Order::Reverse) {
                break;
            }
            let is_hidden = match order {
                Order::Forward => key == current,
                // Newer entries follow. An error may be in place of one, and is returned next.
                Order::Reverse => self.entries.peek().is_some_and(|next| match next {
                    Ok(next) => *next.key.user_key == *key,
                    Err(_) => true,
                }),
            };
            if !is_hidden {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }
}
