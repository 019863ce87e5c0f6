//! One interval of changes, which is read once for all feeds of a [group](super::group).
//!
//! It leaves out whatever is in doubt: a region that fails or is slow, changes beyond its memory,
//! an import, a range deletion. The feeds of such keys read by themselves, and hold up no others.

use std::pin::pin;
use std::sync::Arc;

use futures_util::future::join;
use futures_util::stream::{FuturesUnordered, StreamExt};
use kiva_api::store::{FindQuietRanges, KeyVersion, ScanChanges, VersionPosition};
use kiva_base::clock::with_timeout;
use kiva_base::{Key, KeyRange, RangeSet, Timestamp, successor};

use super::FeedError;
use super::buffer::detached;
use super::pages::read_page;
use crate::Client;
use crate::knobs::SMALL_READS_MAX;
use crate::limits::{CHANGE_PAGE_SIZE, FEED_LAG, REPLICA_TIMEOUT, SHARED_ROUND_TIMEOUT};
use crate::region_request::ClientCore;

/// What a feed needs of a round.
#[derive(Clone)]
pub(super) struct Interest {
    pub(super) range: KeyRange,
    pub(super) with_old_values: bool,
}

/// Interests of all feeds together.
pub(super) struct WatchedKeys {
    user: RangeSet,
    /// The same in wire form.
    wire: RangeSet,
    with_old_values: bool,
}

/// Changes in `(after, until]`.
///
/// Invariant: for keys that are watched and not in doubt it has every version, and the journal had
/// no change that ends at or after `after`, when `until` was already allocated.
pub(super) struct SharedRound {
    pub(super) after: Timestamp,
    pub(super) until: Timestamp,
    watched: Arc<WatchedKeys>,
    in_doubt: RangeSet,
    /// In key order.
    versions: Vec<KeyVersion>,
    /// Its memory in bytes.
    pub(super) size: usize,
    /// Load of the round on the stores, in requests.
    pub(super) cost: usize,
}

impl WatchedKeys {
    pub(super) fn of<'a>(
        core: &ClientCore,
        mut interests: impl Iterator<Item = &'a Interest> + Clone,
    ) -> Self {
        let user = RangeSet::from_iter(interests.clone().map(|it| it.range.clone()));
        let bounds = user.ranges().iter().map(|range| core.txn.wire_range(range));
        let wire = bounds.filter_map(|(start, end)| KeyRange::new(start, end)).collect();
        Self { user, wire, with_old_values: interests.any(|it| it.with_old_values) }
    }
}

impl SharedRound {
    /// Reads an interval, up to about `size_max` bytes.
    pub(super) async fn read(
        client: &Client,
        watched: Arc<WatchedKeys>,
        (after, until): (Timestamp, Timestamp),
        size_max: usize,
    ) -> Result<Self, FeedError> {
        let core = &client.core;
        let all = KeyRange::ALL;
        let journal = join(client.range_changes(&all, after), core.clock.sleep(FEED_LAG)).await.0?;
        let in_doubt = RangeSet::from_iter([all]);
        let versions = Vec::new();
        let mut round = Self { after, until, watched, in_doubt, versions, size: 0, cost: 0 };
        // Without a journal, the stores check for imports by the state of each feed.
        let Some(journal) = journal else { return Ok(round) };
        let Some(mut unread) = round.plan(core).await else { return Ok(round) };
        let dropped = round.read_parts(core, &mut unread, size_max).await;
        round.versions.sort_by(|one, other| one.key.cmp(&other.key));
        let unread = unread.iter().filter_map(|range| core.txn.user_range(range));
        let changed = journal.into_iter().map(|change| change.range);
        round.in_doubt = unread.chain(dropped).chain(changed).collect();
        Ok(round)
    }

    /// Returns true if it has all that a feed needs.
    pub(super) fn covers(&self, interest: &Interest) -> bool {
        let Interest { range, with_old_values } = interest;
        let is_watched = range.is_empty()
            || matches!(overlapping(&self.watched.user, range), [it] if it.hull(range) == *it);
        is_watched && !self.doubts(range) && (self.watched.with_old_values || !with_old_values)
    }

    pub(super) fn doubts(&self, range: &KeyRange) -> bool {
        !overlapping(&self.in_doubt, range).is_empty()
    }

