//! Transfers the leaders of a store that has lost the scheduler to the stores that
//! [offer](kiva_raftstore::handover) to take them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use kiva_base::split_mix::mix;
use kiva_base::{Feature, IgnorePoison, Moment, Peer, PeerRole, StoreId, Timestamp};
use kiva_raftstore::flaw::StoreFlaw;
use kiva_raftstore::limits::CONCURRENT_ELECTIONS_MAX;
use kiva_raftstore::placement::PlacementCommand;
use kiva_scheduler::limits::STORE_SILENT;

use super::StoreAgent;
use crate::limits::{CONTACT_STEADY_AFTER, HANDOVER_INTERVAL, REPORT_OVERDUE};

/// Rounds in which a follower can catch up, before the transfer goes to another one.
const ROUNDS_PER_SUCCESSOR: usize = 8;

/// Latest period in which the scheduler has answered the store's reports.
#[derive(Clone, Copy)]
pub(super) struct Contact {
    since: Moment,
    last: Moment,
}

impl Contact {
    /// Returns the contact of a store that has just registered.
    pub(super) fn new(now: Moment) -> Self {
        Self { since: now, last: now }
    }

    pub(super) fn on_answer(&mut self, now: Moment) {
        if now.since(self.last) >= REPORT_OVERDUE {
            self.since = now;
        }
        self.last = now;
    }

    fn is_lost(self, now: Moment) -> bool {
        now.since(self.last) >= STORE_SILENT
    }

    fn is_steady(self, now: Moment) -> bool {
        now.since(self.last) < REPORT_OVERDUE && self.last.since(self.since) >= CONTACT_STEADY_AFTER
    }
}

impl StoreAgent {
    pub(super) async fn hand_over_leaders(&self, contact: &Mutex<Contact>) {
        let router = self.executor.router();
        let mut has_warned = false;
        for round in 0.. {
            self.clock().sleep(HANDOVER_INTERVAL).await;
            let now = self.clock().now();
            let contact = *contact.lock().ignore_poison();
            let can_lead = contact.is_steady(now)
                && !self.lifecycle.is_draining()
                && !self.log.is_disk_space_low();
            router.handover().set_own(can_lead.then(|| self.executor.newest_timestamp()));
            let offers = router.handover().take_received();
            if !contact.is_lost(now)
                || !self.executor.cluster_version().allows(Feature::LeaderHandover)
                || self.options.flaws.has(StoreFlaw::NoHandover)
            {
                has_warned = false;
                continue;
            }
            if let Some(newest) = offers.values().max() {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!("only other stores reach the scheduler: moving leaders to them");
                }
                self.executor.observe_relayed_timestamp(*newest);
                self.transfer_leaders(&offers, round);
            }
            // Also without leaders, because their last commits may still wait for a timestamp.
            let regions = router.regions();
            let stores = regions.iter().flat_map(|it| &it.region.peers).map(|peer| peer.store);
            let others = BTreeSet::from_iter(stores.filter(|store| *store != self.store.id));
            router.request_handover(others.into_iter());
        }
    }

    /// Starts some transfers. Regions and successors take turns, because a transfer may fail.
    fn transfer_leaders(&self, offers: &BTreeMap<StoreId, Timestamp>, round: usize) {
        let router = self.executor.router();
        let can_lead = |it: &&Peer| it.role == PeerRole::Voter && offers.contains_key(&it.store);
        let mut led = router.regions();
        led.retain(|info| info.is_leader());
        led.sort_by_key(|info| info.region.id);
        let in_turn = led.iter().cycle().skip(round * CONCURRENT_ELECTIONS_MAX % led.len().max(1));
        for info in in_turn.take(led.len().min(CONCURRENT_ELECTIONS_MAX)) {
            let successors = Vec::from_iter(info.region.peers.iter().filter(can_lead));
            let region = info.region.id;
            let turn = (mix(region.get()) as usize).wrapping_add(round / ROUNDS_PER_SUCCESSOR);
            if let Some(choice) = turn.checked_rem(successors.len()) {
                let to = *successors[choice];
                router.on_placement_command(PlacementCommand::TransferLeader { region, to });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Returns the first of 30 seconds, in milliseconds, at which one store would hand over to
    /// another. Each gets an answer every second, except between two times.
    fn handover_ms(gaps: [std::ops::Range<u64>; 2]) -> Option<u64> {
        let mut contacts = [Contact::new(Moment::default()); 2];
        (0..30_000).step_by(100).find(|ms| {
            let now = Moment::after_start(Duration::from_millis(*ms));
            for ((contact, gap), phase) in contacts.iter_mut().zip(&gaps).zip([0, 900]) {
                if ms % 1_000 == phase && !gap.contains(ms) {
                    contact.on_answer(now);
                }
            }
            contacts[0].is_lost(now) && contacts[1].is_steady(now)
        })
    }

    #[test]
    fn a_store_hands_over_if_it_alone_has_lost_the_scheduler() {
        assert_eq!(handover_ms([10_000..30_000, 0..0]), Some(12_000));
    }

    #[test]
    fn no_leader_moves_when_the_scheduler_fails_or_returns() {
        for end in (10_000..20_000).step_by(100) {
            assert_eq!(handover_ms([10_000..end, 10_000..end]), None);
        }
        // The last call of the first store has to time out.
        assert_eq!(handover_ms([10_000..19_000, 10_000..15_000]), None);
    }
}
