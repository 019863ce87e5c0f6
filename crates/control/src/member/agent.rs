//! Assembly and background work of a member: leading, placement, garbage collection, registration,
//! and reports of its versions, clock and disk.

use std::convert::Infallible;
use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{FutureExt, select_biased};
use kiva_api::placement::{ClusterNode, VersionReport};
use kiva_base::clock::{BoxFuture, with_timeout};
use kiva_base::{Clock, ClusterId, ClusterVersion, IgnorePoison, Moment, StoreId};
use kiva_kv::BlockingPool;
use kiva_raftstore::meta::StoreIdent;
use kiva_raftstore::router::Router;
use kiva_scheduler::leadership::{LeaderLoop, LeaderObserver, SchedulerLeader};
use kiva_scheduler::limits::{
    LEADERSHIP_TRANSFER_MAX, SCHEDULER_RETRY_PAUSE, SCHEDULER_TIMEOUT, VERSION_REPORT_INTERVAL,
};
use kiva_scheduler::machine_monitor::MachineMonitor;
use kiva_scheduler::node_history::NodeFailures;
use kiva_scheduler::node_report::NodeReport;
use kiva_scheduler::replica::REGION;
use kiva_scheduler::state::{load_config, load_members, load_version};
use kiva_scheduler::{Error, RequestError, ScheduleConfig, Scheduler, SchedulerOpenError};

use super::bootstrap::{MemberBootstrap, MemberError};
use super::groups::MemberGroups;
use super::placement;
use super::port::EnrolError;
use crate::answers::LeaderAnswers;
use crate::cluster_version;
use crate::gc::{GcPort, run_rounds};
use crate::limits::{FOUNDING_DOUBT_MAX, GC_INTERVAL, GENERATION_INTERVAL, MEMBER_CHECK_INTERVAL};
use crate::port::NodeVerdict;
use crate::signal::Signal;

/// Cluster-wide settings in the configuration file of this member.
#[derive(Default)]
pub struct FileSettings {
    /// Silence after which a store's peers are replaced.
    pub store_down_ms: Option<u32>,
    /// Location labels.
    pub labels: Option<Vec<String>>,
    /// Time from the last new binary to the automatic finish of an upgrade.
    pub upgrade_delay: Duration,
}

/// Settings of a running member.
pub struct MemberOptions {
    /// Settings to apply while this member leads.
    pub settings: FileSettings,
    /// Zone of the member.
    pub zone: Option<String>,
    /// Shortest interval between rounds of garbage collection.
    pub gc_interval: Duration,
    /// False if the members never open etcd's group, which only a simulation leaves out.
    pub has_etcd: bool,
}

impl Default for MemberOptions {
    fn default() -> Self {
        Self {
            settings: FileSettings::default(),
            zone: None,
            gc_interval: GC_INTERVAL.start,
            has_etcd: true,
        }
    }
}

/// Parts of a member that its process provides.
pub struct MemberPorts {
    /// Replica of the scheduler's region, whose loops the process runs.
    pub replica: Router,
    /// Disks and clock.
    pub machine: Arc<MachineMonitor>,
    /// Threads that may wait for the disk.
    pub pool: Arc<dyn BlockingPool>,
    /// Services for garbage collection; `None` in a cluster without stores.
    pub gc: Option<Arc<dyn GcPort>>,
}

/// Leader of the scheduler, as the services of a member need it.
#[derive(Clone)]
pub enum KnownLeader {
    /// This member leads, and loads the regions. It answers only calls about timestamps, members
    /// and the reports of nodes. [`Local`](Self::Local) follows, with the same answers.
    Loading(LeaderAnswers),
    /// This member leads, and answers.
    Local(LeaderAnswers),
    /// Another member leads.
    Remote(StoreId),
    /// No leader is known.
    Unknown,
}

/// Background work of a member.
pub struct MemberAgent {
    member: MemberBootstrap,
    ident: StoreIdent,
    groups: Arc<MemberGroups>,
    ports: MemberPorts,
    options: MemberOptions,
    /// Asks for a report at once, and tells of its end.
    stopping: Signal,
    reported: Signal,
}

