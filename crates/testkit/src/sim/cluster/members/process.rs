//! Process of a member, and calls between members.

use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_channel::oneshot;
use futures_util::FutureExt;
use kiva_api::placement::{ClusterNode, VersionReport};
use kiva_base::clock::with_timeout;
use kiva_base::{Clock, ClusterId, ClusterVersion};
use kiva_control::answers::LeaderAnswers;
use kiva_control::member::{
    self, ClaimAnswer, EnrolError, Enrolled, EtcdUpkeep, Introduction, MemberBootstrap,
    MemberCalls, MemberClaim, MemberConfig, MemberError, MemberGroups, MemberLogFacts,
    MemberOptions, MemberPorts,
};
use kiva_control::port::NodeVerdict;
use kiva_engine::WriteBatch;
use kiva_etcd::EtcdMember;
use kiva_kv::InlinePool;
use kiva_raftstore::meta::{StoreIdent, load_ident, save_ident};
use kiva_scheduler::limits::SCHEDULER_TIMEOUT;
use kiva_scheduler::machine_monitor::MachineMonitor;
use kiva_scheduler::node_report::NodeReport;
use kiva_scheduler::{Error, JoinRequest, LeadershipLost};

use super::{ETCD_GROUP, MemberCluster, SCHEDULER_GROUP};
use crate::sim::cluster::REGION;
use crate::sim::cluster::handle::ClusterHandle;
use crate::sim::cluster::scheduler_member::{MemberScheduler, member_config, member_name};
use crate::sim::cluster::startup::StartError;
use crate::sim::{Fault, Host, LocalClock, SimContext, StopMode, SystemUnderTest};

/// Time for which etcd's history is kept.
const RETENTION_MS: u64 = 5_000;

/// Services of a process, which appear in the course of its start.
#[derive(Clone)]
pub(super) struct MemberProcess {
    member: Arc<MemberBootstrap>,
    pub(super) scheduler: MemberScheduler,
    pub(super) groups: Option<Arc<MemberGroups>>,
    /// etcd's API, once the member is ready.
    pub(super) etcd: Option<Arc<EtcdMember>>,
}

fn host_at(address: &str) -> Option<Host> {
    Some(Host::store(address.strip_prefix('s')?.parse().ok()?))
}

impl MemberCluster {
    /// Starts the process of a machine that is switched on, and restarts it whenever it exits.
    pub(super) fn start(&mut self, host: Host, sim: &mut SimContext) {
        let mode = self.services.get(&host).filter(|_| !self.processes.contains_key(&host));
        let Some(bootstrap_mode) = mode.cloned() else { return };
        let network = self.network(host);
        let logs =
            self.groups.each_mut().map(|it| it.open_member_log(host).expect("no disk fails"));
        let facts = MemberLogFacts::read(&logs[SCHEDULER_GROUP], Some(&logs[ETCD_GROUP]));
        let group = &mut self.groups[SCHEDULER_GROUP];
        let (initial_revision, origin) = self.etcd_data.of(host);
        let config = MemberConfig {
            bootstrap_mode,
            initial_revision,
            origin,
            cluster_token: Some("token".into()),
            ..member_config(host, group.config.scheduler_flaws)
        };
        let new = ClusterId::new(group.rng.number(1..u64::MAX)).expect("not zero");
        let delay = Duration::from_millis(group.rng.number(0..500));
        let clock = Arc::new(group.machine(host).clock.clone());
        let engine = group.machine(host).dir.engine.port();
        let member =
            MemberBootstrap::new(config, engine, facts, clock.clone(), Arc::new(network.clone()))
                .expect("the memory engine does not fail");
        let process = MemberProcess {
            member: Arc::new(member.clone()),
            scheduler: Default::default(),
            groups: None,
            etcd: None,
        };
        self.processes.insert(host, process.clone());
        let handle = network.handle.clone();
        let life = async move {
            // The port answers already.
            clock.sleep(delay).await;
            let ident = member.run(new).await?.ident;
            let scheduler = process.scheduler.clone();
            let open = move |it: &mut Self, _: &mut _| {
                assert_eq!(*it.id.get_or_insert(ident.cluster), ident.cluster, "a second cluster");
                let group = &mut it.groups[SCHEDULER_GROUP];
                let ports = MemberPorts {
                    replica: group.open_member_replica(host, ident.store)?.router.clone(),
                    machine: Arc::new(MachineMonitor::new(clock)),
                    pool: Arc::new(InlinePool),
                    gc: None,
                };
                group.machine(host).process.as_mut().expect("it was opened").scheduler = scheduler;
                // A wrong directory has its own idea of the users, until it is refused.
                if it.wrong_directory.is_none_or(|(wrong, _)| wrong != host) {
                    group.start_following_users(host, ClusterNode::Member(ident.store));
                }
                let agent = member::open(member, ident, ports, MemberOptions::default());
                it.process(host).groups = Some(agent.groups().clone());
                Ok::<_, StartError>(agent)
            };
            let agent = network.handle.run(open).await?;
            let groups = agent.groups().clone();
            futures_util::select_biased! {
                ended = process.scheduler.run(agent).fuse() => Ok(ended?),
                failed = network.run_etcd(groups, ident).fuse() => failed,
            }
        };
        sim.executor.start(host, "member", async move {
            let ended = life.await;
            handle.run(move |it, sim| it.on_exit(host, ended, sim)).await;
        });
    }

