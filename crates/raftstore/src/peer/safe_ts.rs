//! Safe timestamp of a peer, and its notifications to the region observer.

use std::sync::Arc;

use bytes::Bytes;
use kiva_base::Moment;
use kiva_raft::{Index, Term};

use super::PeerFsm;
use crate::command::WriteEntryBuilder;
use crate::flaw::StoreFlaw;
use crate::observer::{RegionEvent, RegionObserver};
use crate::safe_ts::{LedRegion, PendingSafeTs, SafeTs, SafeTsCandidate};

/// Context of the ReadIndex request that confirms a safe timestamp. That of a read is longer.
pub(super) const SAFE_TS_CONTEXT: Bytes = Bytes::from_static(b"safe ts");

/// Safe timestamp state of one peer.
///
/// Hot fields come first.
#[derive(Default)]
#[repr(C)]
pub(super) struct SafeTsState {
    pending: PendingSafeTs,
    /// Term in which the observer takes this peer for the leader.
    notified_term: Option<Term>,
    /// Term, and the moment since which the peer is known to lead in it with all entries of its
    /// predecessors applied.
    serving_since: Option<(Term, Moment)>,
    /// Term in which a timestamp newer than that moment has arrived.
    timestamp_term: Option<Term>,
    /// Safe timestamp that waits for a quorum, for lack of a lease.
    awaiting_quorum: Option<Box<SafeTs>>,
    /// True once the quorum has confirmed it.
    is_confirmed: bool,
}

impl PeerFsm {
    /// Notifies the observer when this peer gains or loses leadership.
    pub(crate) fn notify_observer(&mut self, observer: &dyn RegionObserver) {
        let leads = self.node.is_leader().then(|| self.node.term());
        if leads == self.safe_ts.notified_term {
            return;
        }
        self.safe_ts.notified_term = leads;
        let region = self.region;
        observer.on_event(&match leads {
            Some(term) => RegionEvent::BecameLeader { region, term: kiva_base::RaftTerm(term.0) },
            None => RegionEvent::BecameFollower { region },
        });
    }

    /// Sets the observer.
    pub(crate) fn set_observer(&mut self, observer: Arc<dyn RegionObserver>) {
        self.hot.observer = Some(observer);
    }

    /// Proposes the writes that only the leader's memory holds, before a leader transfer or a range
    /// change.
    pub(super) fn propose_unlogged_writes(&mut self) {
        let Some(record) = self.record.clone().filter(|_| self.node.is_leader()) else { return };
        let Some(observer) = &self.hot.observer else { return };
        let batch = observer.unlogged_writes(self.region);
        if batch.is_empty() || self.flaws.has(StoreFlaw::LeaderMemoryLost) {
            return;
        }
        // Pending writes may replace some of them.
        self.propose_pending_writes();
        let entry = WriteEntryBuilder::new(record.region.epoch.version, batch);
        // If refused, they are lost as in a crash.
        let _ = self.node.propose(entry.finish());
    }

    /// Returns true if a timestamp requested at `now` is useful: for any leader when the periodic
    /// update is due, and otherwise for a leader that has not received one in its term.
    pub(crate) fn needs_timestamp(&mut self, is_time: bool, now: Moment) -> bool {
        let term = self.node.term();
        if !self.is_serving() {
            self.safe_ts.serving_since = None;
            return false;
        }
        if self.safe_ts.serving_since.is_none_or(|(since, _)| since != term) {
            self.safe_ts.serving_since = Some((term, now));
        }
        is_time || self.safe_ts.timestamp_term != Some(term)
    }

    /// Handles a timestamp that was allocated after `requested_at`. Returns the region if this peer
    /// already led at that moment.
    pub(crate) fn on_timestamp(&mut self, requested_at: Moment) -> Option<LedRegion> {
        let term = self.node.term();
        let is_younger = self
            .safe_ts
            .serving_since
            .is_some_and(|(led, since)| led == term && since <= requested_at);
        if !is_younger || !self.is_serving() {
            return None;
        }
        self.safe_ts.timestamp_term = Some(term);
        let version = self.epoch().version;
        Some(LedRegion { region: self.region, term: kiva_base::RaftTerm(term.0), version })
    }

    /// Returns true if the candidate is valid: at `now`, after it was computed, this peer still
    /// holds its lease.
    pub(crate) fn confirms(&self, found: &SafeTsCandidate, now: Moment) -> bool {
        let info = self.read_delegate.info();
        info.term == found.term && self.read_delegate.holds_lease(&info, now)
    }

    /// Asks a quorum to confirm the candidate, unless an earlier one is still waiting. This does
    /// not count as a read, so the region can hibernate.
    pub(crate) fn confirm_by_quorum(&mut self, found: &SafeTsCandidate) {
        let is_current = self.is_serving() && self.node.term().0 == found.term.0;
        if is_current
            && !self.is_hibernating()
            && self.safe_ts.awaiting_quorum.is_none()
            && self.node.read_index(SAFE_TS_CONTEXT).is_ok()
        {
            self.safe_ts.awaiting_quorum = Some(Box::new(found.safe_ts));
        }
    }

    /// Handles the answer of the quorum. Raft refuses when the term ends.
    pub(super) fn on_safe_ts_answer(&mut self, index: Option<Index>) {
        self.safe_ts.awaiting_quorum.take_if(|_| index.is_none());
        self.safe_ts.is_confirmed = self.safe_ts.awaiting_quorum.is_some();
    }

    /// Takes the safe timestamp that a quorum has confirmed.
    pub(crate) fn take_confirmed_safe_ts(&mut self) -> Option<SafeTs> {
        let is_confirmed = std::mem::take(&mut self.safe_ts.is_confirmed);
        self.safe_ts.awaiting_quorum.take_if(|_| is_confirmed).map(|safe| *safe)
    }

    /// Adds a safe timestamp of the region. Valid regardless of its sender.
    pub(crate) fn on_safe_ts(&mut self, safe: SafeTs) {
        if !self.is_destroying() {
            self.safe_ts.pending.push(safe);
            self.advance_safe_ts();
        }
    }

    /// Publishes the newest safe timestamp that the applied entries cover. It waits while readers
    /// see another range than it is meant for, or a snapshot may replace the data.
    pub(super) fn advance_safe_ts(&mut self) {
        if self.safe_ts.pending.is_empty() || self.is_installing() {
            return;
        }
        let version = self.epoch().version;
        if version != self.read_delegate.info().region.epoch.version {
            return;
        }
        if let Some(ts) = self.safe_ts.pending.advance(self.hot.state.applied.index, version) {
            self.read_delegate.raise_safe_ts(ts);
        }
    }

    /// Resets the safe timestamp when the region gains keys or a snapshot replaces them. Earlier
    /// safe timestamps do not cover new keys, and timestamps requested before may be older than
    /// reads of them.
    pub(super) fn reset_safe_ts(&mut self) {
        self.read_delegate.reset_safe_ts();
        self.safe_ts.serving_since = None;
        self.safe_ts.timestamp_term = None;
    }
}