/// Current leader, with a signal for each task that waits for a change.
struct LeaderWatch<'a> {
    tell_services: &'a (dyn Fn(KnownLeader) + Sync),
    groups: &'a MemberGroups,
    leader: Mutex<KnownLeader>,
    /// True once any leader was known.
    has_had_leader: AtomicBool,
    /// Failures of nodes in the last answer of a leader, with its time.
    failures: Mutex<(Vec<NodeFailures>, Moment)>,
    settings: Signal,
    reports: Signal,
    rounds: Signal,
    terms: Signal,
}

/// Assembles a member that has its identity. Nothing happens before [`MemberAgent::run`].
pub fn open(
    member: MemberBootstrap,
    ident: StoreIdent,
    ports: MemberPorts,
    options: MemberOptions,
) -> MemberAgent {
    let groups = Arc::new(MemberGroups::new(ports.replica.clone(), &member, &options));
    MemberAgent {
        member,
        ident,
        groups,
        ports,
        options,
        stopping: Signal::default(),
        reported: Signal::default(),
    }
}

impl MemberAgent {
    /// Returns the local replicas. That of etcd's group has yet to be
    /// [attached](MemberGroups::attach).
    pub fn groups(&self) -> &Arc<MemberGroups> {
        &self.groups
    }

    /// Runs until the member is removed or has to stop. A removal is an error only if it has
    /// happened before this start. `on_leader_change` must not block.
    pub async fn run(
        &self,
        on_leader_change: &(dyn Fn(KnownLeader) + Sync),
    ) -> Result<(), MemberError> {
        let watch = LeaderWatch {
            tell_services: on_leader_change,
            groups: &self.groups,
            leader: Mutex::new(KnownLeader::Unknown),
            has_had_leader: false.into(),
            failures: Mutex::default(),
            settings: Signal::default(),
            reports: Signal::default(),
            rounds: Signal::default(),
            terms: Signal::default(),
        };
        let leading = async {
            self.leader_loop().run(&watch).await?;
            Err(MemberError::Removed)
        };
        let Err(end) = select_biased! {
            ended = leading.fuse() => ended,
            failed = self.despite_damage(|| self.place_regions(&watch)).fuse() => failed,
            failed = self.despite_damage(|| self.register(&watch)).fuse() => failed,
            failed = self.despite_damage(|| self.check_directory(&watch)).fuse() => failed,
            failed = self.despite_damage(|| self.report(&watch)).fuse() => failed,
            never = self.keep_file_settings(&watch).fuse() => Ok(never),
            never = self.collect_garbage(&watch).fuse() => Ok(never),
        };
        match end {
            MemberError::Removed => {
                self.groups.leave().await;
                if watch.has_had_leader.load(Ordering::Relaxed) {
                    return Ok(());
                }
            }
            MemberError::OlderCopy(_) => self.member.directory.save_refusal(self.ident.cluster)?,
            MemberError::SecondCluster(rival) => self.member.directory.save_refusal(rival)?,
            _ => {}
        }
        Err(end)
    }

    /// Announces a shutdown, and hands both groups over, so that it costs no election timeout.
    pub async fn resign(&self) {
        self.ports.machine.set_stopping();
        self.reported.notified().now_or_never();
        self.stopping.notify();
        // The answer names the best successors. Without one, any will do.
        with_timeout(&*self.member.clock, LEADERSHIP_TRANSFER_MAX, self.reported.notified()).await;
        self.groups.hand_over(|_| true).await;
    }

    /// Restarts a task that cannot read the records, unless the member is alone. Others may repair
    /// them, also after their own disks have failed for a while.
    async fn despite_damage<F>(&self, task: impl Fn() -> F) -> Result<Infallible, MemberError>
    where
        F: Future<Output = Result<Infallible, MemberError>>,
    {
        loop {
            match task().await {
                Err(MemberError::Records(SchedulerOpenError::Engine(error)))
                    if error.is_unreadable()
                        && self.groups.scheduler.has_other_replicas(REGION) =>
                {
                    self.member.clock.sleep(SCHEDULER_RETRY_PAUSE).await;
                }
                failed => return failed,
            }
        }
    }

