//! Scan of one or several raw ranges, in either direction.
//!
//! A forward scan covers `start..end`. A reverse scan runs downward, with `start` as its exclusive
//! upper bound and `end` as its inclusive lower bound. Both are clamped to the region, and fewer
//! pairs than the limit mean that the region has no more.

use bytes::Bytes;
use kiva_api::store::{ExpiringPair, RawBatchScan, RawPair, RawScan};
use kiva_base::api_version::{ApiVersion, KeyMode};
use kiva_base::{Key, KeyRange};

use super::family::family;
use super::layout::StoredScan;
use super::pair_stats;
use super::value::RawValue;
use crate::admission::AdmissionClass;
use crate::command::{
    Command, KeyAccess, KeyVisitor, PairVisitor, ReadCommand, ReadStats, RegionView,
};
use crate::error::{Error, Refusal};
use crate::knobs::{RAW_SNAPSHOT_PAGE_SIZE, SHORT_BATCH_MAX};
use crate::metrics::CommandKind;

impl Command for RawScan {
    type Reply = Vec<RawPair>;
    const MODE: KeyMode = KeyMode::Raw;

    fn kind(&self) -> CommandKind {
        CommandKind::RawScan
    }

    fn column_family(&self) -> &str {
        &self.cf
    }

    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        let (low, high) = self.order.orient(&self.start, &self.end);
        check(KeyAccess::Range(low, high))
    }
}

impl ReadCommand for RawScan {
    fn is_long(&self) -> bool {
        self.limit > SHORT_BATCH_MAX.get()
    }

    fn class(&self) -> AdmissionClass {
        AdmissionClass::LongRead
    }

    fn stats(pairs: &Vec<RawPair>) -> ReadStats {
        pair_stats(pairs)
    }

    fn read(&self, view: &RegionView<'_>) -> Result<Vec<RawPair>, Error> {
        let mut pairs = Vec::new();
        append_pairs(self, view, &mut pairs, &mut ReadStats::default())?;
        Ok(pairs)
    }

    fn visit_pairs(
        &self,
        view: &RegionView<'_>,
        range: &KeyRange,
        visit: PairVisitor<'_>,
    ) -> Result<(), Error> {
        visit_sizes(view, &self.cf, range, |value| if self.key_only { 0 } else { value }, visit)
    }
}

/// Adds the pairs of a scan to a response of this size, and fails as soon as it is too large.
fn append_pairs(
    scan: &RawScan,
    view: &RegionView<'_>,
    pairs: &mut Vec<RawPair>,
    size: &mut ReadStats,
) -> Result<(), Error> {
    let cf = family(view.api, &scan.cf)?;
    let (low, high) = scan.order.orient(&scan.start, &scan.end);
    let Some(range) = view.api.stored_range(KeyMode::Raw, low, high) else { return Ok(()) };
    let range = range.intersect(view.range);
    let stored = StoredScan { cf, range: &range, order: scan.order, is_key_only: scan.key_only };
    scan_live(view, stored, scan.limit, |key, record| {
        let key = view.api.raw_user_key(&key)?;
        let value = if scan.key_only { Bytes::new() } else { record.value };
        *size = size.with_pair(key.as_bytes().len() + value.len());
        view.check_response_size(*size)?;
        pairs.push((key, value));
        Ok(())
    })
}

/// Iterates over the ranges, with omitted ends filled in.
fn ranges(scan: &RawBatchScan) -> impl Iterator<Item = (&Key, &Key)> {
    let next_starts = scan.ranges.iter().skip(1).map(|(start, _)| Some(start));
    let ranges = scan.ranges.iter().zip(next_starts.chain([None]));
    ranges.map(|((start, end), next)| match next {
        Some(next) if end.as_bytes().is_empty() => (start, next),
        _ => (start, end),
    })
}

impl Command for RawBatchScan {
    type Reply = Vec<RawPair>;
    const MODE: KeyMode = KeyMode::Raw;

    fn kind(&self) -> CommandKind {
        CommandKind::RawScan
    }

