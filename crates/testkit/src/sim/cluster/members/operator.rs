//! Operator of the members, who follows the documented procedures with pauses and mistakes.
//!
//! Each step is repeated until it succeeds, so a cluster that has stopped serving fails the run.

use std::future::ready;
use std::time::Duration;

use kiva_base::{Clock, StoreId, Timestamp};
use kiva_control::limits::GENERATION_INTERVAL;
use kiva_control::member::{BootstrapMode, MemberCalls};
use kiva_etcd::pb::{Caller, PutRequest};
use kiva_scheduler::members::MemberAttributes;
use kiva_scheduler::{Error, JoinRequest, RequestError};

use super::process::MemberNetwork;
use super::{ETCD_GROUP, MACHINES, SCHEDULER_GROUP};
use crate::sim::cluster::scheduler_member::member_name;
use crate::sim::cluster::{Incident, SimConfig};
use crate::sim::{Fault, Host, Probability, SimRng, StopMode, SystemUnderTest};

/// Procedures in one run.
const PROCEDURES: usize = 5;
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Starts on a wrong directory, all of which have to be refused.
const REFUSALS: usize = 3;
/// Time in which a member opens its replicas.
const START_TIME: Duration = Duration::from_secs(3);
/// Error of a wrong clock. Timestamps may be ahead by a hundredth of it.
const CLOCK_ERROR_MS: i64 = 3 * 3_600_000;

struct MemberOperator {
    network: MemberNetwork,
    rng: SimRng,
    only_incident: Option<Incident>,
    /// Running voters, in random order.
    voters: Vec<Host>,
    /// Version of the key that each check writes.
    version: i64,
    timestamp: Timestamp,
}

/// Founds a cluster and works on it.
pub(super) async fn run(network: MemberNetwork, mut rng: SimRng, config: SimConfig) {
    let SimConfig { is_calm, only_incident, .. } = config;
    let founders = match only_incident {
        Some(Incident::UnstartedMember) => 1,
        // Only another member can notice a lost or wrong directory.
        Some(Incident::LostDirectory | Incident::WrongDirectories) => 3,
        _ => [1, 3][rng.index(2)],
    };
    let voters = Vec::from_iter((1..=founders).map(Host::store));
    let mut operator = MemberOperator {
        network,
        rng,
        only_incident,
        voters: voters.clone(),
        version: 0,
        timestamp: Timestamp::ZERO,
    };
    let initial = voters.clone();
    operator.network.handle.run(move |it, _| it.etcd_data.place(&initial)).await;
    for host in voters {
        operator.switch_on(host).await;
    }
    operator.check_service().await;
    if operator.insists_on(Incident::WrongDirectories) {
        operator.start_older_copy().await;
        operator.check_service().await;
        operator.start_alone_without_disk().await;
        operator.check_service().await;
    }
    // A group that loses its majority is noticed only by a timeout, which should be short.
    let count = if operator.insists_on(Incident::UnstartedMember) { 1 } else { PROCEDURES };
    for _ in 0..count {
        operator.rng.shuffle(&mut operator.voters);
        let spare = (1..=MACHINES).map(Host::store).find(|it| !operator.voters.contains(it));
        match (operator.rng.index(8), operator.voters.len(), spare) {
            _ if operator.insists_on(Incident::LostDirectory) => {
                operator.voters.sort();
                operator.lose_power().await;
            }
            (_, _, Some(host)) if operator.insists_on(Incident::UnstartedMember) => {
                operator.add(host).await
            }
            (0, 3.., _) => operator.lose_power().await,
            // A leader that hears no other clock in time goes on with its own.
            (1, 3.., _) if is_calm => operator.elect_wrong_clock().await,
            // A wrong directory that hears no other member in time goes on, too.
            (6, 2.., _) if is_calm => operator.start_older_copy().await,
            (7, 2.., _) if is_calm => operator.start_alone_without_disk().await,
            (0..4 | 6, _, Some(host)) => operator.add(host).await,
            _ => operator.remove_voter().await,
        }
        operator.check_service().await;
    }
    operator.network.handle.post(|it, _| {
        it.activity = None;
        it.groups[SCHEDULER_GROUP].users.is_prolonged = false;
    });
}

impl MemberOperator {
    fn insists_on(&self, incident: Incident) -> bool {
        self.only_incident == Some(incident)
    }

