//! Reads the ranges of a request, a batch at a time.

use bytes::Bytes;
use kiva_base::{KeyRange, Order};

use crate::codec::{HANDLE_OFFSET, INDEX_DATUMS_OFFSET, table_key};
use crate::error::Result;
use crate::limits::{BATCH_ROWS_FIRST, BATCH_ROWS_MAX, BATCH_SIZE};

/// User key with its value.
pub(crate) type Pair = (Bytes, Bytes);

/// Committed pairs at one timestamp.
pub trait Snapshot {
    /// Reads one key.
    fn get(&self, key: &Bytes) -> Result<Option<Bytes>>;

    /// Reads the first pairs of a range.
    fn scan(&self, request: &ScanRequest) -> Result<ScanPage>;
}

/// Request for the first pairs of a range.
#[derive(Clone, Debug)]
pub struct ScanRequest {
    /// Range of user keys.
    pub range: KeyRange,
    /// Direction.
    pub order: Order,
    /// Most pairs; never zero.
    pub limit: usize,
    /// True if the values may be left empty.
    pub key_only: bool,
}

/// First pairs of a range.
#[derive(Clone, Debug, Default)]
pub struct ScanPage {
    /// Keys and values in the requested order.
    pub pairs: Vec<(Bytes, Bytes)>,
    /// True if more pairs may follow. Then there is at least one.
    pub has_more: bool,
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
    current: Option<KeyRange>,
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
        let (limit, mut pairs, mut size) = (self.batch_rows.min(wanted), Vec::new(), 0);
        while pairs.len() < limit
            && size < BATCH_SIZE
            && let Some(range) = self.next_range()
        {
            let before = pairs.len();
            self.read(range, limit - before, &mut pairs)?;
            size += pairs[before..].iter().map(|it| it.0.len() + it.1.len()).sum::<usize>();
        }
        let Some((last, _)) = pairs.last() else { return Ok(None) };
        let fitting = BATCH_SIZE * pairs.len() / size.max(1);
        self.batch_rows = (2 * self.batch_rows).min(fitting).clamp(1, BATCH_ROWS_MAX);
        (self.last_key, self.scanned) = (last.clone(), self.scanned + pairs.len());
        Ok(Some(pairs))
    }

    /// Returns the keys that have been read; `None` if these are all.
    pub(crate) fn covered(&self) -> Option<KeyRange> {
        if self.current.is_none() && self.unopened.len() == 0 {
            return None;
        }
        match self.options.order {
            Order::Forward => {
                KeyRange::new(self.all.first()?.start().clone(), after(&self.last_key))
            }
            Order::Reverse => KeyRange::new(self.last_key.clone(), self.all.last()?.end().clone()),
        }
    }

    fn next_range(&mut self) -> Option<KeyRange> {
        self.current.take().or_else(|| match self.options.order {
            Order::Forward => self.unopened.next().cloned(),
            Order::Reverse => self.unopened.next_back().cloned(),
        })
    }

    fn read(&mut self, range: KeyRange, limit: usize, pairs: &mut Vec<Pair>) -> Result<()> {
        let ScanOptions { order, key_only, has_whole_keys } = self.options;
        let is_one_key = range.end().strip_suffix(&[0]) == Some(range.start());
        if is_one_key || has_whole_keys && (is_one_row(&range) || is_one_entry(&range)) {
            let value = self.snapshot.get(range.start())?;
            pairs.extend(value.map(|value| (range.start().clone(), value)));
            return Ok(());
        }
        let request = ScanRequest { range, order, limit, key_only };
        let (mut page, range) = (self.snapshot.scan(&request)?, request.range);
        if let Some((last, _)) = page.pairs.last().filter(|_| page.has_more) {
            self.current = match order {
                Order::Forward => KeyRange::new(after(last), range.end().clone()),
                Order::Reverse => KeyRange::new(range.start().clone(), last.clone()),
            };
        }
        pairs.append(&mut page.pairs);
        Ok(())
    }
}

fn after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// Returns true for the keys that begin with the start of the range, as TiDB writes them: the end
/// is the start plus one, as a number.
fn is_prefix(range: &KeyRange) -> bool {
    let (start, end) = (range.start(), range.end());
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
