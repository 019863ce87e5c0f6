//! Ring of recent events, shared by all streams of a member.
//!
//! An applied batch is decoded once. A stream that watches one of its keys is woken and told the
//! revision; it takes the events when its client is ready for them. So a stream has a position
//! instead of a queue, and one that is not read costs no memory.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;

use bytes::Bytes;
use kiva_base::{IgnorePoison, KeyRange, RaftTerm, Region, Timestamp};
use kiva_engine::{Op, ops_of};
use kiva_raftstore::observer::{RegionEvent, RegionObserver, SafeTsEstimate};
use prost::Message;

use super::index::RangeIndex;
use crate::error::{EtcdError, EtcdResult};
use crate::flaw::{EtcdFlaw, EtcdFlaws};
use crate::history::tombstone;
use crate::limits::ITEM_OVERHEAD;
use crate::pb::{Event, EventType, GroupState};
use crate::records::{HISTORY, LATEST, STATE, decode_history_key, decode_version};

/// Receiver of applied batches.
pub(crate) struct WatchHub {
    state: Mutex<HubState>,
    applied_entries: AtomicU64,
    ring_size_max: usize,
    flaws: EtcdFlaws,
}

/// Invariant: `ring` has every watched event from revision `ring_start` to `revision`.
#[derive(Default)]
struct HubState {
    sequence: u64,
    revision: i64,

    ring: VecDeque<AppliedEvents>,
    ring_start: i64,
    ring_size: usize,
    interests: RangeIndex<Interest>,
    streams: BTreeMap<u64, StreamPosition>,
    last_stream: u64,
    /// Tasks to wake after the next batch.
    waiting: Vec<Waker>,
}

/// Watched events of one batch.
struct AppliedEvents {
    last_revision: i64,
    size: usize,
    events: Vec<Arc<Event>>,
}

/// Streams that watch one range.
#[derive(Default)]
struct Interest {
    streams: BTreeSet<u64>,
    /// Last batch of which they were notified.
    notified: u64,
}

#[derive(Default)]
struct StreamPosition {
    /// First revision that the stream has to look at; `None` if it has all its events.
    unread: Option<i64>,
    waker: Option<Waker>,
}

/// Next step of a stream.
pub(super) enum HubUpdate {
    /// The stream has all its events up to this revision, and is woken by the next one.
    Idle(i64),
    /// Events of whole revisions, up to this one.
    Events(Vec<Arc<Event>>, i64),
    /// The ring lacks events from this revision on.
    Behind(i64),
}

impl WatchHub {
    pub(crate) fn new(stored: &GroupState, ring_size_max: usize, flaws: EtcdFlaws) -> Self {
        let state = HubState {
            sequence: stored.sequence,
            revision: stored.revision,
            ring_start: stored.revision + 1,
            ..HubState::default()
        };
        Self { state: Mutex::new(state), applied_entries: AtomicU64::new(0), ring_size_max, flaws }
    }

    /// Returns a number that rises with each applied entry, also within a large batch.
    pub(crate) fn applied_entries(&self) -> u64 {
        self.applied_entries.load(Ordering::Relaxed)
    }

    /// Advances to a stored state, if the batches up to it were not reported.
    pub(crate) fn skip_to(&self, stored: &GroupState) {
        let state = self.state();
        if stored.sequence > state.sequence {
            self.advance(state, stored, None);
        }
    }

    pub(super) fn add_stream(&self) -> u64 {
        let state = &mut *self.state();
        state.last_stream += 1;
        state.streams.insert(state.last_stream, StreamPosition::default());
        state.last_stream
    }

    pub(super) fn remove_stream(&self, stream: u64) {
        self.state().streams.remove(&stream);
    }

    pub(super) fn subscribe(&self, stream: u64, range: &KeyRange) {
        self.state().interests.update(range, |it| {
            it.streams.insert(stream);
            true
        });
    }

    pub(super) fn unsubscribe(&self, stream: u64, range: &KeyRange) {
        self.state().interests.update(range, |it| {
            it.streams.remove(&stream);
            !it.streams.is_empty()
        });
    }

    /// Returns about `size` bytes of a stream's next events. An idle stream is also woken while the
    /// hub is below the revision `awaited`.
    pub(super) fn poll(&self, stream: u64, size: usize, awaited: i64, waker: &Waker) -> HubUpdate {
        let state = &mut *self.state();
        let position = state.streams.entry(stream).or_default();
        let Some(from) = position.unread.take() else {
            position.waker = Some(waker.clone());
            if state.revision < awaited {
                state.wake_after_batch(waker);
            }
            return HubUpdate::Idle(state.revision);
        };
        if from < state.ring_start {
            return HubUpdate::Behind(from);
        }
        let mut events = Vec::new();
        let mut taken = 0;
        let mut last = from - 1;
        // Whole batches, so that no revision is split.
        for batch in state.ring.range(state.ring.partition_point(|it| it.last_revision < from)..) {
            if taken >= size {
                position.unread = Some(last + 1);
                break;
            }
            events.extend_from_slice(&batch.events);
            taken += batch.size;
            last = batch.last_revision;
        }
        HubUpdate::Events(events, last)
    }