    fn leader_loop(&self) -> LeaderLoop {
        LeaderLoop::new(self.groups.scheduler.clone(), self.member.clock.clone())
            .with_flaws(self.member.config.flaws)
    }

    /// Runs placement whenever this member leads.
    async fn place_regions(&self, watch: &LeaderWatch<'_>) -> Result<Infallible, MemberError> {
        loop {
            let term = async {
                let KnownLeader::Loading(answers) = watch.leader() else { return pending().await };
                let on_loaded = || watch.set_leader(KnownLeader::Local(answers.clone()));
                let failed =
                    placement::run(&answers, &*self.ports.pool, &*self.member.clock, on_loaded)
                        .await;
                // It has only some of the regions, and has to be opened again.
                answers.scheduler.close();
                watch.set_leader(KnownLeader::Unknown);
                failed
            };
            select_biased! {
                () = watch.terms.notified().fuse() => {}
                failed = term.fuse() => return Ok(failed?),
            }
        }
    }

    /// Registers the current addresses of this member, and then each generation of its directory.
    /// The only task to do so: a request that a later generation overtakes would be refused.
    async fn register(&self, watch: &LeaderWatch<'_>) -> Result<Infallible, MemberError> {
        let clock = &self.member.clock;
        self.register_once(watch).await?;
        if self.member.config.cluster_token.is_some()
            && !self.other_members(&watch.leader())?.is_empty()
        {
            // Scripts for etcd take these words for the proof that this is still a member.
            tracing::info!("established TCP streaming connection with remote peer");
        }
        let logs = self.groups.logs().await;
        loop {
            self.member.directory.advance(logs.clone(), &*self.ports.pool).await;
            self.register_once(watch).await?;
            clock.sleep(GENERATION_INTERVAL).await;
        }
    }

    async fn register_once(&self, watch: &LeaderWatch<'_>) -> Result<(), MemberError> {
        while !self.register_with(&watch.leader()).await? {
            self.member.clock.sleep(SCHEDULER_RETRY_PAUSE).await;
        }
        Ok(())
    }

    /// Registers this member; false when no leader was reached.
    async fn register_with(&self, leader: &KnownLeader) -> Result<bool, MemberError> {
        let me = self.member.join_request(Some(self.ident.store));
        if let KnownLeader::Loading(own) | KnownLeader::Local(own) = leader {
            return match own.scheduler.join_member(me).await {
                Err(Error::Rejected(refusal @ RequestError::OlderCopy(_))) => {
                    Err(MemberError::OlderCopy(refusal))
                }
                // A leader that was removed still has to hand over.
                joined => Ok(joined.is_ok()),
            };
        }
        for address in self.other_members(leader)? {
            match self.member.calls.enrol(&address, Some(self.ident.cluster), me.clone()).await {
                Ok(_) => return Ok(true),
                Err(EnrolError::Refused(reason)) => {
                    let known = MemberError::from_final_refusal(&reason, self.ident.store);
                    return Err(known.unwrap_or(MemberError::Refused(reason)));
                }
                Err(error) => tracing::debug!(%error, address, "not registered yet"),
            }
        }
        Ok(false)
    }

    /// Fails once other nodes show that this member runs on the wrong directory.
    async fn check_directory(&self, watch: &LeaderWatch<'_>) -> Result<Infallible, MemberError> {
        let MemberBootstrap { directory, calls, clock, .. } = &self.member;
        loop {
            directory.exchange_claims(self.ident, &**calls, &**clock, SCHEDULER_TIMEOUT).await?;
            if let Some(rival) = self.rival(watch) {
                return Err(MemberError::SecondCluster(rival));
            }
            clock.sleep(MEMBER_CHECK_INTERVAL).await;
        }
    }

