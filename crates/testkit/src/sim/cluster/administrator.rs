//! Administrator who causes one incident after another, takes a while to notice, and repairs it.
//!
//! Each incident begins on a healthy cluster, and has to end with one. In between, the status has
//! to agree with the [facts](super::facts). No incident may lose a write of the workload.

mod lost_keys;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kiva_api::placement::{ClusterNode, StopTarget};
use kiva_base::{Clock, StoreId};
use kiva_control::drain::{Drain, DrainError};
use kiva_control::recovery::{StoreRecovery, StoreRecoveryError};
use kiva_raftlog::Log;
use kiva_scheduler::StoreState;

use super::SimCluster;
use super::client_ports::SimPorts;
use super::config::Incident;
use super::machine::{Directory, Machine};
use super::scheduler::{CutOff, MEMBERS, REPLICAS};
use crate::sim::{DiskFault, Fault, Host, SimRng, StopMode, SystemUnderTest};

/// Interval at which the administrator looks at the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time after which the status has to be right: that of two missed heartbeats, and some more.
const STATUS_DELAY_MAX: Duration = Duration::from_secs(30);
/// Time without other faults after which a repair has to have its effect.
const REPAIR_TIME_MAX: Duration = Duration::from_secs(90);
/// Length of a drain: longer than any incident, so that only a restart ends it.
const DRAIN_TIME: Duration = Duration::from_secs(3_600);

/// Fault of two machines at once.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MajorityLoss {
    /// Their disks are gone.
    Disks,
    /// Their disks are gone, and the others lose some keys to damaged files.
    DisksAndKeys,
    /// Their logs end in bad sectors.
    LogEnds,
}

struct Administrator {
    ports: SimPorts,
    /// Machines in a new order for each incident; the first ones are hit.
    hosts: Vec<Host>,
    rng: SimRng,
}

/// Causes at least one incident, and more until the other faults end.
pub(super) async fn run(
    ports: SimPorts,
    hosts: Vec<Host>,
    rng: SimRng,
    only_incident: Option<Incident>,
    has_files: bool,
) {
    let mut this = Administrator { ports, hosts, rng };
    this.expect(REPAIR_TIME_MAX, |it| it.check_healthy()).await;
    for election_timeout_ms in ["0", "1200"].into_iter().cycle() {
        this.set("election-timeout-ms", election_timeout_ms.to_owned()).await;
        this.rng.shuffle(&mut this.hosts);
        match this.rng.index(if has_files { 13 } else { 11 }) {
            _ if only_incident == Some(Incident::DeposedLeader) => this.deposed_leader().await,
            _ if only_incident == Some(Incident::BadLogEnds) => {
                this.bad_log_end().await;
                this.lost_majority(MajorityLoss::LogEnds).await;
            }
            _ if only_incident == Some(Incident::LostKeys) => {
                this.lost_keys().await;
                this.lost_majority(MajorityLoss::DisksAndKeys).await;
            }
            0 => this.empty_directories().await,
            1 => this.older_directories().await,
            2 => this.swapped_directories().await,
            3 => this.changed_replicas().await,
            4 => this.new_cluster().await,
            5 => this.lost_majority(MajorityLoss::Disks).await,
            6 => this.silent_member().await,
            7 => this.drained_store().await,
            8 => this.bad_log_end().await,
            9 => this.lost_majority(MajorityLoss::LogEnds).await,
            10 => this.hung_disk().await,
            11 => this.lost_keys().await,
            _ => this.lost_majority(MajorityLoss::DisksAndKeys).await,
        }
        this.expect(REPAIR_TIME_MAX, |it| it.check_healthy()).await;
        if this.with(|it| it.have_faults_ended).await {
            return;
        }
    }
}

