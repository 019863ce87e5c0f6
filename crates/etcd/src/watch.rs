//! Watches: the changes of key ranges, in the order of their revisions.
//!
//! A watch is *synced* while it gets its events from the ring of the [`hub`]. One that starts in
//! the past, or falls out of the ring, reads the history in the engine until it has caught up. Each
//! watch knows its next revision, so the two sources neither overlap nor leave a gap.
//!
//! Guarantees:
//!
//! - Events ascend by revision, none is missing and none repeated. A watch that would miss
//!   compacted events is cancelled.
//! - A revision is never split over responses, except into requested fragments.
//! - After a progress response all events up to its revision have been sent, and none follows.

mod history_read;
mod hub;
mod index;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use kiva_base::KeyRange;
use kiva_base::clock::BoxFuture;
use kiva_engine::without_disk_reads;
use prost::Message;

use crate::auth::Rights;
use crate::error::{EtcdError, EtcdResult};
use crate::flaw::EtcdFlaw;
use crate::keys::span;
use crate::limits::{KEY_SIZE_MAX, WATCHES_MAX};
use crate::member::EtcdMember;
use crate::pb::watch_create_request::FilterType;
use crate::pb::{
    Caller, Event, EventType, ResponseHeader, WatchCreateRequest, WatchResponse, permission,
};
use crate::validate::refuse_if;
use crate::view::MvccView;
use history_read::{HistoryRead, PastEvents};
use hub::HubUpdate;
pub(crate) use hub::WatchHub;
use index::RangeIndex;

/// Id in responses that belong to no watch.
pub const NO_WATCH: i64 = -1;

/// Stream of one client, with any number of watches.
pub struct WatchStream {
    member: Arc<EtcdMember>,
    id: u64,
    watches: BTreeMap<i64, Watch>,
    index: RangeIndex<BTreeSet<i64>>,
    /// Watches that read the engine.
    unsynced: BTreeSet<i64>,
    /// Their step that waits for the disk. Meanwhile the hub is not followed, which would pass
    /// events beyond the view of the step. A new watch cancels it.
    disk_read: Option<BoxFuture<'static, EtcdResult<PastEvents>>>,
    next_watch: i64,
    outbox: VecDeque<PendingResponse>,
    /// Highest revision in a response so far.
    seen: i64,
    wants_progress: bool,
    /// Timer of progress notifications, once a watch has asked for them.
    notify_timer: Option<BoxFuture<'static, ()>>,
}

struct Watch {
    keys: KeyRange,
    request: WatchCreateRequest,
    /// Revision below which no event is sent any more.
    next: i64,
    /// True if events were sent since the last progress notification was due.
    is_active: bool,
    /// Events of the current step.
    matched: Vec<Arc<Event>>,
}

/// Response that shares its events with those of other watches until it is sent.
#[derive(Default)]
struct PendingResponse {
    head: WatchResponse,
    events: VecDeque<Arc<Event>>,
    with_previous: bool,
    may_fragment: bool,
}

impl WatchStream {
    /// Opens a stream without watches.
    pub fn new(member: Arc<EtcdMember>) -> Self {
        Self {
            id: member.hub.add_stream(),
            member,
            watches: BTreeMap::new(),
            index: RangeIndex::default(),
            unsynced: BTreeSet::new(),
            disk_read: None,
            next_watch: 0,
            outbox: VecDeque::new(),
            seen: 0,
            wants_progress: false,
            notify_timer: None,
        }
    }

