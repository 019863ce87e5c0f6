//! Mailboxes of the store loops: queues bounded in bytes, with many senders and one receiver each.
//!
//! All messages keep their order, but a full mailbox treats them differently. Client requests are
//! refused with `ServerIsBusy`. Messages of other stores are dropped, because Raft sends them
//! again. Internal messages (receipts, apply results, scheduler commands) are always accepted:
//! their number is bounded by the work in progress.

use std::collections::VecDeque;
use std::mem;
use std::sync::{Arc, OnceLock};

use kiva_base::{IgnorePoison, RegionError, RegionId};
use kiva_raft::{Body, Payload};

use crate::knobs::ITERATION_MESSAGES_MAX;
use crate::limits::MAILBOX_BYTES_MAX;
use crate::message::{ApplyResult, StoreMsg};
use crate::safe_ts::SafeTs;
use crate::snapshot::ReceivedSnapshot;
use crate::sync::{Mutex, MutexGuard};
use crate::transport::{Content, Envelope, Feedback};

/// Wakes the receiver of a mailbox when the first message arrives, or when it is closed.
pub trait MailboxWaker: Send + Sync {
    /// Called without a lock, on the thread of the sender. Must not block.
    fn wake(&self);
}

/// Sending and receiving end of a mailbox. Clones share the queue.
#[derive(Clone, Default)]
pub struct Mailbox {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    /// Set once, by the receiver.
    waker: OnceLock<Arc<dyn MailboxWaker>>,
}

#[derive(Default)]
struct State {
    messages: VecDeque<StoreMsg>,
    /// Size of the queued requests and envelopes.
    bytes: usize,
    is_closed: bool,
}

/// Overhead of a message besides its payload: its place in the queue and the memory that it
/// references.
const MESSAGE_BYTES: usize = 128;

impl Mailbox {
    /// Creates an empty, open mailbox.
    pub fn new() -> Self {
        Self::default()
    }

    /// Queues a client request. A refused request is dropped, which releases its latches.
    pub fn request(&self, message: StoreMsg) -> Result<(), RegionError> {
        let state = self.lock();
        if state.is_closed {
            let reason = "store is shutting down".to_owned();
            return Err(RegionError::Other(reason));
        }
        if state.bytes > MAILBOX_BYTES_MAX {
            let reason = format!("more than {MAILBOX_BYTES_MAX} bytes of requests are queued");
            return Err(RegionError::ServerIsBusy { reason });
        }
        self.push(state, message);
        Ok(())
    }

    /// Queues an internal message. Accepted even after [`Self::close`], to finish work in progress.
    pub fn send(&self, message: StoreMsg) {
        self.push(self.lock(), message);
    }

    /// Like [`Self::send`], without waking the receiver, for a thread that reads the mailbox next.
    pub(crate) fn send_without_wake(&self, message: StoreMsg) {
        let mut state = self.lock();
        state.bytes += size_of(&message);
        state.messages.push_back(message);
    }

    /// Sets the waker, at most once.
    pub fn set_waker(&self, waker: Arc<dyn MailboxWaker>) {
        let is_first = self.shared.waker.set(waker).is_ok();
        assert!(is_first, "a mailbox has one receiver");
    }

    fn deliver(&self, envelope: Envelope) {
        let state = self.lock();
        if !state.is_closed && state.bytes <= MAILBOX_BYTES_MAX {
            self.push(state, StoreMsg::Envelope(envelope));
        }
    }

    fn deliver_snapshot(&self, envelope: Envelope, file: ReceivedSnapshot) {
        self.send(StoreMsg::Snapshot(envelope, file));
    }

    fn report(&self, feedback: Feedback) {
        self.send(StoreMsg::Feedback(feedback));
    }

    /// Moves up to [`ITERATION_MESSAGES_MAX`] queued messages into `messages`, without waiting.
    ///
    /// Heartbeats and their replies do not count. An overloaded loop produces them for all its
    /// awake regions in every iteration, and would fall further behind each time if it took fewer.
    pub fn take(&self, messages: &mut VecDeque<StoreMsg>) {
        let state = &mut *self.lock();
        if let Some(count) = first_over_limit(&state.messages) {
            for message in state.messages.drain(..count) {
                state.bytes -= size_of(&message);
                messages.push_back(message);
            }
            return;
        }
        state.bytes = 0;
        if messages.is_empty() {
            mem::swap(messages, &mut state.messages);
        } else {
            messages.append(&mut state.messages);
        }
    }

    /// Refuses new requests. Queued messages can still be taken.
    pub fn close(&self) {
        self.lock().is_closed = true;
        self.wake();
    }

    /// Returns true after [`Self::close`].
    pub fn is_closed(&self) -> bool {
        self.lock().is_closed
    }

    /// Closes the mailbox and drops its messages, which answers their waiters.
    pub(crate) fn abandon(&self) {
        self.close();
        let mut state = self.lock();
        let abandoned = mem::take(&mut state.messages);
        state.bytes = 0;
        // Dropped latches may call into this mailbox.
        drop(state);
        drop(abandoned);
    }

    /// Returns the number of queued messages.
    pub fn len(&self) -> usize {
        self.lock().messages.len()
    }