    fn column_family(&self) -> &str {
        &self.cf
    }

    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        ranges(self).try_for_each(|(start, end)| {
            let (low, high) = self.order.orient(start, end);
            check(KeyAccess::Range(low, high))
        })
    }

    fn check(&self, _api: ApiVersion) -> Result<(), Refusal> {
        let backward = ranges(self).position(|(start, end)| {
            let (low, high) = self.order.orient(start, end);
            !high.as_bytes().is_empty() && low >= high
        });
        backward.map_or(Ok(()), |position| Err(Refusal::BackwardRange { position }))
    }
}

impl ReadCommand for RawBatchScan {
    fn is_long(&self) -> bool {
        true
    }

    fn stats(pairs: &Vec<RawPair>) -> ReadStats {
        pair_stats(pairs)
    }

    fn read(&self, view: &RegionView<'_>) -> Result<Vec<RawPair>, Error> {
        let mut pairs = Vec::new();
        let mut size = ReadStats::default();
        for (start, end) in ranges(self) {
            let scan = RawScan {
                cf: self.cf.clone(),
                start: start.clone(),
                end: end.clone(),
                limit: self.limit,
                key_only: self.key_only,
                order: self.order,
            };
            append_pairs(&scan, view, &mut pairs, &mut size)?;
        }
        Ok(pairs)
    }

    fn visit_pairs(
        &self,
        view: &RegionView<'_>,
        range: &KeyRange,
        visit: PairVisitor<'_>,
    ) -> Result<(), Error> {
        visit_sizes(view, &self.cf, range, |value| if self.key_only { 0 } else { value }, visit)
    }
}

/// Returns the first unexpired pairs of a range within the region, up to the size of a page.
pub(crate) fn scan_page(
    view: &RegionView<'_>,
    cf: &str,
    start: &Key,
    end: &Key,
) -> Result<Vec<ExpiringPair>, Error> {
    let range = view.api.stored_range(KeyMode::Raw, start, end).unwrap_or(KeyRange::EMPTY);
    let range = range.intersect(view.range);
    let cf = family(view.api, cf)?;
    let mut pairs = Vec::new();
    let mut size = 0;
    if range.is_empty() {
        return Ok(pairs);
    }
    let mut stored = view.raw_pairs(StoredScan::new(cf, &range));
    while !RAW_SNAPSHOT_PAGE_SIZE.is_reached(size)
        && let Some((key, bytes)) = stored.next()?
    {
        let record = RawValue::decode(view.api, &bytes)?;
        size += size_of::<ExpiringPair>() + key.len() + bytes.len();
        let expires_at_s = (record.expiry_s > 0).then_some(record.expiry_s);
        let key = view.api.raw_user_key(&key)?;
        pairs.push(ExpiringPair { key, value: record.value, expires_at_s });
    }
    Ok(pairs)
}

/// Visits the unexpired pairs of a stored range. `sent` maps the size of a value to the bytes of it
/// that a response has.
pub(super) fn visit_sizes(
    view: &RegionView<'_>,
    cf: &str,
    range: &KeyRange,
    sent: impl Fn(usize) -> usize,
    visit: PairVisitor<'_>,
) -> Result<(), Error> {
    let scan = StoredScan::new(family(view.api, cf)?, range);
    scan_live(view, scan, usize::MAX, |key, record| {
        let key = view.api.raw_user_key(&key)?;
        visit(&key, key.as_bytes().len() + sent(record.value.len()));
        Ok(())
    })
}

/// Visits up to `limit` unexpired values, with their stored keys.
pub(super) fn scan_live(
    view: &RegionView<'_>,
    scan: StoredScan<'_>,
    limit: usize,
    mut visit: impl FnMut(Bytes, RawValue) -> Result<(), Error>,
) -> Result<(), Error> {
    if limit == 0 || scan.range.is_empty() {
        return Ok(());
    }
    let mut visited = 0;
    let mut stored = view.raw_pairs(scan);
    while visited < limit
        && let Some((key, bytes)) = stored.next()?
    {
        visit(key, RawValue::decode(view.api, &bytes)?)?;
        visited += 1;
    }
    Ok(())
}