    /// Returns the cluster that claims this address, if this member has just created its own alone,
    /// and no other node has joined that.
    fn rival(&self, watch: &LeaderWatch<'_>) -> Option<ClusterId> {
        let age = self.member.clock.now().since(*self.member.founded_alone.get()?);
        let own = watch.own_scheduler()?;
        if age > FOUNDING_DOUBT_MAX || own.is_bootstrapped() || own.members().len() > 1 {
            return None;
        }
        self.member.directory.rival().or(own.foreign_cluster())
    }

    /// Applies the settings of the file once per term: another leader may have applied others.
    async fn keep_file_settings(&self, watch: &LeaderWatch<'_>) -> Infallible {
        loop {
            match watch.own_scheduler() {
                Some(own) if !self.apply_file_settings(&own).await => {
                    self.member.clock.sleep(SCHEDULER_RETRY_PAUSE).await;
                }
                _ => watch.settings.notified().await,
            }
        }
    }

    /// Applies the settings of the file as the leader; true on success.
    async fn apply_file_settings(&self, scheduler: &Scheduler) -> bool {
        // Settings that an administrator has changed take precedence over the file.
        let by_file = |policy: &mut ScheduleConfig| {
            if let Some(ms) = self.options.settings.store_down_ms
                && policy.store_down == ScheduleConfig::default().store_down
            {
                policy.store_down = Duration::from_millis(ms.into());
            }
            if let Some(labels) = &self.options.settings.labels
                && policy.location_labels.is_empty()
            {
                policy.location_labels = labels.clone().into();
            }
        };
        scheduler.update_config(by_file).await.is_ok()
    }

    /// Runs rounds of garbage collection whenever this member leads.
    async fn collect_garbage(&self, watch: &LeaderWatch<'_>) -> Infallible {
        let Some(port) = &self.ports.gc else { return pending().await };
        loop {
            let rounds = async {
                let Some(own) = watch.own_scheduler() else { return pending().await };
                run_rounds(&own, &**port, &*self.member.clock, self.options.gc_interval).await;
            };
            // The scheduler of a term that has ended can save nothing.
            select_biased! {
                () = watch.rounds.notified().fuse() => {}
                () = rounds.fuse() => {}
            }
        }
    }

    /// Follows the cluster's version, time and timing. The leader also finishes an upgrade that is
    /// due.
    async fn report(&self, watch: &LeaderWatch<'_>) -> Result<Infallible, MemberError> {
        let clock = &self.member.clock;
        let mut in_use = ClusterVersion::OLDEST;
        loop {
            in_use = self.save_version(in_use).await?;
            let versions = VersionReport { binary: ClusterVersion::CURRENT, in_use };
            let config = load_config(&*self.member.engine.snapshot())?;
            self.groups.set_election_timeout(config.unwrap_or_default().election_timeout);
            if let KnownLeader::Loading(own) | KnownLeader::Local(own) = watch.leader() {
                // It fails only if the member is losing its leadership.
                let _ =
                    own.scheduler.finish_upgrade_after(self.options.settings.upgrade_delay).await;
            }
            let reporting = async {
                if let Some(verdict) = self.send_report(&watch.leader(), versions).await? {
                    *watch.failures.lock().ignore_poison() = (verdict.failures, clock.now());
                    if let Some(own) = watch.own_scheduler()
                        && (self.ports.machine.is_stopping() || !verdict.better_leaders.is_empty())
                    {
                        own.prepare_transfer().await;
                    }
                    for member in verdict.better_leaders {
                        self.groups.hand_over(|it| it == member).await;
                    }
                }
                self.reported.notify();
                clock.sleep(VERSION_REPORT_INTERVAL).await;
                Ok::<_, MemberError>(())
            };
            // A new leader may need this clock before its first timestamp.
            select_biased! {
                () = self.stopping.notified().fuse() => {}
                () = watch.reports.notified().fuse() => {}
                reported = reporting.fuse() => reported?,
            }
        }
    }