impl Administrator {
    /// Stores start before their volumes are mounted.
    async fn empty_directories(&mut self) {
        let hosts = self.one_or_most();
        self.begin("empty directories", &hosts);
        self.stop(&hosts).await;
        self.each(&hosts, |it| it.mount(it.empty_directory())).await;
        self.start(&hosts).await;
        self.notice().await;
        self.stop(&hosts).await;
        for &host in &hosts {
            self.with(move |cluster| {
                let right = cluster.machine(host).shelved.take().expect("it was shelved");
                // A store whose replicas are all replaced is told to give up its directory.
                let view = cluster.scheduler.leader.store(right.id.get());
                let has_peers = cluster.scheduler.leader.store_regions(right.id).peers > 0;
                if view.is_ok_and(|it| it.store.state == StoreState::Up) || has_peers {
                    cluster.machine(host).dir = right;
                }
            })
            .await;
        }
        self.start(&hosts).await;
    }

    /// Stores are put back from copies.
    async fn older_directories(&mut self) {
        let hosts = self.one_or_most();
        self.begin("older directories", &hosts);
        self.stop(&hosts).await;
        let mut copies = self.each(&hosts, |it| it.dir.copy()).await;
        self.start(&hosts).await;
        self.sleep(2_000..15_000).await;
        self.expect(REPAIR_TIME_MAX, |it| it.check_healthy()).await;
        // A copy is detected only if it is older than the last heartbeat.
        let scheduler = self.with(|it| it.scheduler.leader.clone()).await;
        let is_older = |copy: &mut Directory| {
            let opened = Log::open(
                Arc::new(copy.copy().log_disk),
                kiva_raftlog::Options { segment_size: 4096 },
            );
            let known = scheduler.describe_store(copy.id.get()).expect("the store is registered");
            opened.is_ok_and(|it| it.position.0 < known.log.position)
        };
        if !copies.iter_mut().all(is_older) {
            return;
        }
        self.stop(&hosts).await;
        self.each(&hosts, move |it| it.mount(copies.remove(0))).await;
        self.start(&hosts).await;
        self.notice().await;
        self.stop(&hosts).await;
        self.each(&hosts, |it| it.dir = it.shelved.take().expect("it was shelved")).await;
        self.start(&hosts).await;
    }

    /// Two stores start at each other's addresses, and may stay there.
    async fn swapped_directories(&mut self) {
        let hosts = [self.hosts[0], self.hosts[1]];
        self.begin("swapped directories", &hosts);
        for _ in 0..self.rng.number(1..3) {
            self.stop(&hosts).await;
            self.with(move |cluster| {
                let both = cluster.machines.get_disjoint_mut(hosts.map(SimCluster::position));
                let [one, other] = both.expect("the hosts differ");
                std::mem::swap(&mut one.dir, &mut other.dir);
            })
            .await;
            self.start(&hosts).await;
            self.notice().await;
        }
    }

    /// The number of replicas changes just after a store has died.
    async fn changed_replicas(&mut self) {
        let hosts = [self.hosts[0]];
        self.begin("changes of replicas", &hosts);
        self.stop(&hosts).await;
        let replicas = [1, 2, 2, 5][self.rng.index(4)];
        self.set_replicas(replicas).await;
        self.notice().await;
        self.expect_if_calm(SimCluster::check_available).await;
        self.set_replicas(REPLICAS).await;
        self.start(&hosts).await;
    }

    /// The scheduler starts from empty directories, and creates a cluster at the old addresses.
    async fn new_cluster(&mut self) {
        let hosts = self.one_or_most();
        self.begin("new clusters", &hosts);
        let old = self.with(|it| it.scheduler.replace(it.scheduler.host.found(8))).await;
        self.stop(&hosts).await;
        self.start(&hosts).await;
        self.sleep(0..10_000).await;
        self.with(move |it| {
            assert!(it.scheduler.leader.stores().is_empty(), "a store has joined another cluster");
            it.scheduler.replace(old);
        })
        .await;
    }

    /// The log of a store ends in a bad sector. The others serve its regions meanwhile.
    async fn bad_log_end(&mut self) {
        let hosts = [self.hosts[0]];
        self.begin("bad ends of logs", &hosts);
        self.stop(&hosts).await;
        self.on_each(&hosts, SimCluster::damage_log_end).await;
        self.start(&hosts).await;
        self.notice().await;
        self.expect_if_calm(SimCluster::check_available).await;
        self.salvage(&hosts).await;
    }

