//! Snapshots on their way between the stores of a test cluster.

use std::sync::Arc;

use bytes::Bytes;
use kiva_base::{KeyRange, StoreId};
use kiva_engine::{Cf, EngineError, EngineSnapshot, Iter, Order};
use kiva_raftstore::snapshot::SnapshotBuilder;
use kiva_raftstore::transport::{Feedback, OutgoingSnapshot};

use super::{TestCluster, transfer_snapshot};

/// Size of a chunk in bytes: so small that a few pairs make several.
const CHUNK_SIZE: usize = 64;

impl TestCluster {
    /// Delivers the held-back snapshots.
    pub fn resume_snapshots(&mut self) {
        self.delays_snapshots = false;
        for (from, to, snapshot) in std::mem::take(&mut self.delayed_snapshots) {
            self.send_snapshot(from, to, snapshot);
        }
        self.run_until_idle();
    }

    /// Returns the number of held-back snapshots.
    pub fn delayed_snapshots(&self) -> usize {
        self.delayed_snapshots.len()
    }

    pub(super) fn send_snapshot(&mut self, from: u64, to: StoreId, snapshot: OutgoingSnapshot) {
        let meta = snapshot.meta().expect("our own");
        let OutgoingSnapshot { envelope, view, .. } = snapshot;
        self.sent.push(envelope.clone());
        let mut arrived = false;
        if (self.message_filter)(&envelope)
            && let Some(receiver) = self.stores.get(&to.get())
        {
            let view = if self.fails_snapshot_reads { Arc::new(UnreadableSnapshot) } else { view };
            let builder = SnapshotBuilder::with_chunk_size(view, meta, CHUNK_SIZE);
            match transfer_snapshot(builder, &receiver.snapshot_dir, self.time.now()) {
                Ok(received) => {
                    arrived = true;
                    receiver.opened.inbox.deliver_snapshot(envelope.clone(), received);
                }
                Err(error) if receiver.machine.is_dead() => self.mark_dead(to.get(), &error),
                Err(_) => {}
            }
        }
        let feedback = Feedback::SnapshotSent { region: envelope.region, to: envelope.to, arrived };
        if let Some(sender) = self.stores.get(&from) {
            sender.opened.inbox.report(&feedback);
        }
    }
}

/// Engine snapshot whose reads fail.
struct UnreadableSnapshot;

impl EngineSnapshot for UnreadableSnapshot {
    fn get(&self, _: Cf, _: &[u8]) -> Result<Option<Bytes>, EngineError> {
        Err(EngineError::Malformed("a block"))
    }

    fn iter(&self, _: Cf, _: &KeyRange, _: Order) -> Box<dyn Iter> {
        Box::new(Self)
    }
}

impl Iter for UnreadableSnapshot {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, EngineError> {
        Err(EngineError::Malformed("a block"))
    }
}