    /// Reports to the leader, and follows its time. Returns `None` without an answer.
    async fn send_report(
        &self,
        leader: &KnownLeader,
        versions: VersionReport,
    ) -> Result<Option<NodeVerdict>, MemberError> {
        let zone = self.options.zone.clone();
        let report = NodeReport {
            zone,
            lags: self.groups.follower_lags(),
            // Both groups use the same addresses.
            missed_probes: self.groups.scheduler.probe_links(versions.in_use),
            is_damaged: self.groups.is_damaged(),
            ..self.ports.machine.report()
        };
        let clock = &self.ports.machine.clock;
        let sent = clock.now();
        let verdict = if let KnownLeader::Loading(own) | KnownLeader::Local(own) = leader {
            let report = NodeReport { is_leader: true, ..report };
            own.report_node(ClusterNode::Member(self.ident.store), versions, report).ok()
        } else if let Some(address) = self.other_members(leader)?.first() {
            self.member.calls.report(address, self.ident, versions, report).await
        } else {
            return Ok(None);
        };
        clock.on_cluster_time(verdict.as_ref().map_or(0, |it| it.time_ms), sent);
        self.ports.machine.on_verdict(verdict.as_ref().map(|it| it.is_behind), versions.in_use);
        Ok(verdict)
    }

    /// Saves the version of the applied records if it is above `saved`, and returns the newer one.
    async fn save_version(&self, saved: ClusterVersion) -> Result<ClusterVersion, MemberError> {
        let engine = self.member.engine.clone();
        let version = load_version(&*engine.snapshot())?.version;
        if version <= saved {
            return Ok(saved);
        }
        Ok(cluster_version::raise(&*self.ports.pool, engine, version).await.unwrap_or(Ok(saved))?)
    }

    /// Returns the client addresses of the other members as applied here, the leader's first.
    fn other_members(&self, leader: &KnownLeader) -> Result<Vec<String>, MemberError> {
        let members = load_members(&*self.member.engine.snapshot())?;
        let mut others = Vec::from_iter(members.present().filter(|it| it.id != self.ident.store));
        others.sort_by_key(|it| !matches!(leader, KnownLeader::Remote(id) if *id == it.id));
        Ok(others.iter().map(|it| it.client_address.clone()).collect())
    }
}

impl LeaderWatch<'_> {
    fn leader(&self) -> KnownLeader {
        self.leader.lock().ignore_poison().clone()
    }

    fn set_leader(&self, leader: KnownLeader) {
        (self.tell_services)(leader.clone());
        self.has_had_leader.fetch_or(!matches!(leader, KnownLeader::Unknown), Ordering::Relaxed);
        *self.leader.lock().ignore_poison() = leader;
        self.settings.notify();
        self.reports.notify();
        self.rounds.notify();
    }

    /// Returns the scheduler while this member leads, once it has loaded the regions.
    fn own_scheduler(&self) -> Option<Scheduler> {
        match self.leader() {
            KnownLeader::Local(answers) => Some(answers.scheduler),
            KnownLeader::Loading(_) | KnownLeader::Remote(_) | KnownLeader::Unknown => None,
        }
    }
}

impl LeaderObserver for LeaderWatch<'_> {
    fn on_leader_change(&self, leader: SchedulerLeader) {
        self.set_leader(match leader {
            SchedulerLeader::Local(scheduler) => {
                let (failures, told) = &*self.failures.lock().ignore_poison();
                scheduler.inherit_failures(failures, *told);
                KnownLeader::Loading(LeaderAnswers::new(scheduler))
            }
            SchedulerLeader::Remote(member) => KnownLeader::Remote(member),
            SchedulerLeader::Unknown => KnownLeader::Unknown,
        });
        self.terms.notify();
    }

    fn needs(&self, member: StoreId) -> BoxFuture<'_, bool> {
        Box::pin(self.groups.etcd_needs(member))
    }

    fn may_vote(&self, member: StoreId) -> bool {
        self.groups.may_vote(member)
    }
}
