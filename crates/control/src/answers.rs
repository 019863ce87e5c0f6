//! Answers of the scheduler's leader to stores and members.
//!
//! These are the calls that take more than one method of the [`Scheduler`]. A service only decodes
//! the request and encodes the answer.
//!
//! A store has one stream for the heartbeats of all its leaders, and gets instructions on it. Each
//! heartbeat registers the stream for the leader's store, so a store that reconnects receives its
//! instructions on the new stream from the first heartbeat on.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use kiva_api::placement::{ClusterNode, VersionReport};
use kiva_api::store::RangeChange;
use kiva_base::{ClusterVersion, IgnorePoison, PeerId, Region, RegionId, StoreId, Timestamp};
use kiva_raftstore::split::NewRegionIds;
use kiva_scheduler::log_loss::{LogReport, StoreLog};
use kiva_scheduler::node_report::NodeReport;
use kiva_scheduler::{Error, Instruction, RegionHeartbeat, RequestError, Scheduler};

use crate::port::NodeVerdict;
use crate::signal::Signal;

/// Sending end of a heartbeat stream. It must not block, and returns false if it drops the
/// instruction.
pub type InstructionSink = Arc<dyn Fn(Instruction) -> bool + Send + Sync>;

/// Scheduler during one term, with the streams of its stores. Clones share them.
#[derive(Clone)]
pub struct LeaderAnswers {
    /// Scheduler of the term.
    pub scheduler: Scheduler,
    sinks: Arc<Mutex<BTreeMap<StoreId, InstructionSink>>>,
    /// Notified by heartbeats that need a decision.
    pub(crate) news: Arc<Signal>,
}

/// Scheduler's end of a heartbeat stream. Dropping it ends the stream.
pub struct HeartbeatStream {
    answers: LeaderAnswers,
    sink: InstructionSink,
}

impl LeaderAnswers {
    /// Begins a term, without streams.
    pub fn new(scheduler: Scheduler) -> Self {
        Self { scheduler, sinks: Arc::default(), news: Arc::default() }
    }

    /// Admits a store by its binary, and compares the end of its log with the known one. `binary`
    /// is `None` if it is too old to tell.
    pub async fn report_log(
        &self,
        store: u64,
        binary: Option<ClusterVersion>,
        report: LogReport,
    ) -> Result<StoreLog, Error> {
        self.scheduler.admit_store(store, binary, report.is_start).await?;
        self.scheduler.on_log_report(store, report).await
    }

    /// Takes the periodic report of a store or a member.
    pub fn report_node(
        &self,
        node: ClusterNode,
        versions: VersionReport,
        machine: NodeReport,
    ) -> Result<NodeVerdict, RequestError> {
        let scheduler = &self.scheduler;
        // First, because it refuses unknown nodes, whose clocks must not count.
        scheduler.on_version_report(node, versions)?;
        let config = scheduler.config();
        let NodeReport { is_starting, is_stopping, .. } = machine;
        let common = NodeVerdict {
            election_timeout: config.election_timeout,
            snapshot_rate: config.snapshot_rate,
            time_ms: scheduler.on_node_report(node, machine).unwrap_or(0),
            cluster_version: Some(scheduler.cluster_version()),
            // Whoever waits for a node to be ready asks for the next permit at once.
            is_behind: is_starting
                && (scheduler.permits().held().contains_key(&node)
                    || !scheduler.has_caught_up(node)),
            ..NodeVerdict::default()
        };
        Ok(match node {
            ClusterNode::Store(_) => {
                NodeVerdict { is_draining: is_stopping || scheduler.is_draining(node), ..common }
            }
            ClusterNode::Member(id) => NodeVerdict {
                better_leaders: scheduler.better_leaders(id),
                failures: scheduler.failures(),
                ..common
            },
        })
    }

    /// Allocates the ids of `count` new regions, each with as many peers as `region`.
    pub async fn split_ids(&self, region: &Region, count: u32) -> Result<Vec<NewRegionIds>, Error> {
        let mut ids = self.scheduler.split_ids(region, count).await?..;
        let new = |_| {
            let id = ids.next().and_then(RegionId::new).expect("ids start at one");
            let peers = ids.by_ref().take(region.peers.len()).filter_map(PeerId::new).collect();
            NewRegionIds { region: id, peers }
        };
        Ok((0..count).map(new).collect())
    }

    /// Writes an entry of the range journal, and returns the beginning of its change.
    pub async fn record_range_change(
        &self,
        change: RangeChange,
        is_finished: bool,
    ) -> Result<Timestamp, Error> {
        self.scheduler.record_range_change(change, is_finished, self.scheduler.timestamps(1)).await
    }

    /// Makes the range journal incomplete up to now.
    pub async fn record_journal_gap(&self) -> Result<(), Error> {
        self.scheduler.record_journal_gap(self.scheduler.timestamps(1)).await
    }

    /// Opens a heartbeat stream. Its `sink` gets instructions after the first heartbeat.
    pub fn open_stream(&self, sink: InstructionSink) -> HeartbeatStream {
        HeartbeatStream { answers: self.clone(), sink }
    }

    /// Sends an instruction to the store of its leader. Returns false if the store has no stream or
    /// does not read it. Callers repeat an instruction if no heartbeat shows its result.
    pub fn send_instruction(&self, instruction: Instruction) -> bool {
        let sink = self.sinks().get(&instruction.leader.store).cloned();
        sink.is_some_and(|sink| sink(instruction))
    }

    fn sinks(&self) -> MutexGuard<'_, BTreeMap<StoreId, InstructionSink>> {
        self.sinks.lock().ignore_poison()
    }
}

impl HeartbeatStream {
    /// Takes the heartbeat of a region. An instruction for its leader follows through the sink.
    pub fn on_heartbeat(&self, report: RegionHeartbeat) -> Result<(), RequestError> {
        let scheduler = &self.answers.scheduler;
        let leader = report.leader;
        let has_news = scheduler.accept_heartbeat(report)?;
        if let Some(leader) = leader {
            self.answers.sinks().insert(leader.store, self.sink.clone());
            scheduler.counters().region_heartbeats.count(leader.store);
        }
        if has_news {
            self.answers.news.notify();
        }
        Ok(())
    }
}

impl Drop for HeartbeatStream {
    fn drop(&mut self) {
        // A store that has reconnected meanwhile keeps its new stream.
        let is_own = |_: &StoreId, sink: &mut InstructionSink| Arc::ptr_eq(sink, &self.sink);
        let ended: Vec<_> = self.answers.sinks().extract_if(.., is_own).collect();
        for (store, _) in ended {
            self.answers.scheduler.on_heartbeat_stream_end(store);
        }
    }
}
