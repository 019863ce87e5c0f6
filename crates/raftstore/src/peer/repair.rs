//! A peer's part in the [repair](crate::repair) of lost ranges, and its knowledge of unfit members.

use std::collections::{BTreeMap, BTreeSet};

use kiva_base::{Feature, KeyRange, Peer, PeerId, PeerRole};
use kiva_engine::{Cf, LostRange};

use super::PeerFsm;
use super::committed::IngestPhase;
use crate::consistency_check::ConsistencyMsg;
use crate::knobs::PATCH_BYTES;
use crate::limits::{DAMAGE_REPORT_TIMEOUTS, PATCH_RETRY_TIMEOUTS_MAX, PATCH_WAIT_TIMEOUTS_MAX};
use crate::message::{ApplyMsg, BackgroundTask, DuePatch, Outbox};
use crate::meta::load_cluster_version;
use crate::options::Options;
use crate::repair::{Patch, PatchRequest, RepairMsg};
use crate::transport::{Content, Envelope};

/// Damage in a region.
#[derive(Default)]
pub(super) struct RepairState {
    /// Repair of this replica, while it has lost keys.
    own: Option<Box<Repair>>,
    /// Other members that have lost keys, each with the tick of its last report.
    damaged: BTreeMap<PeerId, u64>,
    /// Tick from which this replica reports itself again.
    next_report: u64,
}

/// Attempt to fetch one set of ranges.
#[derive(Default)]
struct Repair {
    /// Tick of its start, which identifies its requests.
    id: u64,
    lost: Vec<(Cf, KeyRange)>,
    /// Tick of the next request.
    next_request: u64,
    /// Patches that wait for their entry or their GC watermark, by sender.
    patches: BTreeMap<PeerId, Patch>,
    /// Members that have none of the ranges.
    without_copy: BTreeSet<PeerId>,
    /// Sender of the last patch that went to the apply loop.
    source: Option<PeerId>,
    /// Sender of the previous part, with the ticks that it took. It alone gets the first request,
    /// and time to answer: the same part from several members would crowd out a slow link.
    previous: Option<(PeerId, u64)>,
}

impl PeerFsm {
    /// Returns true if some member is known to have wrong or damaged data.
    pub(crate) fn has_unfit_member(&self) -> bool {
        self.repair.own.is_some()
            || !self.repair.damaged.is_empty()
            || self.resync.is_needed()
            || self.log_repair.is_running()
    }

    /// Returns true if this member is.
    pub(super) fn is_unfit(&self, member: PeerId) -> bool {
        member == self.peer.id && (self.repair.own.is_some() || self.resync.lost_entry.is_some())
            || self.repair.damaged.contains_key(&member)
            || self.resync.is_divergent(member)
    }

    /// Takes note of the ranges that the engine has lost.
    pub(crate) fn set_lost(&mut self, all: &[LostRange]) {
        let record = self.record.as_ref().filter(|_| !self.is_installing());
        let range = record.map_or(KeyRange::EMPTY, |it| it.region.range.clone());
        let own = all.iter().filter(|it| it.range.overlaps(&range));
        let lost = Vec::from_iter(own.map(|it| (it.cf, it.range.intersect(&range))));
        let region_id = self.region.get();
        match &self.repair.own {
            Some(repair) if repair.lost == lost => return,
            Some(_) if lost.is_empty() => tracing::warn!(region_id, "this replica is whole again"),
            None if !lost.is_empty() => {
                tracing::error!(region_id, "this replica has lost keys to a damaged file")
            }
            _ => {}
        }
        self.read_delegate.set_beyond_repair(false);
        let id = self.clock.ticks;
        let previous = self.repair.own.take().and_then(|it| Some((it.source?, id - it.id)));
        let repair = Repair { id, lost, previous, ..Repair::default() };
        self.repair.own = (!repair.lost.is_empty()).then(|| Box::new(repair));
    }

