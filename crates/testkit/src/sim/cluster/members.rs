//! Scheduler members from their first start on: bootstrap, both Raft groups, membership changes.
//!
//! Each group is a [`SimCluster`] without store agents. Their machines share hosts, clocks and
//! faults. A member's name and both its addresses derive from its host.

mod etcd_data;
mod operator;
mod process;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kiva_base::{Clock, ClusterId, Moment};
use kiva_control::limits::MEMBER_TICK;
use kiva_control::member::BootstrapMode;
use kiva_raftstore::options::Options;

use self::etcd_data::EtcdData;
use self::process::{MemberNetwork, MemberProcess};
use super::handle::ClusterHandle;
use super::{SimCluster, SimConfig};
use crate::sim::{Fault, Host, Probability, SimContext, SystemUnderTest};
use crate::workload::KvClient;

/// Number of machines, in use or spare.
const MACHINES: u64 = 4;
/// Positions of the groups.
const SCHEDULER_GROUP: usize = 0;
const ETCD_GROUP: usize = 1;

/// Simulated members with their operator.
pub(super) struct MemberCluster {
    groups: [SimCluster; 2],
    /// Command lines of the machines that are switched on.
    services: BTreeMap<Host, BootstrapMode>,
    processes: BTreeMap<Host, MemberProcess>,
    /// Data of etcd that the initial members find in their directories.
    etcd_data: EtcdData,
    handle: ClusterHandle<Self>,
    /// Id of the first cluster that was created.
    id: Option<ClusterId>,
    /// Machine that the operator has given a wrong directory, and the refusals of that so far.
    wrong_directory: Option<(Host, usize)>,
    /// The operator's current step; `None` after the last.
    activity: Option<String>,
}

impl MemberCluster {
    pub(super) fn new(sim: &mut SimContext, config: SimConfig) -> Self {
        let group = |tick, etcd| {
            let Options { log_entries_max, flaws, .. } = config.options;
            // Every change of voters is checked as well, which would mask this bug.
            let flaws = if config
                .scheduler_flaws
                .has(kiva_scheduler::flaw::SchedulerFlaw::UnstartedLearnerPromoted)
            {
                kiva_raftstore::flaw::StoreFlaws::seeded_with(
                    kiva_raftstore::flaw::StoreFlaw::VotersUnchecked,
                )
            } else {
                flaws
            };
            let config = SimConfig {
                stores: MACHINES,
                options: Options { log_entries_max, flaws, ..Options::single_region(tick, 0) },
                etcd,
                // A group cannot end its half of a process alone.
                injected_crashes: Probability::NEVER,
                request_delays: Probability::NEVER,
                ..config.clone()
            };
            let mut group = SimCluster::switched_off(sim, config);
            for machine in &mut group.machines {
                machine.is_held = true;
            }
            // No store reports to it, and no client asks it.
            group.scheduler.agent.end();
            group
        };
        let mut scheduler = group(MEMBER_TICK, None);
        let mut etcd = group(config.options.tick, Some(Default::default()));
        for (machine, same) in etcd.machines.iter_mut().zip(&scheduler.machines) {
            machine.clock = same.clock.clone();
        }
        if config.has_users {
            scheduler.start_users(sim);
            scheduler.users.is_prolonged = true;
        }
        let cluster = Self {
            groups: [scheduler, etcd],
            services: BTreeMap::new(),
            processes: BTreeMap::new(),
            etcd_data: EtcdData::new(sim.rng.stream("etcd's data")),
            handle: ClusterHandle::new(),
            id: None,
            wrong_directory: None,
            activity: Some("starts".into()),
        };
        let network = cluster.network(Host::Simulator);
        let work = operator::run(network, sim.rng.stream("operator"), config.clone());
        sim.executor.start(Host::Simulator, "operator", work);
        cluster
    }

    fn network(&self, from: Host) -> MemberNetwork {
        let clock = self.groups[SCHEDULER_GROUP].clock.clone();
        MemberNetwork { from, handle: self.handle.clone(), clock }
    }

    /// Returns the delay of a message on a connection; `None` if it cannot pass.
    fn delay(&mut self, from: Host, to: Host) -> Option<Duration> {
        let group = &mut self.groups[SCHEDULER_GROUP];
        (!group.raft_net.is_blocked(from, to)).then(|| group.rpc_net.stream_delay())
    }
}

impl SystemUnderTest for MemberCluster {
    fn hosts(&self) -> Vec<Host> {
        self.groups[SCHEDULER_GROUP].hosts()
    }

    fn client(&mut self, number: u64) -> (Arc<dyn KvClient>, Arc<dyn Clock>) {
        self.groups[ETCD_GROUP].client(number)
    }

    fn can_step(&self, now: Moment) -> bool {
        !self.handle.queue().is_empty() || self.groups.iter().any(|it| it.can_step(now))
    }

    fn step(&mut self, sim: &mut SimContext) {
        let action = self.handle.queue().pop_front();
        if let Some(action) = action {
            return action(self, sim);
        }
        let drawn = self.groups[SCHEDULER_GROUP].rng.index(2);
        let group = if self.groups[drawn].can_step(sim.time.now()) { drawn } else { 1 - drawn };
        self.groups[group].step(sim);
    }

    fn next_at(&self) -> Option<Moment> {
        self.groups.iter().filter_map(SimCluster::next_at).min()
    }

    fn inject(&mut self, fault: &Fault, sim: &mut SimContext) {
        for group in &mut self.groups {
            group.inject(fault, sim);
        }
        match fault {
            Fault::StopProcess(host, _) => drop(self.processes.remove(host)),
            Fault::StartProcess(host) => self.start(*host, sim),
            Fault::RecoverAll => {
                for host in self.hosts() {
                    self.start(host, sim);
                }
            }
            _ => {}
        }
    }

    fn check_invariants(&self) -> Result<(), String> {
        self.groups.iter().try_for_each(SimCluster::check_invariants)
    }

    fn is_settled(&self, _: &SimContext) -> bool {
        self.activity.is_none() && self.groups[SCHEDULER_GROUP].have_users_settled()
    }

    /// Leaves the checks to the operator, who makes them after each procedure.
    fn check_settled(&self) -> Result<(), String> {
        Ok(())
    }

    fn fault_counts(&self) -> Vec<(&'static str, u64)> {
        self.groups[SCHEDULER_GROUP].fault_counts()
    }

    fn describe(&self) -> String {
        let [scheduler, etcd] = self.groups.each_ref().map(SimCluster::describe);
        format!("the operator {:?}\nscheduler:\n{scheduler}etcd:\n{etcd}", self.activity)
    }
}
