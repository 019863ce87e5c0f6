//! Bounds on what a slow replica costs, in memory and in the log.
//!
//! - The regions of a loop with entries in flight share a memory budget. A leader sends no more
//!   than its share ahead of a follower's disk, and entries beyond the share wait in the log for a
//!   slow engine.
//! - Many stores may send to one. Once their entries exceed its [`AppendBudget`], its followers
//!   drop appends until their last one is durable. Raft sends them again.
//! - While the log files of a store exceed their limit, its leaders truncate their logs without
//!   waiting for followers that are far behind, which then get snapshots. Its followers take no new
//!   entries while they are that far behind with applying.

use kiva_base::IgnorePoison;
use kiva_raft::{Body, EntryId, Index, Message};
use kiva_raftlog::Log;

use super::PeerFsm;
use crate::command::LogCommand;
use crate::knobs::{COMPACT_BYTES_MIN, COMPACT_ENTRIES_MIN};
use crate::limits::{LAG_SHARE, LOG_RETENTION_TICKS, UNSYNCED_SENDERS_MAX};
use crate::message::{BackgroundTask, Outbox};
use crate::options::Options;
use crate::transport::Content;

/// Entries of other stores that wait for the disk, in all regions of a loop.
#[derive(Default)]
pub(crate) struct AppendBudget {
    /// Bytes received in this iteration.
    received: usize,
    /// Bytes in the log writes of earlier iterations.
    unsynced: usize,
}

impl AppendBudget {
    /// Counts an incoming message. Returns true if the budget was exhausted before it.
    pub(crate) fn receive(&mut self, content: &Content, options: &Options) -> bool {
        let Content::Raft(Message { body: Body::Append { slice, .. }, .. }) = content else {
            return false;
        };
        let used = self.unsynced + self.received;
        self.received += slice.entries().size();
        used / UNSYNCED_SENDERS_MAX >= options.entry_memory_max
    }

    /// Ends an iteration: of the received entries, only those in its log write stay in memory.
    pub(crate) fn end_iteration(&mut self, logged_bytes: usize) {
        self.received = 0;
        self.unsynced += logged_bytes;
    }

    /// Releases the bytes of a durable write.
    pub(crate) fn release(&mut self, bytes: usize) {
        self.unsynced -= bytes;
    }
}

impl PeerFsm {
    /// Returns true for an append that must be dropped.
    pub(crate) fn must_drop(&self, message: &Message, is_over_budget: bool) -> bool {
        matches!(message.body, Body::Append { .. })
            && (self.drops_appends
                || is_over_budget && self.node.durable() < self.node.last_index())
    }

    /// Returns the heartbeat that replaces a dropped append, since a leader sends none beside its
    /// appends. At most one per interval: the reply prompts another append.
    pub(crate) fn heartbeat_for(&self, dropped: &Message, interval: u32) -> Option<Message> {
        let Body::Append { round, .. } = dropped.body else { return None };
        let is_due = self.clock.ticks >= self.clock.last_message_at + u64::from(interval);
        is_due
            .then_some(Message { body: Body::Heartbeat { commit: Index::ZERO, round }, ..*dropped })
    }

    /// Applies the bounds after a tick. Returns true if the peer needs its `window`.
    pub(crate) fn limit_backlog(&mut self, window: usize, log: &Log, options: &Options) -> bool {
        if self.is_destroying() {
            return false;
        }
        self.node.set_window(window);
        let is_due = self.clock.ticks.is_multiple_of(options.log_gc_ticks);
        if is_due && self.node.is_leader() {
            self.maybe_compact_log(log, options);
        }
        if is_due || self.drops_appends {
            let applied = self.hot.state.applied.index;
            let commit = self.node.commit();
            self.drops_appends = self.is_too_far_behind(applied, commit, log, options);
        }
        self.node.has_entries_in_flight()
    }

    /// Starts a requested fetch, or tells Raft of a finished one. Called with every tick.
    pub(crate) fn poll_log_fetch(&mut self, out: &mut Outbox) {
        let start = |fetch| out.tasks.push(BackgroundTask::FetchLog(fetch));
        if !self.is_destroying() && self.log_state.lock().ignore_poison().fetch.poll(start) {
            self.node.on_log_fetched();
        }
    }

    fn is_too_far_behind(&self, at: Index, end: Index, log: &Log, options: &Options) -> bool {
        at < end
            && log.region(self.region).exceeds(at, end, options.log_bytes_max / LAG_SHARE)
            && (log.is_disk_space_low() || log.status().bytes > options.log_bytes_max)
    }

    /// Truncates the log up to the slowest follower, or further if it has become too long:
    /// followers behind that get a snapshot. So do followers that have been away for long. A store
    /// that restarts is back sooner, and would otherwise need a snapshot of each region.
    fn maybe_compact_log(&mut self, log: &Log, options: &Options) {
        let truncated = self.hot.state.truncated.index;
        let applied = self.hot.state.applied.index;
        let status = self.node.status();
        // A leader that has lost keys can send no snapshot, and the replica that is away may have
        // their last good copy. Only the size of the log bounds it then.
        let (silence_max, entries_max) = if self.awaits_patch() {
            (u32::MAX, u64::MAX)
        } else {
            (LOG_RETENTION_TICKS, options.log_entries_max)
        };
        let slowest = status
            .progress
            .iter()
            .filter(|progress| progress.silence < silence_max)
            .map(|progress| progress.matched.max(truncated))
            .filter(|matched| !self.is_too_far_behind(*matched, applied, log, options))
            .fold(applied, Ord::min);
        let upto = slowest.max(Index(applied.0.saturating_sub(entries_max)));
        let count = upto.since(truncated);
        let is_large = || log.region(self.region).exceeds(truncated, upto, COMPACT_BYTES_MIN.get());
        if count < options.log_entries_max
            && !COMPACT_ENTRIES_MIN.is_reached(count)
            && !COMPACT_BYTES_MIN.crossed_if(is_large())
        {
            return;
        }
        let Some(term) = self.node.term_at(upto) else { return };
        // Retried later if it cannot be appended now.
        let _ = self.node.propose(LogCommand::compact_log(EntryId::new(term, upto)));
    }
}
