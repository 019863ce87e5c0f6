//! Updates of the safe timestamps of a loop's regions: see [`crate::safe_ts`].

use std::collections::BTreeMap;
use std::sync::Arc;

use kiva_base::{Moment, StoreId, Timestamp};

use super::StoreLoop;
use crate::message::{ApplyMsg, BackgroundTask};
use crate::observer::{RegionObserver, RegionScan};
use crate::safe_ts::{SafeTs, SafeTsCandidate};
use crate::transport::{Content, Envelope};

impl StoreLoop {
    /// Sets the observer of all regions of this loop.
    pub fn set_observer(&mut self, observer: Arc<dyn RegionObserver>) {
        for peer in self.peers.all_mut() {
            peer.set_observer(observer.clone());
        }
        self.observer = Some(observer);
    }

    /// Advances the timers by `ticks`, and requests a timestamp if a leader of this loop needs one.
    pub(super) fn request_timestamp(&mut self, ticks: u32, now: Moment) {
        let mut is_wanted = self.is_consistency_check_due(ticks);
        if self.observer.is_some() {
            self.ticks_until_safe_ts = self.ticks_until_safe_ts.saturating_sub(ticks.into());
            let is_time = self.ticks_until_safe_ts == 0;
            if is_time {
                self.ticks_until_safe_ts = self.options.safe_ts_ticks;
            }
            self.hibernation.for_each_awake(&mut self.peers, |_, peer| {
                is_wanted |= peer.needs_timestamp(is_time, now);
            });
        }
        if is_wanted {
            self.out.request_timestamp = Some(now);
        }
    }

    /// Computes new safe timestamps from a fresh timestamp, for the regions led by this store.
    pub(super) fn on_timestamp(&mut self, requested_at: Moment, fresh: Timestamp) {
        let mut led = Vec::new();
        self.hibernation
            .for_each_awake(&mut self.peers, |_, peer| led.extend(peer.on_timestamp(requested_at)));
        if !led.is_empty() {
            self.out.apply.push(ApplyMsg::ComputeSafeTs(fresh, led));
        }
        self.check_next_region(fresh);
    }

    /// Confirms the computed safe timestamps, by the lease or by a quorum.
    pub(super) fn on_safe_ts_computed(
        &mut self,
        found: &[SafeTsCandidate],
        scans: Vec<RegionScan>,
        now: Moment,
    ) {
        self.out.tasks.extend(scans.into_iter().map(BackgroundTask::Scan));
        for found in found {
            let Some(peer) = self.peers.get_mut(&found.safe_ts.region) else { continue };
            if peer.confirms(found, now) {
                self.confirmed_safe_ts.push(found.safe_ts);
            } else if self.options.quorum_reads {
                peer.confirm_by_quorum(found);
                peer.mark_dirty(&mut self.dirty);
            }
        }
        self.publish_safe_ts();
    }

    /// Sends the confirmed safe timestamps to every store with a replica, in one message for all
    /// regions.
    pub(super) fn publish_safe_ts(&mut self) {
        let mut envelopes: BTreeMap<StoreId, (Envelope, Vec<SafeTs>)> = BTreeMap::new();
        for safe_ts in self.confirmed_safe_ts.drain(..) {
            let region = safe_ts.region;
            let Some(peer) = self.peers.get_mut(&region) else { continue };
            peer.on_safe_ts(safe_ts);
            let from = peer.peer();
            let epoch = peer.epoch();
            let Some(record) = peer.record() else { continue };
            for to in record.region.peers.iter().filter(|to| to.store != self.id) {
                let first = || {
                    let content = Content::SafeTs(Vec::new());
                    (Envelope::new(region, from, *to, epoch, content), Vec::new())
                };
                envelopes.entry(to.store).or_insert_with(first).1.push(safe_ts);
            }
        }
        for (to, (envelope, safe)) in envelopes {
            self.out.envelopes.push((to, Envelope { content: Content::SafeTs(safe), ..envelope }));
        }
    }

    /// Handles safe timestamps received from a leader's store.
    pub(super) fn on_safe_ts(&mut self, safe: &[SafeTs]) {
        for safe in safe {
            if let Some(peer) = self.peers.get_mut(&safe.region) {
                peer.on_safe_ts(*safe);
            }
        }
    }
}
