//! Concurrent skip list of a memtable, which only grows.
//!
//! Nodes lie in an arena and are linked by their numbers, so there is nothing to reclaim and no
//! pointer to protect. A search spends its time in cache misses: the start of a node's key
//! therefore shares a cache line with its links, and the searches of a batch advance together, so
//! that their misses overlap.
//!
//! A *hint* is a node that is probably near the position, such as an earlier version of the key. It
//! saves the descent through the levels. A wrong one costs a few comparisons.

use std::cmp::Reverse;
use std::hint::black_box;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use bytes::Bytes;
use smallvec::SmallVec;

use crate::tree::SeqNo;

/// Number of levels. Each has a quarter of the nodes of the one below: enough for a million.
const HEIGHT: usize = 9;
/// Chunks of the arena double in size after this many, so at most a sixteenth of it is unused.
const CHUNKS_PER_SIZE: u64 = 16;
/// Nodes in each of the first chunks, as a power of two.
const FIRST_CHUNK_BITS: u32 = 5;

/// Searches that advance together: about as many cache misses as a core can wait for.
const SEARCHES_MAX: usize = 16;

/// Steps from a hint in either direction, after which a search starts from the top instead.
const HINT_STEPS_MAX: usize = 3;

/// Number of a node.
pub(crate) type NodeNumber = u32;

/// The node before the first and after the last one, which has no entry.
const SENTINEL: NodeNumber = 0;

/// Memory of an entry besides its key and value.
pub(crate) const NODE_SIZE: usize = size_of::<SkipNode>();

/// Version of a key.
pub(crate) struct MemtableEntry {
    /// The key, followed by the value.
    pub(crate) bytes: Bytes,
    pub(crate) key_len: u32,
    pub(crate) seqno: SeqNo,
    pub(crate) is_tombstone: bool,
}

impl MemtableEntry {
    #[inline]
    pub(crate) fn key(&self) -> &[u8] {
        &self.bytes[..self.key_len as usize]
    }

    #[inline]
    pub(crate) fn value(&self) -> &[u8] {
        &self.bytes[self.key_len as usize..]
    }

    #[inline]
    pub(crate) fn shared_key(&self) -> Bytes {
        self.bytes.slice(..self.key_len as usize)
    }

    /// Returns the value; `None` for a tombstone.
    #[inline]
    pub(crate) fn shared_value(&self) -> Option<Bytes> {
        (!self.is_tombstone).then(|| self.bytes.slice(self.key_len as usize..))
    }
}

/// Node, which is complete before a link leads to it.
#[derive(Default)]
#[repr(C, align(64))]
struct SkipNode {
    key_start: [AtomicU64; 4],
    /// Linked node before this one: the nearest, unless inserts have raced.
    earlier: AtomicU32,
    next: [AtomicU32; HEIGHT],
    entry: OnceLock<MemtableEntry>,
}

/// The first bytes of a key, padded with zeros. They decide most comparisons.
pub(crate) type KeyStart = [u64; 4];

pub(crate) fn key_start(key: &[u8]) -> KeyStart {
    let mut words = [[0; 8]; 4];
    let len = key.len().min(32);
    words.as_flattened_mut()[..len].copy_from_slice(&key[..len]);
    words.map(u64::from_be_bytes)
}

/// Position in the order of the entries.
struct SearchKey<'a> {
    start: KeyStart,
    full: (&'a [u8], Reverse<SeqNo>),
}

impl<'a> SearchKey<'a> {
    fn new(key: &'a [u8], seqno: SeqNo) -> Self {
        Self { start: key_start(key), full: (key, Reverse(seqno)) }
    }

    #[inline]
    fn is_after(&self, node: &SkipNode) -> bool {
        for (own, other) in self.start.iter().zip(&node.key_start) {
            let other = other.load(Ordering::Relaxed);
            if *own != other {
                return *own > other;
            }
        }
        node.entry.get().is_some_and(|entry| {
            let own = self.full.0;
            let other = entry.key();
            // With equal starts, a key without a rest is a prefix of the other.
            let keys = if own.len().min(other.len()) > size_of::<KeyStart>() {
                own.cmp(other)
            } else {
                own.len().cmp(&other.len())
            };
            keys.then(self.full.1.cmp(&Reverse(entry.seqno))).is_gt()
        })
    }
}