    /// Returns true if no message is queued.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn push(&self, mut state: MutexGuard<'_, State>, message: StoreMsg) {
        state.bytes += size_of(&message);
        state.messages.push_back(message);
        // The receiver reads until the queue is empty, so only the first message has to wake it.
        let is_first = state.messages.len() == 1;
        drop(state);
        if is_first {
            self.wake();
        }
    }

    fn wake(&self) {
        if let Some(waker) = self.shared.waker.get() {
            waker.wake();
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.shared.state.lock().ignore_poison()
    }
}

/// Returns the number of the loop that handles a region.
pub fn loop_of(region: RegionId, loops: usize) -> usize {
    // Multiplied first: ids of neighbouring regions often differ by a multiple of the number of
    // loops.
    let spread = region.get().wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    usize::try_from(spread).unwrap_or_default() % loops.max(1)
}

/// Delivers the result of a background task to the right loops. The task was started by loop
/// `number`, but may concern a region of another one.
pub fn route_result(mailboxes: &[Mailbox], number: usize, done: ApplyResult) {
    let of = |region| &mailboxes[loop_of(region, mailboxes.len())];
    match done {
        ApplyResult::SplitFlushed(new_peers) => {
            for new_peer in new_peers {
                of(new_peer.record.region.id).send(StoreMsg::CreatePeer(new_peer));
            }
        }
        ApplyResult::Notify(region, message) => of(region).send(*message),
        done => mailboxes[number].send(StoreMsg::Applied(vec![done])),
    }
}

/// Receiving end of a store: distributes envelopes and reports to the loops. Clones share the
/// mailboxes.
#[derive(Clone)]
pub struct Inbox {
    loops: Arc<[Mailbox]>,
}

impl Inbox {
    /// Creates an inbox for these loops, in the order of their numbers.
    pub fn new(loops: Arc<[Mailbox]>) -> Self {
        Self { loops }
    }

    /// Delivers the envelopes of a frame. Those for a full mailbox are dropped: Raft sends them
    /// again.
    pub fn deliver(&self, envelopes: impl IntoIterator<Item = Envelope>) {
        for envelope in envelopes {
            match &envelope.content {
                Content::StoreAlive => {
                    for mailbox in self.loops.iter() {
                        mailbox.deliver(envelope.clone());
                    }
                }
                Content::SafeTs(safe) if self.loops.len() > 1 => {
                    self.deliver_apart(&envelope, safe)
                }
                _ => self.of(envelope.region).deliver(envelope),
            }
        }
    }

    /// Delivers to each loop the safe timestamps of its own regions.
    fn deliver_apart(&self, envelope: &Envelope, safe: &[SafeTs]) {
        for (number, mailbox) in self.loops.iter().enumerate() {
            let is_here = |safe: &&SafeTs| loop_of(safe.region, self.loops.len()) == number;
            let here: Vec<_> = safe.iter().filter(is_here).copied().collect();
            if !here.is_empty() {
                mailbox.deliver(Envelope { content: Content::SafeTs(here), ..envelope.clone() });
            }
        }
    }

    /// Delivers a completely received snapshot.
    pub fn deliver_snapshot(&self, envelope: Envelope, file: ReceivedSnapshot) {
        self.of(envelope.region).deliver_snapshot(envelope, file);
    }

    /// Delivers a report to the loops concerned.
    pub fn report(&self, feedback: &Feedback) {
        match feedback {
            Feedback::Unreachable(_) => {
                for mailbox in self.loops.iter() {
                    mailbox.report(feedback.clone());
                }
            }
            Feedback::SnapshotSent { region, .. } => self.of(*region).report(feedback.clone()),
        }
    }

    fn of(&self, region: RegionId) -> &Mailbox {
        &self.loops[loop_of(region, self.loops.len())]
    }
}

/// Returns the position of the first message that has to wait for the next iteration.
fn first_over_limit(messages: &VecDeque<StoreMsg>) -> Option<usize> {
    if !ITERATION_MESSAGES_MAX.is_exceeded(messages.len()) {
        return None;
    }
    let mut counted = messages.iter().enumerate().filter(|(_, message)| !is_heartbeat(message));
    counted.nth(ITERATION_MESSAGES_MAX.get()).map(|(position, _)| position)
}

fn is_heartbeat(message: &StoreMsg) -> bool {
    let StoreMsg::Envelope(Envelope { content: Content::Raft(message), .. }) = message else {
        return false;
    };
    matches!(message.body, Body::Heartbeat { .. } | Body::HeartbeatReply { .. })
}

fn size_of(message: &StoreMsg) -> usize {
    let payload = match message {
        StoreMsg::Propose(_, write) => write.batch.size(),
        StoreMsg::Envelope(Envelope { content: Content::Raft(message), .. }) => {
            match &message.body {
                Body::Append { slice, .. } => slice.entries().size(),
                Body::Propose { payload: Payload::Command(bytes) } => bytes.len(),
                _ => 0,
            }
        }
        StoreMsg::Envelope(Envelope { content: Content::SafeTs(safe), .. }) => {
            mem::size_of_val(&safe[..])
        }
        StoreMsg::Envelope(envelope @ Envelope { content: Content::RollCall(_), .. }) => {
            crate::wire::size_estimate(envelope)
        }
        StoreMsg::Envelope(_) | StoreMsg::ReadIndex(..) => 0,
        // Internal messages, bounded by the work in progress.
        _ => return 0,
    };
    MESSAGE_BYTES + payload
}
