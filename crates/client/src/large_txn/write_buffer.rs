//! Write buffer of a large transaction.

use std::collections::BTreeMap;

use bytes::Bytes;
use kiva_api::store::MutationOp;
use kiva_base::Key;

use crate::limits::FLUSH_KEY_OVERHEAD;

/// Writes that have not been flushed.
///
/// Invariant: `size` is the memory used by `changes`.
#[derive(Default)]
pub(super) struct WriteBuffer {
    changes: BTreeMap<Key, MutationOp>,
    size: usize,
}

impl WriteBuffer {
    /// Returns the mutations by key.
    pub(super) fn changes(&self) -> &BTreeMap<Key, MutationOp> {
        &self.changes
    }

    /// Returns the memory use in bytes.
    pub(super) fn size(&self) -> usize {
        self.size
    }

    /// Sets the mutation of a key.
    pub(super) fn set(&mut self, key: Key, change: MutationOp) {
        self.size += memory_cost(&key, &change);
        if let Some(before) = self.changes.insert(key.clone(), change) {
            self.size -= memory_cost(&key, &before);
        }
    }

    /// Takes all mutations for a flush while the transaction continues.
    ///
    /// A check for absence leaves no lock, so another transaction could write the key before the
    /// commit. Therefore such a key is locked by an insert, which the next flush deletes.
    pub(super) fn take_for_flush(&mut self) -> BTreeMap<Key, MutationOp> {
        let mut batch = self.take_all();
        for (key, change) in &mut batch {
            if *change == MutationOp::CheckNotExists {
                *change = MutationOp::Insert(Bytes::new());
                self.set(key.clone(), MutationOp::Delete);
            }
        }
        batch
    }

    /// Takes all mutations for the last flush, right before the commit.
    pub(super) fn take_all(&mut self) -> BTreeMap<Key, MutationOp> {
        std::mem::take(self).changes
    }
}

fn memory_cost(key: &Key, change: &MutationOp) -> usize {
    key.0.len() + change.size() + FLUSH_KEY_OVERHEAD
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overwritten_changes_free_their_memory() {
        let mut buffer = WriteBuffer::default();
        buffer.set("a".into(), MutationOp::Put("12345".into()));
        assert_eq!(buffer.size(), FLUSH_KEY_OVERHEAD + 6);
        buffer.set("a".into(), MutationOp::Put("1".into()));
        buffer.set("b".into(), MutationOp::Delete);
        assert_eq!(buffer.size(), 2 * FLUSH_KEY_OVERHEAD + 3);
        assert_eq!(buffer.take_all().len(), 2);
        assert_eq!((buffer.size(), buffer.changes().len()), (0, 0));
    }

    #[test]
    fn a_checked_key_stays_locked_until_the_commit() {
        let mut buffer = WriteBuffer::default();
        buffer.set("a".into(), MutationOp::CheckNotExists);
        buffer.set("b".into(), MutationOp::Lock);
        let batch = buffer.take_for_flush();
        assert_eq!(batch[&Key::from("a")], MutationOp::Insert(Bytes::new()));
        assert_eq!(batch[&Key::from("b")], MutationOp::Lock);
        let next = buffer.take_all();
        assert_eq!(next, [(Key::from("a"), MutationOp::Delete)].into());
    }
}