/// Nodes around a position on each level.
type Neighbours = [(NodeNumber, NodeNumber); HEIGHT];

/// Search for the position of a new node.
struct InsertSearch<'a> {
    number: NodeNumber,
    key: SearchKey<'a>,
    /// Level that is being searched. Its neighbours are the closest ones so far.
    level: usize,
    levels: Neighbours,
    before: &'a SkipNode,
    /// Node to compare next; `None` at the end of the search.
    candidate: Option<(NodeNumber, &'a SkipNode)>,
}

/// Entries by key, and then newest first.
pub(crate) struct SkipList {
    chunks: Box<[OnceLock<Box<[SkipNode]>>]>,
    count: AtomicU32,
}

impl SkipList {
    pub(crate) fn new() -> Self {
        let chunks = (0..=locate(NodeNumber::MAX).0).map(|_| OnceLock::new()).collect();
        Self { chunks, count: AtomicU32::new(0) }
    }

    /// Inserts [new nodes](Self::create) in any order, each with its hint.
    pub(crate) fn insert(&self, mut nodes: impl Iterator<Item = (NodeNumber, Option<NodeNumber>)>) {
        let mut searches = SmallVec::<[InsertSearch<'_>; SEARCHES_MAX]>::new();
        loop {
            searches.extend(
                nodes.by_ref().take(SEARCHES_MAX).map(|(node, hint)| self.begin_insert(node, hint)),
            );
            while prefetch(&searches) {
                for search in &mut searches {
                    self.step(search);
                }
            }
            // Backwards, so that a key of an ascending batch need not pass the others.
            for search in searches.iter().rev() {
                self.link(search);
            }
            if searches.len() < SEARCHES_MAX {
                return;
            }
            searches.clear();
        }
    }

    /// Fills a new node, which is not in the list yet.
    #[inline]
    pub(crate) fn create(&self, entry: MemtableEntry) -> NodeNumber {
        let number = self.count.fetch_add(1, Ordering::Relaxed).checked_add(1);
        let number = number.expect("a memtable has less than 512 GiB");
        self.node(number).entry.get_or_init(|| entry);
        number
    }

    #[inline]
    fn begin_insert(&self, number: NodeNumber, hint: Option<NodeNumber>) -> InsertSearch<'_> {
        let node = self.node(number);
        let entry = node.entry.get().expect("the node was created");
        let key = SearchKey::new(entry.key(), entry.seqno);
        for (word, start) in node.key_start.iter().zip(key.start) {
            word.store(start, Ordering::Relaxed);
        }
        let levels = [(SENTINEL, SENTINEL); HEIGHT];
        let before = self.node(SENTINEL);
        let mut search =
            InsertSearch { number, key, level: HEIGHT - 1, levels, before, candidate: None };
        // A hint finds the position only on the lowest level, where three of four nodes end.
        match hint.filter(|_| height_of(number) == 1).and_then(|it| self.near(it, &search.key)) {
            Some(around) => search.levels[0] = around,
            None => search.candidate = self.next_candidate(&mut search),
        }
        search
    }