    pub(super) fn versions_in(&self, range: &KeyRange) -> &[KeyVersion] {
        let rest = &self.versions[self.versions.partition_point(|it| it.key.0 < range.start())..];
        &rest[..rest.partition_point(|it| range.contains(it.key.as_bytes()))]
    }

    /// Returns for each region that may have changes its first to its last watched key, in wire
    /// form; `None` after a failure.
    async fn plan(&mut self, core: &ClientCore) -> Option<Vec<KeyRange>> {
        let watched = &self.watched.wire;
        let Some(range) = hull(watched.ranges()) else { return Some(Vec::new()) };
        let after = Some(self.after);
        let request = FindQuietRanges { range, until: self.until, after, seen_at: Timestamp::MAX };
        let busy = core.busy_ranges_of(&request, watched.ranges());
        // With time to find out that a store is silent, which is then not asked for a while.
        let timeout = REPLICA_TIMEOUT + SHARED_ROUND_TIMEOUT;
        let mut busy = with_timeout(&*core.clock, timeout, busy).await?.ok()?;
        let trim = |part: &KeyRange| Some(hull(overlapping(watched, part))?.intersect(part));
        busy.ranges = busy.ranges.iter().filter_map(trim).collect();
        self.cost = busy.cost();
        Some(busy.ranges)
    }

    /// Reads ranges in wire form, and empties those that it has finished. Returns the user keys
    /// whose versions did not fit.
    async fn read_parts(
        &mut self,
        core: &Arc<ClientCore>,
        parts: &mut [KeyRange],
        size_max: usize,
    ) -> Vec<KeyRange> {
        let mut dropped = Vec::new();
        let read = |(at, request): (usize, ScanChanges)| async move {
            (at, read_page(core, &request).await)
        };
        // The pages in flight take as much memory as the round.
        let page_size =
            CHANGE_PAGE_SIZE.min(size_max / parts.len().clamp(1, SMALL_READS_MAX.get()));
        let requests = Vec::from_iter(parts.iter().map(|part| self.request(part, page_size)));
        let mut waiting = requests.into_iter().enumerate();
        let pages =
            FuturesUnordered::from_iter(waiting.by_ref().take(SMALL_READS_MAX.get()).map(read));
        let mut pages = pin!(pages.take_until(core.clock.sleep(SHARED_ROUND_TIMEOUT)));
        while let Some((at, page)) = pages.next().await {
            let mut next = None;
            if let Ok((versions, rest)) = page
                && self.add(&versions, size_max, &mut dropped)
            {
                if rest.is_none() {
                    parts[at] = KeyRange::EMPTY;
                }
                next = rest.map(|rest| (at, rest));
            }
            if let Some(next) = next.or_else(|| waiting.next()) {
                pages.get_ref().push(read(next));
            }
        }
        dropped
    }

    fn request(&self, part: &KeyRange, page_size: usize) -> ScanChanges {
        ScanChanges {
            start: VersionPosition::first_of(Key(part.start().clone())),
            end: Key(part.end().clone()),
            after: self.after,
            until: self.until,
            seen_at: Timestamp::MAX,
            page_size,
            with_old_values: self.watched.with_old_values,
        }
    }

    /// Keeps the versions of watched keys. Of those beyond half of the memory it keeps only the
    /// keys, so that a burst concerns no other feeds. Returns false if even these do not fit.
    fn add(&mut self, page: &[KeyVersion], size_max: usize, dropped: &mut Vec<KeyRange>) -> bool {
        for version in page.iter().filter(|it| self.watched.user.contains(it.key.as_bytes())) {
            if self.size + version.size() <= size_max / 2 {
                self.size += version.size();
                self.versions.push(detached(version));
            } else if self.size < size_max {
                let end = successor(version.key.as_bytes());
                self.size += size_of::<KeyRange>() + end.len();
                dropped.extend(KeyRange::new(end.slice(..end.len() - 1), end));
            } else {
                return false;
            }
        }
        true
    }
}

/// Returns the ranges of a set that have keys of `range`.
fn overlapping<'a>(set: &'a RangeSet, range: &KeyRange) -> &'a [KeyRange] {
    let all = set.ranges();
    let rest = &all[all.partition_point(|it| !it.end().is_empty() && it.end() <= range.start())..];
    &rest[..rest.partition_point(|it| range.end().is_empty() || it.start() < range.end())]
}

fn hull(sorted: &[KeyRange]) -> Option<KeyRange> {
    Some(sorted.first()?.hull(sorted.last()?))
}
