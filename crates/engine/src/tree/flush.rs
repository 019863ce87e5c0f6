//! Flushes and compactions.
//!
//! ```text
//! active memtable ──seal──▶ sealed ──flush_sealed──▶ run in L0 ──compaction──▶ levels below
//!    when full, or by flush     thread, or flush         thread
//! ```
//!
//! A flush writes all sealed memtables to one run of tables, syncs it, and then switches to a
//! manifest that lists it. So the durable state is a prefix of the batches at any time. Writers
//! wait only while a memtable is sealed, which swaps two pointers.

use std::sync::MutexGuard;
use std::sync::atomic::Ordering;

use lsm_tree::AbstractTree;

use super::background::StallStats;
use super::compaction_strategy::Strategy;
use super::memtable::FilteredMemtable;
use super::{Memtables, Shared, compaction_picker, error, integrity, manifest, sparse_compaction};
use crate::EngineError;

impl Shared {
    /// Seals the active memtable unless it is empty. Call between batches.
    pub(super) fn seal(&self, memtables: &mut Memtables) {
        if self.tree.rotate_memtable().is_some() {
            let active = FilteredMemtable::new(self.tree.active_memtable(), self.memtable_bytes);
            memtables.sealed.insert(0, std::mem::replace(&mut memtables.active, active));
            self.install_super_version(memtables);
            self.background.on_memtable_sealed();
        }
    }

    /// Makes all earlier writes durable.
    pub(super) fn flush(&self) -> Result<(), EngineError> {
        self.background.wait_until_flushable();
        self.seal_if_at_least(0)?;
        self.flush_sealed()
    }

    /// Flushes the active memtable if it is full, and the sealed ones.
    pub(super) fn flush_full_memtable(&self) -> Result<(), EngineError> {
        self.seal_if_at_least(self.memtable_bytes)?;
        self.flush_sealed()
    }

    /// Seals the active memtable if it has at least `bytes`, without making writers wait for the
    /// library's lock.
    fn seal_if_at_least(&self, bytes: u64) -> Result<(), EngineError> {
        let mut memtables = self.lock_memtables_after_library()?;
        if memtables.active.entries.size() >= bytes {
            self.seal(&mut memtables);
        }
        Ok(())
    }

    /// Flushes the sealed memtables, or waits until a running flush has done so.
    pub(super) fn flush_sealed(&self) -> Result<(), EngineError> {
        let sealed = self.lock_memtables()?.sealed.clone();
        let lock = self.tree.get_flush_lock();
        // The previous holder of the lock may have failed with the memtables that this call waits
        // for.
        self.check_poison()?;
        let written = self
            .tree
            .flush(&lock, self.current.seqno())
            .map_err(|error| self.fail(error::of(&self.path, "flush a table to", error)))?;
        drop(lock);
        // All memtables that were sealed before the call are in tables now, no matter which thread
        // wrote them.
        self.lock_memtables()?
            .sealed
            .retain(|one| sealed.iter().all(|flushed| flushed.entries.id() != one.entries.id()));
        if written.is_some() || !sealed.is_empty() {
            self.publish_version();
            self.background.request_compactions(self.compaction_threads);
        }
        Ok(())
    }

    /// Runs the most urgent compaction, and requests more if there was one. A compaction that does
    /// not fit on the disk is retried later.
    pub(super) fn compact_once(&self) -> Result<(), EngineError> {
        let plan = compaction_picker::pick(&self.tree, self.compaction_space());
        if !plan.includes_l0 {
            self.background.release_l0_stall();
        }
        for strategy in plan.compactions {
            if self.compact_with(strategy)? {
                return Ok(());
            }
        }
        self.background.release_l0_stall();
        if plan.lacks_disk_space && !(plan.is_tombstone_heavy && self.compact_sparse_once()?) {
            self.background.delay_compaction();
        }
        Ok(())
    }

    /// Copies the live data of mostly deleted tables where a compaction does not fit. Returns
    /// whether that freed space. It reads the tables, so it is tried once per version of the tree.
    fn compact_sparse_once(&self) -> Result<bool, EngineError> {
        let version = self.tree.current_version().id();
        if self.last_sparse_version.swap(version, Ordering::Relaxed) == version {
            return Ok(false);
        }
        Ok(sparse_compaction::compact_sparse(self).map_err(|error| self.fail(error))? > 0)
    }

