//! Streaming scan: reads a range in batches, with iterators that stay open between them.

use bytes::Bytes;
use kiva_api::store::{Pair, Scan};
use kiva_base::KeyRange;
use kiva_base::error::KeyError;
use kiva_engine::EngineSnapshot;

use super::scanner::{ScanMode, ScanSources, Scanner};
use super::{has_blocking_lock, part_of_region, split_at_key};
use crate::outcome::{KeyResult, TxnError};
use crate::read_rules::ReadRules;

/// Scan for a reader that needs all pairs, and so ends at the first lock that blocks it.
///
/// As [`scan`](super::scan) does, it reads the records of a batch first and then looks for locks
/// among them. Once it has found one that matters, it reads locks and records side by side.
pub struct ScanStream<'a> {
    view: &'a dyn EngineSnapshot,
    rules: &'a ReadRules,
    mode: ScanMode,
    /// Encoded range that is left, with the scanner at its start; `None` at the end.
    rest: Option<(KeyRange, Scanner<'a>)>,
    reads_locks: bool,
}

impl<'a> ScanStream<'a> {
    /// Opens the part of a range that lies in a region. Ignores `limit` and `sample_step`.
    pub fn open(
        view: &'a dyn EngineSnapshot,
        request: &Scan,
        region: &KeyRange,
        rules: &'a ReadRules,
    ) -> Result<Self, TxnError> {
        let mut stream = Self { view, rules, mode: request.into(), rest: None, reads_locks: false };
        if let Some(range) = part_of_region(&request.start, &request.end, region) {
            stream.start_at(range)?;
        }
        Ok(stream)
    }

    /// Appends keys and values until they are `limit` or have `size` bytes, but at least one.
    /// Returns false if the range has ended.
    pub fn read(
        &mut self,
        limit: usize,
        size: usize,
        pairs: &mut Vec<(Bytes, Bytes)>,
    ) -> Result<KeyResult<bool>, TxnError> {
        let before = pairs.len();
        while let Some((range, mut scanner)) = self.rest.take() {
            let outcome = fill(&mut scanner, limit, size, pairs)?;
            let (scanned, unscanned) = match scanner.last_key().filter(|_| outcome != Ok(false)) {
                Some(last) => split_at_key(&range, &last, self.mode.order),
                None => (range.clone(), None),
            };
            if self.reads_locks
                || !has_blocking_lock(self.view, self.rules, self.mode.version, &scanned)?
            {
                self.rest = unscanned.filter(|_| outcome.is_ok()).map(|rest| (rest, scanner));
                return Ok(outcome.map(|_| self.rest.is_some()));
            }
            pairs.truncate(before);
            self.reads_locks = true;
            self.start_at(range)?;
        }
        Ok(Ok(false))
    }

    fn start_at(&mut self, range: KeyRange) -> Result<(), TxnError> {
        let sources =
            if self.reads_locks { ScanSources::RecordsAndLocks } else { ScanSources::Records };
        let scanner = Scanner::open(self.view, self.mode, self.rules, &range, sources)?;
        self.rest = Some((range, scanner));
        Ok(())
    }
}

/// Returns true if the batch is full, and false at the end of the range.
fn fill(
    scanner: &mut Scanner<'_>,
    limit: usize,
    size: usize,
    pairs: &mut Vec<(Bytes, Bytes)>,
) -> Result<KeyResult<bool>, TxnError> {
    let before = pairs.len();
    let mut bytes = 0;
    loop {
        match scanner.next()? {
            None => return Ok(Ok(false)),
            Some(Ok(Pair::Value { key, value, .. })) => {
                bytes += key.0.len() + value.len();
                pairs.push((key.0, value));
            }
            Some(Ok(Pair::Locked(lock))) => return Ok(Err(KeyError::Locked(lock))),
            Some(Err(refusal)) => return Ok(Err(refusal)),
        }
        if pairs.len() - before >= limit || bytes >= size {
            return Ok(Ok(true));
        }
    }
}
