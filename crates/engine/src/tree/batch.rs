//! Insertion of a batch into the memtable, with one sequence number per operation.
//!
//! Numbers follow the order of the operations, so the last one on a key wins. Readers never use a
//! number inside a batch, so all operations become visible together. The library has no range
//! deletes; they become deletes of the existing keys.

use std::ops::Bound;

use bytes::{BufMut, Bytes, BytesMut};
use kiva_base::KeyRange;
use lsm_tree::{InternalValue, ValueType};

use super::memtable::FilteredMemtable;
use super::snapshot::{bounds, stored_key};
use super::{Shared, error};
use crate::{EngineError, Op, WriteBatch};

/// Inserts the batch. Must be called under the memtable lock, because the keys covered by a range
/// delete must not change.
///
/// All fallible steps come first, so after an error no operation is inserted.
pub(super) fn insert(
    shared: &Shared,
    memtable: &FilteredMemtable,
    batch: &WriteBatch,
) -> Result<(), EngineError> {
    let mut covered = covered(shared, batch)?.into_iter();
    // A single allocation for all keys and values: they are freed together with the memtable.
    let mut buffer = BytesMut::with_capacity(batch.size());
    for op in batch.ops() {
        let seqno = shared.seqno.next();
        match op {
            Op::Put { cf, key, value } => {
                shared.used_families.add(cf);
                buffer.put_u8(cf.byte());
                buffer.put_slice(key);
                let key = buffer.split().freeze();
                buffer.put_slice(value);
                let value = buffer.split().freeze();
                memtable.insert(InternalValue::from_components(
                    key,
                    value,
                    seqno,
                    ValueType::Value,
                ));
            }
            Op::Delete { cf, key } => {
                buffer.put_u8(cf.byte());
                buffer.put_slice(key);
                let key = buffer.split().freeze();
                memtable.insert(InternalValue::new_tombstone(key, seqno));
            }
            Op::DeleteRange { .. } => {
                for key in covered.next().expect("there is one list per range delete") {
                    memtable.insert(InternalValue::new_tombstone(key, seqno));
                }
            }
        }
    }
    Ok(())
}

/// Finds the keys covered by each range delete of the batch: those in the tree, and those put
/// earlier in the batch.
fn covered(shared: &Shared, batch: &WriteBatch) -> Result<Vec<Vec<Bytes>>, EngineError> {
    let mut lists = Vec::new();
    for (position, op) in batch.ops().enumerate() {
        let Op::DeleteRange { cf, start, end } = op else {
            continue;
        };
        let mut keys = Vec::new();
        // A range with its end before its start covers no key. Only bytes from outside can hold
        // one.
        let range = KeyRange::new(start.to_vec(), end.to_vec());
        if let Some(range) = range.filter(|range| !range.is_empty()) {
            let (start, end) = bounds(cf, &range);
            let bounds = (Bound::Included(&start[..]), Bound::Excluded(&end[..]));
            for pair in shared.current.get().range(bounds) {
                let (key, _) =
                    pair.map_err(|e| error::of_read(&shared.path, &shared.tree, bounds, e))?;
                keys.push(key.into());
            }
            keys.extend(batch.ops().take(position).filter_map(|op| match op {
                Op::Put { cf: of, key, .. } if of == cf && range.contains(key) => {
                    Some(stored_key(cf, key))
                }
                _ => None,
            }));
        }
        lists.push(keys);
    }
    Ok(lists)
}
