//! An operator who believes the status, and stores that come back behind a slow link.
//!
//! The network has no bandwidth. So a slow link holds back just the entries that a store has
//! missed, while heartbeats pass, as they do in a lane of their own.

use std::collections::BTreeMap;
use std::time::Duration;

use kiva_base::{Moment, RegionId, StoreId, ZONE_LABEL};
use kiva_raft::{Body, Index};
use kiva_raftstore::transport::{Content, Envelope};
use kiva_status::diagnose;

use super::SimCluster;
use super::machine::Machine;
use crate::sim::{Fault, Host, SimContext, StopMode, SystemUnderTest};

const ZONES: [&str; 3] = ["a", "b", "c"];

/// Times that the missed entries take. The last one outlasts the probes.
const CATCH_UP_SECONDS: [u64; 3] = [0, 3, 60];

/// Shortest interval of the heartbeats on a slow link. Each prompts another append.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(50);

/// State of the operator's restarts.
#[derive(Default)]
pub(super) struct Maintenance {
    /// Hosts of the last stop.
    stopped: Vec<Host>,
    backlogs: BTreeMap<(StoreId, RegionId), Backlog>,
}

/// Entries that a replica has missed.
struct Backlog {
    last: Index,
    arrival: Moment,
    next_heartbeat: Moment,
}

impl Maintenance {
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
    pub(super) fn stop_by_status(&mut self, sim: &mut SimContext) -> Option<String> {
        let mut choices = self.dispensable();
        choices.retain(|(_, hosts)| hosts.iter().all(|it| !self.maintenance.stopped.contains(it)));
        let (name, hosts) = self.rng.choose(&choices)?.clone();
        let mode = [StopMode::Graceful, StopMode::PowerLoss][self.rng.index(2)];
        self.count(if name.starts_with(ZONE_LABEL) { "stopped zones" } else { "stopped nodes" }, 1);
        for host in &hosts {
            self.inject_into(*host, &Fault::StopProcess(*host, mode), sim);
        }
        self.maintenance.stopped = hosts;
        Some(name)
    }

    pub(super) fn restart_behind_slow_links(&mut self, sim: &mut SimContext) {
        let now = self.time.now();
        for host in self.maintenance.stopped.clone() {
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

    /// Returns the nodes and zones that can stop by the status, each with its hosts.
    fn dispensable(&self) -> Vec<(String, Vec<Host>)> {
        if self.scheduler.is_down {
            return Vec::new();
        }
        let mut facts = self.leader_view().facts();
        facts.location_labels = vec![ZONE_LABEL.into()];
        let mut nodes = Vec::new();
        for ((member, zone), id) in facts.members.iter_mut().zip(ZONES).zip(1..) {
            member.zone = Some(zone.into());
            nodes.push((Host::Scheduler(id), zone));
        }
        for (store, zone) in facts.stores.iter_mut().zip(ZONES.into_iter().cycle()) {
            store.labels = vec![(ZONE_LABEL.into(), zone.into())];
            let machine = StoreId::new(store.id).and_then(|id| self.store(id));
            nodes.push((machine.expect("it has registered").host, zone));
        }
        let status = diagnose(facts, &Default::default(), &Default::default());
        let single = status.nodes().zip(&nodes).filter(|((_, it), _)| it.can_stop == Some(true));
        let zones =
            status.fault_tolerance.iter().flat_map(|it| &it.domains).filter(|it| it.can_be_lost);
        let hosts_in = |name: &str| {
            nodes.iter().filter(|(_, zone)| name.ends_with(zone)).map(|(host, _)| *host).collect()
        };
        let zones = zones.map(|it| (it.name.clone(), hosts_in(&it.name)));
        single.map(|((name, _), (host, _))| (name, vec![*host])).chain(zones).collect()
    }
}
