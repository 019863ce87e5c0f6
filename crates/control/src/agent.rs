//! Work of a running store with the scheduler: heartbeats, reports, and cleanup after transactions.

mod cleanup;
mod handover;
mod heartbeats;
mod lifecycle;
mod node_reports;
mod requests;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kiva_base::Clock;
use kiva_base::clock::BoxFuture;
use kiva_kv::import::Importer;
use kiva_kv::{BlockingPool, Executor};
use kiva_raftlog::Log;
use kiva_raftlog::disk::Space;
use kiva_raftstore::flaw::StoreFlaws;
use kiva_raftstore::snapshot::{RateOverride, SnapshotDir};
use kiva_scheduler::Store;
use kiva_scheduler::machine_monitor::MachineMonitor;

use self::handover::Contact;
pub use self::lifecycle::StoreLifecycle;
use crate::limits::{IDLE_SAFE_TS_INTERVAL, SAFE_POINT_POLL_INTERVAL, STORE_HEARTBEAT_INTERVAL};
use crate::port::{ClientFactory, SchedulerCalls};
use crate::report_queue::ReportQueue;

/// Agent of one store.
pub struct StoreAgent {
    /// Connection to the scheduler.
    pub scheduler: Arc<dyn SchedulerCalls>,
    /// The store as it has registered.
    pub store: Store,
    /// Executor of its commands.
    pub executor: Executor,
    /// Uploads of imports; abandoned ones are removed.
    pub importer: Importer,
    /// Raft log of the store.
    pub log: Log,
    /// Received snapshots; unused ones are removed with every heartbeat.
    pub snapshots: SnapshotDir,
    /// Reports and requests of the store loops.
    pub queue: ReportQueue,
    /// Clock and disks.
    pub machine: Arc<MachineMonitor>,
    /// Returns the capacity of the data directory.
    pub disk_space: Box<dyn Fn() -> Space + Send + Sync>,
    /// Threads that may wait for the disk.
    pub pool: Arc<dyn BlockingPool>,
    /// State of the store for its probes and its shutdown.
    pub lifecycle: Arc<StoreLifecycle>,
    /// Rate limit of snapshots that the scheduler has set, for the transport.
    pub snapshot_rate: RateOverride,
    /// Settings.
    pub options: AgentOptions,
}

/// Settings of an agent that only a simulation changes.
#[derive(Clone, Copy, Debug)]
pub struct AgentOptions {
    /// Interval of store heartbeats without changes.
    pub heartbeat_interval: Duration,
    /// Interval at which the GC safe point is fetched.
    pub safe_point_interval: Duration,
    /// Interval at which the safe timestamps of hibernating regions advance.
    pub idle_safe_ts_interval: Duration,
    /// Seeded bugs of a test.
    pub flaws: StoreFlaws,
}

impl Default for AgentOptions {
    fn default() -> Self {
        Self {
            heartbeat_interval: STORE_HEARTBEAT_INTERVAL,
            safe_point_interval: SAFE_POINT_POLL_INTERVAL,
            idle_safe_ts_interval: IDLE_SAFE_TS_INTERVAL,
            flaws: StoreFlaws::NONE,
        }
    }
}

impl StoreAgent {
    /// Reports the store, its regions and its machine, passes operator steps to the store loops,
    /// and cleans up after clients. Returns when the store has to stop, because a recovery has
    /// declared it lost.
    pub async fn run(&self, connect: ClientFactory) {
        let contact = Mutex::new(Contact::new(self.clock().now()));
        first_of([
            Box::pin(self.run_heartbeats()),
            Box::pin(self.report_node(&contact)),
            Box::pin(self.hand_over_leaders(&contact)),
            Box::pin(self.resolve_orphan_locks(connect)),
            Box::pin(self.collect_garbage()),
            Box::pin(self.advance_idle_safe_ts()),
            Box::pin(self.break_deadlocks()),
            Box::pin(self.remove_abandoned_uploads()),
        ])
        .await;
    }

    fn clock(&self) -> &dyn Clock {
        &*self.machine.clock
    }
}

/// Runs tasks concurrently until one of them ends.
async fn first_of<T, const N: usize>(tasks: [BoxFuture<'_, T>; N]) -> T {
    FuturesUnordered::from_iter(tasks).next().await.expect("there is a task")
}