    /// Gives up what bad sectors hide in the logs of these stores, and starts them.
    async fn salvage(&mut self, hosts: &[Host]) {
        self.stop(hosts).await;
        self.on_each(hosts, SimCluster::salvage_log).await;
        self.start(hosts).await;
    }

    /// Two machines lose their votes, at a moment when the others have all committed entries. The
    /// recovery may meet damaged logs, and reads of tables that fail or are wrong.
    async fn lost_majority(&mut self, loss: MajorityLoss) {
        let hosts = [self.hosts[0], self.hosts[1]];
        self.begin("recoveries", &hosts);
        if loss == MajorityLoss::DisksAndKeys {
            self.write_victims().await;
        }
        self.expect(REPAIR_TIME_MAX, move |cluster| {
            cluster.check_healthy()?;
            cluster.check_survivors(hosts)?;
            // Nothing is committed between the check and the stop.
            for host in hosts.iter() {
                cluster.machine(*host).is_paused = true;
            }
            Ok(())
        })
        .await;
        self.stop(&hosts).await;
        let lost = match loss {
            MajorityLoss::Disks | MajorityLoss::DisksAndKeys => self.lose_disks(&hosts).await,
            MajorityLoss::LogEnds => {
                self.on_each(&hosts, SimCluster::damage_log_end).await;
                self.start(&hosts).await;
                self.notice().await;
                self.salvage(&hosts).await;
                BTreeSet::new()
            }
        };
        let lost_keys = match loss {
            MajorityLoss::DisksAndKeys => Some(self.damage_victims().await),
            _ => None,
        };
        self.notice().await;
        if self.with(|it| it.rng.index(3) > 0).await {
            self.ports.handle.run(SimCluster::damage_logs_for_a_while).await;
        }
        let disturbs_reads = self.rng.index(2) == 0;
        self.with(move |it| it.disturb_reads(disturbs_reads)).await;
        while let result @ (Ok(false) | Err(_)) = self.recover(&lost).await {
            if self.rng.index(3) == 0 {
                self.with(|it| it.disturb_reads(false)).await;
            }
            self.ports.handle.post(move |it, sim| {
                it.trace(sim, Host::Simulator, format_args!("recovery goes on: {result:?}"));
            });
            self.sleep(500..3_000).await;
        }
        self.with(|it| it.disturb_reads(false)).await;
        self.with(SimCluster::keep_log_damage).await;
        self.start(&hosts).await;
        if let Some(lost_keys) = lost_keys {
            self.settle_victims(lost_keys).await;
        }
    }

    /// Empties the directories of stopped stores, which may start again. Returns their ids.
    async fn lose_disks(&mut self, hosts: &[Host]) -> BTreeSet<StoreId> {
        let lose = |it: &mut Machine| {
            let empty = it.empty_directory();
            std::mem::replace(&mut it.dir, empty).id
        };
        let lost = BTreeSet::from_iter(self.each(hosts, lose).await);
        if self.rng.index(2) == 0 {
            self.start(hosts).await;
        }
        lost
    }

    /// Runs a recovery, and may interrupt it. Returns true if nothing was left to do.
    async fn recover(&mut self, lost: &BTreeSet<StoreId>) -> Result<bool, StoreRecoveryError> {
        let recovery = StoreRecovery {
            client: self.ports.clone().connect(),
            calls: Box::new(self.ports.clone()),
            clock: Arc::new(self.ports.clock.clone()),
        };
        let survey = recovery.survey(lost).await?;
        // The administrator believes the plan, and waits for the disk only if it shows a loss.
        let rebuilds = survey.plan.steps.iter().filter(|step| !step.ranges.is_empty());
        let sources = Vec::from_iter(rebuilds.filter_map(|step| step.source.clone()));
        for source in sources.clone() {
            self.with(move |it| it.check_planned_source(&source)).await;
        }
        if sources.iter().any(|it| it.has_lost_entries) {
            self.with(|it| it.count("plans with lost entries", 1)).await;
            self.with(SimCluster::end_log_damage).await;
            return Ok(false);
        }
        recovery.fence(&survey).await?;
        for step in survey.plan.steps.iter().take(1 + self.rng.index(10)) {
            recovery.run(&survey, step).await?;
        }
        Ok(survey.plan.steps.is_empty())
    }