    /// Advances a search by one comparison.
    #[inline]
    fn step<'a>(&'a self, search: &mut InsertSearch<'a>) {
        let Some((number, node)) = search.candidate else { return };
        if search.key.is_after(node) {
            search.levels[search.level].0 = number;
            search.before = node;
        } else {
            search.levels[search.level].1 = number;
        }
        search.candidate = self.next_candidate(search);
    }

    /// Descends to the first level with a node between the neighbours, and returns that.
    #[inline]
    fn next_candidate(&self, search: &mut InsertSearch<'_>) -> Option<(NodeNumber, &SkipNode)> {
        let around = search.levels[search.level];
        loop {
            let next = search.before.next[search.level].load(Ordering::Acquire);
            if next != around.1 {
                return Some((next, self.node(next)));
            }
            search.level = search.level.checked_sub(1)?;
            search.levels[search.level] = around;
        }
    }

    /// Links a new node. Others may have come between its neighbours since the search.
    fn link(&self, search: &InsertSearch<'_>) {
        let number = search.number;
        let node = self.node(search.number);
        // From the bottom, so that a search which meets the node can go down from it.
        for (level, (mut before, mut after)) in (0..height_of(number)).zip(search.levels) {
            loop {
                node.next[level].store(after, Ordering::Release);
                let link = &self.node(before).next[level];
                match link.compare_exchange(after, number, Ordering::AcqRel, Ordering::Acquire) {
                    Ok(_) => break,
                    // Nodes are never removed, so the position is still between the old neighbours.
                    Err(_) => (before, after) = self.walk(level, (before, after), &search.key),
                }
            }
            if level == 0 {
                node.earlier.store(before, Ordering::Release);
                self.node(after).earlier.store(number, Ordering::Release);
            }
        }
    }

    /// Returns the last node before a version of a key, and the first one from it on.
    pub(crate) fn seek(
        &self,
        key: &[u8],
        seqno: SeqNo,
        hint: Option<NodeNumber>,
    ) -> (NodeNumber, NodeNumber) {
        let key = SearchKey::new(key, seqno);
        let descend = |around, level| self.walk(level, around, &key);
        let near = hint.and_then(|hint| self.near(hint, &key));
        near.unwrap_or_else(|| (0..HEIGHT).rfold((SENTINEL, SENTINEL), descend))
    }

    /// Returns the neighbours of a position on the lowest level, if it is near a node.
    #[inline]
    fn near(&self, hint: NodeNumber, key: &SearchKey<'_>) -> Option<(NodeNumber, NodeNumber)> {
        // The hint itself may not be linked yet.
        let earlier = |it: &NodeNumber| Some(self.node(*it).earlier.load(Ordering::Acquire));
        let mut before = std::iter::successors(earlier(&hint), earlier)
            .take(HINT_STEPS_MAX)
            .find(|it| *it == SENTINEL || key.is_after(self.node(*it)))?;
        for _ in 0..HINT_STEPS_MAX {
            let next = self.next(before);
            if next == SENTINEL || !key.is_after(self.node(next)) {
                return Some((before, next));
            }
            before = next;
        }
        None
    }

    #[inline]
    pub(crate) fn next(&self, number: NodeNumber) -> NodeNumber {
        self.node(number).next[0].load(Ordering::Acquire)
    }

    /// Returns the entry of a node; `None` beyond either end.
    #[inline]
    pub(crate) fn entry(&self, number: NodeNumber) -> Option<&MemtableEntry> {
        self.node(number).entry.get()
    }

    /// Returns the first node of the next key and its entry, if it is near, and the starts of the
    /// keys show that it lies before `end`. That is the usual step of a scan.
    #[inline]
    pub(crate) fn next_key(
        &self,
        number: NodeNumber,
        end: &KeyStart,
    ) -> Option<(NodeNumber, &MemtableEntry)> {
        let start = |node: &SkipNode| -> KeyStart {
            std::array::from_fn(|at| node.key_start[at].load(Ordering::Relaxed))
        };
        let key_len = |node: &SkipNode| node.entry.get().map(|entry| entry.key_len as usize);
        let node = self.node(number);
        let mut next = node;
        for _ in 0..HINT_STEPS_MAX {
            let number = next.next[0].load(Ordering::Acquire);
            next = self.node(number);
            if start(next) != start(node) {
                return (start(next) < *end).then_some((number, next.entry.get()?));
            }
            // Otherwise it is an older version, such as the lock below its tombstone.
            if key_len(next) != key_len(node) || key_len(node)? > size_of::<KeyStart>() {
                break;
            }
        }
        None
    }

    /// Returns the entries of a level in order: all of them at level 0, and a sample above.
    pub(crate) fn level(&self, level: usize) -> impl Iterator<Item = &MemtableEntry> {
        let mut node = self.node(SENTINEL);
        std::iter::from_fn(move || {
            node = self.node(node.next[level].load(Ordering::Acquire));
            node.entry.get()
        })
        .fuse()
    }

    /// Returns the neighbours of a position on a level, given two nodes around it.
    #[inline]
    fn walk(
        &self,
        level: usize,
        (mut before, limit): (NodeNumber, NodeNumber),
        key: &SearchKey<'_>,
    ) -> (NodeNumber, NodeNumber) {
        let mut next = self.node(before).next[level].load(Ordering::Acquire);
        while next != limit
            && let node = self.node(next)
            && key.is_after(node)
        {
            before = next;
            next = node.next[level].load(Ordering::Acquire);
        }
        (before, next)
    }

    #[inline]
    fn node(&self, number: NodeNumber) -> &SkipNode {
        let (chunk, len, position) = locate(number);
        match self.chunks[chunk].get() {
            Some(nodes) => &nodes[position],
            None => &self.allocate(chunk, len)[position],
        }
    }

    #[cold]
    fn allocate(&self, chunk: usize, len: usize) -> &[SkipNode] {
        self.chunks[chunk].get_or_init(|| (0..len).map(|_| SkipNode::default()).collect())
    }
}

