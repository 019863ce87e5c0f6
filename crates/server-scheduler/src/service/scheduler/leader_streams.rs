//! Heartbeat streams of the stores: their queues of instructions, and region lookups that wait for
//! a heartbeat.

use std::sync::Arc;
use std::time::Duration;

use kiva_control::answers::{HeartbeatStream, LeaderAnswers};
use kiva_scheduler::limits::LEADER_CHANGE_MAX;
use kiva_scheduler::{Instruction, RegionHeartbeat, RequestError};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use crate::limits::INSTRUCTIONS_MAX;

/// Result of a region lookup.
pub(crate) type RegionLookup = Result<Option<Arc<RegionHeartbeat>>, RequestError>;

/// Streams of all stores. Clones share them.
#[derive(Clone)]
pub(crate) struct LeaderStreams {
    answers: LeaderAnswers,
    /// Notified after each heartbeat of a leader.
    reported: watch::Sender<()>,
}

/// Registration of one stream. Dropping it removes the stream.
pub(crate) struct StreamRegistration {
    stream: HeartbeatStream,
    reported: watch::Sender<()>,
    instructions: mpsc::Receiver<Instruction>,
}

impl LeaderStreams {
    pub(crate) fn new(answers: LeaderAnswers) -> Self {
        Self { answers, reported: watch::Sender::new(()) }
    }

    /// Finds the region that contains an encoded key. If its leader has just disconnected, or has
    /// not sent a heartbeat yet, the lookup waits for the next heartbeat. It returns the region
    /// without a leader shortly before the client's timeout; without a timeout it does not wait.
    ///
    /// TiKV's clients ask for the new leader as soon as they lose one. If the response has the old
    /// leader or none, they retry with exponential backoff and give up after ten attempts; a failed
    /// first connection is not retried. Kiva's client asks the followers instead, and sends no
    /// timeout.
    pub(crate) async fn region_by_key(
        &self,
        key: &[u8],
        client_timeout: Option<Duration>,
    ) -> RegionLookup {
        Ok(self.regions_by_key(&[key], client_timeout).await?.pop().flatten())
    }

    /// Finds the regions of many keys, in their order. All of them wait for the last.
    pub(crate) async fn regions_by_key(
        &self,
        keys: &[impl AsRef<[u8]>],
        client_timeout: Option<Duration>,
    ) -> Result<Vec<Option<Arc<RegionHeartbeat>>>, RequestError> {
        let mut reported = self.reported.subscribe();
        let find = |key: &_| self.answers.scheduler.region_by_key(AsRef::as_ref(key));
        let mut found = keys.iter().map(find).collect::<Result<Vec<_>, _>>()?;
        let Some(client_timeout) = client_timeout else { return Ok(found) };
        let is_between = |found: &Option<_>| self.is_between_leaders(found.as_ref());
        let mut between: Vec<_> =
            (0..keys.len()).filter(|&position| is_between(&found[position])).collect();
        // A quarter remains for the response to reach the client.
        let give_up = sleep((client_timeout / 4 * 3).min(LEADER_CHANGE_MAX));
        tokio::pin!(give_up);
        while !between.is_empty() {
            tokio::select! {
                _ = reported.changed() => {}
                () = &mut give_up => break,
            }
            for &position in &between {
                found[position] = find(&keys[position])?;
            }
            between.retain(|&position| is_between(&found[position]));
        }
        for position in between {
            found[position] = found[position].take().map(without_leader);
        }
        Ok(found)
    }

    /// Changes after each heartbeat of a leader.
    pub(crate) fn reports(&self) -> watch::Receiver<()> {
        self.reported.subscribe()
    }

    /// True while the next leader of a region is about to send its first heartbeat.
    fn is_between_leaders(&self, found: Option<&Arc<RegionHeartbeat>>) -> bool {
        // Every key has a region. An unknown one was split off, and its leader has not sent a
        // heartbeat yet. The batch put of `tikv-client` 0.4 loses its keys when a lookup finds no
        // region.
        found.is_none_or(|report| {
            report.leader.is_none() || self.answers.scheduler.is_leader_change_likely(report)
        })
    }

    /// Registers a new stream. It receives instructions after the first heartbeat from a store.
    pub(crate) fn register(&self) -> StreamRegistration {
        let (sender, instructions) = mpsc::channel(INSTRUCTIONS_MAX);
        let sink = Arc::new(move |instruction| sender.try_send(instruction).is_ok());
        let stream = self.answers.open_stream(sink);
        StreamRegistration { stream, reported: self.reported.clone(), instructions }
    }
}

impl StreamRegistration {
    /// Takes the heartbeat of a region, and wakes the lookups that wait for one.
    pub(crate) fn on_heartbeat(&self, report: RegionHeartbeat) -> Result<(), RequestError> {
        self.stream.on_heartbeat(report)?;
        self.reported.send_replace(());
        Ok(())
    }

    /// Waits for the next instruction on this stream.
    pub(crate) async fn next_instruction(&mut self) -> Instruction {
        let next_instruction = self.instructions.recv().await;
        next_instruction.expect("the registration holds a sender")
    }
}

/// Removes the leader: a connection to a dead store makes some clients fail permanently.
fn without_leader(report: Arc<RegionHeartbeat>) -> Arc<RegionHeartbeat> {
    Arc::new(RegionHeartbeat { leader: None, ..RegionHeartbeat::clone(&report) })
}
