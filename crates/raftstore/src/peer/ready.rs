//! Converts the output of Raft into the outbox of the iteration.

use kiva_base::{IgnorePoison, Peer};
use kiva_raft::{Body, LogWrite, Message, ReadOutcome, Ready, SnapshotOutcome};

use super::committed::IngestPhase;
use super::safe_ts::SAFE_TS_CONTEXT;
use super::storage::SnapshotView;
use super::{PeerFsm, PeerPhase};
use crate::flaw::StoreFlaw;
use crate::message::{AfterSync, ApplyMsg, BackgroundTask, Outbox};
use crate::meta::{self, node_id};
use crate::options::Options;
use crate::transport::{Content, Envelope, OutgoingSnapshot, may_create};

impl PeerFsm {
    /// Ends the peer's part of an iteration: proposes pending requests, and adds the output of Raft
    /// to `out`. Calling it twice has no effect. Returns true if more happened than progress of
    /// writes.
    pub(crate) fn end_iteration(&mut self, options: &Options, out: &mut Outbox) -> bool {
        self.hot.is_dirty = false;
        let mut has_events = std::mem::take(&mut self.hot.has_events);
        if self.is_destroying() {
            return has_events;
        }
        if has_events {
            self.advance_split(options, out);
            self.advance_merge(out);
            self.advance_repair(options, out);
            self.advance_transfer(options);
            self.advance_copy_check(options, out);
            self.advance_voter_check(options);
        }
        self.propose_pending_writes();
        if has_events {
            self.resume_delayed_reads();
            self.request_read_index();
        }
        let mut messages = Vec::new();
        while let Some(ready) = self.node.ready() {
            let Ready { messages: free, committed, write, reads, change } = ready;
            if messages.is_empty() {
                messages = free;
            } else {
                messages.extend(free);
            }
            has_events |= change.is_some() || !reads.is_empty();
            if change.is_some() {
                self.clock.ticks_until_report = 0;
            }
            if let Some(write) = write {
                self.write(write, out);
            }
            if !committed.is_empty() {
                self.on_committed(committed, options, out);
            }
            for outcome in reads {
                self.on_read_outcome(outcome);
            }
            if has_events {
                self.repeat_reads_for_new_leader();
            }
        }
        if self.hot.ingest == IngestPhase::Waiting {
            self.release_entries(options, out);
        }
        if !has_events {
            self.send(messages, out);
            return false;
        }
        // Published before the messages are sent: one of them may end the lease.
        self.publish();
        self.advance_safe_ts();
        self.complete_reads();
        self.send(messages, out);
        self.save_commit_index(out);
        self.announce_commit_when_removed(options, out);
        if self.node.is_leader() {
            self.maybe_report(options, out);
        }
        true
    }

    fn write(&mut self, write: LogWrite, out: &mut Outbox) {
        if let PeerPhase::InstallingSnapshot(waiting) = &mut self.hot.phase {
            waiting.push_back(write);
            return;
        }
        let Some(snapshot) = &write.snapshot else {
            self.add_log_write(write, out);
            return;
        };
        let (last, file) =
            self.incoming_snapshot.take().expect("a snapshot is stepped with its data");
        assert_eq!(last, snapshot.last, "the snapshot of region {} and its data", self.region);
        let record = meta::decode_region(self.region, &snapshot.data)
            .expect("checked when the snapshot arrived");
        self.hot.phase = PeerPhase::InstallingSnapshot([write].into());
        self.drop_held_entries();
        // The snapshot may have other keys than the range that readers see until it is installed.
        self.read_delegate.invalidate();
        self.reset_safe_ts();
        let gc_watermark = self.gc_watermark.clone();
        let flaws = self.flaws;
        // The apply loop would otherwise save the old apply state over that of the snapshot.
        out.apply.push(ApplyMsg::Remove(self.region));
        out.tasks.push(BackgroundTask::InstallSnapshot {
            record: record.into(),
            last,
            file,
            gc_watermark,
            flaws,
        });
    }

    /// Adds a write of this peer to the store's log batch.
    pub(super) fn add_log_write(&mut self, write: LogWrite, out: &mut Outbox) {
        out.log.add(self.region, &write);
        let follower_bytes = if self.node.is_leader() { 0 } else { write.entries.size() };
        let region = self.region;
        let peer = self.peer;
        let receipt = write.synced();
        if self.flaws.has(StoreFlaw::AcknowledgeBeforeSync) {
            return self.on_synced(receipt, out);
        }
        out.follower_bytes += follower_bytes;
        out.after_sync.push(AfterSync::Receipt { region, peer, receipt, follower_bytes });
    }

    pub(super) fn send(&mut self, messages: Vec<Message>, out: &mut Outbox) {
        if messages.is_empty() {
            // The usual case of a group with a single replica: saves 50 instructions per write.
            return;
        }
        for message in messages {
            if self.hot.withholds_messages && self.resync.withholds(&message) {
                continue;
            }
            let Some(message) = self.cap_commit_index(message) else { continue };
            let Some(to) = self.peer_by_node_id(message.to) else {
                tracing::debug!(
                    region_id = self.region.get(),
                    peer_id = self.peer.id.get(),
                    to = message.to.get(),
                    "dropping a message to an unknown peer"
                );
                continue;
            };
            self.send_to(to, message, out);
        }
    }

    fn send_to(&mut self, to: Peer, message: Message, out: &mut Outbox) {
        let snapshot_last = match &message.body {
            Body::Snapshot(snapshot) => Some(snapshot.last),
            _ => None,
        };
        let range = self.record.as_ref().filter(|_| may_create(&message.body));
        let envelope = Envelope {
            region: self.region,
            from: self.peer,
            to,
            epoch: self.epoch(),
            range: range.map(|record| Box::new(record.region.range.clone())),
            content: Content::Raft(message),
        };
        let Some(last) = snapshot_last else {
            out.envelopes.push((to.store, envelope));
            return;
        };
        let view = {
            let mut log_state = self.log_state.lock().ignore_poison();
            log_state.view.take_if(|view| view.last == last)
        };
        match view {
            Some(SnapshotView { data: view, size, .. }) => {
                out.snapshots.push((to.store, OutgoingSnapshot { envelope, view, size }));
            }
            // A second follower needed a snapshot in the same iteration, from a newer view.
            None => self.node.report_snapshot(node_id(to.id), SnapshotOutcome::Failed),
        }
    }

    fn on_read_outcome(&mut self, outcome: ReadOutcome) {
        let (context, index) = match outcome {
            ReadOutcome::Confirmed { context, index } => (context, Some(index)),
            ReadOutcome::Refused { context } => (context, None),
        };
        if context == SAFE_TS_CONTEXT {
            return self.on_safe_ts_answer(index);
        }
        let refusal = self.not_leader();
        self.reads.on_answer(&context, index, &refusal);
    }
}