    /// A scheduler member is cut off without closing a connection, and leaders change meanwhile.
    async fn silent_member(&mut self) {
        let hosts = [self.hosts[0]];
        self.begin("silent members", &hosts);
        let member = 1 + self.rng.number(0..MEMBERS);
        let mode = [CutOff::Silent, CutOff::Refusing][self.rng.index(2)];
        self.with(move |cluster| {
            cluster.scheduler.cut_off = Some((member, mode));
            if cluster.scheduler.leader_id == member {
                cluster.scheduler.elect();
            }
        })
        .await;
        self.stop(&hosts).await;
        self.notice().await;
        self.start(&hosts).await;
        self.with(move |cluster| {
            cluster.scheduler.cut_off = None;
            cluster.scheduler.end_streams(|_, stream| stream.member == member);
        })
        .await;
    }

    /// The scheduler's leader loses its majority. All stores must move their streams.
    async fn deposed_leader(&mut self) {
        self.with(|cluster| {
            cluster.scheduler.cut_off = Some((cluster.scheduler.leader_id, CutOff::Refusing));
            cluster.scheduler.elect();
        })
        .await;
        for host in self.hosts.clone() {
            let has_moved = move |it: &mut SimCluster| match it.scheduler.stream(host) {
                Some(_) => Ok(()),
                None => Err(format!("{host} reports to the former leader")),
            };
            self.expect(STATUS_DELAY_MAX, has_moved).await;
        }
        self.with(|cluster| cluster.scheduler.cut_off = None).await;
    }

    /// A store is drained and restarted, as in a rolling upgrade.
    async fn drained_store(&mut self) {
        let host = self.hosts[0];
        self.begin("drains", &[host]);
        let store = self.with(move |it| it.machine(host).dir.id).await;
        let node = ClusterNode::Store(store);
        let target = StopTarget::Nodes(vec![node]);
        let drain = Drain { target, time: DRAIN_TIME, timeout: REPAIR_TIME_MAX };
        let scheduler = self.ports.clone().connect().scheduler();
        let ask = |target, time| scheduler.change_permits(target, time, 1);
        loop {
            let is_calm = self.with(|it| it.config.is_calm || it.have_faults_ended).await;
            match drain.run(&self.ports.clock, ask, drop).await {
                Ok(_) => break,
                Err(DrainError::GaveUp(answer)) if is_calm => {
                    self.fail(format!("no drain: {answer:?}")).await;
                }
                Err(_) => self.ports.clock.sleep(POLL_INTERVAL).await,
            }
        }
        self.start(&[host]).await;
        self.expect(REPAIR_TIME_MAX, move |it| {
            if it.scheduler.leader.permits().held().contains_key(&node) {
                return Err(format!("store {store} still has its permit after its restart"));
            }
            Ok(())
        })
        .await;
    }

    async fn hung_disk(&mut self) {
        let host = self.hosts[0];
        self.begin("hung disks", &[host]);
        self.inject(vec![Fault::Disk(host, DiskFault::Stalled)]).await;
        self.notice().await;
        self.expect_if_calm(SimCluster::check_available).await;
        self.inject(vec![Fault::DiskRecovers(host)]).await;
    }

    /// Returns one host, or so many that no region can move a replica to them. Otherwise a region
    /// could have its majority in wrong directories, and the repair would lose it.
    fn one_or_most(&mut self) -> Vec<Host> {
        let all = self.hosts.len();
        self.hosts[..[1, all - 1, all][self.rng.index(3)]].to_vec()
    }

