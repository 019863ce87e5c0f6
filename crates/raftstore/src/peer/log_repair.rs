//! A peer's part in the [repair of log entries](crate::repair::entries).

use kiva_base::Feature;
use kiva_raft::{Entry, EntryId};
use kiva_raftlog::RegionLog;

use super::PeerFsm;
use crate::flaw::StoreFlaw;
use crate::limits::{ENTRY_REPAIR_TIMEOUTS, ENTRY_REQUEST_MAX, PATCH_RETRY_TIMEOUTS_MAX};
use crate::message::{BackgroundTask, Outbox};
use crate::repair::RepairMsg;
use crate::transport::{Content, Envelope};

/// The log of a peer, and its repair.
pub(super) struct LogRepair {
    log: RegionLog,
    running: Option<Box<EntryFetch>>,
}

/// Attempt to fetch one set of entries.
struct EntryFetch {
    missing: Vec<EntryId>,
    /// Ticks of its start, and of the next request.
    since: u64,
    next_request: u64,
    /// False while other members may not know the request.
    is_allowed: bool,
}

impl LogRepair {
    pub(super) fn new(log: RegionLog) -> Self {
        Self { log, running: None }
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Returns true while a snapshot would be premature, because entries may still arrive.
    pub(super) fn may_succeed(&self, now: u64, timeout: u64) -> bool {
        let is_recent = |it: &EntryFetch| now < it.since + ENTRY_REPAIR_TIMEOUTS * timeout;
        self.running.as_ref().is_some_and(|it| it.is_allowed && is_recent(it))
    }
}

impl PeerFsm {
    /// Returns the entries that cannot be read, and that this or another replica may still need.
    pub(crate) fn missing_entries(&self) -> Vec<EntryId> {
        self.log_repair.log.missing_entries(self.hot.state.truncated.index)
    }

    /// Begins the repair, after the log has listed this region as damaged.
    pub(crate) fn on_damaged_log(&mut self) {
        if !self.log_repair.is_running() {
            let region_id = self.region.get();
            tracing::error!(region_id, "entries of the log cannot be read: asking other replicas");
            self.log_repair.running = Some(self.new_fetch(self.missing_entries()));
        }
    }

    pub(super) fn on_entry_request(&self, wanted: &[EntryId], reply: Envelope, out: &mut Outbox) {
        let wanted = wanted.iter().take(ENTRY_REQUEST_MAX).copied().collect();
        out.tasks.push(BackgroundTask::ReadEntries(
            self.log_repair.log.clone(),
            wanted,
            reply.into(),
        ));
    }

    pub(super) fn on_entries(&self, entries: &[Entry], out: &mut Outbox) {
        if self.log_repair.is_running() {
            let log = self.log_repair.log.clone();
            out.tasks.push(BackgroundTask::RepairEntries(log, entries.to_vec()));
        }
    }

    /// Asks for the missing entries when that is due, and notices their return.
    pub(super) fn advance_log_repair(&mut self, timeout: u64, out: &mut Outbox) {
        let Some(mut fetch) = self.log_repair.running.take() else { return };
        let now = self.clock.ticks;
        let missing = self.missing_entries();
        if missing != fetch.missing {
            self.node.on_log_fetched();
            fetch = self.new_fetch(missing);
        }
        // As a leader it could not replicate such an entry, which perhaps nobody else has. Without
        // its candidacy the others elect one who has it, or who replaces it.
        let is_uncommitted = fetch.missing.last().is_some_and(|it| it.index > self.node.commit());
        self.set_muted(is_uncommitted && fetch.is_allowed);
        if fetch.missing.is_empty() {
            tracing::warn!(region_id = self.region.get(), "the log of this replica is whole again");
            return;
        }
        if now >= fetch.next_request {
            let pause = (now - fetch.since).min(PATCH_RETRY_TIMEOUTS_MAX * timeout);
            fetch.next_request = now + pause.max(timeout);
            fetch.is_allowed = self.may_fetch_entries();
            let wanted = fetch.missing.iter().take(ENTRY_REQUEST_MAX).copied().collect();
            let request = Content::Repair(Box::new(RepairMsg::EntryRequest(wanted)));
            self.send_to_others(&request, out, |_| fetch.is_allowed);
        }
        self.log_repair.running = Some(fetch);
    }

    fn new_fetch(&self, missing: Vec<EntryId>) -> Box<EntryFetch> {
        let now = self.clock.ticks;
        let is_allowed = self.may_fetch_entries();
        Box::new(EntryFetch { missing, since: now, next_request: now, is_allowed })
    }

    fn may_fetch_entries(&self) -> bool {
        self.allows(Feature::EntryRepair) && !self.flaws.has(StoreFlaw::EntriesOnlyBySnapshot)
    }
}
