//! Committed entries on their way to the apply loop, or to an [ingestion](crate::ingest).
//!
//! An ingestion begins when all earlier entries are applied, and later ones wait for its end. They
//! count as unapplied, so Raft bounds them. Their proposals stay pending until they are released.

use kiva_engine::Size;
use kiva_raft::{Entries, Entry, Payload};

use super::PeerFsm;
use crate::ingest::can_ingest;
use crate::message::{ApplyMsg, ApplyResult, BackgroundTask, Outbox};
use crate::meta::ApplyState;
use crate::options::Options;

/// Progress of a peer's next bulk write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum IngestPhase {
    /// There is none, and no entry is held.
    Idle,
    /// Held entries wait for earlier ones to be applied.
    Waiting,
    /// The entry before the held ones is being ingested.
    Running,
}

impl PeerFsm {
    pub(super) fn on_committed(&mut self, entries: Entries, options: &Options, out: &mut Outbox) {
        if self.hot.ingest == IngestPhase::Idle
            && !entries.iter().any(|entry| is_bulk(entry, options))
        {
            return self.apply(entries, out);
        }
        self.held_entries.extend(entries.iter().cloned());
        if self.hot.ingest == IngestPhase::Idle {
            self.hot.ingest = IngestPhase::Waiting;
        }
    }

    /// Passes on the held entries that need not wait any more.
    pub(super) fn release_entries(&mut self, options: &Options, out: &mut Outbox) {
        let mut held = std::mem::take(&mut self.held_entries);
        let next = self.hot.state.applied.index.next();
        // Otherwise the apply loop refuses the write.
        let takes_writes = !self.is_removed() && !self.is_merge_source();
        let version = self.epoch().version;
        let waits = |entry: &Entry| {
            is_bulk(entry, options)
                && takes_writes
                && (entry.index != next || can_ingest(entry, version))
        };
        let plain = held.iter().position(waits).unwrap_or(held.len());
        if plain > 0 {
            self.apply(held.drain(..plain).collect(), out);
        } else if let Some(entry) = held.pop_front_if(|entry| entry.index == next) {
            self.hot.ingest = IngestPhase::Running;
            let region = self.region;
            let state = ApplyState { applied: entry.id(), ..self.hot.state };
            out.apply.push(ApplyMsg::Pause(region));
            out.tasks.push(BackgroundTask::Ingest { region, entry, state });
        }
        if !held.is_empty() {
            self.held_entries = held;
        } else if self.hot.ingest == IngestPhase::Waiting {
            self.hot.ingest = IngestPhase::Idle;
        }
    }

    /// Drops the held entries, because the data is about to be replaced or deleted.
    pub(super) fn drop_held_entries(&mut self) {
        self.hot.ingest = IngestPhase::Idle;
        self.held_entries = Default::default();
    }

    /// Handles the end of an ingestion, unless a snapshot has overtaken it.
    pub(super) fn on_ingested(
        &mut self,
        state: ApplyState,
        written: Size,
        options: &Options,
        out: &mut Outbox,
    ) {
        let (IngestPhase::Running, Some(record)) = (self.hot.ingest, &self.record) else { return };
        self.hot.ingest = IngestPhase::Waiting;
        out.apply.push(ApplyMsg::Register(record.clone(), state));
        for completion in self.hot.proposals.take(state.applied) {
            completion.complete(Ok(()));
        }
        let region = self.region;
        let changes = Vec::new();
        self.on_applied(ApplyResult::Entries { region, state, changes, written }, options, out);
    }

    fn apply(&mut self, entries: Entries, out: &mut Outbox) {
        let completions = entries.iter().filter_map(|entry| {
            let completions = self.hot.proposals.take(entry.id());
            (!completions.is_empty()).then_some((entry.index, completions))
        });
        let completions = completions.collect();
        out.apply.push(ApplyMsg::Entries { region: self.region, entries, completions });
    }
}

fn is_bulk(entry: &Entry, options: &Options) -> bool {
    matches!(&entry.payload, Payload::Command(command) if (options.is_bulk_write)(command))
}
