//! Background work of a member: leading, registration, garbage collection.

use std::future::pending;
use std::time::Duration;

use futures_util::future::select_all;
use kiva_base::clock::BoxFuture;
use kiva_raftstore::meta::StoreIdent;
use kiva_scheduler::leadership::LeaderLoop;
use kiva_scheduler::{JoinRequest, ScheduleConfig, Scheduler};
use kiva_server_etcd::EtcdHandle;
use kiva_server_rpc::limits::SCHEDULER_RETRY_PAUSE;
use kiva_server_rpc::runtime::{Shutdown, ShutdownTrigger};
use tokio::sync::watch;
use tokio::time::sleep;

use super::bootstrap::MemberConfig;
use super::grpc::{EnrolError, enrol};
use super::member_port::MemberPort;
use super::upgrade::UpgradeTask;
use super::{gc, migration};
use crate::leader_proxy::LeaderRoute;

/// Cluster-wide settings that the configuration file of this member contains.
pub(super) struct FileSettings {
    pub(super) store_down_ms: Option<u32>,
    pub(super) labels: Option<Vec<String>>,
}

/// Background work of a member.
pub(super) struct MemberTask {
    pub(super) leader_loop: LeaderLoop,
    pub(super) ident: StoreIdent,
    pub(super) member_config: MemberConfig,
    pub(super) file_settings: FileSettings,
    pub(super) port: MemberPort,
    pub(super) etcd: EtcdHandle,
    pub(super) upgrade: UpgradeTask,
    /// Keeps the port for other members open until the work ends.
    pub(super) peer_route: watch::Sender<LeaderRoute>,
}

impl MemberTask {
    /// Runs until `end` is requested or the member is removed; then `alive` is dropped.
    pub(super) async fn run(self, mut stop: Shutdown, mut end: Shutdown, alive: ShutdownTrigger) {
        let _alive = alive;
        let leading = async {
            match self.leader_loop.run(&self.port).await {
                Ok(()) => {
                    tracing::error!("member was removed from the scheduler: stopping");
                    self.etcd.leave_group().await;
                }
                Err(error) => tracing::error!(%error, "cannot read scheduler records: stopping"),
            }
        };
        let registering = async {
            if self.register().await.is_ok() {
                pending::<()>().await;
            }
        };
        let stopping = async {
            stop.requested().await;
            // The next leader takes over now instead of after an election timeout.
            self.leader_loop.transfer_leadership().await;
            self.port.end_streams();
            end.requested().await;
        };
        let MemberConfig { dialer, client_address, .. } = self.member_config.clone();
        let collecting = async {
            if self.etcd.config.is_standalone() {
                pending().await
            } else {
                gc::run(self.port.scheduler(), &self.etcd, dialer, client_address).await
            }
        };
        let ends: [BoxFuture<'_, ()>; 8] = [
            Box::pin(migration::run(self.port.scheduler(), &self.etcd)),
            Box::pin(leading),
            Box::pin(registering),
            Box::pin(collecting),
            Box::pin(self.upgrade.run(&self.port)),
            Box::pin(self.port.warn_without_leader()),
            Box::pin(self.port.refresh_users()),
            Box::pin(stopping),
        ];
        select_all(ends).await;
        drop(self.peer_route);
    }

    /// Registers the current addresses of this member, and applies the cluster-wide settings of its
    /// file while it leads. Fails when the member has been removed.
    async fn register(&self) -> Result<(), ()> {
        let mut leads = self.port.scheduler();
        let mut is_known = false;
        loop {
            let own = leads.borrow_and_update().clone();
            if let Some(scheduler) = own {
                // Once per term: another leader may have applied other settings.
                is_known = self.apply_file_settings(&scheduler).await;
            } else if !is_known {
                is_known = self.register_with_leader().await?;
            }
            if is_known {
                let _ = leads.changed().await;
            } else {
                sleep(SCHEDULER_RETRY_PAUSE).await;
            }
        }
    }

    /// Registers this member at the leader; false when no leader was reached.
    async fn register_with_leader(&self) -> Result<bool, ()> {
        let known = Some((self.ident.cluster, self.ident.store));
        for address in self.port.other_members() {
            match enrol(&self.member_config, known, &address).await {
                Ok(_) => return Ok(true),
                Err(EnrolError::Refused(reason)) => {
                    tracing::error!(reason, "removed from the scheduler group: stopping");
                    return Err(());
                }
                Err(error) => tracing::debug!(%error, address, "not registered yet"),
            }
        }
        Ok(false)
    }

    /// Registers this member and applies the settings of its file, as the leader; true when both
    /// succeeded.
    async fn apply_file_settings(&self, scheduler: &Scheduler) -> bool {
        let MemberConfig { name, peer_address, client_address, .. } = self.member_config.clone();
        let id = Some(self.ident.store);
        let me = JoinRequest { id, name, peer_address, client_address };
        // Settings that an administrator has changed take precedence over the file.
        let by_file = |policy: &mut ScheduleConfig| {
            if let Some(ms) = self.file_settings.store_down_ms
                && policy.store_down == ScheduleConfig::default().store_down
            {
                policy.store_down = Duration::from_millis(ms.into());
            }
            if let Some(labels) = &self.file_settings.labels
                && policy.location_labels.is_empty()
            {
                policy.location_labels = labels.clone().into();
            }
        };
        scheduler.join_member(me).await.is_ok() && scheduler.update_config(by_file).await.is_ok()
    }
}