    /// Handles a message of another member.
    pub(crate) fn on_repair_message(
        &mut self,
        envelope: &Envelope,
        message: &RepairMsg,
        out: &mut Outbox,
    ) {
        let from = envelope.from;
        let is_member = self.others().any(|it| it.id == from.id);
        let reply_with = |answer: RepairMsg| {
            let content = Content::Repair(Box::new(answer));
            Envelope::new(self.region, self.peer, from, envelope.epoch, content)
        };
        match (message, self.repair.own.as_mut().filter(|_| is_member)) {
            (RepairMsg::EntryRequest(wanted), _) => {
                self.on_entry_request(wanted, reply_with(RepairMsg::Entries(Vec::new())), out);
            }
            (RepairMsg::Entries(entries), _) => self.on_entries(entries, out),
            (RepairMsg::Damaged, _) => _ = self.repair.damaged.insert(from.id, self.clock.ticks),
            (RepairMsg::Outvoted, _) if is_member => {
                _ = self.resync.divergent.insert(self.peer.id, self.clock.ticks)
            }
            (RepairMsg::Request(request), _) => {
                let reply = reply_with(RepairMsg::NoCopy(request.id));
                // A voter without data may be about to get it from a split.
                if self.is_uninitialized()
                    && !self.is_installing()
                    && envelope.to.role == PeerRole::Learner
                {
                    out.send_envelope(reply);
                } else if !self.resync.is_divergent(self.peer.id) {
                    out.tasks.push(BackgroundTask::ReadPatch(request.clone(), Box::new(reply)));
                }
            }
            (RepairMsg::Patch(patch), Some(repair)) => {
                repair.without_copy.remove(&from.id);
                // The earlier one stays, or a replica that lags would never reach any.
                repair.patches.entry(from.id).or_insert_with(|| patch.clone());
                out.tasks.push(BackgroundTask::RaiseGcWatermark(
                    self.gc_watermark.clone(),
                    patch.gc_watermark,
                ));
            }
            (RepairMsg::NoCopy(id), Some(repair)) if *id == repair.id => {
                // It may be the only one that was asked.
                if repair.without_copy.insert(from.id) {
                    repair.next_request = self.clock.ticks;
                }
            }
            (RepairMsg::Patch(_) | RepairMsg::NoCopy(_) | RepairMsg::Outvoted, _) => {}
        }
    }

    /// Takes the next steps for all unfit members.
    pub(super) fn advance_repair(&mut self, options: &Options, out: &mut Outbox) {
        let now = self.clock.ticks;
        let timeout = u64::from(options.election_ticks);
        let was_repairing = self.log_repair.is_running();
        self.advance_log_repair(timeout, out);
        if was_repairing || now.is_multiple_of(timeout) {
            self.check_lost_entry();
        }
        if !self.has_unfit_member() {
            return;
        }
        self.repair
            .damaged
            .retain(|_, reported| now < *reported + DAMAGE_REPORT_TIMEOUTS * timeout);
        self.advance_resync(timeout, out);
        if self.is_installing() || !self.is_unfit(self.peer.id) {
            return;
        }
        if now >= self.repair.next_report {
            self.repair.next_report = now + timeout;
            self.give_way(timeout, out);
        }
        self.request_patches(timeout, out);
        self.apply_patches(out);
        self.check_beyond_repair();
    }

    /// Returns true while this replica has lost keys that another one may have.
    pub(super) fn awaits_patch(&self) -> bool {
        self.repair.own.is_some() && !self.read_delegate.is_beyond_repair()
    }

    /// Reports this replica as unfit, and transfers its lead. All members are told: the next leader
    /// must know before the scheduler asks it to give the lead back.
    fn give_way(&mut self, timeout: u64, out: &mut Outbox) {
        let needs_snapshot = self.resync.is_divergent(self.peer.id)
            || self.resync.lost_entry.is_some()
                && !self.log_repair.may_succeed(self.clock.ticks, timeout);
        let report = if needs_snapshot || !self.allows(Feature::RangeRepair) {
            Content::Compare(ConsistencyMsg::Divergent)
        } else {
            Content::Repair(Box::new(RepairMsg::Damaged))
        };
        self.send_to_others(&report, out, |_| true);
        if self.node.is_leader() {
            let fit =
                Vec::from_iter(self.others().map(|it| it.id).filter(|it| !self.is_unfit(*it)));
            self.transfer_to_best_follower(|member| fit.contains(&member));
        }
    }

