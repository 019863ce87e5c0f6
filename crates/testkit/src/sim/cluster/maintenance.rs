//! Trouble during which [operators](super::operators) ask for permits to stop, and stores that come
//! back behind a slow link.
//!
//! The network has no bandwidth. So a slow link holds back just the entries that a store has
//! missed, while heartbeats pass, as they do in a lane of their own.

use std::collections::BTreeMap;
use std::time::Duration;

use kiva_api::placement::{ClusterNode, StopTarget};
use kiva_base::{Feature, KeyRange, Moment, PeerRole, RegionId, StoreId};
use kiva_control::drain::Drain;
use kiva_raft::{Body, Index};
use kiva_raftstore::transport::{Content, Envelope};

use super::SimCluster;
use super::machine::Machine;
use super::operators::{AddressReuse, OperatorAnswer};
use crate::sim::{Fault, Host, SimContext, StopMode, SystemUnderTest};

const ZONES: [&str; 3] = ["a", "b", "c"];

/// Time of a permit: longer than the run, so that only a restart ends it.
const PERMIT_TIME: Duration = Duration::from_secs(3_600);

/// Time in which a healthy cluster grants a permit, and the patience of operators otherwise.
const GRANT_TIME_MAX: Duration = Duration::from_secs(15);
const SHORT_TIMEOUT: Duration = Duration::from_secs(4);

/// Time in which the scheduler has to know of trouble: a round of probes, and the next report.
const TROUBLE_NOTICE_TIME: Duration = Duration::from_secs(3);

/// Times that the missed entries take. The last one outlasts the probes.
const CATCH_UP_SECONDS: [u64; 3] = [0, 3, 60];

/// Shortest interval of the heartbeats on a slow link. Each prompts another append.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(50);

/// State of the operators' restarts.
#[derive(Default)]
pub(super) struct Maintenance {
    trouble: Trouble,
    /// True if at least one of the operators has to get its permits.
    expects_grant: bool,
    /// Empty until both operators have finished.
    pub(super) answers: Vec<OperatorAnswer>,
    pub(super) is_failing_over: bool,
    /// Hosts of the last stop.
    stopped: Vec<Host>,
    backlogs: BTreeMap<(StoreId, RegionId), Backlog>,
}

/// Kinds of faults during one round of maintenance.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TroubleKind {
    /// No fault.
    Calm,
    /// Two followers cannot reach each other.
    Cut,
    /// A follower's disk is nearly full.
    FullDisk,
    /// A follower comes back empty.
    LostDisk,
    /// A follower is away, and its leader gets its address.
    ReusedAddress,
    /// The scheduler's leader fails.
    Failover,
}

/// Fault during one round of maintenance.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Trouble {
    #[default]
    None,
    Cut(Host, Host),
    FullDisk(Host),
    LostDisk,
    /// The store is away, and another one gets its address.
    ReusedAddress(Host),
    Failover,
}

/// Returns the zone of a store or a member.
pub(super) fn zone_of(node: StoreId) -> &'static str {
    ZONES[node.get() as usize % ZONES.len()]
}

/// Entries that a replica has missed.
struct Backlog {
    last: Index,
    arrival: Moment,
    next_heartbeat: Moment,
}

impl Maintenance {
    pub(super) fn has_all_answers(&self) -> bool {
        !self.answers.is_empty() && !self.is_failing_over
    }

    /// Turns an append of missed entries into a heartbeat. Returns false to drop the message.
    pub(super) fn pass(&mut self, envelope: &mut Envelope, now: Moment) -> bool {
        if let Some(backlog) = self.backlogs.get_mut(&(envelope.to.store, envelope.region))
            && let Content::Raft(message) = &mut envelope.content
            && let Body::Append { slice, round, .. } = &message.body
            && now < backlog.arrival
            && slice.previous().index < backlog.last
            && !slice.entries().is_empty()
        {
            if now < backlog.next_heartbeat {
                return false;
            }
            backlog.next_heartbeat = now + HEARTBEAT_INTERVAL;
            message.body = Body::Heartbeat { commit: Index::ZERO, round: *round };
        }
        true
    }
}