    fn on_exit(&mut self, host: Host, ended: Result<(), StartError>, sim: &mut SimContext) {
        sim.trace.record(sim.time.now(), host, format_args!("exits: {ended:?}"));
        if let Err(error) = &ended
            && let Some(MemberError::OlderCopy(_) | MemberError::SecondCluster(_)) =
                error.downcast_ref()
        {
            let wrong = self.wrong_directory.as_mut().filter(|(wrong, _)| *wrong == host);
            let (_, refusals) =
                wrong.unwrap_or_else(|| panic!("{host} has its own directory: {error}"));
            *refusals += 1;
        }
        self.inject(&Fault::StopProcess(host, StopMode::Graceful), sim);
        self.start(host, sim);
    }

    fn process(&mut self, host: Host) -> &mut MemberProcess {
        self.processes.get_mut(&host).expect("the caller is a task of the process")
    }
}

/// Connections of a member or of the operator.
#[derive(Clone)]
pub(super) struct MemberNetwork {
    pub(super) from: Host,
    pub(super) handle: ClusterHandle<MemberCluster>,
    pub(super) clock: LocalClock,
}

impl MemberNetwork {
    async fn run_etcd(
        &self,
        groups: Arc<MemberGroups>,
        ident: StoreIdent,
    ) -> Result<(), StartError> {
        let host = self.from;
        let mut first_records = WriteBatch::new();
        save_ident(&ident, &mut first_records);
        if groups.elect_founder().await? {
            self.handle.run(move |it, _| it.etcd_data.check_founder(host)).await;
            groups.found(&mut first_records);
        }
        let open = move |it: &mut MemberCluster, _: &mut _| {
            let group = &mut it.groups[ETCD_GROUP];
            let engine = &group.machine(host).dir.engine;
            if load_ident(&*engine.snapshot())?.is_none() {
                engine.write(&first_records)?;
                engine.flush()?;
            }
            Ok::<_, StartError>(group.open_member_replica(host, ident.store)?.etcd.clone())
        };
        let etcd = self.handle.run(open).await?.expect("the group hosts etcd").member;
        groups.attach(etcd.clone());
        let upkeep = EtcdUpkeep {
            name: member_name(host),
            client_urls: Vec::new(),
            retention_ms: RETENTION_MS,
            retention_revisions: 0,
        };
        let on_ready = self.handle.run(move |it, _| it.process(host).etcd = Some(etcd));
        groups.keep_etcd(upkeep, on_ready).await;
        Ok(())
    }

