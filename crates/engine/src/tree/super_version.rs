//! The current super version: memtables and tables that belong together, read without the library's
//! lock.
//!
//! A reader sees every operation below a sequence number, in one super version: a set of memtables
//! and the tables of one version. Both are taken together, because a later super version may have
//! compacted away data that an older sequence number needs. So there is one current pair, which a
//! reader clones and keeps:
//!
//! ```text
//! write        new sequence number, same super version: it shares the active memtable
//! seal         super version with another active memtable
//! flush        super version with fewer memtables and more tables
//! compaction   super version with other tables
//! ```
//!
//! The library has this mechanism, too: it keeps old super versions and finds the one for a
//! sequence number. But it searches them under a lock that it holds while it syncs a manifest, so
//! all reads would wait for the disk at every flush.
//!
//! Invariants:
//! - The pair is only replaced under the memtable lock, so no batch is ever split by it.
//! - The sequence number never decreases.
//! - A super version has every operation below its sequence number, in a memtable, in a table or in
//!   both.

use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use lsm_tree::table::filter::standard_bloom::Builder as Bloom;
use lsm_tree::{AbstractTree, InternalValue, KvPair, Memtable, SeqNo, Slice, Tree};

use super::approximate_size;
use super::memtable::{FilteredMemtable, PrefixHash};
use super::merging_iter::{Entries, MergingIter, memtable_entries};
use super::purge::Obsolete;
use crate::Size;

/// Memtables and runs that a read has room for from the start.
const SOURCES_EXPECTED: usize = 8;

/// Range of stored keys.
pub(super) type Range<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// Iterator over pairs in key order, from both ends.
pub(super) type PairIter = Box<dyn DoubleEndedIterator<Item = lsm_tree::Result<KvPair>> + Send>;

type GetFn = dyn Fn(&[u8], SeqNo) -> lsm_tree::Result<Option<InternalValue>> + Send + Sync;
type ScanFn = dyn Fn(Range<'_>, SeqNo) -> PairIter + Send + Sync;
type RunsFn = dyn Fn(&(Bytes, Bytes), &mut Vec<Entries<'static>>) + Send + Sync;
type SizeFn = dyn Fn(&(Bytes, Bytes)) -> Size + Send + Sync;

/// A consistent set of memtables and tables.
struct SuperVersion {
    /// Memtables, newest first.
    memtables: Vec<Arc<FilteredMemtable>>,
    /// Looks up a key in the tables. A closure, because the library's version type has no public
    /// name.
    tables: Box<GetFn>,
    /// Iterates over memtables and tables.
    scan: Box<ScanFn>,
    /// Appends the entries of each run that overlaps a range.
    runs: Box<RunsFn>,
    /// Estimates the size of a range in the tables.
    size: Box<SizeFn>,
}

/// A super version with the sequence number up to which it is read.
#[derive(Clone)]
pub(super) struct TreeView {
    version: Arc<SuperVersion>,
    seqno: SeqNo,
}

/// The latest view of an engine. A plain mutex: it is held for a few instructions.
pub(super) struct CurrentView(Mutex<TreeView>);

impl CurrentView {
    /// Creates a view of all operations below `seqno`. `memtables` are ordered newest first, and
    /// may include some that are already flushed.
    pub(super) fn new(tree: &Tree, memtables: Vec<Arc<FilteredMemtable>>, seqno: SeqNo) -> Self {
        Self(Mutex::new(TreeView { version: SuperVersion::of(tree, memtables), seqno }))
    }

    /// The latest view.
    pub(super) fn get(&self) -> TreeView {
        self.lock().clone()
    }

    /// The latest visible sequence number.
    pub(super) fn seqno(&self) -> SeqNo {
        self.lock().seqno
    }

    /// Makes all operations below `seqno` visible. Call under the memtable lock.
    pub(super) fn publish(&self, seqno: SeqNo) {
        self.lock().advance(seqno);
    }

    /// Installs the current super version of the tree and makes all operations below `seqno`
    /// visible. Returns the former one. Call under the memtable lock.
    #[must_use]
    pub(super) fn install(
        &self,
        tree: &Tree,
        memtables: Vec<Arc<FilteredMemtable>>,
        seqno: SeqNo,
    ) -> Obsolete {
        let version = SuperVersion::of(tree, memtables);
        let mut view = self.lock();
        view.advance(seqno);
        std::mem::replace::<Arc<SuperVersion>>(&mut view.version, version)
    }

    fn lock(&self) -> MutexGuard<'_, TreeView> {
        // Every update leaves the pair consistent.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SuperVersion {
    fn of(tree: &Tree, memtables: Vec<Arc<FilteredMemtable>>) -> Arc<Self> {
        // Two calls to the library. A compaction may come between them, which does not change the
        // content.
        let version = tree.current_version();
        let whole = tree.get_version_history_lock().latest_version();
        let measured = version.clone();
        let size = move |range: &(Bytes, Bytes)| {
            let keys = &range.0[..]..&range.1[..];
            let runs = measured.iter_levels().flat_map(|level| level.iter());
            let touched = runs.filter_map(|run| {
                let (first, last) = run.range_overlap_indexes(&keys)?;
                run.get(first..=last)
            });
            approximate_size::approximate(touched.flatten(), range)
        };
        let all_runs =
            Vec::from_iter(version.iter_levels().flat_map(|level| level.iter()).cloned());
        let runs = move |(start, end): &(Bytes, Bytes), sources: &mut Vec<Entries<'static>>| {
            for run in &all_runs {
                let Some((first, last)) = run.range_overlap_indexes(&(&start[..]..&end[..])) else {
                    continue;
                };
                let entries = run[first].range(Slice::from(start.clone())..);
                if first == last {
                    sources.push(Box::new(entries));
                } else {
                    let run = run.clone();
                    let later = (first + 1..=last).flat_map(move |at| Box::new(run[at].iter()));
                    sources.push(Box::new(entries.chain(later)));
                }
            }
        };
        let tables = move |key: &[u8], seqno: SeqNo| {
            let hash = Bloom::get_hash(key);
            for run in version.iter_levels().flat_map(|level| level.iter()) {
                if let Some(table) = run.get_for_key(key)
                    && let Some(found) = table.get(key, seqno, hash)?
                {
                    return Ok(Some(found));
                }
            }
            Ok(None)
        };
        let scan = move |range: Range<'_>, seqno: SeqNo| {
            let items = Tree::create_internal_range::<&[u8], _>(whole.clone(), &range, seqno, None);
            Box::new(items.map(|item| item.map(|item| (item.key.user_key, item.value)))) as PairIter
        };
        let (tables, scan, size) = (Box::new(tables), Box::new(scan), Box::new(size));
        Arc::new(Self { memtables, tables, scan, runs: Box::new(runs), size })
    }
}