    pub(super) fn tell_outvoted(&self, outvoted: &[PeerId], out: &mut Outbox) {
        self.send_repair_message(RepairMsg::Outvoted, out, |to| outvoted.contains(&to));
    }

    fn request_patches(&mut self, timeout: u64, out: &mut Outbox) {
        let now = self.clock.ticks;
        let Some(repair) = self.repair.own.as_mut().filter(|it| now >= it.next_request) else {
            return;
        };
        let previous = repair.previous.take();
        let pause = match previous {
            Some((_, took)) => (2 * took).min(PATCH_WAIT_TIMEOUTS_MAX * timeout),
            None => (now - repair.id).min(PATCH_RETRY_TIMEOUTS_MAX * timeout),
        };
        repair.next_request = now + pause.max(timeout);
        let mut size = 0;
        let fits = |range: &&(Cf, KeyRange)| {
            size += PatchRequest::size_of(range);
            size <= PATCH_BYTES.get()
        };
        let ranges = repair.lost.iter().take_while(fits).cloned().collect();
        let request = PatchRequest { id: repair.id, gc_watermark: self.gc_watermark.get(), ranges };
        let is_asked = |member| previous.is_none_or(|(source, _)| member == source);
        self.send_repair_message(RepairMsg::Request(request), out, is_asked);
    }

    fn apply_patches(&mut self, out: &mut Outbox) {
        // During an ingestion the apply loop does not know the applied index.
        let Some(repair) =
            self.repair.own.as_mut().filter(|_| self.hot.ingest != IngestPhase::Running)
        else {
            return;
        };
        let is_due = |_: &PeerId, patch: &mut Patch| {
            patch.applied <= self.hot.state.applied.index
                && patch.gc_watermark <= self.gc_watermark.get()
        };
        for (from, patch) in repair.patches.extract_if(.., is_due) {
            repair.source = Some(from);
            let patch = DuePatch { from, patch, gc_watermark: self.gc_watermark.clone() };
            out.apply.push(ApplyMsg::Patch(self.region, Box::new(patch)));
        }
    }

    /// Keeps a patch that had to give way to GC or a snapshot, for the next tick.
    pub(crate) fn on_patch_deferred(&mut self, DuePatch { from, patch, .. }: DuePatch) {
        if let Some(repair) = &mut self.repair.own {
            repair.patches.entry(from).or_insert(patch);
        }
    }

    fn check_beyond_repair(&self) {
        let Some(repair) = &self.repair.own else { return };
        let is_beyond = self.others().all(|it| repair.without_copy.contains(&it.id));
        if !self.read_delegate.set_beyond_repair(is_beyond) && is_beyond {
            tracing::error!(
                region_id = self.region.get(),
                "no replica has a good copy of some keys: see `kiva ctl region salvage`"
            );
        }
    }

    pub(super) fn allows(&self, feature: Feature) -> bool {
        load_cluster_version(&*self.engine.snapshot()).is_ok_and(|it| it.allows(feature))
    }

    pub(super) fn others(&self) -> impl Iterator<Item = Peer> {
        let members = self.record.iter().flat_map(|record| &record.region.peers);
        members.filter(|member| member.id != self.peer.id).copied()
    }

    fn send_repair_message(
        &self,
        message: RepairMsg,
        out: &mut Outbox,
        gets_it: impl Fn(PeerId) -> bool,
    ) {
        if self.allows(Feature::RangeRepair) {
            self.send_to_others(&Content::Repair(Box::new(message)), out, gets_it);
        }
    }

    pub(super) fn send_to_others(
        &self,
        content: &Content,
        out: &mut Outbox,
        gets_it: impl Fn(PeerId) -> bool,
    ) {
        for to in self.others().filter(|it| gets_it(it.id)) {
            out.send_envelope(Envelope::new(
                self.region,
                self.peer,
                to,
                self.epoch(),
                content.clone(),
            ));
        }
    }
}
