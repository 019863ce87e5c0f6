//! Reads the ranges of a request, a batch at a time.

use bytes::Bytes;
use kiva_base::{KeyRange, Order, successor};

use crate::codec::{HANDLE_OFFSET, INDEX_DATUMS_OFFSET, table_key};
use crate::error::Result;
use crate::limits::{BATCH_ROWS_FIRST, BATCH_ROWS_MAX, BATCH_SIZE};

/// User key with its value.
pub(crate) type Pair = (Bytes, Bytes);

/// Committed pairs at one timestamp.
pub trait Snapshot {
    /// Reads one key.
    fn get(&self, key: &Bytes) -> Result<Option<Bytes>>;

    /// Reads a key outside the ranges of the request, for an index lookup. Also returns `None` if
    /// the snapshot does not cover the key, or if a lock blocks the read.
    fn get_if_local(&self, _key: &Bytes) -> Result<Option<Bytes>> {
        Ok(None)
    }

    /// Opens a range.
    fn scan(&self, request: ScanRequest) -> Result<Box<dyn PairStream + '_>>;
}

/// Request for the pairs of a range.
#[derive(Clone, Debug)]
pub struct ScanRequest {
    /// Range of user keys.
    pub range: KeyRange,
    /// Direction.
    pub order: Order,
    /// True if the values may be left empty.
    pub key_only: bool,
}

/// Pairs of a range in the requested order.
pub trait PairStream {
    /// Appends pairs until they are `limit` or have `size` bytes; neither is zero. Returns true if
    /// more may follow, and then has appended at least one.
    fn read(&mut self, limit: usize, size: usize, pairs: &mut Vec<(Bytes, Bytes)>) -> Result<bool>;
}

/// Stream of pairs in memory.
impl<I: Iterator<Item = Pair>> PairStream for std::iter::Peekable<I> {
    fn read(&mut self, limit: usize, size: usize, pairs: &mut Vec<Pair>) -> Result<bool> {
        let end = pairs.len() + limit;
        let mut bytes = 0;
        while let Some(pair) = self.next_if(|_| pairs.len() < end && bytes < size) {
            bytes += pair.0.len() + pair.1.len();
            pairs.push(pair);
        }
        Ok(self.peek().is_some())
    }
}

/// Properties of the keys and values that a scan reads.
#[derive(Clone, Copy, Default)]
pub(crate) struct ScanOptions {
    pub(crate) order: Order,
    pub(crate) key_only: bool,
    /// True if no key is the prefix of another one: of rows with an integer handle, and of entries
    /// of a unique index.
    pub(crate) has_whole_keys: bool,
}

/// Position in the ranges of a request.
pub(crate) struct RangeScanner<'a> {
    snapshot: &'a dyn Snapshot,
    options: ScanOptions,
    all: &'a [KeyRange],
    unopened: std::slice::Iter<'a, KeyRange>,
    /// Rest of the range that is being read.
    current: Option<Box<dyn PairStream + 'a>>,
    last_key: Bytes,
    batch_rows: usize,
    pub(crate) scanned: usize,
}

impl<'a> RangeScanner<'a> {
    pub(crate) fn new(
        snapshot: &'a dyn Snapshot,
        all: &'a [KeyRange],
        options: ScanOptions,
    ) -> Self {
        Self {
            snapshot,
            options,
            all,
            unopened: all.iter(),
            current: None,
            last_key: Bytes::new(),
            batch_rows: BATCH_ROWS_FIRST,
            scanned: 0,
        }
    }

    /// Returns up to `wanted` pairs; `None` at the end.
    pub(crate) fn next_batch(&mut self, wanted: usize) -> Result<Option<Vec<Pair>>> {
        let limit = self.batch_rows.min(wanted);
        let mut pairs = Vec::new();
        let mut size = 0;
        while pairs.len() < limit && size < BATCH_SIZE {
            let before = pairs.len();
            if let Some(mut stream) = self.current.take() {
                pairs.reserve(limit - before);
                let has_more = stream.read(limit - before, BATCH_SIZE - size, &mut pairs)?;
                self.current = has_more.then_some(stream);
            } else if let Some(range) = self.next_range() {
                self.open(range, &mut pairs)?;
            } else {
                break;
            }
            size += pairs[before..].iter().map(|it| it.0.len() + it.1.len()).sum::<usize>();
        }
        let Some((last, _)) = pairs.last() else { return Ok(None) };
        self.batch_rows = (2 * self.batch_rows).min(BATCH_ROWS_MAX);
        self.last_key = last.clone();
        self.scanned += pairs.len();
        Ok(Some(pairs))
    }

    /// Returns the keys that have been read; `None` if these are all.
    pub(crate) fn covered(&self) -> Option<KeyRange> {
        if self.current.is_none() && self.unopened.len() == 0 {
            return None;
        }
        match self.options.order {
            Order::Forward => {
                KeyRange::new(self.all.first()?.start().clone(), successor(&self.last_key))
            }
            Order::Reverse => KeyRange::new(self.last_key.clone(), self.all.last()?.end().clone()),
        }
    }

    fn next_range(&mut self) -> Option<&'a KeyRange> {
        match self.options.order {
            Order::Forward => self.unopened.next(),
            Order::Reverse => self.unopened.next_back(),
        }
    }

    /// Makes a range the current one. The range of a single key is read at once.
    fn open(&mut self, range: &KeyRange, pairs: &mut Vec<Pair>) -> Result<()> {
        let ScanOptions { order, key_only, has_whole_keys } = self.options;
        let is_one_key = range.end().strip_suffix(&[0]) == Some(range.start());
        if is_one_key || has_whole_keys && (is_one_row(range) || is_one_entry(range)) {
            let value = self.snapshot.get(range.start())?;
            pairs.extend(value.map(|value| (range.start().clone(), value)));
        } else {
            let request = ScanRequest { range: range.clone(), order, key_only };
            self.current = Some(self.snapshot.scan(request)?);
        }
        Ok(())
    }
}

/// Returns true for the keys that begin with the start of the range, as TiDB writes them: the end
/// is the start plus one, as a number.
fn is_prefix(range: &KeyRange) -> bool {
    let start = range.start();
    let end = range.end();
    let Some(last) = start.iter().rposition(|byte| *byte != 0xFF) else { return false };
    start.len() == end.len()
        && start[..last] == end[..last]
        && start[last] + 1 == end[last]
        && end[last + 1..].iter().all(|byte| *byte == 0)
}

/// Returns true for the range of a single row with an integer handle.
pub(crate) fn is_one_row(range: &KeyRange) -> bool {
    let key = table_key(range.start());
    key.len() == HANDLE_OFFSET + 8 && key[HANDLE_OFFSET - 1] == b'r' && is_prefix(range)
}

/// Returns true for the range of a single value of an index.
fn is_one_entry(range: &KeyRange) -> bool {
    let key = table_key(range.start());
    key.len() > INDEX_DATUMS_OFFSET && key[HANDLE_OFFSET - 1] == b'i' && is_prefix(range)
}