    /// Adds a voter or a learner, which may never start, or die before its promotion.
    async fn add(&mut self, host: Host) {
        if self.rng.happens(Probability::percent(25)) {
            self.begin("starts a member without adding it", host);
            self.switch_on(host).await;
            self.pause().await;
            let groups = self.network.call(host, |it| ready(it.groups)).await;
            assert!(groups.is_none(), "a member has joined that nobody has added");
            self.switch_off(host).await;
        }
        let is_learner = self.toss() && !self.insists_on(Incident::UnstartedMember);
        self.begin(if is_learner { "adds a learner" } else { "adds a voter" }, host);
        let request = JoinRequest {
            id: None,
            name: host.to_string(),
            peer_address: host.to_string(),
            attributes: Some(MemberAttributes { is_learner, peer_urls: Vec::new() }),
            ..JoinRequest::default()
        };
        let address = self.voters[0].to_string();
        let announce = async || self.network.enrol(&address, None, request.clone()).await.ok();
        let announced = self.retry(announce).await.member;
        self.pause().await;
        if self.rng.happens(Probability::percent(25)) || self.insists_on(Incident::UnstartedMember)
        {
            self.begin("never starts a member", host);
            self.check_service().await;
            return self.remove(host, announced).await;
        }
        self.switch_on(host).await;
        // A member whose first answer was lost has joined once more, under a new id.
        let id = self.ready(host).await;
        if is_learner {
            self.pause().await;
            if self.toss() {
                self.begin("loses a learner", host);
                self.switch_off(host).await;
                self.check_service().await;
                return self.remove(host, id).await;
            }
            self.begin("promotes a learner", host);
            let promotion = JoinRequest {
                id: Some(id),
                name: member_name(host),
                client_address: host.to_string(),
                attributes: Some(MemberAttributes::default()),
                ..request
            };
            self.retry(async || self.network.enrol(&address, None, promotion.clone()).await.ok())
                .await;
        }
        let votes = async || {
            let votes = self
                .network
                .call_leader(&address, move |it, _| ready(Ok(it.scheduler.is_voting_member(id))));
            votes.await.ok().filter(|votes| *votes)
        };
        self.retry(votes).await;
        self.voters.push(host);
    }

    async fn remove_voter(&mut self) {
        let host = self.voters[0];
        self.begin("removes a voter", host);
        let id = self.ready(host).await;
        if self.voters.len() == 1 {
            return assert!(self.try_remove(id).await.is_none(), "the only voter was removed");
        }
        self.voters.remove(0);
        self.remove(host, id).await;
        // The others must remember the removal.
        if self.toss() {
            self.restart_voters().await;
        }
    }

    /// Removes a member, and erases its machine as soon as that has succeeded.
    async fn remove(&mut self, host: Host, id: StoreId) {
        self.retry(async || self.try_remove(id).await).await;
        self.switch_off(host).await;
        self.erase(host).await;
    }

    async fn try_remove(&self, id: StoreId) -> Option<()> {
        let address = self.voters[0].to_string();
        let removal = self.network.call_leader(&address, move |leader, groups| async move {
            groups.remove(&leader.scheduler, id.get()).await
        });
        matches!(removal.await, Ok(()) | Err(Error::Rejected(RequestError::MemberNotFound(_))))
            .then_some(())
    }

    /// Restarts all machines. One of them comes late, or with an empty directory.
    async fn lose_power(&mut self) {
        self.pause().await;
        let host = self.voters.remove(0);
        let is_late = self.toss() && !self.insists_on(Incident::LostDirectory);
        self.begin(if is_late { "starts a member late" } else { "loses a directory" }, host);
        self.switch_off(host).await;
        self.restart_voters().await;
        if is_late {
            self.check_service().await;
        } else {
            self.erase(host).await;
        }
        self.switch_on(host).await;
        self.voters.push(host);
    }

    /// Starts a member on an older copy of one group's directory, or of both.
    async fn start_older_copy(&mut self) {
        let host = self.voters[0];
        self.begin("starts an older copy", host);
        let groups: &[usize] =
            [&[SCHEDULER_GROUP][..], &[ETCD_GROUP], &[SCHEDULER_GROUP, ETCD_GROUP]]
                [self.rng.index(3)];
        self.switch_off(host).await;
        let copy = self.network.handle.run(move |it, _| {
            Vec::from_iter(groups.iter().map(|&at| (at, it.groups[at].machine(host).dir.copy())))
        });
        let copies = copy.await;
        self.switch_on(host).await;
        self.check_service().await;
        // The others flush what they know with their own next generation.
        self.network.clock.sleep(2 * GENERATION_INTERVAL).await;
        self.switch_off(host).await;
        self.network.handle.post(move |it, _| {
            for (at, copy) in copies {
                it.groups[at].machine(host).mount(copy);
            }
        });
        self.expect_refusal(self.initial_cluster(host)).await;
    }

    /// Starts a member whose disk is not mounted, with the flags of a lone founder.
    async fn start_alone_without_disk(&mut self) {
        let host = self.voters[0];
        self.begin("starts alone without a disk", host);
        self.switch_off(host).await;
        self.network.handle.post(move |it, _| {
            for machine in it.groups.iter_mut().map(|group| group.machine(host)) {
                machine.mount(machine.empty_directory());
            }
        });
        self.expect_refusal(BootstrapMode::NewCluster).await;
    }

