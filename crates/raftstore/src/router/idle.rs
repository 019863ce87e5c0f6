//! Work on all leaders of a store at once, which lets idle regions [sleep on](crate::roll_call).

use std::sync::Arc;

use futures_channel::oneshot;
use kiva_base::clock::with_timeout;
use kiva_base::{KeyRange, RegionId, StoreId, Timestamp};
use kiva_engine::EngineSnapshot;

use super::{Router, Shared};
use crate::limits::ROLL_CALL_TIMEOUT;
use crate::message::StoreMsg;
use crate::read_delegate::{PeerInfo, ReadDelegate};
use crate::roll_call::RollCallMessages;
use crate::transport::{Content, Envelope};

/// Snapshot of a store, with the regions for which it is linearizable.
pub struct LeadersView {
    /// The data.
    pub snapshot: Arc<dyn EngineSnapshot>,
    /// Leaders of these regions, in no order.
    pub leaders: Vec<Arc<PeerInfo>>,
}

impl Router {
    /// Returns a view of the regions in `range` that this store leads and `is_wanted` accepts,
    /// which is asked before the snapshot is taken. Leaders that neither a lease nor a roll call
    /// confirms are left out. Does not count as a read, so regions may begin to hibernate all the
    /// same.
    ///
    /// All stores must know roll calls.
    pub async fn leaders_view(
        &self,
        range: &KeyRange,
        is_wanted: impl Fn(&PeerInfo) -> bool,
    ) -> LeadersView {
        let Shared { regions, engine, clock, .. } = &*self.shared;
        let mut peers = regions.serving(range);
        peers.retain(|(_, info)| is_wanted(info));
        let snapshot = engine.snapshot();
        let now = clock.now();
        let mut leaders = Vec::new();
        let mut hibernating = Vec::new();
        for (delegate, info) in peers {
            if delegate.holds_lease(&info, now) {
                leaders.push(info);
            } else if delegate.is_hibernating() {
                hibernating.push((delegate, info));
            }
        }
        if !hibernating.is_empty() {
            let (call, messages, answered) = regions.roll_calls.begin();
            self.shared.call_roll(messages, answered).await;
            let confirmed = hibernating.into_iter().filter(|(delegate, info)| {
                call.confirms(info.region.id, info.term) && delegate.is_current(info)
            });
            leaders.extend(confirmed.map(|(_, info)| info));
        }
        LeadersView { snapshot, leaders }
    }

    /// Returns true if a leader of this store hibernates.
    pub fn has_hibernating_leaders(&self) -> bool {
        self.shared.regions.roll_calls.has_leaders()
    }

    /// Advances the safe timestamps of the hibernating leaders and their followers. `estimate`
    /// returns one that was allocated before this call and is safe in the applied state of all
    /// leaders, and the regions where it is not.
    ///
    /// All stores must know roll calls.
    pub async fn advance_idle_safe_ts(
        &self,
        estimate: impl FnOnce() -> (Timestamp, Vec<RegionId>),
    ) {
        // First, because a leader that falls asleep after the estimate may have written since.
        let (call, messages, answered) = self.shared.regions.roll_calls.begin();
        let (ts, locked) = estimate();
        self.shared.call_roll(messages, answered).await;
        self.shared.send(call.publish(ts, locked));
    }
}

impl Shared {
    /// Returns the safe timestamp that roll calls have given a peer; zero if there is none.
    pub(super) fn idle_safe_ts(&self, delegate: &ReadDelegate, info: &Arc<PeerInfo>) -> Timestamp {
        let Some(leader) = info.leader else { return Timestamp::ZERO };
        let safe_ts = self.regions.roll_calls.safe_ts(info.region.id, leader.store);
        if delegate.is_current(info) { safe_ts } else { Timestamp::ZERO }
    }

    async fn call_roll(&self, messages: RollCallMessages, answered: oneshot::Receiver<()>) {
        self.send(messages);
        with_timeout(&*self.clock, ROLL_CALL_TIMEOUT, answered).await;
    }

    fn send(&self, messages: RollCallMessages) {
        let content = |(to, message)| (to, Content::RollCall(Box::new(message)));
        self.send_to_stores(messages.into_iter().map(content));
    }

    /// Sends messages that belong to no peer.
    pub(super) fn send_to_stores(&self, messages: impl Iterator<Item = (StoreId, Content)>) {
        let envelope = |(to, content)| Envelope::between_stores(self.store, to, content);
        let envelopes = Vec::from_iter(messages.map(envelope));
        if let Some(mailbox) = self.loops.first().filter(|_| !envelopes.is_empty()) {
            mailbox.send(StoreMsg::Send(envelopes));
        }
    }
}
