//! Heartbeat streams of the stores, for instructions to region leaders outside of heartbeat
//! responses.
//!
//! A store has one stream for the heartbeats of all its leaders. Each heartbeat registers the
//! stream for the leader's store, so a store that reconnects receives its instructions on the new
//! stream from the first heartbeat on.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kiva_base::StoreId;
use kiva_scheduler::limits::LEADER_CHANGE_MAX;
use kiva_scheduler::{Instruction, RegionHeartbeat, RequestError, Scheduler};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use crate::limits::INSTRUCTIONS_MAX;

/// Result of a region lookup.
pub(crate) type RegionLookup = Result<Option<Arc<RegionHeartbeat>>, RequestError>;

/// Streams of all stores. Clones share them.
#[derive(Clone)]
pub(crate) struct LeaderStreams {
    scheduler: Scheduler,
    streams: Arc<Mutex<BTreeMap<StoreId, StreamSender>>>,
    next_number: Arc<AtomicU64>,
    /// Notified after each heartbeat of a leader.
    reported: watch::Sender<()>,
}

/// Sending end of one stream.
#[derive(Clone)]
struct StreamSender {
    number: u64,
    instructions: mpsc::Sender<Instruction>,
}

/// Registration of one stream. Dropping it removes the stream.
pub(crate) struct StreamRegistration {
    leaders: LeaderStreams,
    stream: StreamSender,
    instructions: mpsc::Receiver<Instruction>,
}

impl LeaderStreams {
    pub(crate) fn new(scheduler: Scheduler) -> Self {
        let streams = Arc::default();
        let next_number = Arc::default();
        Self { scheduler, streams, next_number, reported: watch::Sender::new(()) }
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
        let find = |key: &_| self.scheduler.region_by_key(AsRef::as_ref(key));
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
            report.leader.is_none() || self.scheduler.is_leader_change_likely(report)
        })
    }

    /// Registers a new stream. It receives instructions after the first heartbeat from a store.
    pub(crate) fn register(&self) -> StreamRegistration {
        let (sender, instructions) = mpsc::channel(INSTRUCTIONS_MAX);
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let stream = StreamSender { number, instructions: sender };
        StreamRegistration { leaders: self.clone(), stream, instructions }
    }

    /// Sends an instruction to the store of its leader. Returns false if the store has no stream or
    /// does not read it. Callers repeat an instruction if no heartbeat shows its result.
    pub(crate) fn send_instruction(&self, instruction: Instruction) -> bool {
        let stream = self.streams().get(&instruction.leader.store).cloned();
        stream.is_some_and(|stream| stream.instructions.try_send(instruction).is_ok())
    }

    fn streams(&self) -> MutexGuard<'_, BTreeMap<StoreId, StreamSender>> {
        self.streams.lock().expect("no panic occurs while the lock is held")
    }
}

impl StreamRegistration {
    /// Records a heartbeat from a leader on this store.
    pub(crate) fn on_report(&self, store: StoreId) {
        let mut streams = self.leaders.streams();
        let is_new = streams.get(&store).is_none_or(|stream| stream.number != self.stream.number);
        if is_new {
            streams.insert(store, self.stream.clone());
        }
        drop(streams);
        self.leaders.reported.send_replace(());
    }

    /// Waits for the next instruction on this stream.
    pub(crate) async fn next_instruction(&mut self) -> Instruction {
        let next_instruction = self.instructions.recv().await;
        next_instruction.expect("the registration holds a sender")
    }
}

impl Drop for StreamRegistration {
    fn drop(&mut self) {
        let number = self.stream.number;
        let is_own = |_: &StoreId, stream: &mut StreamSender| stream.number == number;
        let ended: Vec<_> = self.leaders.streams().extract_if(.., is_own).collect();
        for (store, _) in ended {
            self.leaders.scheduler.on_heartbeat_stream_end(store);
        }
    }
}

/// Removes the leader: a connection to a dead store makes some clients fail permanently.
fn without_leader(report: Arc<RegionHeartbeat>) -> Arc<RegionHeartbeat> {
    Arc::new(RegionHeartbeat { leader: None, ..RegionHeartbeat::clone(&report) })
}