    /// Lets the service manager start the first voter on its wrong directory a few times, perhaps
    /// after a power failure of the others. Then mounts the right one.
    async fn expect_refusal(&mut self, mode: BootstrapMode) {
        let host = self.voters[0];
        if self.toss() {
            for &other in &self.voters[1..] {
                self.switch_off(other).await;
                self.switch_on(other).await;
            }
            self.network.clock.sleep(START_TIME).await;
        }
        self.network.handle.post(move |it, _| it.wrong_directory = Some((host, 0)));
        self.switch_on_with(host, mode).await;
        let is_refused = async || {
            self.network.handle.run(|it, _| it.wrong_directory.filter(|it| it.1 >= REFUSALS)).await
        };
        self.retry(is_refused).await;
        self.switch_off(host).await;
        self.network.handle.post(move |it, _| {
            it.wrong_directory = None;
            for machine in it.groups.iter_mut().map(|group| group.machine(host)) {
                if let Some(right) = machine.shelved.take() {
                    machine.dir = right;
                }
            }
        });
        self.switch_on(host).await;
    }

    async fn elect_wrong_clock(&mut self) {
        let host = self.voters[0];
        self.begin("sets a wrong clock", host);
        for by_ms in [CLOCK_ERROR_MS, -CLOCK_ERROR_MS] {
            let jump = Fault::ClockJump(host, by_ms);
            self.network.handle.post(move |it, sim| it.groups[SCHEDULER_GROUP].inject(&jump, sim));
            self.restart_voters().await;
            self.check_service().await;
        }
    }

    /// Checks that each voter serves both APIs, and that no write or timestamp was lost.
    async fn check_service(&mut self) {
        for host in self.voters.clone() {
            let address = host.to_string();
            let allocate = async || {
                self.network
                    .call_leader(&address, |it, _| async move { it.scheduler.timestamps(1).await })
                    .await
                    .ok()
            };
            let timestamp = self.retry(allocate).await;
            let ahead_ms = timestamp.physical_ms().saturating_sub(self.network.clock.wall_ms());
            assert!(timestamp > self.timestamp, "a timestamp went back");
            assert!(ahead_ms < CLOCK_ERROR_MS.unsigned_abs() / 100, "timestamps jumped ahead");
            self.timestamp = timestamp;

            let put = async || {
                let request = PutRequest { key: "key".into(), prev_kv: true, ..Default::default() };
                self.network
                    .call(host, |it| async { it.etcd?.put(&Caller::default(), request).await.ok() })
                    .await
            };
            let previous = self.retry(put).await.prev_kv.map_or(0, |it| it.version);
            assert!(previous >= self.version, "{host} has lost a write");
            self.version = previous + 1;
        }
    }

    /// Waits until a member is ready, and returns its id.
    async fn ready(&self, host: Host) -> StoreId {
        self.retry(async || self.network.call(host, |it| ready(it.etcd)).await).await.id()
    }

    /// Starts a member with the other voters as its `--initial-cluster`.
    async fn switch_on(&self, host: Host) {
        self.switch_on_with(host, self.initial_cluster(host)).await;
    }

    fn initial_cluster(&self, host: Host) -> BootstrapMode {
        let others = self.voters.iter().filter(|it| **it != host);
        BootstrapMode::InitialCluster(others.map(|it| (member_name(*it), it.to_string())).collect())
    }

    async fn switch_on_with(&self, host: Host, mode: BootstrapMode) {
        let start = self.network.handle.run(move |it, sim| {
            it.services.insert(host, mode);
            it.start(host, sim);
        });
        start.await;
    }

    async fn switch_off(&self, host: Host) {
        let stop = self.network.handle.run(move |it, sim| {
            it.services.remove(&host);
            it.inject(&Fault::StopProcess(host, StopMode::PowerLoss), sim);
        });
        stop.await;
    }

    async fn restart_voters(&self) {
        for host in &self.voters {
            self.switch_off(*host).await;
            self.switch_on(*host).await;
        }
    }

    async fn erase(&self, host: Host) {
        let erase = self.network.handle.run(move |it, _| {
            it.etcd_data.erase(host);
            for machine in it.groups.iter_mut().map(|group| group.machine(host)) {
                machine.dir = machine.empty_directory();
            }
        });
        erase.await;
    }

    fn begin(&self, procedure: &'static str, host: Host) {
        self.network.handle.post(move |it, sim| {
            sim.trace.record(sim.time.now(), host, format_args!("the operator {procedure}"));
            it.groups[SCHEDULER_GROUP].count(procedure, 1);
            it.activity = Some(format!("{procedure}: {host}"));
        });
    }

    async fn retry<T>(&self, attempt: impl AsyncFn() -> Option<T>) -> T {
        loop {
            match attempt().await {
                Some(answer) => return answer,
                None => self.network.clock.sleep(RETRY_PAUSE).await,
            }
        }
    }

    async fn pause(&mut self) {
        self.network.clock.sleep(Duration::from_millis(self.rng.number(0..4_000))).await;
    }

    fn toss(&mut self) -> bool {
        self.rng.happens(Probability::percent(50))
    }
}