    /// Lets time pass, and mostly looks at the status.
    async fn notice(&mut self) {
        let longest_ms = [1_000, 8_000, 30_000][self.rng.index(3)];
        self.sleep(0..longest_ms).await;
        if self.rng.index(4) > 0 {
            self.expect_if_calm(SimCluster::check_status).await;
        }
    }

    async fn expect_if_calm(&self, check: fn(&SimCluster) -> Result<(), String>) {
        if self.with(|it| it.config.is_calm).await {
            self.expect(STATUS_DELAY_MAX, move |it| check(it)).await;
        }
    }

    /// Waits until `check` passes, and fails the run after `limit` without other faults.
    async fn expect<T: Send + 'static>(
        &self,
        mut limit: Duration,
        check: impl Fn(&mut SimCluster) -> Result<T, String> + Clone + Send + 'static,
    ) -> T {
        loop {
            let violation = match self.with(check.clone()).await {
                Ok(passed) => return passed,
                Err(violation) => violation,
            };
            if limit.is_zero() {
                self.with(move |it| it.invariants.fail(violation + "\n" + &it.describe())).await;
            }
            if self.with(|it| it.config.is_calm || it.have_faults_ended).await {
                limit = limit.saturating_sub(POLL_INTERVAL);
            }
            self.ports.clock.sleep(POLL_INTERVAL).await;
        }
    }

    async fn fail(&self, violation: String) {
        self.with(move |it| it.invariants.fail(violation)).await;
    }

    fn begin(&self, incident: &'static str, hosts: &[Host]) {
        let hosts = Vec::from_iter(hosts.iter().map(Host::to_string)).join(" ");
        self.ports.handle.post(move |cluster, sim| {
            cluster.trace(sim, Host::Simulator, format_args!("incident: {incident}, {hosts}"));
            cluster.count(incident, 1);
        });
    }

    async fn set_replicas(&self, replicas: usize) {
        self.set("replicas", replicas.to_string()).await;
    }

    async fn set(&self, name: &'static str, value: String) {
        self.with(move |it| it.scheduler.accepted(it.scheduler.leader.set_setting(name, &value)))
            .await;
    }

    async fn stop(&self, hosts: &[Host]) {
        self.each(hosts, |machine| machine.is_held = true).await;
        self.inject(hosts.iter().map(|it| Fault::StopProcess(*it, StopMode::Killed)).collect())
            .await;
    }

    async fn start(&self, hosts: &[Host]) {
        // Drops the messages that were meant for the store of another directory.
        self.stop(hosts).await;
        self.each(hosts, |machine| machine.is_held = false).await;
        self.inject(hosts.iter().copied().map(Fault::StartProcess).collect()).await;
    }

    async fn inject(&self, faults: Vec<Fault>) {
        let inject = move |cluster: &mut SimCluster, sim: &mut _| {
            for fault in faults {
                cluster.inject(&fault, sim);
                cluster.trace(sim, Host::Simulator, format_args!("{fault}"));
            }
        };
        self.ports.handle.run(inject).await;
    }

    async fn each<T: Send + 'static>(
        &self,
        hosts: &[Host],
        mut change: impl FnMut(&mut Machine) -> T + Send + 'static,
    ) -> Vec<T> {
        let hosts = hosts.to_vec();
        self.with(move |it| hosts.iter().map(|host| change(it.machine(*host))).collect()).await
    }

    async fn on_each(&self, hosts: &[Host], action: fn(&mut SimCluster, Host)) {
        for &host in hosts {
            self.with(move |it| action(it, host)).await;
        }
    }

    async fn with<T: Send + 'static>(
        &self,
        action: impl FnOnce(&mut SimCluster) -> T + Send + 'static,
    ) -> T {
        self.ports.handle.run(|cluster, _| action(cluster)).await
    }

    async fn sleep(&mut self, ms: std::ops::Range<u64>) {
        self.ports.clock.sleep(Duration::from_millis(self.rng.number(ms))).await;
    }
}
