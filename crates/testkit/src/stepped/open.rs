//! Opens the product's store on the machine of a test.

use std::sync::Arc;

use kiva_base::{Clock, ClusterVersion, StoreId};
use kiva_control::store::{Registration, StoreOptions, open_replicas};
use kiva_engine::Engine;
use kiva_kv::{ApiVersion, Executor, ExecutorPorts};
use kiva_raftlog::Log;
use kiva_raftstore::lost_peers::LostPeers;
use kiva_raftstore::open::OpenedStore;
use kiva_raftstore::options::Options;
use kiva_raftstore::snapshot::SnapshotDir;

use super::TestMachine;

/// Result of a step in which the machine may crash.
pub(super) type StoreResult<T> = Result<T, Box<dyn std::error::Error>>;

/// Settings and surroundings of a store.
pub(super) struct StoreSetup {
    pub(super) id: StoreId,
    pub(super) api: ApiVersion,
    pub(super) options: Options,
    pub(super) kv_options: kiva_kv::Options,
    pub(super) segment_size: u64,
    pub(super) lost_peers: LostPeers,
    pub(super) ports: ExecutorPorts,
}

impl StoreSetup {
    /// Opens the store on the data of a machine. The test takes the place of its agent.
    pub(super) fn open(
        self,
        machine: &TestMachine,
    ) -> StoreResult<(OpenedStore, Executor, SnapshotDir)> {
        let log_options = kiva_raftlog::Options { segment_size: self.segment_size };
        let log = Log::open(Arc::new(machine.disk.clone()), log_options)?;
        assert_eq!(log.unreadable, [], "no directory of the log is damaged");
        // The store learns the version only once it runs, and does not save it. So a restart can
        // lead to a store that has not heard of an upgrade, and the engine has nothing but regions.
        let cluster_version = self.kv_options.cluster_version;
        let registration = Registration {
            lost_peers: self.lost_peers,
            cluster_version: ClusterVersion::OLDEST,
            ..Registration::new(self.id, self.api)
        };
        let engine: Arc<dyn Engine> = Arc::new(machine.engine.clone());
        let clock: Arc<dyn Clock> = self.ports.clock.clone();
        let defaults = StoreOptions::new(self.options.seed);
        let options =
            StoreOptions { replicas: self.options, executor: self.kv_options, ..defaults };
        let (replicas, executor) =
            open_replicas(&registration, &engine, log, clock.clone(), self.ports, &options)?;
        executor.raise_cluster_version(cluster_version);
        let snapshot_dir = SnapshotDir::open(Arc::new(machine.snapshots.clone()), clock.now())?;
        Ok((replicas, executor, snapshot_dir))
    }
}
