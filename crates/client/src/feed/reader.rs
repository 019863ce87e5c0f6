//! Sequence of a feed: the snapshot, then one round after the other, with its GC barrier behind.

use std::time::Duration;

use futures_util::future::join;
use kiva_api::store::{RangeChange, ScanChanges};
use kiva_base::{KeyRange, Moment, RangeSet, Timestamp, successor};

use super::buffer::ReorderBuffer;
use super::pages::first_request;
use super::round::{FeedRound, OversizedRound};
use super::{FeedBuilder, FeedError, FeedEvent};
use crate::Client;
use crate::limits::{
    CHANGE_PAGE_SIZE, FEED_BARRIER_INTERVAL, FEED_BUFFER_SIZE, FEED_LAG, FEED_PARTS_PER_BUFFER,
    FEED_PAUSE_MAX, FEED_PAUSE_MIN, FEED_PAUSE_PER_REGION,
};

/// State of a feed between two steps.
pub(super) struct FeedReader {
    options: FeedBuilder,
    stage: FeedStage,
    /// Start timestamp, or the last resolved one.
    position: Timestamp,
    /// Timestamp that was allocated before the data up to `position` was read.
    seen_at: Timestamp,
    /// True if the scheduler tells about imports, so that the stores need not.
    has_journal: bool,
    /// Time of the last renewal of the GC barrier, and the position at that time.
    renewed: Option<(Moment, Timestamp)>,
}

enum FeedStage {
    /// The pairs of this range are still to be delivered; `None` if there are no more.
    Snapshot(Option<KeyRange>),
    /// The next round begins after this pause.
    Pause(Duration),
    /// Ranges that are delivered again before the round that `began`.
    Resets {
        /// Rest of the range in progress.
        rest: Option<KeyRange>,
        ranges: Vec<KeyRange>,
        began: Timestamp,
    },
    /// A round that began at this timestamp.
    Round(Box<FeedRound>, Timestamp),
    Oversized(Box<OversizedRound>),
    Finished,
}

impl FeedReader {
    /// Checks the start timestamp, and sets the GC barrier.
    pub(super) async fn start(options: FeedBuilder) -> Result<Self, FeedError> {
        let client = options.client.clone();
        let now = client.timestamp().await?;
        let after = options.after.unwrap_or(now);
        let limit = options.until.min(now);
        if after > limit {
            return Err(FeedError::InvalidStart { after, limit });
        }
        if after < client.scheduler().safe_point().await? {
            return Err(FeedError::TooOld { after });
        }
        let stage = FeedStage::Snapshot(options.with_snapshot.then(|| options.range.clone()));
        let seen_at = if options.with_snapshot { now } else { after };
        let has_journal = client.range_changes(&options.range, seen_at).await?.is_some();
        let mut reader =
            Self { options, stage, position: after, seen_at, has_journal, renewed: None };
        reader.renew_barrier().await?;
        // An empty interval makes all leaders index their commits. Otherwise the first rounds would
        // scan each region that is being written.
        let mut round = reader.round(after);
        while !round.is_finished() {
            round.step(&client.core).await?;
        }
        if reader.options.after.is_none() {
            reader.seen_at = client.timestamp().await?;
            reader.position = reader.seen_at.min(reader.options.until);
        }
        Ok(reader)
    }

    /// Does a bounded amount of work and returns its events, if any; `None` at the end of the feed.
    /// The consumer has received all earlier events.
    pub(super) async fn step(&mut self) -> Result<Option<Vec<FeedEvent>>, FeedError> {
        self.renew_barrier().await?;
        let client = self.options.client.clone();
        let part_size = self.options.buffer_size / FEED_PARTS_PER_BUFFER;
        let mut events = Vec::new();
        match &mut self.stage {
            FeedStage::Snapshot(rest @ Some(_))
            | FeedStage::Resets { rest: rest @ Some(_), .. } => {
                events.extend(read_snapshot(&client, self.position, rest).await?);
            }
            FeedStage::Snapshot(None) => events.push(self.resolve(self.position, Duration::ZERO)),
            FeedStage::Pause(pause) => {
                client.core.clock.sleep(*pause).await;
                self.stage = self.after_pause().await?;
            }
            FeedStage::Resets { rest, ranges, began } => {
                *rest = ranges.pop();
                let began = *began;
                if let Some(range) = rest {
                    events.push(FeedEvent::Reset(range.clone()));
                } else if self.position < self.options.until {
                    let round = self.round(began.min(self.options.until));
                    self.stage = FeedStage::Round(Box::new(round), began);
                } else {
                    self.seen_at = began;
                    events.push(self.resolve(self.position, Duration::ZERO));
                }
            }
            FeedStage::Round(round, _) if !round.is_finished() => round.step(&client.core).await?,
            FeedStage::Round(round, began) => {
                let until = round.buffer.until();
                let oversized = round.buffer.oversized();
                let pause = if until < *began {
                    Duration::ZERO
                } else {
                    let cost = u32::try_from(round.cost).unwrap_or(u32::MAX);
                    (FEED_PAUSE_PER_REGION * cost).max(FEED_PAUSE_MIN)
                };
                events = round.buffer.take_commits(part_size);
                self.seen_at = *began;
                if until > self.position {
                    events.push(self.resolve(until, pause.min(FEED_PAUSE_MAX)));
                }
                if let Some(request) = oversized.and_then(|commit_ts| self.request(commit_ts)) {
                    let round = OversizedRound::new(request, part_size);
                    self.stage = FeedStage::Oversized(Box::new(round));
                }
            }
            FeedStage::Oversized(round) if !round.is_finished() => {
                events = round.step(&client.core).await?;
            }
            FeedStage::Oversized(_) => {
                events.push(self.resolve(self.position.next(), Duration::ZERO));
            }
            FeedStage::Finished => return Ok(None),
        }
        Ok(Some(events))
    }