impl TreeView {
    /// The value of a stored key.
    pub(super) fn get(&self, key: &[u8]) -> lsm_tree::Result<Option<Bytes>> {
        let Self { version, seqno } = self;
        let mut memtables = self.memtables_with(PrefixHash::of_key(key));
        let found = match memtables.find_map(|memtable| memtable.get(key, *seqno)) {
            Some(found) => Some(found),
            None => (version.tables)(key, *seqno)?,
        };
        Ok(found.filter(|found| !found.is_tombstone()).map(|found| found.value.into()))
    }

    /// Iterates forward over the stored keys from a start to before an end.
    pub(super) fn forward(&self, range: &(Bytes, Bytes)) -> MergingIter {
        let mut sources = Vec::with_capacity(SOURCES_EXPECTED);
        let memtables = self.memtables_with(PrefixHash::of_range(&range.0, &range.1));
        sources.extend(memtables.map(|it| memtable_entries(it.clone(), range.0.clone().into())));
        (self.version.runs)(range, &mut sources);
        MergingIter::new(sources, range.1.clone(), self.seqno)
    }

    /// Iterates over a range of stored keys, from both ends.
    pub(super) fn range(&self, range: Range<'_>) -> PairIter {
        self.range_at(range, self.seqno)
    }

    /// Iterates over the operations below an earlier `seqno`, as far as they have not been replaced
    /// since.
    pub(super) fn range_at(&self, range: Range<'_>, seqno: SeqNo) -> PairIter {
        (self.version.scan)(range, seqno.min(self.seqno))
    }

    /// Estimates the size of a range of stored keys in the tables, without reading them.
    pub(super) fn size(&self, range: &(Bytes, Bytes)) -> Size {
        (self.version.size)(range)
    }

    /// Returns the memtables that may have keys with a prefix, newest first.
    fn memtables_with(&self, prefix: Option<PrefixHash>) -> impl Iterator<Item = &Arc<Memtable>> {
        self.version.memtables.iter().filter(move |it| it.may_contain(prefix)).map(|it| &it.entries)
    }

    fn advance(&mut self, seqno: SeqNo) {
        let before = self.seqno;
        assert!(before <= seqno, "the latest sequence number fell from {before} to {seqno}");
        self.seqno = seqno;
    }
}
