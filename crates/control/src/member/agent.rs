//! Background work of a member: leading, registration, and reports of its versions, clock and disk.

use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::{FutureExt, select_biased};
use kiva_api::placement::{ClusterNode, VersionReport};
use kiva_base::clock::BoxFuture;
use kiva_base::{Clock, ClusterVersion, StoreId};
use kiva_kv::BlockingPool;
use kiva_raftstore::meta::StoreIdent;
use kiva_scheduler::leadership::{LeaderLoop, LeaderObserver, SchedulerLeader};
use kiva_scheduler::limits::{SCHEDULER_RETRY_PAUSE, VERSION_REPORT_INTERVAL};
use kiva_scheduler::machine_monitor::MachineMonitor;
use kiva_scheduler::node_report::NodeReport;
use kiva_scheduler::state::{load_members, load_version};
use kiva_scheduler::{Instruction, ScheduleConfig, Scheduler};

use super::bootstrap::{MemberBootstrap, MemberError};
use super::groups::MemberGroups;
use super::port::EnrolError;
use crate::cluster_version;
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

/// Background work of a member.
pub struct MemberAgent {
    /// Settings, engine and connections.
    pub member: MemberBootstrap,
    /// Cluster and member ids.
    pub ident: StoreIdent,
    /// Local replicas.
    pub groups: Arc<MemberGroups>,
    /// Settings to apply while this member leads.
    pub settings: FileSettings,
    /// Disks and clock.
    pub machine: Arc<MachineMonitor>,
    /// Threads that may wait for the disk.
    pub pool: Arc<dyn BlockingPool>,
}

/// Current leader, with a signal for each task that waits for a change.
struct LeaderWatch<'a> {
    services: &'a dyn LeaderObserver,
    groups: &'a MemberGroups,
    leader: Mutex<SchedulerLeader>,
    registration: Signal,
    reports: Signal,
}

impl MemberAgent {
    /// Runs until the member is removed or has to stop, and tells `services` who leads.
    pub async fn run(&self, services: &dyn LeaderObserver) -> Result<(), MemberError> {
        let watch = LeaderWatch {
            services,
            groups: &self.groups,
            leader: Mutex::new(SchedulerLeader::Unknown),
            registration: Signal::default(),
            reports: Signal::default(),
        };
        let leading = async {
            self.leader_loop().run(&watch).await?;
            self.groups.leave().await;
            Ok(())
        };
        select_biased! {
            ended = leading.fuse() => ended,
            failed = self.register(&watch).fuse() => failed.map(drop),
            failed = self.report(&watch).fuse() => failed.map(drop),
        }
    }

    /// Hands the leadership over, so that a shutdown costs no election timeout.
    pub async fn transfer_leadership(&self) {
        self.leader_loop().transfer_leadership().await;
    }

    fn leader_loop(&self) -> LeaderLoop {
        LeaderLoop::new(self.groups.scheduler.clone(), self.member.clock.clone())
            .with_flaws(self.member.config.flaws)
    }

    /// Registers the current addresses of this member, and applies its settings while it leads.
    async fn register(&self, watch: &LeaderWatch<'_>) -> Result<Infallible, MemberError> {
        let mut is_known = false;
        loop {
            match watch.leader() {
                // Once per term: another leader may have applied other settings.
                SchedulerLeader::Local(own) => is_known = self.apply_file_settings(&own).await,
                leader if !is_known => is_known = self.register_with(&leader).await?,
                _ => {}
            }
            if is_known {
                watch.registration.notified().await;
            } else {
                self.member.clock.sleep(SCHEDULER_RETRY_PAUSE).await;
            }
        }
    }

    /// Registers this member; false when no leader was reached.
    async fn register_with(&self, leader: &SchedulerLeader) -> Result<bool, MemberError> {
        for address in self.other_members(leader)? {
            let me = self.member.config.join_request(Some(self.ident.store));
            match self.member.calls.enrol(&address, Some(self.ident.cluster), me).await {
                Ok(_) => return Ok(true),
                Err(EnrolError::Refused(reason)) => return Err(MemberError::Refused(reason)),
                Err(error) => tracing::debug!(%error, address, "not registered yet"),
            }
        }
        Ok(false)
    }

