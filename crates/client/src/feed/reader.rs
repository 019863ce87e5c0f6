//! Sequence of a feed: the snapshot, then one round after the other, with its GC barrier behind.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join;
use kiva_api::store::{KeyVersion, RangeChange, ScanChanges};
use kiva_base::byte_queue::BytePermit;
use kiva_base::{KeyRange, Moment, RangeSet, Timestamp, successor};

use super::buffer::ReorderBuffer;
use super::group::GroupSeat;
use super::pages::first_request;
use super::round::{FeedRound, OversizedRound, pause_after};
use super::shared_round::Interest;
use super::{FeedBuilder, FeedError, FeedEvent};
use crate::KvPair;
use crate::knobs::SHARED_FEED_SIZE_MAX;
use crate::limits::{
    CHANGE_PAGE_SIZE, FEED_BARRIER_INTERVAL, FEED_BUFFER_SIZE, FEED_LAG, FEED_PAIR_SIZE_GUESS,
    FEED_PARTS_PER_BUFFER, FEED_PAUSE_MIN,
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
    seat: Option<GroupSeat>,
    /// Admission by the group, from the timestamp of a round until its first events.
    own_round: Option<BytePermit>,
    /// False if the last round was so large that the feed is better off alone.
    is_light: bool,
    /// Size of the current buffer in bytes, and its share of the group's memory.
    buffer_size: usize,
    memory: BytePermit,
    /// Most pairs of the next page of a snapshot in a group; zero before the first.
    page_pairs: usize,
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
        let interest =
            Interest { range: options.range.clone(), with_old_values: options.with_old_values };
        let mut reader = Self {
            seat: options.group.as_ref().map(|group| group.seat(&client, interest)),
            own_round: None,
            is_light: true,
            buffer_size: options.buffer_size,
            memory: BytePermit::default(),
            page_pairs: 0,
            options,
            stage,
            position: after,
            seen_at,
            has_journal,
            renewed: None,
        };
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
        if let FeedStage::Pause(_) = self.stage {
            self.keep(0);
            self.take_shared_rounds().await;
        }
        // Idle feeds wait above, and should not have the memory of all requests meanwhile.
        let events = Box::pin(self.advance()).await;
        let is_reading = matches!(self.stage, FeedStage::Resets { .. } | FeedStage::Round(..));
        if !is_reading || !matches!(&events, Ok(Some(it)) if it.is_empty()) {
            self.own_round = None;
        }
        events
    }

    async fn advance(&mut self) -> Result<Option<Vec<FeedEvent>>, FeedError> {
        self.renew_barrier().await?;
        let client = self.options.client.clone();
        let part_size = (self.options.buffer_size / FEED_PARTS_PER_BUFFER).min(self.buffer_size);
        let mut events = Vec::new();
        match &mut self.stage {
            FeedStage::Snapshot(Some(range)) | FeedStage::Resets { rest: Some(range), .. } => {
                let range = range.clone();
                events.extend(self.read_snapshot(range).await?);
            }
            FeedStage::Snapshot(None) => events.push(self.resolve(self.position, Duration::ZERO)),
            FeedStage::Pause(pause) => {
                client.core.clock.sleep(*pause).await;
                if let Some(seat) = &self.seat {
                    self.own_round = seat.admit_own_round(client.clock()).await;
                    // Just before its timestamp, so that the shared rounds continue this one.
                    if self.is_light && self.has_journal {
                        seat.join(&client);
                    }
                }
                self.stage = self.after_pause().await?;
            }
            FeedStage::Resets { rest, ranges, began } => {
                *rest = ranges.pop();
                let began = *began;
                if let Some(range) = rest {
                    events.push(FeedEvent::Reset(range.clone()));
                } else if self.position < self.options.until {
                    self.reserve_buffer();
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
                let size = round.buffer.size();
                let is_behind = until < *began;
                let pause = if is_behind { Duration::ZERO } else { pause_after(round.cost) };
                events = round.buffer.take_commits(part_size);
                self.seen_at = *began;
                self.is_light = !is_behind && !SHARED_FEED_SIZE_MAX.is_exceeded(size);
                self.keep(if oversized.is_some() { self.buffer_size } else { size });
                if until > self.position {
                    events.push(self.resolve(until, pause));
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

    /// Replaces the pause by a finished round, if the group has read what follows the position.
    async fn take_shared_rounds(&mut self) {
        let Some(seat) = self.seat.as_ref().filter(|_| self.has_journal) else { return };
        let position = self.position;
        if position >= self.options.until {
            return;
        }
        let rounds = seat.rounds_after(position).await;
        let interval = rounds.first().zip(rounds.last()).map(|(a, z)| a.after..=z.until);
        // They must continue the feed's changes, and also its knowledge of the journal.
        let interval = interval.filter(|it| it.contains(&position) && it.contains(&self.seen_at));
        let Some(began) = interval.map(|it| *it.end()) else {
            return;
        };
        self.reserve_buffer();
        let FeedBuilder { range, until, with_old_values, .. } = &self.options;
        let mut buffer = ReorderBuffer::new(began.min(*until), self.buffer_size);
        let versions = rounds.iter().flat_map(|round| round.versions_in(range));
        for version in versions.filter(|it| it.commit_ts > position) {
            let old_value = version.old_value.clone().filter(|_| *with_old_values);
            buffer.add(&KeyVersion { old_value, ..version.clone() });
        }
        self.stage = FeedStage::Round(Box::new(FeedRound::new(None, buffer)), began);
    }

    /// Chooses the size of the next buffer.
    fn reserve_buffer(&mut self) {
        self.keep(0);
        let size_max = self.seat.as_ref().map_or(usize::MAX, GroupSeat::buffer_size_max);
        self.buffer_size = self.options.buffer_size.min(size_max);
        self.keep(self.buffer_size);
    }

    /// Tells the group how many bytes the feed and its consumer have from now on.
    fn keep(&mut self, bytes: usize) {
        self.memory = self.seat.as_ref().map(|seat| seat.track(bytes)).unwrap_or_default();
    }

    /// Reads the first pairs of the stage's range, and removes them from it.
    async fn read_snapshot(&mut self, range: KeyRange) -> Result<Option<FeedEvent>, FeedError> {
        self.reserve_buffer();
        let version = self.position;
        let fitting = match self.page_pairs {
            0 => (self.buffer_size / FEED_PAIR_SIZE_GUESS).max(1),
            count => count,
        };
        let limit = if self.seat.is_some() { fitting } else { usize::MAX };
        let snapshot = self.options.client.snapshot(version);
        let mut pairs = snapshot.scan_page(range.clone(), limit).await?;
        if self.seat.is_some() {
            pairs = self.keep_first(&pairs);
        }
        if let FeedStage::Snapshot(rest) | FeedStage::Resets { rest, .. } = &mut self.stage {
            let next = pairs.last().map(|last| successor(last.key.as_bytes()));
            *rest = next.and_then(|next| KeyRange::new(next, range.end().clone()));
        }
        Ok((!pairs.is_empty()).then_some(FeedEvent::Snapshot { version, pairs }))
    }

    /// Copies the first pairs that fit the buffer, at least one. Stores limit a page only by count.
    fn keep_first(&mut self, page: &[KvPair]) -> Vec<KvPair> {
        let mut kept = Vec::new();
        let mut size = 0;
        for KvPair { key, value } in page {
            let added = size_of::<KvPair>() + key.0.len() + value.len();
            if size > 0 && size + added > self.buffer_size {
                break;
            }
            size += added;
            let [key, value] = [&key.0, value].map(|it| Bytes::copy_from_slice(it));
            kept.push(KvPair { key: key.into(), value });
        }
        self.keep(size);
        // Slowly, because the next pairs may be far larger.
        self.page_pairs = if size <= self.buffer_size / 2 { 2 * kept.len() } else { kept.len() };
        kept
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
        FeedRound::new(self.request(until), ReorderBuffer::new(until, self.buffer_size))
    }

    /// Returns the first request for the commits after the position; `None` for an empty range.
    fn request(&self, until: Timestamp) -> Option<ScanChanges> {
        let FeedBuilder { client, range, with_old_values, buffer_size, .. } = &self.options;
        Some(ScanChanges {
            after: self.position,
            until,
            seen_at: if self.has_journal { Timestamp::MAX } else { self.seen_at },
            // The pages in flight shrink with the buffer.
            page_size: self.buffer_size.min(buffer_size / (FEED_BUFFER_SIZE / CHANGE_PAGE_SIZE)),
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