    /// Starts a watch, or queues its refusal.
    ///
    /// NB: [`EtcdMember::serializable_view`] has to precede it, or a watch from now on would get
    /// writes that were acknowledged before.
    pub fn create(
        &mut self,
        caller: EtcdResult<Caller>,
        mut request: WatchCreateRequest,
    ) -> EtcdResult<()> {
        self.disk_read = None;
        // Copied, because slices would keep the buffer of the connection.
        request.key =
            Bytes::copy_from_slice(if request.key.is_empty() { &[0] } else { &request.key });
        request.range_end = Bytes::copy_from_slice(&request.range_end);
        request.filters = [FilterType::Noput, FilterType::Nodelete]
            .map(i32::from)
            .into_iter()
            .filter(|it| request.filters.contains(it))
            .collect();
        let view = self.view()?;
        let created = WatchResponse {
            header: self.header(view.state.revision),
            created: true,
            ..Default::default()
        };
        let watch_id = match self.admit(&view, caller, &request) {
            Ok(id) => id,
            Err(cancel_reason) => {
                self.send(WatchResponse {
                    watch_id: NO_WATCH,
                    canceled: true,
                    cancel_reason,
                    ..created
                });
                return Ok(());
            }
        };
        self.send(WatchResponse { watch_id, ..created });
        if request.progress_notify && self.notify_timer.is_none() {
            self.start_notify_timer();
        }
        // The hub reports the batches from now on, and catching up reads all before.
        let keys = span(&request.key, &request.range_end);
        self.member.hub.subscribe(self.id, &keys);
        self.index.update(&keys, |ids| ids.insert(watch_id));
        self.unsynced.insert(watch_id);
        let next = match request.start_revision {
            0 => view.state.revision + 1,
            start => start,
        };
        self.watches
            .insert(watch_id, Watch { keys, request, next, is_active: false, matched: Vec::new() });
        Ok(())
    }

    /// Ends a watch. An unknown id is ignored.
    pub fn cancel(&mut self, watch_id: i64) -> EtcdResult<()> {
        if self.remove(watch_id) {
            let header = self.header(self.view()?.state.revision);
            self.send(WatchResponse { header, watch_id, canceled: true, ..Default::default() });
        }
        Ok(())
    }

    /// Asks for a progress response, which follows once all watches have caught up.
    pub fn request_progress(&mut self) {
        self.wants_progress = !self.watches.is_empty();
    }

    /// Returns true while responses wait for the client. Further requests should wait as well.
    pub fn has_backlog(&self) -> bool {
        !self.outbox.is_empty()
    }

    /// Returns the next response. Safe to cancel.
    pub async fn next_response(&mut self) -> EtcdResult<WatchResponse> {
        poll_fn(|context| self.poll_response(context)).await
    }

