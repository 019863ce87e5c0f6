//! Scheduler of three members beside the stores, and outages of either kind of scheduler.
//!
//! The members are a cluster within the cluster, with their own machines, disks and network. They
//! start from the records that the [lone member](super::lone_member) has prepared.

use kiva_base::{KeyRange, StoreId};
use kiva_control::answers::LeaderAnswers;
use kiva_control::limits::MEMBER_TICK;
use kiva_engine::{Cf, Order, WriteBatch};
use kiva_raftstore::meta;
use kiva_raftstore::options::Options;

use super::machine::Machine;
use super::scheduler::{MEMBERS, SimLeader};
use super::{SimCluster, SimConfig, scheduler_member};
use crate::sim::{
    DiskFault, Fault, Host, Probability, SimContext, SimRng, StopMode, SystemUnderTest,
};

impl SimCluster {
    /// Replaces the lone member by a group.
    pub(super) fn start_members(&mut self, sim: &mut SimContext) {
        let config = SimConfig {
            stores: MEMBERS,
            hosts_scheduler: true,
            options: Options::single_region(MEMBER_TICK, 0),
            scheduler_flaws: self.config.scheduler_flaws,
            request_delays: Probability::NEVER,
            is_overloaded: false,
            has_maintenance: self.config.has_maintenance,
            has_users: self.config.has_users,
            damages_logs: self.config.damages_logs,
            ..SimConfig::random(&sim.rng.stream("members"))
        };
        let ids = Vec::from_iter((1..=MEMBERS).filter_map(StoreId::new));
        let mut records = self.scheduler_records();
        scheduler_member::member_records(&ids, &mut records);
        meta::save_initial_region(config.regions(&ids).remove(0), &mut records);

        let mut group = Self::switched_off(sim, config);
        group.scheduler.agent.end();
        group.gc_port = Some(self.scheduler.host.gc.clone());
        for (machine, id) in group.machines.iter_mut().zip(ids) {
            machine.host = Host::Scheduler(id.get());
            machine.dir.id = id;
            let engine = &machine.dir.engine;
            engine.write(&records).and_then(|()| engine.flush()).expect("the engine is new");
        }
        for host in group.hosts() {
            group.start_process(host, sim);
        }
        self.scheduler.agent.end();
        self.scheduler.lose_leader();
        self.members = Some(Box::new(group));
    }

    fn scheduler_records(&self) -> WriteBatch {
        let view = self.scheduler.member.replica.router.engine().snapshot();
        let mut records = WriteBatch::new();
        for cf in Cf::OF_CLIENTS {
            let mut pairs = view.iter(cf, &KeyRange::ALL, Order::Forward);
            while let Some((key, value)) = pairs.next().expect("this engine never fails") {
                records.put(cf, &key, &value);
            }
        }
        records
    }

    /// Runs a step of the members. The streams of the stores follow the leader.
    pub(super) fn step_members(&mut self, sim: &mut SimContext) {
        self.members.as_mut().expect("the scheduler has members").step(sim);
        self.follow_leader();
    }

    pub(super) fn follow_leader(&mut self) {
        let mut leaders = self.leading_members();
        if !self.scheduler.is_down && leaders.iter().all(|(id, _)| *id != self.scheduler.leader_id)
        {
            self.scheduler.lose_leader();
        }
        if let Some((id, answers)) = leaders.pop().filter(|_| self.scheduler.is_down) {
            self.count("scheduler elections", 1);
            self.scheduler.set_leader(id, answers);
        }
    }

    /// Returns the running members that take themselves for the leader.
    fn leading_members(&self) -> Vec<(u64, LeaderAnswers)> {
        let answers = |it: &Machine| Some((it.dir.id.get(), it.running()?.scheduler.if_leader()?));
        self.members.iter().flat_map(|it| &it.machines).filter_map(answers).collect()
    }

    /// Returns a scheduler that serves a call, which may be a deposed one.
    pub(super) fn serving_leader(&mut self) -> Option<SimLeader> {
        if self.members.is_none() {
            return (!self.scheduler.is_down).then(|| self.scheduler.current());
        }
        let leaders = self.leading_members();
        let (_, answers) = self.rng.choose(&leaders)?;
        Some(self.scheduler.with_answers(answers.clone()))
    }

    /// Stops a lone member. In a group, a fault hits the leader or all members.
    pub(super) fn fail_scheduler(&mut self, seed: u64, sim: &mut SimContext) {
        let Some(group) = &mut self.members else {
            self.scheduler.agent.end();
            return self.scheduler.lose_leader();
        };
        let mut rng = SimRng::from_seed(seed);
        let mode = [StopMode::Graceful, StopMode::Killed, StopMode::PowerLoss][rng.index(3)];
        let leader = Host::Scheduler(self.scheduler.leader_id);
        let hosts = group.hosts().into_iter();
        let faults = match rng.index(5) {
            0 => hosts.map(|host| Fault::StopProcess(host, mode)).collect(),
            1 => vec![Fault::StopProcess(leader, mode)],
            2 => vec![Fault::PauseProcess(leader)],
            3 => vec![Fault::Disk(leader, DiskFault::Stalled)],
            _ => vec![Fault::Partition(vec![leader], hosts.filter(|it| *it != leader).collect())],
        };
        for fault in faults {
            group.trace(sim, Host::Simulator, format_args!("{fault}"));
            group.inject(&fault, sim);
        }
        self.follow_leader();
    }

    pub(super) fn recover_scheduler(&mut self, sim: &mut SimContext) {
        match &mut self.members {
            Some(group) => group.inject(&Fault::RecoverAll, sim),
            None if self.scheduler.is_down => self.scheduler.elect(),
            None => {}
        }
    }
}
