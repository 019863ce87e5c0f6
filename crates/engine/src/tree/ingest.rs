//! Atomic ingestion of many pairs: they are written to separate tables, which then join the tree.
//!
//! Writing the tables takes no lock. Joining takes the memtable lock: the memtable is flushed
//! first, so that a crash leaves a prefix here too, then the new tables are added under the next
//! sequence number. Most of the memtable is flushed before the lock is taken, so writers wait for a
//! few syncs only. Tables and manifests are synced before they are used. An aborted ingestion
//! leaves files that the next opening removes.

use lsm_tree::AnyTree;

use super::snapshot::stored_key;
use super::{Memtables, Shared, error};
use crate::sorted_items::CheckedItems;
use crate::{EngineError, SortedItems};

pub(super) fn ingest(shared: &Shared, items: &mut dyn SortedItems) -> Result<(), EngineError> {
    let failed = |error| error::of(&shared.path, "ingest into", error);
    let mut items = CheckedItems::new(items);
    // The library returns early for an empty ingestion, without sealing the memtable.
    let Some(first) = items.next()? else { return shared.flush() };
    let tree = AnyTree::Standard(shared.tree.clone());
    let mut tables = tree.ingestion().map_err(failed)?;
    let mut next = Some(first);
    while let Some(item) = next {
        shared.used_families.add(item.cf);
        let key = stored_key(item.cf, &item.key);
        match item.value {
            Some(value) => tables.write(key, value),
            None => tables.write_tombstone(key),
        }
        .map_err(failed)?;
        next = items.next()?;
    }
    shared.background.wait_for_l0_compaction();
    shared.flush()?;
    shared.background.wait_until_writable();
    let _compacting = shared.lock_for_compaction();
    let mut memtables = shared.lock_memtables()?;
    tables.finish().map_err(|error| shared.fail(failed(error)))?;
    // The library has sealed and flushed the active memtable.
    *memtables = Memtables::new(&shared.tree, shared.memtable_bytes);
    shared.install_super_version(&memtables);
    drop(memtables);
    shared.publish_version();
    shared.background.request_compactions(shared.compaction_threads);
    Ok(())
}
