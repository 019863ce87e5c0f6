//! Background work of a member: leading, registration, garbage collection.

use std::sync::{Arc, OnceLock};

use futures_util::future::select_all;
use kiva_base::clock::BoxFuture;
use kiva_control::member::{MemberAgent, MemberError};
use kiva_control::users::PolicyFollower;
use kiva_server_etcd::EtcdHandle;
use kiva_server_rpc::runtime::{Shutdown, ShutdownTrigger};
use tokio::sync::watch;

use super::member_port::MemberPort;
use super::migration;
use crate::leader_proxy::LeaderRoute;

/// Result of the member's agent, once that has ended by itself.
pub(super) type MemberEnd = Arc<OnceLock<Result<(), MemberError>>>;

/// Background work of a member.
pub(super) struct MemberTask {
    pub(super) agent: Arc<MemberAgent>,
    pub(super) port: MemberPort,
    pub(super) etcd: EtcdHandle,
    pub(super) outcome: MemberEnd,
    /// Keeps the port for other members open until the work ends.
    pub(super) peer_route: watch::Sender<LeaderRoute>,
}

impl MemberTask {
    /// Runs until `end` is requested or the member is removed; then `alive` is dropped.
    pub(super) async fn run(
        self,
        users: Option<PolicyFollower>,
        mut stop: Shutdown,
        mut end: Shutdown,
        alive: ShutdownTrigger,
    ) {
        let _alive = alive;
        let leading = async {
            let outcome = self.agent.run(&|leader| self.port.on_leader_change(leader)).await;
            match &outcome {
                Ok(()) => tracing::warn!("{}", MemberError::Removed),
                Err(error) => tracing::error!(%error, "the member stops"),
            }
            self.outcome.get_or_init(|| outcome);
        };
        let stopping = async {
            stop.requested().await;
            self.agent.resign().await;
            self.port.end_streams();
            end.requested().await;
        };
        let following = async {
            let Some(users) = users else { return std::future::pending().await };
            match users.run().await {}
        };
        let ends: [BoxFuture<'_, ()>; 5] = [
            Box::pin(migration::run(self.port.scheduler(), &self.etcd)),
            Box::pin(leading),
            Box::pin(self.port.warn_without_leader()),
            Box::pin(following),
            Box::pin(stopping),
        ];
        select_all(ends).await;
        drop(self.peer_route);
    }
}
