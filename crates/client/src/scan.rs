//! Paged scans over many regions.
//!
//! A page shorter than its limit ends the region, and the scan continues in the next region, or in
//! the previous one if it runs backward. The bounds of each request are clipped to the region, so
//! that a region that has split refuses the request instead of skipping keys.
//!
//! The size of the values is unknown before the first page. A store refuses a page that is too
//! large, and the limit is halved; later limits follow from the size of the last page.
//!
//! Each page renews the deadline, also an empty one.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use kiva_api::store::{KvReply, KvRequest, RawScan, Scan};
use kiva_base::{Key, KeyRange, Order, RegionError, Timestamp};

use crate::keyspace::KeyCodec;
use crate::knobs::{SCAN_PAGE, SCAN_PAGE_SIZE};
use crate::multi_region::ReplyError;
use crate::region_cache::Route;
use crate::region_request::{ClientCore, ClientRequestError, RetryPolicy, RetryState, RouteLookup};
use crate::resolver;

/// Kind of a scan: raw or transactional.
pub(crate) trait PagedScan: Send + Sync {
    type Error: From<ClientRequestError> + Send;

    /// Returns the key encoding.
    fn codec<'a>(&self, core: &'a ClientCore) -> &'a KeyCodec;
    /// Builds the request for one page.
    fn command(&self, page: ScanPage) -> KvRequest;
    /// Extracts the pairs of a page.
    fn accept(&self, reply: KvReply) -> Result<Vec<(Key, Bytes)>, ReplyError<Self::Error>>;
    /// Read timestamp; zero for raw scans.
    fn reads_at(&self) -> Timestamp {
        Timestamp::ZERO
    }
}

/// Part of a scan: up to `limit` pairs of `lower..upper`. Empty bounds are unbounded.
pub(crate) struct ScanPage {
    pub(crate) lower: Bytes,
    pub(crate) upper: Bytes,
    pub(crate) limit: u32,
    pub(crate) direction: Order,
}

impl ScanPage {
    pub(crate) fn request(self, version: Timestamp, key_only: bool) -> KvRequest {
        let start = Key(self.lower);
        let end = Key(self.upper);
        let limit = self.limit as usize;
        Scan { start, end, order: self.direction, limit, version, key_only, sample_step: 0 }.into()
    }

    pub(crate) fn raw_request(self, cf: &str, key_only: bool) -> KvRequest {
        let (start, end) = self.direction.orient(Key(self.lower), Key(self.upper));
        let limit = self.limit as usize;
        RawScan { cf: cf.to_owned(), start, end, limit, key_only, order: self.direction }.into()
    }
}

/// Range left to scan, in wire form. Empty bounds are unbounded.
#[derive(Debug, Clone)]
pub(crate) struct ScanRange {
    pub(crate) lower: Bytes,
    pub(crate) upper: Bytes,
    pub(crate) limit: usize,
    pub(crate) direction: Order,
    /// Start of the region that a backward scan has just left. Region boundaries may lie between
    /// two keys of this client, so `upper` is not enough.
    region_start: Option<Bytes>,
    /// True if the scan ends with the first page that has pairs.
    is_one_page: bool,
}

/// Returns the pairs of a range, up to its limit, in scan order. Keys are in wire form.
pub(crate) async fn scan<P: PagedScan>(
    core: &Arc<ClientCore>,
    pages: &P,
    mut scan_range: ScanRange,
    retry: RetryState,
) -> Result<Vec<(Key, Bytes)>, P::Error> {
    scan_remaining(core, pages, &mut scan_range, retry).await
}

/// Returns the first page of `rest` that has pairs, and removes from `rest` what was scanned, also
/// before an error.
pub(crate) async fn scan_next_page<P: PagedScan>(
    core: &Arc<ClientCore>,
    pages: &P,
    rest: &mut KeyRange,
    limit: usize,
    retry: RetryState,
) -> Result<Vec<(Key, Bytes)>, P::Error> {
    if rest.is_empty() || limit == 0 {
        return Ok(Vec::new());
    }
    let codec = pages.codec(core);
    let (lower, upper) = codec.wire_range(rest);
    let mut remaining =
        ScanRange { is_one_page: true, ..ScanRange::new(lower, upper, limit, Order::Forward) };
    let page = scan_remaining(core, pages, &mut remaining, retry).await;
    let start = match &page {
        Ok(pairs) => pairs.last().map(|(last, _)| kiva_base::successor(&last.0)),
        Err(_) => Some(remaining.lower),
    };
    let unscanned = start.and_then(|start| KeyRange::new(start, remaining.upper));
    *rest = unscanned.and_then(|wire| codec.user_range(&wire)).unwrap_or(KeyRange::EMPTY);
    page
}