    /// Looks for imports and range deletions below the position, and returns the next stage.
    async fn after_pause(&mut self) -> Result<FeedStage, FeedError> {
        let FeedBuilder { client, range, until, with_resets, .. } = &self.options;
        let now = client.timestamp().await?;
        let journal = client.range_changes(range, self.seen_at);
        let journal = join(journal, client.core.clock.sleep(FEED_LAG)).await.0?;
        self.has_journal = journal.is_some();
        let changes = journal.into_iter().flatten().filter(|it| it.commit_ts <= self.position);
        let (ended, running): (Vec<_>, Vec<_>) = changes.partition(|it| it.end_ts < now);
        if self.position >= *until && ended.is_empty() {
            let waits = !running.is_empty();
            return Ok(if waits { FeedStage::Pause(FEED_PAUSE_MIN) } else { FeedStage::Finished });
        }
        // A calculated commit timestamp, and so the position, can be ahead.
        if now <= self.position {
            return Ok(FeedStage::Pause(Duration::ZERO));
        }
        if !with_resets && ended.iter().any(RangeChange::is_gap) {
            return Err(FeedError::JournalGap { after: self.position });
        }
        if !with_resets && !ended.is_empty() {
            return Err(FeedError::RangeChanged { after: self.position });
        }
        let ranges = RangeSet::from_iter(ended.into_iter().map(|change| change.range));
        Ok(FeedStage::Resets { rest: None, ranges: ranges.ranges().to_vec(), began: now })
    }

    /// Moves to a timestamp whose commits are all delivered, and returns the event for that.
    fn resolve(&mut self, ts: Timestamp, pause: Duration) -> FeedEvent {
        self.position = ts;
        self.stage = FeedStage::Pause(if ts < self.options.until { pause } else { Duration::ZERO });
        FeedEvent::Resolved(ts)
    }

    fn round(&self, until: Timestamp) -> FeedRound {
        FeedRound::new(self.request(until), ReorderBuffer::new(until, self.options.buffer_size))
    }

    /// Returns the first request for the commits after the position; `None` for an empty range.
    fn request(&self, until: Timestamp) -> Option<ScanChanges> {
        let FeedBuilder { client, range, with_old_values, buffer_size, .. } = &self.options;
        Some(ScanChanges {
            after: self.position,
            until,
            seen_at: if self.has_journal { Timestamp::MAX } else { self.seen_at },
            // The pages in flight shrink with the buffer.
            page_size: buffer_size / (FEED_BUFFER_SIZE / CHANGE_PAGE_SIZE),
            with_old_values: *with_old_values,
            ..first_request(&client.core, range)?
        })
    }

    /// Renews the GC barrier if that is due. It moves to the position of the last renewal, so a
    /// consumer has that long to save a resolved timestamp.
    async fn renew_barrier(&mut self) -> Result<(), FeedError> {
        let FeedBuilder { client, barrier: Some((name, ttl)), .. } = &self.options else {
            return Ok(());
        };
        let now = client.core.clock.now();
        let ts = match self.renewed {
            Some((at, _)) if now.since(at) < FEED_BARRIER_INTERVAL.min(*ttl / 4) => return Ok(()),
            Some((_, ts)) => ts,
            None => self.position,
        };
        client.scheduler().set_gc_barrier(name, ts, *ttl).await?;
        self.renewed = Some((now, self.position));
        Ok(())
    }
}

/// Reads the first pairs of a range, and removes them from it.
async fn read_snapshot(
    client: &Client,
    version: Timestamp,
    rest: &mut Option<KeyRange>,
) -> Result<Option<FeedEvent>, FeedError> {
    let Some(range) = rest else { return Ok(None) };
    let pairs = client.snapshot(version).scan_page(range.clone(), usize::MAX).await?;
    let next = pairs.last().map(|last| successor(last.key.as_bytes()));
    *rest = next.and_then(|next| KeyRange::new(next, range.end().clone()));
    Ok((!pairs.is_empty()).then_some(FeedEvent::Snapshot { version, pairs }))
}