    /// Bytes that a compaction may write. Other compactions run at the same time, and the Raft log
    /// needs space, too. While flushes stall a compaction may take more, or they would stall
    /// forever.
    fn compaction_space(&self) -> u64 {
        let free = (self.free_bytes)(&self.path).unwrap_or(u64::MAX);
        if self.background.is_l0_at_stop() {
            free / 4 * 3
        } else {
            free / (self.compaction_threads as u64 + 1)
        }
    }

    /// Runs the strategy, and returns whether it found anything to do.
    fn compact_with(&self, strategy: Strategy) -> Result<bool, EngineError> {
        let before = self.tree.current_version().id();
        let compacting = self.lock_for_compaction();
        let merged = self.tree.compact(strategy, self.current.seqno());
        drop(compacting);
        match merged {
            Ok(()) => {}
            Err(_) if self.is_closing() => return Ok(true),
            Err(error) => {
                self.on_compaction_error(error)?;
                return Ok(true);
            }
        }
        let is_changed = self.tree.current_version().id() != before;
        if is_changed {
            self.publish_version();
            // The next compaction may need the space.
            self.purge.purge();
            self.background.request_compactions(1);
        }
        Ok(is_changed)
    }

    /// Delays compactions if this one ran out of disk space, for another writer was faster; the
    /// next opening removes its partial output. Any other error is final.
    ///
    /// An error after the library renamed the new manifest is final, too: the disk names a version
    /// that memory does not have, and the next change would overwrite its file. A crash in the
    /// middle of that would leave an engine that cannot be opened.
    pub(super) fn on_compaction_error(&self, error: lsm_tree::Error) -> Result<(), EngineError> {
        // The order matters: the library finishes a switch under a lock that the second line waits
        // for.
        let on_disk = manifest::current_version(&self.path.join(integrity::TREE_DIR));
        let in_memory = self.tree.current_version().id();
        let is_unchanged = on_disk.is_ok_and(|on_disk| on_disk <= in_memory);
        if error::is_out_of_space(&error) && is_unchanged {
            tracing::warn!(path = %self.path.display(), "not enough disk space to compact tables");
            self.background.delay_compaction();
            return Ok(());
        }
        Err(self.fail(error::of(&self.path, "compact tables of", error)))
    }

    /// Publishes a new version after a switch: new readers use it, and the library drops older
    /// ones. Existing readers keep their tables alive.
    pub(super) fn publish_version(&self) {
        if let Ok(memtables) = self.lock_memtables_after_library() {
            self.install_super_version(&memtables);
        }
        let mut versions = self.tree.get_version_history_lock();
        let removed = versions.maintenance(&self.tree.tree_config().path, self.seqno.get());
        drop(versions);
        if let Err(error) = removed {
            // The leftover file only costs disk space until the next opening.
            let path = self.path.display();
            tracing::warn!(%path, %error, "an old manifest could not be removed");
        }
        self.update_stalls();
    }

    /// Gives new readers the current tree. Call between batches.
    pub(super) fn install_super_version(&self, memtables: &Memtables) {
        let seqno = self.seqno.get();
        self.purge.push(self.current.install(&self.tree, memtables.newest_first(), seqno));
    }

    /// Locks the memtables for a caller that also needs the library's lock, which is held during
    /// manifest syncs. Waiting for that one first keeps writers running; afterwards it is almost
    /// always free.
    fn lock_memtables_after_library(&self) -> Result<MutexGuard<'_, Memtables>, EngineError> {
        drop(self.tree.get_version_history_lock());
        self.lock_memtables()
    }

    fn update_stalls(&self) {
        let space = self.compaction_space();
        self.background.update(|| {
            let version = self.tree.current_version();
            let level = version.l0();
            let sizes: Vec<u64> = version.iter_levels().map(|level| level.size()).collect();
            StallStats {
                sealed: self.tree.sealed_memtable_count(),
                runs: level.run_count(),
                is_l0_oversized: compaction_picker::is_l0_oversized(
                    level.table_count(),
                    level.size(),
                    space,
                ),
                is_compaction_behind: compaction_picker::is_compaction_behind(&sizes),
            }
        });
    }
}