    async fn travel(&self, from: Host, to: Host) {
        match self.handle.run(move |it, _| it.delay(from, to)).await {
            Some(delay) => self.clock.sleep(delay).await,
            None => pending().await,
        }
    }

    /// Runs `serve` in the process of a host; `None` without an answer.
    pub(super) async fn call<T: Send + 'static, F: Future<Output = Option<T>> + 'static>(
        &self,
        to: Host,
        serve: impl FnOnce(MemberProcess) -> F + Send + 'static,
    ) -> Option<T> {
        let (done, answer) = oneshot::channel();
        let call = async {
            self.travel(self.from, to).await;
            self.handle.post(move |it, sim| {
                if let Some(work) = it.processes.get(&to).cloned().map(serve) {
                    sim.executor.start(to, "call", work.map(|answer| drop(done.send(answer))));
                }
            });
            let answer = answer.await.ok()?;
            self.travel(to, self.from).await;
            answer
        };
        with_timeout(&self.clock, SCHEDULER_TIMEOUT, call).await?
    }

    /// Runs `serve` on the scheduler's leader, as known to the member at `address`.
    pub(super) async fn call_leader<
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + 'static,
    >(
        &self,
        address: &str,
        serve: impl FnOnce(LeaderAnswers, Arc<MemberGroups>) -> F + Send + 'static,
    ) -> Result<T, Error> {
        let call = async {
            let find = |it: MemberProcess| async {
                it.groups?.scheduler.read_delegate(REGION)?.info().leader
            };
            let id = self.call(host_at(address)?, find).await?.store;
            let leader =
                self.handle.run(move |it, _| Some(it.groups[SCHEDULER_GROUP].store(id)?.host));
            let serve = |it: MemberProcess| async move {
                Some(serve(it.scheduler.if_leader()?, it.groups?).await)
            };
            self.call(leader.await?, serve).await
        };
        call.await.ok_or(LeadershipLost)?
    }
}

#[async_trait]
impl MemberCalls for MemberNetwork {
    async fn introduce(&self, address: &str) -> Result<Introduction, EnrolError> {
        let host = host_at(address).expect("initial members have addresses");
        let caller = member_name(self.from);
        let answer = self.call(host, move |MemberProcess { member, .. }| {
            ready(Some(Introduction {
                client_address: member.on_introduce(&caller).map(|_| host.to_string()),
                initial_revision: Some(member.config.initial_revision),
                origin: Some(member.config.origin.clone()),
            }))
        });
        answer.await.ok_or_else(|| EnrolError::Failed("no answer".into()))
    }

    async fn check_member(&self, address: &str, claim: MemberClaim) -> Option<ClaimAnswer> {
        self.call(host_at(address)?, move |it| ready(it.member.directory.on_claim(&claim).ok()))
            .await
    }

    async fn enrol(
        &self,
        address: &str,
        _: Option<ClusterId>,
        request: JoinRequest,
    ) -> Result<Enrolled, EnrolError> {
        let answer = self.call_leader(address, |answers, groups| async move {
            let leader = answers.scheduler;
            let member = groups.enrol(&leader, request, Some(ClusterVersion::CURRENT)).await?.id;
            let cluster = leader.cluster_id();
            Ok(Enrolled { cluster, member, settings: leader.settings(), members: leader.members() })
        });
        answer.await.map_err(|error| match error {
            Error::Rejected(refusal) => EnrolError::Refused(refusal.to_string()),
            Error::LeadershipLost(lost) => EnrolError::Failed(lost.to_string()),
        })
    }

    async fn report(
        &self,
        address: &str,
        sender: StoreIdent,
        versions: VersionReport,
        machine: NodeReport,
    ) -> Option<NodeVerdict> {
        let node = ClusterNode::Member(sender.store);
        let answer = self.call_leader(address, move |leader, _| async move {
            Ok(leader.report_node(node, versions, machine)?)
        });
        answer.await.ok()
    }
}
