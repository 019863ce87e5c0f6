//! Garbage collection: finds the write records below the safe point that no read needs.
//!
//! The safe point is a timestamp below which there are no reads and no locks any more. For one key:
//!
//! ```text
//!         newer ◀──────────────────────────────────────────────▶ older
//!
//! records      put 60   lock 55  │  rollback 48   put 40   delete 30   put 20
//!                        safe point 50
//! decision     keep     keep     │  drop          keep     drop        drop
//! ```
//!
//! Records above the safe point stay. At or below it the newest put stays, because a read at the
//! safe point returns it. If a delete is newer, that read returns no value, with or without the
//! delete and the older records, so all of them are garbage. Records that change no value are
//! garbage too; an overlapped rollback goes with the commit record that carries it.
//!
//! Order of removal: a value goes before the record that refers to it, or in the same batch, and
//! older versions go before the delete that hides them. A read between two steps must not see an
//! old version reappear.

mod compaction;
mod range;
mod visible;

use kiva_base::Timestamp;

pub use compaction::CompactionGc;
pub use range::{GcBatch, GcCursor, gc_range};
pub use visible::VisiblePairs;

use crate::flaw::{self, TxnFlaw};
use crate::write::{Write, WriteKind};

/// Decides on the records of one key, newest first. Each key needs a new instance.
#[derive(Debug, Clone)]
pub struct KeyGc {
    safe_point: Timestamp,
    /// Set once the newest put or delete at or below the safe point was seen. Older records are
    /// hidden by it.
    is_hidden: bool,
}

/// Decides on the records of many keys, which come in key order.
struct MultiKeyGc {
    safe_point: Timestamp,
    encoded_key: Vec<u8>,
    gc: KeyGc,
}

impl MultiKeyGc {
    fn new(safe_point: Timestamp) -> Self {
        Self { safe_point, encoded_key: Vec::new(), gc: KeyGc::new(safe_point) }
    }

    /// Returns the state of this key, for its next record.
    fn for_key(&mut self, encoded_key: &[u8]) -> &mut KeyGc {
        if encoded_key != self.encoded_key {
            self.encoded_key.clear();
            self.encoded_key.extend_from_slice(encoded_key);
            self.gc = KeyGc::new(self.safe_point);
        }
        &mut self.gc
    }
}

/// Decision on a write record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum GcDecision {
    /// A read may need the record.
    Keep,
    /// The record is garbage.
    DropRecord,
    /// The record is garbage, and so is its long value, which must be removed first.
    DropRecordAndValue,
}

impl KeyGc {
    /// Creates the state for the records of one key.
    pub fn new(safe_point: Timestamp) -> Self {
        Self { safe_point, is_hidden: false }
    }

    /// Decides on the next older record of the key.
    pub fn decide(&mut self, commit_ts: Timestamp, write: &Write) -> GcDecision {
        if commit_ts > self.safe_point {
            self.is_hidden |= flaw::has(TxnFlaw::GcDropsVisibleVersion) && write.is_data();
            return GcDecision::Keep;
        }
        let was_hidden = self.is_hidden;
        self.is_hidden |= write.is_data();
        if write.kind == WriteKind::Put && !was_hidden {
            GcDecision::Keep
        } else if write.has_long_value() {
            GcDecision::DropRecordAndValue
        } else {
            GcDecision::DropRecord
        }
    }
}

#[cfg(test)]
mod tests;
