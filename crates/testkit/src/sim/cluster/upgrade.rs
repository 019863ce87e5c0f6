//! End of an upgrade: all nodes have today's binary, and the cluster version rises under load.

use std::time::Duration;

use kiva_api::placement::{ClusterNode, VersionReport};
use kiva_base::{Clock, ClusterVersion};
use kiva_scheduler::state::StateCommand;
use kiva_scheduler::upgrade::VersionRecord;

use super::client_ports::SimPorts;
use super::scheduler::SimScheduler;
use crate::sim::SimRng;

/// Version of release 0.4, which lacks the features of two later ones.
const PREVIOUS: ClusterVersion = ClusterVersion(5);
/// Longest pause before an attempt to finish.
const PAUSE_MAX: Duration = Duration::from_secs(4);

impl SimScheduler {
    /// Gives a cluster whose stores have not started yet an earlier version.
    pub(super) fn downgrade(&mut self) {
        let command = StateCommand::PutVersion(VersionRecord { version: PREVIOUS, is_held: true });
        let engine = self.member.replica.router.engine();
        engine.write(&command.records()).expect("this engine never fails");
        self.elect();
    }
}

/// Finishes the upgrade at a random time.
pub(super) async fn finish(ports: SimPorts, mut rng: SimRng) {
    loop {
        ports.clock.sleep(rng.duration(&(Duration::ZERO..PAUSE_MAX))).await;
        let finished = ports.call_scheduler(async |it| {
            // Simulated members exchange only Raft messages.
            for member in it.scheduler.members() {
                let report = VersionReport { binary: ClusterVersion::CURRENT, in_use: PREVIOUS };
                it.scheduler.on_version_report(ClusterNode::Member(member.id), report)?;
            }
            it.scheduler.finish_upgrade().await
        });
        if finished.await.is_ok() {
            return ports.handle.post(|cluster, _| cluster.count("upgrades", 1));
        }
    }
}
