//! Probes of the links between stores that share a region.
//!
//! Followers exchange no messages until their leader fails. So without probes, a firewall between
//! them would show only in the election that it prevents.
//!
//! A round has a fixed budget, whatever the size of the cluster: the links take turns, and only one
//! that has just missed a probe is tried again at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use kiva_base::{IgnorePoison, Moment, StoreId};

use crate::limits::{LINK_PROBE_INTERVAL, LINK_PROBES_MISSED_MAX, LINK_PROBES_PER_ROUND};

/// Message of a probe.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkProbeMsg {
    /// Asks for a reply.
    Request,
    /// Reply.
    Reply,
    /// Reply of a store whose own probes went unanswered, so that it need not wait for their turn.
    ReplyAndRequest,
}

/// Numbers of unanswered probes by store, up to [`LINK_PROBES_MISSED_MAX`] and without zeros.
pub type MissedProbes = BTreeMap<StoreId, u32>;

/// State of a store's links.
#[derive(Default)]
pub(crate) struct LinkProbes(Mutex<State>);

#[derive(Default)]
struct State {
    missed: MissedProbes,
    /// Stores that have yet to answer the last round.
    awaited: BTreeSet<StoreId>,
    /// Position of the store whose turn is next.
    turn: usize,
    next_round: Moment,
}

impl LinkProbes {
    /// Ends the last round and begins the next, if that is due. Returns the stores to probe.
    pub(crate) fn next_round(&self, stores: &BTreeSet<StoreId>, now: Moment) -> BTreeSet<StoreId> {
        let state = &mut *self.0.lock().ignore_poison();
        if now < state.next_round {
            return BTreeSet::new();
        }
        state.next_round = now + LINK_PROBE_INTERVAL;
        for store in &state.awaited {
            let missed = state.missed.entry(*store).or_default();
            *missed = LINK_PROBES_MISSED_MAX.min(*missed + 1);
        }
        state.missed.retain(|store, _| stores.contains(store));
        let in_turn = stores.iter().cycle().skip(state.turn).take(LINK_PROBES_PER_ROUND);
        let in_doubt = state.missed.iter().filter(|(_, missed)| **missed < LINK_PROBES_MISSED_MAX);
        state.awaited = in_turn.chain(in_doubt.map(|(store, _)| store)).copied().collect();
        state.turn = (state.turn + LINK_PROBES_PER_ROUND) % stores.len().max(1);
        state.awaited.clone()
    }

    pub(crate) fn missed(&self) -> MissedProbes {
        self.0.lock().ignore_poison().missed.clone()
    }

    /// Handles a message of another store, and returns the reply.
    pub(crate) fn on_message(&self, from: StoreId, message: LinkProbeMsg) -> Option<LinkProbeMsg> {
        let state = &mut *self.0.lock().ignore_poison();
        if message == LinkProbeMsg::Request {
            // It proves only one direction.
            let is_in_doubt = state.missed.contains_key(&from) || state.awaited.contains(&from);
            return Some(if is_in_doubt {
                LinkProbeMsg::ReplyAndRequest
            } else {
                LinkProbeMsg::Reply
            });
        }
        state.missed.remove(&from);
        state.awaited.remove(&from);
        (message == LinkProbeMsg::ReplyAndRequest).then_some(LinkProbeMsg::Reply)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(id: u64) -> StoreId {
        StoreId::new(id).unwrap()
    }

    /// Runs these rounds with some other stores, and returns the most probes in one.
    fn run(probes: &LinkProbes, rounds: std::ops::Range<u32>, answers: fn(u64) -> bool) -> usize {
        let stores = BTreeSet::from_iter((1..=1_000).map(store));
        let round = |number| {
            let now = Moment::after_start(LINK_PROBE_INTERVAL * number);
            let probed = probes.next_round(&stores, now);
            assert!(probes.next_round(&stores, now).is_empty(), "the next one is not due");
            for from in probed.iter().filter(|it| answers(it.get())) {
                assert_eq!(probes.on_message(*from, LinkProbeMsg::Reply), None);
            }
            probed.len()
        };
        rounds.map(round).max().unwrap()
    }

    #[test]
    fn a_thousand_links_are_probed_within_a_budget_also_if_a_third_fail() {
        let probes = LinkProbes::default();
        assert_eq!(run(&probes, 0..40, |_| true), LINK_PROBES_PER_ROUND);
        assert!(probes.missed().is_empty());
        assert!(run(&probes, 40..80, |id| id % 3 != 0) < 3 * LINK_PROBES_PER_ROUND);
        let broken = (3..=1_000).step_by(3).map(|id| (store(id), LINK_PROBES_MISSED_MAX));
        assert_eq!(probes.missed(), MissedProbes::from_iter(broken));
        run(&probes, 80..120, |_| true);
        assert!(probes.missed().is_empty());
    }

    #[test]
    fn the_request_of_a_store_that_is_back_clears_its_link_only_with_a_further_reply() {
        let probes = LinkProbes::default();
        run(&probes, 0..10, |id| id != 1);
        let reply = probes.on_message(store(1), LinkProbeMsg::Request).unwrap();
        assert!(probes.missed().contains_key(&store(1)));
        let last = LinkProbes::default().on_message(store(2), reply).unwrap();
        assert_eq!(probes.on_message(store(1), last), None);
        assert!(probes.missed().is_empty());
    }
}
