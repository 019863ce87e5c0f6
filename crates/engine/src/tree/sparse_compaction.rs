//! Compaction of mostly deleted tables on a nearly full disk.
//!
//! A regular compaction takes whole tables. A table of scattered tombstones is compacted with
//! everything that lies between them, and a nearly full disk has no space for that rewrite: it
//! would stay full. So the live pairs of a few tables are copied to one new table, and the old
//! tables are dropped. That only needs space for the copy.
//!
//! ```text
//! L0               [ f i l ]·                            the copy, and a boundary key after it
//!             [ tombstones of a … z               ]
//! last level  [ a b c d ][ e f g h ][ i j k l ][ m … z ]
//!                        ╰─── both dropped ───╯
//! ```
//!
//! For each of its keys the copy has the newest version of all tables. So it may be placed above
//! all of them, and may coexist with the old tables after a crash. Its sequence number is the
//! highest one in any table, so older versions of its keys stay hidden, including deleted ones.
//! Memtables are newer than all tables and are not involved.
//!
//! Tables are dropped by range, and the copy must not be dropped with them. So it ends with a
//! boundary key just after the range, in its current state.

use std::collections::BTreeSet;
use std::fs;
use std::sync::atomic::Ordering;

use lsm_tree::file::TABLES_FOLDER;
use lsm_tree::merge::Merger;
use lsm_tree::mvcc_stream::MvccStream;
use lsm_tree::table::Writer;
use lsm_tree::table::filter::standard_bloom::Builder as Bloom;
use lsm_tree::{
    AbstractTree, BoxedIterator, Checksum, CompressionType, InternalValue, KeyRange, SeqNo, Table,
    Tree, UserKey, ValueType,
};

use super::drop_tables::{ExclusiveTables, VersionTables};
use super::{Shared, error};
use crate::EngineError;
use crate::limits::{
    FREE_BYTES_AMPLE, KEY_SIZE_MAX, SPARSE_COMPACTIONS_MAX, SPARSE_TABLES_MAX, TABLE_BYTES_TARGET,
    TOMBSTONES_SAMPLE_STEP, TOMBSTONES_SHARE,
};

/// Compacts tables of which at most half is live, and returns the number of bytes freed, or 0 when
/// none are left. Deletes since the last flush do not count.
pub(super) fn compact_sparse(shared: &Shared) -> Result<u64, EngineError> {
    let (mut dense, mut freed) = (BTreeSet::new(), 0);
    for _ in 0..SPARSE_COMPACTIONS_MAX {
        let Some(bytes) = compact_next(shared, &mut dense)? else { break };
        freed += bytes;
    }
    if freed > 0 {
        shared.background.request_compactions(shared.compaction_threads);
    }
    Ok(freed)
}

/// Compacts the first tables for which it pays off; returns `None` when there are none, or no
/// space. `dense` lists tables with too much live data.
fn compact_next(shared: &Shared, dense: &mut BTreeSet<u64>) -> Result<Option<u64>, EngineError> {
    let failed = |error| error::of(&shared.path, "free disk space in", error);
    let free = (shared.free_bytes)(&shared.path).unwrap_or(u64::MAX);
    if free >= FREE_BYTES_AMPLE {
        return Ok(None);
    }
    // The other half is left to the Raft log.
    let space = free / 2;
    let tables = VersionTables::of(&shared.tree);
    let chosen = choose_tables(&tables, space, dense).map_err(failed)?;
    let Some(sparse) = SparseRange::of(&tables, &chosen) else {
        return Ok(None);
    };
    let Some(exclusive) = ExclusiveTables::lock(shared, &tables) else {
        return Ok(Some(0));
    };
    let copy = match sparse.copy(&shared.tree, space) {
        Ok(Some(copy)) => copy,
        Ok(None) => {
            dense.extend(chosen.iter().map(|table| table.id()));
            return Ok(Some(0));
        }
        Err(error) if error::is_out_of_space(&error) => {
            tracing::warn!(path = %shared.path.display(), "not enough disk space to compact");
            return Ok(None);
        }
        Err(error) => return Err(failed(error)),
    };
    let bytes = copy.metadata.file_size;
    let registered = shared.tree.register_tables(&[copy], None, None, &[], 0);
    registered.map_err(|error| shared.fail(failed(error)))?;
    Ok(Some(exclusive.drop_within(&sparse.range)? - bytes))
}

/// Chooses adjacent tables of the last run of which at most half is live: as many as fill a new
/// table and fit on the disk.
fn choose_tables<'a>(
    tables: &'a VersionTables,
    space: u64,
    dense: &mut BTreeSet<u64>,
) -> lsm_tree::Result<Vec<&'a Table>> {
    let (mut chosen, mut bytes) = (Vec::new(), 0);
    for table in tables.last_run() {
        // Live pairs in tables above are copied, too, and are not counted here.
        let most = if chosen.is_empty() { space } else { space / 2 };
        let is_known = dense.contains(&table.id());
        let live = if is_known { u64::MAX } else { live_bytes(table, tables)? };
        if live > table.metadata.file_size / 2 {
            dense.insert(table.id());
        } else if bytes + live <= most.min(TABLE_BYTES_TARGET) && chosen.len() < SPARSE_TABLES_MAX {
            bytes += live;
            chosen.push(table);
            continue;
        }
        if !chosen.is_empty() {
            break;
        }
    }
    Ok(chosen)
}

