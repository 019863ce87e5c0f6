//! Scan: reads the pairs of a range at a timestamp, in either order.

mod scanner;
mod stream;

use bytes::Bytes;
use kiva_api::store::{Pair, Scan};
use kiva_base::api_version::{ApiVersion, KeyMode};
use kiva_base::error::KeyError;
use kiva_base::{EncodedKey, Key, KeyRange, Timestamp};
use kiva_engine::{Cf, EngineSnapshot, Order};

use crate::limits::lock_size;
use crate::outcome::{KeyResult, TxnError};
use crate::read_rules::{LockCheck, ReadRules, ResponseSize};
use crate::reader::{decode_lock_entry, end_of_records};
use crate::requirements::Requirements;
use scanner::{ScanMode, ScanSources, Scanner};
pub use stream::ScanStream;

impl Requirements for Scan {
    fn max_ts(&self) -> Option<Timestamp> {
        crate::raises_max_ts(self.version)
    }
}

/// Returns the pairs in the requested order. Fewer pairs than the limit mean that the range is
/// finished. An error other than a lock fails the whole request.
///
/// Removed locks leave tombstones, so in a busy range an iterator may pass thousands of them to
/// find no lock. The scan therefore reads the records first, and then looks for locks in the part
/// that it has read. If a lock there blocks the read, that part is read again with locks and
/// records side by side.
pub fn scan(
    view: &dyn EngineSnapshot,
    request: &Scan,
    region: &KeyRange,
    rules: &ReadRules,
) -> Result<KeyResult<Vec<Pair>>, TxnError> {
    let mut found = ScanBuffer::default();
    let mut remaining = part_of_region(&request.start, &request.end, region);
    while let Some(range) = remaining.take().filter(|_| found.pairs.len() < request.limit) {
        let pair_count = found.pairs.len();
        let scanned_count = found.scanned;
        let size = found.size;
        let mut records = Scanner::open(view, request.into(), rules, &range, ScanSources::Records)?;
        let refusal = found.fill_from(&mut records, request, rules)?;
        // The scan has read up to its last key, or else the whole range.
        let is_stopped_early = refusal.is_some() || found.pairs.len() >= request.limit;
        let (scanned, unscanned) = match records.last_key().filter(|_| is_stopped_early) {
            Some(last) => split_at_key(&range, &last, request.order),
            None => (range, None),
        };
        if !has_blocking_lock(view, rules, request.version, &scanned)? {
            return Ok(refusal.map_or(Ok(found.pairs), Err));
        }
        found.pairs.truncate(pair_count);
        found.scanned = scanned_count;
        found.size = size;
        let mut both =
            Scanner::open(view, request.into(), rules, &scanned, ScanSources::RecordsAndLocks)?;
        if let Some(refusal) = found.fill_from(&mut both, request, rules)? {
            return Ok(Err(refusal));
        }
        remaining = unscanned;
    }
    Ok(Ok(found.pairs))
}

/// Visits the key of each pair in an encoded range with the bytes that it adds to the response, in
/// ascending order. Of the request only `version` and `key_only` count.
pub fn visit_sizes(
    view: &dyn EngineSnapshot,
    request: &Scan,
    range: &KeyRange,
    rules: &ReadRules,
    mut visit: impl FnMut(&Key, usize),
) -> Result<(), TxnError> {
    let mode = ScanMode { order: Order::Forward, ..request.into() };
    let mut scanner = Scanner::open(view, mode, rules, range, ScanSources::RecordsAndLocks)?;
    while let Some(pair) = scanner.next()? {
        match pair {
            Ok(Pair::Value { key, value, .. }) => visit(&key, key.as_bytes().len() + value.len()),
            Ok(Pair::Locked(lock)) => visit(&lock.key, lock_size(&lock)),
            // The scan itself reports it.
            Err(_) => {}
        }
    }
    Ok(())
}

/// Returns the part of a request's range inside the region, encoded; `None` if the range ends
/// before it begins.
pub(crate) fn part_of_region(start: &Key, end: &Key, region: &KeyRange) -> Option<KeyRange> {
    // Transactional keys have one stored form in all API versions.
    let range = ApiVersion::default().stored_range(KeyMode::Txn, start, end)?;
    Some(range.intersect(region))
}

/// Splits a range after a key, and returns the part up to the key and the part behind it.
fn split_at_key(range: &KeyRange, last: &EncodedKey, order: Order) -> (KeyRange, Option<KeyRange>) {
    let start = range.start().clone();
    let end = range.end().clone();
    let (scanned, unscanned) = match order {
        Order::Forward => {
            let after = Bytes::from(end_of_records(last.as_bytes()));
            (KeyRange::new(start, after.clone()), KeyRange::new(after, end))
        }
        // All records of a key begin with it.
        Order::Reverse => {
            (KeyRange::new(last.0.clone(), end), KeyRange::new(start, last.0.clone()))
        }
    };
    (scanned.unwrap_or_else(|| range.clone()), unscanned)
}

fn has_blocking_lock(
    view: &dyn EngineSnapshot,
    rules: &ReadRules,
    version: Timestamp,
    range: &KeyRange,
) -> Result<bool, TxnError> {
    let mut locks = view.iter(Cf::Lock, range, Order::Forward);
    while let Some((stored, record)) = locks.next()? {
        let Some((key, lock)) = decode_lock_entry(&stored, &record)? else { continue };
        if !matches!(rules.check_lock(&key, &lock, version), LockCheck::Ignore) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Pairs of a scan so far.
#[derive(Default)]
struct ScanBuffer {
    pairs: Vec<Pair>,
    /// Number of scanned pairs, including those that the sampling left out.
    scanned: usize,
    size: ResponseSize,
}

impl ScanBuffer {
    /// Adds pairs until the limit, the end of the range, or an error that fails the whole request.
    fn fill_from(
        &mut self,
        scanner: &mut Scanner<'_>,
        request: &Scan,
        rules: &ReadRules,
    ) -> Result<Option<KeyError>, TxnError> {
        let Scan { limit, sample_step, .. } = *request;
        while self.pairs.len() < limit {
            match scanner.next()? {
                None => break,
                Some(Ok(pair)) => {
                    let is_sampled = sample_step < 2 || self.scanned.is_multiple_of(sample_step);
                    if is_sampled || matches!(pair, Pair::Locked(_)) {
                        self.size.add_pair(&pair, rules.response_size_max)?;
                        self.pairs.push(pair);
                    }
                    self.scanned += 1;
                }
                Some(Err(refusal)) => return Ok(Some(refusal)),
            }
        }
        Ok(None)
    }
}