impl SimCluster {
    /// Begins some trouble, and starts two operators who want to stop different things.
    pub(super) fn start_operators(&mut self, sim: &mut SimContext) {
        // A slow restart is trouble enough.
        let is_calm = self.maintenance.backlogs.values().all(|it| it.arrival <= self.time.now());
        let (leader, followers) = self.draw_group();
        let trouble =
            if is_calm { self.begin_trouble(leader, &followers, sim) } else { Trouble::None };
        // The trouble hits followers, so their leader is the node that they can spare least.
        let mut targets = self.stop_targets();
        let with_leader = Vec::from_iter(targets.iter().filter(|it| it.1.contains(&leader)));
        let reuse = match (leader, trouble) {
            (Host::Store(taker), Trouble::ReusedAddress(Host::Store(away))) => {
                Some(AddressReuse { taker, away })
            }
            _ => None,
        };
        // The single node comes before its zone.
        let choices = if reuse.is_some() { 1 } else { with_leader.len() };
        let first = with_leader[self.rng.index(choices)].clone();
        targets.retain(|(_, hosts)| hosts.iter().all(|it| !first.1.contains(it)));
        let second = targets.swap_remove(self.rng.index(targets.len()));
        self.maintenance.expects_grant = is_calm
            && matches!(trouble, Trouble::None | Trouble::Failover)
            && [&first, &second].iter().any(|(_, hosts)| self.can_spare(hosts, None));
        self.maintenance.trouble = trouble;
        self.maintenance.answers.clear();
        let delay = match trouble {
            Trouble::Cut(..) | Trouble::FullDisk(_) | Trouble::LostDisk => TROUBLE_NOTICE_TIME,
            Trouble::None | Trouble::ReusedAddress(_) | Trouble::Failover => Duration::ZERO,
        };
        let timeout = if self.maintenance.expects_grant { GRANT_TIME_MAX } else { SHORT_TIMEOUT };
        let drains = [first, second]
            .map(|(target, hosts)| (Drain { target, time: PERMIT_TIME, timeout }, hosts));
        self.spawn_operators(drains, delay, reuse);
        if trouble == Trouble::Failover {
            self.spawn_failover();
        }
    }

    /// Returns the host of a leader, mostly, and the other hosts of its kind.
    fn draw_group(&mut self) -> (Host, Vec<Host>) {
        let (leader, mut hosts) = match &self.members {
            Some(group) if self.rng.index(3) == 0 => {
                (Some(Host::Scheduler(self.scheduler.leader_id)), group.hosts())
            }
            _ => {
                let regions = Vec::from_iter(self.placement.records().map(|it| it.region.id));
                let leader = self.rng.choose(&regions).and_then(|it| self.placement.leader(*it));
                (leader.map(|it| Host::Store(it.store)), self.hosts())
            }
        };
        let any = hosts[self.rng.index(hosts.len())];
        let leader = leader.filter(|_| self.rng.index(4) > 0).unwrap_or(any);
        hosts.retain(|it| *it != leader);
        (leader, hosts)
    }

    fn begin_trouble(&mut self, leader: Host, hosts: &[Host], sim: &mut SimContext) -> Trouble {
        use TroubleKind::*;
        let position = self.rng.index(hosts.len());
        let one = hosts[position];
        let other = hosts[(position + 1) % hosts.len()];
        let is_store = matches!(one, Host::Store(_));
        // Links are probed from this version on.
        let has_probes = self.scheduler.leader.cluster_version().allows(Feature::LinkProbes);
        // An empty store would replace the one whose address it takes.
        let has_peers = self
            .placement
            .records()
            .any(|record| record.region.peers.iter().any(|it| Host::Store(it.store) == leader));
        let kinds = [Calm, Cut, Cut, FullDisk, LostDisk, LostDisk, ReusedAddress, Failover];
        match self.config.only_trouble.unwrap_or(kinds[self.rng.index(kinds.len())]) {
            Cut if has_probes && self.can_spare(&[one], None) => {
                self.count("cuts during maintenance", 1);
                self.inject_into(one, &Fault::CutLink(one, other), sim);
                Trouble::Cut(one, other)
            }
            FullDisk if is_store => {
                self.count("full disks during maintenance", 1);
                self.set_nearly_full(one, true);
                Trouble::FullDisk(one)
            }
            LostDisk if is_store && self.config.changes_members && self.tolerates_lost_disk() => {
                self.count("repairs during maintenance", 1);
                self.inject_into(one, &Fault::StopProcess(one, StopMode::DiskLoss), sim);
                self.inject_into(one, &Fault::StartProcess(one), sim);
                Trouble::LostDisk
            }
            Failover => Trouble::Failover,
            ReusedAddress if has_peers && self.can_spare(&[one], None) => {
                self.count("reused addresses during maintenance", 1);
                self.inject_into(one, &Fault::StopProcess(one, StopMode::PowerLoss), sim);
                Trouble::ReusedAddress(one)
            }
            _ => Trouble::None,
        }
    }

    fn set_nearly_full(&mut self, host: Host, is_full: bool) {
        // Otherwise that fault would end this one.
        self.config.fills_disks = false;
        let machine = self.machine(host);
        machine.dir.log_disk.set_nearly_full(is_full);
        if let Some(process) = &machine.process {
            process.router.log().refresh_disk_space().expect("the disk works");
        }
    }

    /// Returns each node and each zone, with its hosts.
    fn stop_targets(&self) -> Vec<(StopTarget, Vec<Host>)> {
        let members = self.members.iter().flat_map(|it| &it.machines);
        let members = members.map(|it| (ClusterNode::Member(it.dir.id), it.host));
        let stores = self.machines.iter().map(|it| (ClusterNode::Store(it.dir.id), it.host));
        let nodes = Vec::from_iter(members.chain(stores));
        let in_zone = |zone: &str| {
            let hosts = nodes.iter().filter(|(node, _)| zone_of(node.id()) == zone).map(|it| it.1);
            (StopTarget::Zone(zone.into()), hosts.collect())
        };
        let single = nodes.iter().map(|(node, host)| (StopTarget::Nodes(vec![*node]), vec![*host]));
        single.chain(ZONES.map(in_zone)).collect()
    }