/// Estimates the live bytes in a table of the last run. Reads the tombstones above it and looks
/// some of their keys up, which is usually far less than the table.
fn live_bytes(table: &Table, tables: &VersionTables) -> lsm_tree::Result<u64> {
    let (range, pairs) = (&table.metadata.key_range, table.metadata.item_count);
    let bytes = table.metadata.file_size;
    // Tables with few tombstones among many values cost more to read than they reveal.
    let above = tables.overlapping(range).filter(|other| {
        let all = &other.metadata;
        other.id() != table.id() && all.tombstone_count >= all.item_count / TOMBSTONES_SHARE
    });
    let above: Vec<_> = above.collect();
    let tombstones: u64 = above.iter().map(|other| other.metadata.tombstone_count).sum();
    // The longest keys leave no space for a boundary key.
    if tombstones < pairs / 2 || range.max().len() > KEY_SIZE_MAX {
        return Ok(bytes);
    }
    let mut hidden = 0;
    for other in above {
        let keys = range.min().clone()..=range.max().clone();
        for item in other.range(keys).step_by(TOMBSTONES_SAMPLE_STEP) {
            let key = item?.key.user_key;
            if table.get(&key, SeqNo::MAX, Bloom::get_hash(&key))?.is_some() {
                hidden += TOMBSTONES_SAMPLE_STEP as u64;
            }
        }
    }
    Ok(bytes / pairs.max(1) * pairs.saturating_sub(hidden))
}

/// Adjacent tables with little live data.
struct SparseRange<'a> {
    tables: &'a VersionTables,
    /// Key range of the tables.
    range: KeyRange,
    /// The first possible key after the range.
    boundary: UserKey,
}

impl<'a> SparseRange<'a> {
    fn of(tables: &'a VersionTables, chosen: &[&Table]) -> Option<Self> {
        let first = chosen.first()?.metadata.key_range.min().clone();
        let last = chosen.last()?.metadata.key_range.max().clone();
        let boundary = kiva_base::successor(&last).into();
        Some(Self { tables, range: KeyRange::new((first, last)), boundary })
    }

    /// Copies the live pairs to a new table that is not yet part of the tree. Returns `None` if the
    /// copy takes more than `space`, or more than half of the tables it replaces.
    fn copy(&self, tree: &Tree, space: u64) -> lsm_tree::Result<Option<Table>> {
        let (config, id) = (tree.tree_config(), tree.get_next_table_id());
        let path = config.path.join(TABLES_FOLDER).join(id.to_string());
        let seqno = tree.get_highest_persisted_seqno().unwrap_or_default();
        let written = self.write(Writer::new(path.clone(), id, 0)?, seqno, space);
        let Ok(Some(checksum)) = written else {
            fs::remove_file(&path)?;
            return written.map(|_| None);
        };
        let (cache, files) = (config.cache.clone(), config.descriptor_table.clone());
        let copy = Table::recover(path, checksum, 0, tree.id(), cache, files, true, true)?;
        let is_small = copy.metadata.file_size <= self.tables.bytes_within(&self.range) / 2;
        assert!(
            !self.range.contains_range(&copy.metadata.key_range),
            "the copy would be dropped too"
        );
        copy.is_deleted.store(!is_small, Ordering::Release);
        Ok(is_small.then_some(copy))
    }

    /// Writes the copy. Returns `None` if it takes more than `space`.
    fn write(
        &self,
        writer: Writer,
        seqno: SeqNo,
        space: u64,
    ) -> lsm_tree::Result<Option<Checksum>> {
        let mut writer = writer.use_data_block_compression(CompressionType::Lz4);
        let (mut bytes, mut has_boundary) = (0, false);
        for item in self.newest_items() {
            let mut item = item?;
            item.key.seqno = seqno;
            bytes += (item.key.user_key.len() + item.value.len()) as u64;
            if bytes > space {
                return Ok(None);
            }
            has_boundary = item.key.user_key == self.boundary;
            writer.write(item)?;
        }
        if !has_boundary {
            // The boundary key has no pair, and any later version of it is newer.
            writer.write(InternalValue::new_tombstone(self.boundary.clone(), 0))?;
        }
        Ok(writer.finish()?.map(|(_, checksum)| checksum))
    }

    /// Items of the copy, one per key: all pairs that would be lost with the old tables, and the
    /// current state of the boundary key.
    fn newest_items(&self) -> impl Iterator<Item = lsm_tree::Result<InternalValue>> {
        // Otherwise an older table stays, and the tombstones that hide its pairs have to be copied,
        // too.
        let stays_newer = self.tables.is_droppable(&self.range);
        let reach = KeyRange::new((self.range.min().clone(), self.boundary.clone()));
        let all = self.tables.overlapping(&reach).map(|table| -> BoxedIterator<'_> {
            let hides = stays_newer && !self.range.contains_range(&table.metadata.key_range);
            let items = table.range(reach.min().clone()..=reach.max().clone());
            Box::new(items.map(move |item| {
                let mut item = item?;
                // Pairs in tables that stay need no copy, and hide older versions like a tombstone.
                if hides && item.key.user_key != self.boundary {
                    item.key.value_type = ValueType::Tombstone;
                }
                Ok(item)
            }))
        });
        let newest = MvccStream::new(Merger::new(all.collect()));
        newest.filter(move |item| match item {
            Ok(item) => !(stays_newer && item.is_tombstone()),
            Err(_) => true,
        })
    }
}