    /// Registers this member and applies the settings of its file, as the leader; true when both
    /// succeeded.
    async fn apply_file_settings(&self, scheduler: &Scheduler) -> bool {
        let me = self.member.config.join_request(Some(self.ident.store));
        // Settings that an administrator has changed take precedence over the file.
        let by_file = |policy: &mut ScheduleConfig| {
            if let Some(ms) = self.settings.store_down_ms
                && policy.store_down == ScheduleConfig::default().store_down
            {
                policy.store_down = Duration::from_millis(ms.into());
            }
            if let Some(labels) = &self.settings.labels
                && policy.location_labels.is_empty()
            {
                policy.location_labels = labels.clone().into();
            }
        };
        scheduler.join_member(me).await.is_ok() && scheduler.update_config(by_file).await.is_ok()
    }

    /// Follows the cluster version and time. The leader also finishes an upgrade that is due.
    async fn report(&self, watch: &LeaderWatch<'_>) -> Result<Infallible, MemberError> {
        let mut in_use = ClusterVersion::OLDEST;
        loop {
            in_use = self.save_version(in_use).await?;
            let versions = VersionReport { binary: ClusterVersion::CURRENT, in_use };
            let machine = self.machine.report();
            let sent = self.machine.clock.now();
            let set_time =
                |ms: Option<u64>| self.machine.clock.on_cluster_time(ms.unwrap_or(0), sent);
            let receivers = match watch.leader() {
                SchedulerLeader::Local(scheduler) => {
                    let node = ClusterNode::Member(self.ident.store);
                    // Both fail only if the member is losing its leadership.
                    let _ = scheduler.on_version_report(node, versions);
                    let machine = NodeReport { is_leader: true, ..machine.clone() };
                    set_time(scheduler.on_node_report(node, machine));
                    let _ = scheduler.finish_upgrade_after(self.settings.upgrade_delay).await;
                    Vec::new()
                }
                leader => self.other_members(&leader)?,
            };
            let reporting = async {
                if let Some(leader) = receivers.first() {
                    set_time(self.member.calls.report(leader, self.ident, versions, machine).await);
                }
                self.member.clock.sleep(VERSION_REPORT_INTERVAL).await;
            };
            // A new leader may need this clock before its first timestamp.
            select_biased! {
                () = watch.reports.notified().fuse() => {}
                () = reporting.fuse() => {}
            }
        }
    }

    /// Saves the version of the applied records if it is above `saved`, and returns the newer one.
    async fn save_version(&self, saved: ClusterVersion) -> Result<ClusterVersion, MemberError> {
        let engine = self.member.engine.clone();
        let version = load_version(&*engine.snapshot())?.version;
        if version <= saved {
            return Ok(saved);
        }
        Ok(cluster_version::raise(&*self.pool, engine, version).await.unwrap_or(Ok(saved))?)
    }

    /// Returns the client addresses of the other members as applied here, the leader's first.
    fn other_members(&self, leader: &SchedulerLeader) -> Result<Vec<String>, MemberError> {
        let members = load_members(&*self.member.engine.snapshot())?;
        let mut others = Vec::from_iter(members.present().filter(|it| it.id != self.ident.store));
        others.sort_by_key(|it| !matches!(leader, SchedulerLeader::Remote(id) if *id == it.id));
        Ok(others.iter().map(|it| it.client_address.clone()).collect())
    }
}

impl LeaderWatch<'_> {
    fn leader(&self) -> SchedulerLeader {
        self.leader.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl LeaderObserver for LeaderWatch<'_> {
    fn on_leader_change(&self, leader: SchedulerLeader) {
        self.services.on_leader_change(leader.clone());
        *self.leader.lock().unwrap_or_else(PoisonError::into_inner) = leader;
        self.registration.notify();
        self.reports.notify();
    }

    fn send_instruction(&self, instruction: Instruction) {
        self.services.send_instruction(instruction);
    }

    fn needs(&self, member: StoreId) -> BoxFuture<'_, bool> {
        Box::pin(self.groups.etcd_needs(member))
    }

    fn may_vote(&self, member: StoreId) -> bool {
        self.groups.may_vote(member)
    }
}
