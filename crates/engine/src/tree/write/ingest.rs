//! Ingestion: pairs are written straight to tables, which then join the tree in one edit.
//!
//! Earlier writes are flushed first, so that a crash leaves a prefix here too. Writers never wait:
//! what they write meanwhile is newer than the ingestion. Replaced ranges are excised, and tables
//! within them or in gaps go to the last level. The legacy format has no bounds, and gets
//! tombstones instead.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use kiva_base::{IgnorePoison, KeyRange};

use super::gaps;
use crate::ingestion::AscendingKeys;
use crate::knobs::L0_RUNS_URGENT;
use crate::limits::L0_RUNS_STOP;
use crate::stats::WriteJob;
use crate::tree::Shared;
use crate::tree::error::Result;
use crate::tree::files::output::RunWriter;
use crate::tree::format::table::Sstable;
use crate::tree::read::cursor::StoredValue;
use crate::tree::read::snapshot::TreeSnapshot;
use crate::tree::span::{KeySpan, stored_key};
use crate::tree::version::{TreeFormat, VersionBuilder};
use crate::{Cf, EngineSnapshot, Ingestion, Order};

pub(crate) struct TreeIngestion {
    /// `None` only once it is committed.
    output: Option<RunWriter>,
    keys: AscendingKeys,
    shared: Arc<Shared>,
}

impl TreeIngestion {
    pub(crate) fn new(shared: &Arc<Shared>) -> Self {
        Self {
            output: Some(writer(shared)),
            keys: AscendingKeys::default(),
            shared: shared.clone(),
        }
    }
}

impl Drop for TreeIngestion {
    /// Leaves the deletion to the purge: a store loop may be the one that discards a snapshot.
    fn drop(&mut self) {
        if let Some(output) = self.output.take() {
            self.shared.purge.abandon(output);
        }
    }
}

impl Ingestion for TreeIngestion {
    fn add(&mut self, cf: Cf, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        let key = self.keys.check(cf, key, value)?;
        let output = self.output.as_mut().expect("not committed");
        output.add(key, &value.map_or(StoredValue::Tombstone, StoredValue::Inline), 0)
    }

    fn sync(&mut self) -> Result<()> {
        self.output.as_mut().expect("not committed").finish_table()
    }

    fn commit(mut self: Box<Self>, replaced: &[(Cf, KeyRange)]) -> Result<()> {
        let output = self.output.take().expect("not committed");
        let shared = &self.shared;
        let mut replaced = Vec::from_iter(replaced.iter().filter(|(_, range)| !range.is_empty()));
        let mut runs = vec![output.finish()?];
        if shared.views.current().version.format == TreeFormat::Legacy {
            // As the older run, so that they hide the replaced keys and not the new ones.
            runs.insert(0, write_tombstones(shared, std::mem::take(&mut replaced))?);
        }
        // An ingestion can wait, so that it slows no writer down. It does so before it takes the
        // lock that flushes need.
        shared.wait_for_l0(L0_RUNS_URGENT.get())?;
        let flushing = shared.flush_lock.lock().ignore_poison();
        // The runs get sequence numbers between the sealed memtable and the next one, which is
        // their place in the order of writes.
        let (active, first_seqno) = shared.seal(0, runs.len())?;
        shared.flush_before(active, &flushing)?;
        shared.wait_for_l0(L0_RUNS_STOP)?;

        let filled = if replaced.is_empty() { filled_gaps(shared, &runs[0]) } else { Vec::new() };
        let mut versions = shared.versions.lock().ignore_poison();
        let mut next = VersionBuilder::new(&versions.current);
        for (cf, range) in replaced {
            let span = KeySpan::of(*cf, range);
            versions.excise(&mut next, &span);
            next.forget_lost(&span);
        }
        // This removes no entry. It splits the tables that reach across a gap, so that the new ones
        // overlap nothing.
        for gap in &filled {
            versions.excise(&mut next, gap);
        }
        for (run, seqno) in runs.into_iter().zip(first_seqno..) {
            // The files were written with zero, before their number was known.
            for table in run.iter().filter_map(|table| table.file.legacy.as_ref()) {
                table.base_seqno.store(seqno, Ordering::Relaxed);
            }
            versions.add_run(&mut next, run, shared.store.options.small_table_bytes());
        }
        // Still under the lock: running compactions would excise the ranges.
        shared.commit(&mut versions, next, 0).map_err(|error| shared.fail(error))
    }
}

/// Returns the spans of large tables that fall into [gaps]. They stay empty until the next flush.
fn filled_gaps(shared: &Shared, run: &[Arc<Sstable>]) -> Vec<KeySpan> {
    let version = &shared.views.current().version;
    let options = &shared.store.options;
    let large = run.iter().filter(|it| it.totals.data_bytes() >= options.small_table_bytes());
    let is_gap = |span: &_| version.format != TreeFormat::Legacy && gaps::is_gap(span, version);
    large.map(|table| table.span.clone()).filter(is_gap).collect()
}

fn writer(shared: &Shared) -> RunWriter {
    let version = &shared.views.current().version;
    let mut output = RunWriter::new(&shared.store, version, WriteJob::Ingestion);
    output.final_spans = vec![KeySpan::ALL];
    output
}

/// Writes a tombstone for each key in the ranges.
fn write_tombstones(
    shared: &Shared,
    mut ranges: Vec<&(Cf, KeyRange)>,
) -> Result<Vec<Arc<Sstable>>> {
    ranges.sort_by_key(|(cf, range)| (cf, range.start()));
    let snapshot = TreeSnapshot::new(&shared.views);
    let mut output = writer(shared);
    let mut last = Vec::new();
    for (cf, range) in ranges {
        let mut existing = snapshot.iter(*cf, range, Order::Forward);
        while let Some((key, _)) = existing.next_key()? {
            let key = stored_key(*cf, &key);
            // Ranges may overlap.
            if key > last {
                output.add(&key, &StoredValue::Tombstone, 0)?;
                last = key;
            }
        }
    }
    output.finish()
}
