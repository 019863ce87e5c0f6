//! Number of keys in a range, which every response states however low its limit is.
//!
//! A long range is scanned once, and remembered as blocks of neighbouring keys, each with its count
//! at that revision. A later request adds up the blocks within its range, corrects them by the keys
//! that were created or deleted in between, and scans only the rest:
//!
//! ```text
//!  blocks     [  128  )[  131  )[  126  )[  128  )[  97  )
//!  request         [─────────────────────────────────)
//!                  scan  add      add      add     scan
//! ```
//!
//! The corrections come from the change log of the request's own view. So writes do nothing for the
//! [index], and nothing ever invalidates it: a count at a committed revision stays true. After a
//! restart, or if there are more changes than keys, the range is scanned again.

mod index;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use kiva_base::{KeyRange, Order};

use crate::error::EtcdResult;
use crate::limits::{CHANGES_PER_KEY_MAX, COUNT_BLOCK_SHARE};
use crate::records::LATEST;
use crate::view::MvccView;
pub(crate) use index::CountIndex;
use index::{CountedBlock, RevisionCount};

impl MvccView {
    /// Returns the number of keys in a range at a readable revision.
    pub(crate) fn count(&self, keys: &KeyRange, revision: i64) -> EtcdResult<i64> {
        let Some(index) = &self.counts else {
            return Ok(total(&self.scan_blocks(keys, revision, i64::MAX)?));
        };
        let block_keys = index.block_keys_min.max(self.state.size / COUNT_BLOCK_SHARE);
        let mut known = index.within(keys);
        let changes = self.correct(&mut known, revision)?;
        // A block that has grown is cut again, or a range that begins in it would scan too much.
        known.retain(|block| block.count() <= 2 * block_keys);

        let known_len = known.len();
        let has_head = known.first().is_none_or(|first| first.keys.start() != keys.start());
        let mut blocks = self.fill_gaps(known, keys, revision, block_keys)?;
        let count = total(&blocks);
        // The first keys are mostly the end of a known block, which they must not replace.
        if has_head && !blocks.is_empty() {
            blocks.remove(0);
        }
        if blocks.len() > known_len || changes >= block_keys {
            index.replace(merge_small(blocks, block_keys));
        }
        Ok(count)
    }

    /// Brings blocks to a revision, and drops those for which a scan is less work. Returns the
    /// number of changes that it has read.
    fn correct(&self, blocks: &mut Vec<CountedBlock>, revision: i64) -> EtcdResult<i64> {
        let changes_max = CHANGES_PER_KEY_MAX * total(blocks);
        // After a compaction the log no longer tells a new key from an update.
        let first_usable = self.state.compacted.max(revision - changes_max);
        let last_usable = self.state.revision.min(revision + changes_max);
        blocks.retain_mut(|block| block.start_from_nearest(revision, first_usable..=last_usable));

        let revisions = || blocks.iter().map(|block| block.newest().revision);
        let oldest = revisions().fold(revision, i64::min);
        let newest = revisions().fold(revision, i64::max);
        let mut changes = 0;
        if oldest < newest {
            self.changes(oldest + 1, |change| {
                if change.revision > newest {
                    return Ok(false);
                }
                // One for a new key, minus one for a deleted one, and zero for an update.
                let added = i64::from(!change.is_delete) - i64::from(change.previous_size > 0);
                if added != 0
                    && let Some(block) = containing(blocks, &change.key)
                {
                    let known = block.newest_mut();
                    // Works in both directions: a block that is newer than the request has its
                    // later changes taken out.
                    let is_wanted = i64::from(change.revision <= revision);
                    let is_counted = i64::from(change.revision <= known.revision);
                    known.count += added * (is_wanted - is_counted);
                }
                changes += 1;
                Ok(changes <= changes_max)
            })?;
        }
        if changes > changes_max {
            blocks.clear();
        }
        for block in blocks {
            block.newest_mut().revision = revision;
        }
        Ok(changes)
    }

    /// Returns blocks that cover `keys`: the known ones, and new ones for all that is between them.
    fn fill_gaps(
        &self,
        known: Vec<CountedBlock>,
        keys: &KeyRange,
        revision: i64,
        block_keys: i64,
    ) -> EtcdResult<Vec<CountedBlock>> {
        let mut blocks: Vec<CountedBlock> = Vec::with_capacity(known.len() + 2);
        let scan = |start: &Bytes, end: &Bytes| {
            // Copied, because slices would keep the buffer of the request.
            let gap = KeyRange::new(start.to_vec(), end.to_vec());
            self.scan_blocks(&gap.unwrap_or(KeyRange::EMPTY), revision, block_keys)
        };
        for block in known {
            let reached = blocks.last().map_or(keys.start(), |last| last.keys.end());
            if reached != block.keys.start() {
                blocks.extend(scan(reached, block.keys.start())?);
            }
            blocks.push(block);
        }
        match blocks.last().map(|last| last.keys.end()) {
            None => blocks = scan(keys.start(), keys.end())?,
            Some(reached) if reached != keys.end() => blocks.extend(scan(reached, keys.end())?),
            Some(_) => {}
        }
        Ok(blocks)
    }

    /// Counts a range key by key, as at least one block.
    fn scan_blocks(
        &self,
        keys: &KeyRange,
        revision: i64,
        block_keys: i64,
    ) -> EtcdResult<Vec<CountedBlock>> {
        let mut blocks = Vec::new();
        let mut rest = keys.clone();
        let mut count = 0;
        self.scan_keys(keys, revision, |key| {
            if count == block_keys
                && let Some((full, next)) = rest.split_at(&Bytes::copy_from_slice(key))
            {
                blocks.push(CountedBlock::new(full, RevisionCount { revision, count }));
                rest = next;
                count = 0;
            }
            count += 1;
        })?;
        blocks.push(CountedBlock::new(rest, RevisionCount { revision, count }));
        Ok(blocks)
    }

    /// Visits the keys of a range. At an old revision only a version tells whether its key counts.
    fn scan_keys(
        &self,
        keys: &KeyRange,
        revision: i64,
        mut visit: impl FnMut(&[u8]),
    ) -> EtcdResult<()> {
        if !self.is_latest(revision) {
            return self.scan(keys, revision, &mut |version| {
                visit(&version.key);
                Ok(true)
            });
        }
        let mut stored = self.snapshot.iter(LATEST, keys, Order::Forward);
        while let Some((key, _)) = stored.next_key()? {
            visit(&key);
        }
        Ok(())
    }
}

fn total(blocks: &[CountedBlock]) -> i64 {
    blocks.iter().map(CountedBlock::count).sum()
}

fn containing<'a>(blocks: &'a mut [CountedBlock], key: &[u8]) -> Option<&'a mut CountedBlock> {
    let after = blocks.partition_point(|block| block.keys.start() <= key);
    blocks[..after].last_mut().filter(|block| block.keys.contains(key))
}

/// Joins neighbours that fit into one block, so that deleted keys leave no blocks behind.
fn merge_small(blocks: Vec<CountedBlock>, block_keys: i64) -> Vec<CountedBlock> {
    let mut merged: Vec<CountedBlock> = Vec::with_capacity(blocks.len());
    for block in blocks {
        match merged.last_mut() {
            Some(last) if last.count() + block.count() <= block_keys => {
                let both = RevisionCount { count: last.count() + block.count(), ..block.newest() };
                *last = CountedBlock::new(last.keys.hull(&block.keys), both);
            }
            _ => merged.push(block),
        }
    }
    merged
}