    /// Polls for the next response.
    pub fn poll_response(&mut self, context: &mut Context<'_>) -> Poll<EtcdResult<WatchResponse>> {
        let mut is_idle = false;
        // Events are taken only when the client has all earlier responses, so a slow one costs a
        // position and no queue.
        if self.outbox.is_empty() {
            if !self.unsynced.is_empty() && self.disk_read.is_none() {
                self.catch_up()?;
            }
            if let Some(read) = &mut self.disk_read {
                let past = ready!(read.as_mut().poll(context));
                self.disk_read = None;
                self.deliver_past(past?);
            }
            is_idle = self.follow_hub(context) && self.unsynced.is_empty();
        }
        if let Some(response) = self.pop_response() {
            return Poll::Ready(Ok(response));
        }
        if !is_idle {
            // Other tasks run between two steps.
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }

    /// Returns the data applied here; fails once that of a removed member is deleted.
    fn view(&self) -> EtcdResult<MvccView> {
        let view = self.member.local_view()?;
        refuse_if(view.state.revision < self.seen, EtcdError::STOPPED).map(|()| view)
    }

    /// Returns the id of a new watch, or the reason for its refusal.
    fn admit(
        &mut self,
        view: &MvccView,
        caller: EtcdResult<Caller>,
        request: &WatchCreateRequest,
    ) -> Result<i64, String> {
        let WatchCreateRequest { key, range_end, .. } = request;
        let is_too_large =
            key.len().max(range_end.len()) > KEY_SIZE_MAX + 1 || self.watches.len() >= WATCHES_MAX;
        refuse_if(is_too_large, EtcdError::TOO_LARGE)
            .and(refuse_if(request.start_revision < 0, EtcdError::COMPACTED))
            .map_err(|error| error.to_string())?;
        let permitted = caller.and_then(|caller| {
            Rights::of(&*self.member.auth(view)?, &caller)?.check(
                permission::Type::Read,
                key,
                range_end,
            )
        });
        permitted.map_err(status_text)?;
        if span(key, range_end).is_empty() {
            return Err("mvcc: watcher range is empty".to_owned());
        }
        if request.watch_id != 0 {
            return if self.watches.contains_key(&request.watch_id) {
                Err("mvcc: duplicate watch ID provided on the WatchStream".to_owned())
            } else {
                Ok(request.watch_id)
            };
        }
        while self.watches.contains_key(&self.next_watch) {
            self.next_watch += 1;
        }
        self.next_watch += 1;
        Ok(self.next_watch - 1)
    }

    fn remove(&mut self, id: i64) -> bool {
        let Some(watch) = self.watches.remove(&id) else { return false };
        self.unsynced.remove(&id);
        self.index.update(&watch.keys, |ids| {
            ids.remove(&id);
            if ids.is_empty() {
                self.member.hub.unsubscribe(self.id, &watch.keys);
            }
            !ids.is_empty()
        });
        true
    }

    /// Takes one step for the synced watches. Returns true if there is nothing more to do for them.
    fn follow_hub(&mut self, context: &mut Context<'_>) -> bool {
        let step_size = self.member.options.watch_step_size;
        match self.member.hub.poll(self.id, step_size, self.seen, context.waker()) {
            HubUpdate::Idle(revision) => {
                // The engine may be ahead of the hub. A progress response below a revision that the
                // client has seen would take it back in time, so it waits.
                return revision < self.seen || self.report_progress(revision, context);
            }
            HubUpdate::Events(events, revision) => {
                self.deliver(&events, revision, true);
                // A busy stream may never be idle.
                if revision >= self.seen {
                    self.report_progress(revision, context);
                }
            }
            HubUpdate::Behind(from) => {
                for (id, watch) in &mut self.watches {
                    // A synced watch does not advance its revision. It has had all before `from`,
                    // and would get that again from the history.
                    if self.unsynced.insert(*id) {
                        watch.next = watch.next.max(from);
                    }
                }
            }
        }
        false
    }

    /// Takes one step through the history for the unsynced watches.
    fn catch_up(&mut self) -> EtcdResult<()> {
        let view = self.view()?;
        self.cancel_compacted(view.state.compacted);
        let Some(from) = self.unsynced.iter().map(|id| self.watches[id].next).min() else {
            return Ok(());
        };
        let with_previous = self.unsynced.iter().any(|id| self.watches[id].request.prev_kv);
        let read = HistoryRead { view, from, with_previous };
        // First from the caches, on this thread. Only a step that needs the disk is moved, for
        // which the watches have to be copied.
        let cached = || read.run(&mut self.index, &self.unsynced, &self.member.options);
        if let Some(past) = without_disk_reads(cached) {
            return past.map(|past| self.deliver_past(past));
        }
        let mut index = self.index.clone();
        let unsynced = self.unsynced.clone();
        let member = self.member.clone();
        let options = self.member.options.clone();
        let read = move || read.run(&mut index, &unsynced, &options);
        self.disk_read = Some(Box::pin(async move { member.blocking(read).await }));
        Ok(())
    }

    /// Queues the events of a step, and moves the unsynced watches past it.
    fn deliver_past(&mut self, PastEvents { events, last, revision }: PastEvents) {
        self.deliver(&events, revision, false);
        let is_done = last == revision;
        let next = last
            + i64::from(
                !(is_done && self.member.options.flaws.has(EtcdFlaw::CatchUpRepeatsRevision)),
            );
        self.unsynced.retain(|id| {
            self.watches.get_mut(id).is_some_and(|watch| {
                watch.next = watch.next.max(next);
                // A watch that starts in the future has nothing to read, and is synced at once.
                !is_done && watch.next <= revision
            })
        });
    }

    fn cancel_compacted(&mut self, compact_revision: i64) {
        // Only unsynced watches can lose events. One may start at the compacted revision itself,
        // whose events stay.
        let is_compacted = |id: &i64| {
            self.watches[id].next < compact_revision
                && !self.member.options.flaws.has(EtcdFlaw::CompactedWatchContinues)
        };
        for watch_id in Vec::from_iter(self.unsynced.iter().copied().filter(is_compacted)) {
            self.remove(watch_id);
            let header = self.header(0);
            self.send(WatchResponse {
                header,
                watch_id,
                canceled: true,
                compact_revision,
                ..Default::default()
            });
        }
    }

    /// Queues events for the synced watches, or for the unsynced ones.
    fn deliver(&mut self, events: &[Arc<Event>], revision: i64, to_synced: bool) {
        let mut receivers = Vec::new();
        for event in events {
            let (key, revision) = key_and_revision(event);
            let filter = match event.r#type() {
                EventType::Put => FilterType::Noput,
                EventType::Delete => FilterType::Nodelete,
            };
            for id in self.index.containing(key).flat_map(|ids| ids.iter()) {
                let Some(watch) = self.watches.get_mut(id) else { continue };
                // The ring and the history overlap. Each watch takes from one of them at a time,
                // and nothing below its revision, or it would get an event twice.
                if revision >= watch.next
                    && self.unsynced.contains(id) != to_synced
                    && !watch.request.filters.contains(&filter.into())
                {
                    if watch.matched.is_empty() {
                        receivers.push(*id);
                    }
                    watch.matched.push(event.clone());
                }
            }
        }
        let header = self.header(revision.max(self.seen));
        for watch_id in receivers {
            let Some(watch) = self.watches.get_mut(&watch_id) else { continue };
            watch.is_active = true;
            self.outbox.push_back(PendingResponse {
                head: WatchResponse { header, watch_id, ..Default::default() },
                events: std::mem::take(&mut watch.matched).into(),
                with_previous: watch.request.prev_kv,
                may_fragment: watch.request.fragment,
            });
        }
    }