async fn scan_remaining<P: PagedScan>(
    core: &Arc<ClientCore>,
    pages: &P,
    remaining: &mut ScanRange,
    mut retry: RetryState,
) -> Result<Vec<(Key, Bytes)>, P::Error> {
    let codec = pages.codec(core);
    let mut page_limit = SCAN_PAGE.get();
    let mut pairs = Vec::new();
    while remaining.limit > 0 && !remaining.is_empty() {
        let limit = remaining.limit.min(page_limit as usize) as u32;
        let bound = remaining.next_boundary(codec);
        let lookup = match remaining.direction {
            Order::Forward => RouteLookup::Key(&bound),
            Order::Reverse => RouteLookup::EndKey(&bound),
        };
        let make = |route: &Route| {
            let clipped = remaining.clip_to_region(codec, route);
            Ok(Cow::Owned(pages.command(ScanPage {
                lower: clipped.lower,
                upper: clipped.upper,
                limit,
                direction: remaining.direction,
            })))
        };
        let result =
            core.send_to_region(codec, lookup, make, RetryPolicy::Always, &mut retry).await;
        let (route, reply) = match result {
            Err(ClientRequestError::Region(RegionError::ResponseTooLarge { .. })) if limit > 1 => {
                page_limit = limit / 2;
                continue;
            }
            result => result?,
        };
        let page = match pages.accept(reply) {
            Ok(page) => page,
            Err(ReplyError::Failed(error)) => return Err(error),
            Err(ReplyError::Locked(locks)) => {
                resolver::resolve_or_wait(core, locks, pages.reads_at(), &mut retry).await?;
                continue;
            }
        };
        // Locks are resolved page by page. A growing list would be sent with every request.
        retry.resolved_locks.clear();
        retry.backoff.reset(core.clock.now());
        remaining.limit = remaining.limit.saturating_sub(page.len());
        match page.last() {
            Some((last, _)) if SCAN_PAGE.crossed_if(page.len() >= limit as usize) => {
                remaining.advance_past_key(&last.0)
            }
            _ => remaining.advance_past_region(codec, &route),
        }
        let size: usize = page.iter().map(|(key, value)| key.0.len() + value.len()).sum();
        if let Some(fitting) = (SCAN_PAGE_SIZE.get() * page.len()).checked_div(size) {
            SCAN_PAGE_SIZE.crossed_if(fitting < page.len());
            page_limit = fitting.clamp(1, SCAN_PAGE.get() as usize) as u32;
        }
        pairs.extend(page);
        if remaining.is_one_page && !pairs.is_empty() {
            break;
        }
    }
    Ok(pairs)
}

impl ScanRange {
    /// Returns a scan of at most `limit` pairs, upward from `lower` or downward from `upper`.
    pub(crate) fn new(lower: Bytes, upper: Bytes, limit: usize, direction: Order) -> Self {
        Self { lower, upper, limit, direction, region_start: None, is_one_page: false }
    }

    /// Region boundary at which the next page starts.
    fn next_boundary(&self, codec: &KeyCodec) -> Bytes {
        match (self.direction, &self.region_start) {
            (Order::Forward, _) => codec.boundary(&self.lower),
            (Order::Reverse, Some(region_start)) => region_start.clone(),
            (Order::Reverse, None) => codec.upper_boundary(&self.upper),
        }
    }

    /// True if the bounds contain no key.
    fn is_empty(&self) -> bool {
        !self.upper.is_empty() && self.lower >= self.upper
    }

    /// Intersects the range with the region of a route.
    pub(crate) fn clip_to_region(&self, codec: &KeyCodec, route: &Route) -> Self {
        let start = codec.first_wire(route.region.range.start());
        let end = codec.first_wire(route.region.range.end());
        let upper = match (self.upper.is_empty(), end.is_empty()) {
            (true, _) => end,
            (_, true) => self.upper.clone(),
            _ => end.min(self.upper.clone()),
        };
        Self { lower: start.max(self.lower.clone()), upper, ..self.clone() }
    }

    /// Continues after a key.
    fn advance_past_key(&mut self, last: &Bytes) {
        match self.direction {
            Order::Forward => {
                let mut next = BytesMut::with_capacity(last.len() + 1);
                next.put_slice(last);
                next.put_u8(0);
                self.lower = next.freeze();
            }
            Order::Reverse => self.set_upper(last.clone(), None),
        }
    }

    /// Continues in the next region.
    pub(crate) fn advance_past_region(&mut self, codec: &KeyCodec, route: &Route) {
        let region = &route.region.range;
        match self.direction {
            Order::Forward if region.end().is_empty() => self.limit = 0,
            Order::Forward => self.lower = codec.first_wire(region.end()),
            Order::Reverse => {
                self.set_upper(codec.first_wire(region.start()), Some(region.start().clone()));
            }
        }
    }

    /// Lowers the upper bound. An empty one would be unbounded, so it ends the scan.
    fn set_upper(&mut self, upper: Bytes, region_start: Option<Bytes>) {
        if upper.is_empty() {
            self.limit = 0;
        }
        self.upper = upper;
        self.region_start = region_start;
    }

    /// True if the scan is complete.
    pub(crate) fn is_done(&self) -> bool {
        self.limit == 0 || self.is_empty()
    }
}