/// Returns the number of levels on which a node is linked.
fn height_of(number: NodeNumber) -> usize {
    // Two more zero bits for each level give it a quarter of the nodes. A hash of the number
    // needs no shared generator, and makes a run reproducible.
    1 + kiva_base::split_mix::mix(number.into()).trailing_zeros() as usize / 2
}

/// Loads what the next comparisons need, all nodes first. Returns false if there are none.
#[inline]
fn prefetch(searches: &[InsertSearch<'_>]) -> bool {
    // Safe Rust has no prefetch instruction. These loads do not depend on each other, so their
    // misses overlap, and `black_box` keeps the compiler from dropping them.
    let open = || searches.iter().filter_map(|it| Some((&it.key, it.candidate?.1)));
    let last_word = |node: &SkipNode| node.key_start[3].load(Ordering::Relaxed);
    let words = open().map(|(_, node)| last_word(node) ^ u64::from(node.entry.get().is_some()));
    let is_open = black_box(words.reduce(|all, word| all ^ word)).is_some();
    for (key, node) in open().filter(|(key, _)| key.full.0.len() > size_of::<KeyStart>()) {
        if (key.start.iter().zip(&node.key_start)).all(|it| *it.0 == it.1.load(Ordering::Relaxed)) {
            black_box(node.entry.get().and_then(|entry| entry.key().last().copied()));
        }
    }
    is_open
}

/// Returns the chunk of a node, the length of that chunk, and the node's position in it.
#[inline]
fn locate(number: NodeNumber) -> (usize, usize, usize) {
    // With this offset, the highest bit of a number tells the size of its chunk, and the bits after
    // it which of the chunks of that size it is.
    let shifted = u64::from(number) + (CHUNKS_PER_SIZE << FIRST_CHUNK_BITS);
    let bits = (shifted / CHUNKS_PER_SIZE).ilog2();
    let smaller = u64::from(bits - FIRST_CHUNK_BITS) * CHUNKS_PER_SIZE;
    let chunk = smaller + (shifted >> bits) % CHUNKS_PER_SIZE;
    (chunk as usize, 1 << bits, shifted as usize % (1 << bits))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::background::runtime::in_parallel;

    #[test]
    fn concurrent_inserts_at_the_same_place_are_all_found_and_in_order() {
        const COUNT: u64 = 40_000;
        let list = SkipList::new();
        let seqnos = AtomicU64::new(0);
        // Keys that differ only in their length, or after their first 32 bytes.
        let key = |seqno: u64| vec![0; 1 + seqno as usize / 1000];
        in_parallel(&[(); 4], |()| {
            while let first @ ..COUNT = seqnos.fetch_add(20, Ordering::Relaxed) {
                list.insert((first..first + 20).map(|seqno| {
                    let bytes = key(seqno).into();
                    let key_len = key(seqno).len() as u32;
                    let node =
                        list.create(MemtableEntry { bytes, key_len, seqno, is_tombstone: false });
                    // Near or far, linked or not.
                    (node, node.checked_sub(seqno as u32 % 40))
                }));
                for seqno in first..first + 20 {
                    for hint in [None, Some(seqno as u32)] {
                        assert_eq!(
                            list.entry(list.seek(&key(seqno), seqno, hint).1).unwrap().seqno,
                            seqno
                        );
                    }
                }
            }
        });
        assert_eq!(list.level(0).count() as u64, COUNT);
        for level in 0..HEIGHT {
            assert!(list.level(level).is_sorted_by_key(|it| (it.key(), Reverse(it.seqno))));
        }
    }
}