    /// Queues the progress responses that are due; synced watches have all events up to `revision`.
    /// Returns false if the timer has to be polled again.
    fn report_progress(&mut self, revision: i64, context: &mut Context<'_>) -> bool {
        let has_started = |watch: &Watch| watch.request.start_revision <= revision;
        let mut receivers = Vec::new();
        // This response speaks for all watches of the stream. A client resumes after its revision,
        // and would lose the events that an unsynced watch has yet to send.
        let is_synced = self.unsynced.is_empty()
            || self.member.options.flaws.has(EtcdFlaw::ProgressOvertakesEvents);
        if is_synced
            && std::mem::take(&mut self.wants_progress)
            && self.watches.values().all(has_started)
        {
            receivers.push(NO_WATCH);
        }
        let is_due =
            self.notify_timer.as_mut().is_some_and(|timer| timer.as_mut().poll(context).is_ready());
        if is_due {
            self.start_notify_timer();
            for (id, watch) in self.watches.iter_mut().filter(|(_, it)| it.request.progress_notify)
            {
                if !std::mem::take(&mut watch.is_active)
                    && has_started(watch)
                    && !self.unsynced.contains(id)
                {
                    receivers.push(*id);
                }
            }
        }
        for watch_id in receivers {
            let header = self.header(revision);
            self.send(WatchResponse { header, watch_id, ..Default::default() });
        }
        !is_due
    }

    fn start_notify_timer(&mut self) {
        self.notify_timer = Some(self.member.clock.sleep(self.member.options.progress_interval));
    }

    fn header(&mut self, revision: i64) -> Option<ResponseHeader> {
        self.seen = self.seen.max(revision);
        self.member.header(revision)
    }

    fn send(&mut self, head: WatchResponse) {
        self.outbox.push_back(PendingResponse { head, ..Default::default() });
    }

    /// Takes the first response, or its next fragment.
    fn pop_response(&mut self) -> Option<WatchResponse> {
        let pending = self.outbox.front_mut()?;
        let mut response = pending.head.clone();
        let mut size = 0;
        response.events.reserve_exact(pending.events.len().min(1024));
        while let Some(shared) = pending.events.front() {
            let prev_kv = shared.prev_kv.as_ref().filter(|_| pending.with_previous).cloned();
            let event = Event { r#type: shared.r#type, kv: shared.kv.clone(), prev_kv };
            if pending.may_fragment {
                size += event.encoded_len();
                // A fragment has at least one event, however large, or it would never end.
                if size > self.member.options.request_size_max && !response.events.is_empty() {
                    return Some(WatchResponse { fragment: true, ..response });
                }
            }
            response.events.push(event);
            pending.events.pop_front();
        }
        self.outbox.pop_front();
        Some(response)
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        for watch in self.watches.values() {
            self.member.hub.unsubscribe(self.id, &watch.keys);
        }
        self.member.hub.remove_stream(self.id);
    }
}

fn key_and_revision(event: &Event) -> (&[u8], i64) {
    event.kv.as_ref().map_or((&[], 0), |kv| (&kv.key, kv.mod_revision))
}

/// Formats an error as Go prints a status. Its client compares the text to renew a token.
fn status_text(error: EtcdError) -> String {
    let names = [
        (EtcdError::DENIED, "PermissionDenied"),
        (EtcdError::INVALID_TOKEN, "Unauthenticated"),
        (EtcdError::USER_EMPTY, "InvalidArgument"),
    ];
    let code = names.iter().find(|(known, _)| *known == error).map_or("Unknown", |(_, name)| name);
    format!("rpc error: code = {code} desc = {error}")
}