    /// Returns true if each region on these hosts keeps a majority of its voters without them, and
    /// without one whose disk is full.
    fn can_spare(&self, hosts: &[Host], full: Option<Host>) -> bool {
        self.placement.records().all(|record| {
            let voters = record.region.peers.iter().filter(|it| it.role == PeerRole::Voter);
            let voters = Vec::from_iter(voters.filter_map(|it| Some(self.store(it.store)?.host)));
            let stay = voters.iter().filter(|it| !hosts.contains(it));
            stay.clone().count() == voters.len()
                || 2 * stay.filter(|it| Some(**it) != full).count() > voters.len()
        })
    }

    pub(super) fn stop_granted(&mut self, sim: &mut SimContext) -> Result<Vec<String>, String> {
        let mut names = Vec::new();
        let mut refusals = Vec::new();
        for (target, answer) in std::mem::take(&mut self.maintenance.answers) {
            match answer {
                Ok(mut hosts) => {
                    // A failover may have restarted a member, which uses its permit up.
                    hosts.retain(|host| match (*host, self.maintenance.trouble) {
                        (Host::Scheduler(id), Trouble::Failover) => {
                            StoreId::new(id).is_some_and(|id| {
                                self.scheduler.leader.is_draining(ClusterNode::Member(id))
                            })
                        }
                        _ => true,
                    });
                    let is_zone = matches!(target, StopTarget::Zone(_));
                    self.count(if is_zone { "stopped zones" } else { "stopped nodes" }, 1);
                    self.maintenance.stopped.extend(hosts);
                    names.push(target.to_string());
                }
                Err(reason) => refusals.push(format!("{target}: {reason}")),
            }
        }
        self.count("refused stops", refusals.len() as u64);
        // An idle disk counts as slow for a while after its fault, and gets no leaders.
        let stores = self.scheduler.leader.cluster_view().stores;
        let is_healthy = stores.values().all(|it| !it.is_overloaded());
        if names.is_empty() && self.maintenance.expects_grant && is_healthy {
            let reports = self.scheduler.leader.node_conditions();
            let regions = self.scheduler.leader.regions(&KeyRange::ALL, usize::MAX);
            let facts = format!("{stores:?}\n{reports:?}\n{regions:?}");
            return Err(format!("a healthy cluster lets nothing stop: {refusals:?}\n{facts}"));
        }
        // Such a disk fails only later, so the probes would not show it.
        if let Trouble::FullDisk(host) = self.maintenance.trouble {
            if !self.can_spare(&self.maintenance.stopped, Some(host)) {
                return Err(format!("{names:?} may stop, and leave the full disk of {host}"));
            }
            self.set_nearly_full(host, false);
        }
        for host in self.maintenance.stopped.clone() {
            let mode = [StopMode::Graceful, StopMode::PowerLoss][self.rng.index(2)];
            self.inject_into(host, &Fault::StopProcess(host, mode), sim);
        }
        if let Trouble::ReusedAddress(away) = self.maintenance.trouble
            && !self.maintenance.stopped.contains(&away)
        {
            self.maintenance.stopped.push(away);
        }
        Ok(names)
    }

    pub(super) fn restart_behind_slow_links(&mut self, sim: &mut SimContext) {
        let now = self.time.now();
        if let Trouble::Cut(one, other) = self.maintenance.trouble {
            self.inject_into(one, &Fault::RestoreLink(one, other), sim);
        }
        for host in std::mem::take(&mut self.maintenance.stopped) {
            self.inject_into(host, &Fault::StartProcess(host), sim);
            let Some(store) = self.machines.iter().find(|it| it.host == host) else { continue };
            // These stores skip the registration, by which a real one announces its start.
            self.scheduler.leader.note_store_start(store.dir.id);
            let arrival = now + Duration::from_secs(CATCH_UP_SECONDS[self.rng.index(3)]);
            let replicas = self
                .machines
                .iter()
                .filter_map(Machine::running)
                .flat_map(|it| it.store.statuses());
            for replica in replicas {
                let Some(record) = replica.record else { continue };
                let backlog =
                    Backlog { last: replica.raft.hard_state.commit, arrival, next_heartbeat: now };
                self.maintenance.backlogs.insert((store.dir.id, record.region.id), backlog);
            }
        }
    }

    fn inject_into(&mut self, host: Host, fault: &Fault, sim: &mut SimContext) {
        self.trace(sim, Host::Simulator, format_args!("maintenance: {fault}"));
        match (&mut self.members, host) {
            (Some(group), Host::Scheduler(_)) => {
                group.inject(fault, sim);
                self.follow_leader();
            }
            _ => self.inject(fault, sim),
        }
    }
}