    fn on_applied(&self, batch: &Bytes) -> EtcdResult<()> {
        let mut stored = GroupState::default();
        for op in ops_of(batch) {
            if let Op::Put { cf: STATE, value, .. } = op? {
                stored = GroupState::decode(value)?;
            }
        }
        let state = self.state();
        // Nothing new: an entry within a large batch has the former state, and `skip_to` may have
        // passed this one.
        if stored.sequence <= state.sequence {
            return Ok(());
        }
        // After a gap, or with the last entry of a large batch, these are not all events since the
        // ring's last. The streams then have to read the history.
        let is_whole = stored.sequence == state.sequence + 1 && stored.is_whole_batch;
        let events = match is_whole {
            true if state.interests.is_empty() => Some(Vec::new()),
            true => Some(decode_events(batch)?),
            false => None,
        };
        self.advance(state, &stored, events.map(|events| (events, batch.len())));
        Ok(())
    }

    /// Adds the events up to a state, with the size of their buffer. Without them all streams turn
    /// to the engine.
    fn advance(
        &self,
        mut guard: MutexGuard<'_, HubState>,
        stored: &GroupState,
        events: Option<(Vec<Event>, usize)>,
    ) {
        let state = &mut *guard;
        let first = state.revision + 1;
        let mut woken = std::mem::take(&mut state.waiting);
        state.sequence = stored.sequence;
        state.revision = stored.revision;
        let mut notify = |position: &mut StreamPosition| {
            // A stream that is behind already keeps its earlier position.
            position.unread.get_or_insert(first);
            woken.extend(position.waker.take());
        };
        match events {
            Some((mut events, size)) => {
                events.retain(|event| {
                    let mut is_watched = false;
                    for interest in state.interests.containing(super::key_and_revision(event).0) {
                        is_watched = true;
                        // Once per batch, or a thousand events in one range would each visit all
                        // its streams.
                        if std::mem::replace(&mut interest.notified, stored.sequence)
                            != stored.sequence
                        {
                            for stream in &interest.streams {
                                state.streams.entry(*stream).and_modify(&mut notify);
                            }
                        }
                    }
                    is_watched
                });
                state.push(events, size, self.ring_size_max);
            }
            None if self.flaws.has(EtcdFlaw::SnapshotSkipsEvents) => {}
            None => {
                state.ring_start = stored.revision + 1;
                for position in state.streams.values_mut() {
                    notify(position);
                }
            }
        }
        drop(guard);
        for waker in woken {
            waker.wake();
        }
    }

    fn state(&self) -> MutexGuard<'_, HubState> {
        self.state.lock().ignore_poison()
    }
}

impl HubState {
    fn push(&mut self, events: Vec<Event>, buffer_size: usize, ring_size_max: usize) {
        if events.is_empty() {
            return;
        }
        // The events are slices of the batch, and keep all of it in memory.
        let size = buffer_size + events.len() * ITEM_OVERHEAD;
        let events = events.into_iter().map(Arc::new).collect();
        self.ring.push_back(AppliedEvents { last_revision: self.revision, size, events });
        self.ring_size += size;
        while self.ring_size > ring_size_max
            && let Some(oldest) = self.ring.pop_front()
        {
            self.ring_size -= oldest.size;
            self.ring_start = self.ring_start.max(oldest.last_revision + 1);
        }
    }

    fn wake_after_batch(&mut self, waker: &Waker) {
        if !self.waiting.iter().any(|other| other.will_wake(waker)) {
            self.waiting.push(waker.clone());
        }
    }
}

/// Decodes the events of a batch; their keys and values are slices of it.
fn decode_events(batch: &Bytes) -> EtcdResult<Vec<Event>> {
    let mut events = Vec::new();
    let mut replaced = None;
    let version = |key, value| decode_version(batch.slice_ref(key), batch.slice_ref(value));
    for op in ops_of(batch) {
        let (kind, key, kv) = match op? {
            // The replaced version directly precedes its change. Its key also tells the revision of
            // a delete, which has no version of its own.
            Op::Put { cf: HISTORY, key, value } => {
                replaced = Some((key, value));
                continue;
            }
            Op::Put { cf: LATEST, key, value } => (EventType::Put, key, version(key, value)?),
            Op::Delete { cf: LATEST, key } => {
                let (owned, revision) = decode_history_key(replaced.ok_or(EtcdError::CORRUPT)?.0)?;
                (EventType::Delete, key, tombstone(owned, revision))
            }
            _ => continue,
        };
        let prev_kv = replaced.take().map(|(_, value)| version(key, value)).transpose()?;
        events.push(Event { r#type: kind.into(), kv: Some(kv), prev_kv });
    }
    Ok(events)
}

impl RegionObserver for WatchHub {
    fn on_event(&self, event: &RegionEvent<'_>) {
        if let RegionEvent::Applied { batch, .. } = event {
            self.applied_entries.fetch_add(1, Ordering::Relaxed);
            // An unreadable batch has been logged, and counts as not reported.
            let _ = self.on_applied(batch);
        }
    }

    fn on_timestamp(&self, _: &Region, _: RaftTerm, _: Timestamp) -> SafeTsEstimate {
        SafeTsEstimate::default()
    }
}
