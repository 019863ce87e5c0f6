//! Ports of the [rounds of garbage collection](kiva_control::gc) on a member.

use std::time::Duration;

use kiva_base::Timestamp;
use kiva_client::{ApiVersion, Client, Options};
use kiva_control::gc::{GcError, GcPort};
use kiva_net::Dialer;
use kiva_scheduler::Scheduler;
use kiva_server_etcd::EtcdHandle;

use crate::tidb_txns::TidbTxn;

/// Services for the rounds of a member.
pub(super) struct LeaderGc {
    pub(super) etcd: EtcdHandle,
    pub(super) dialer: Dialer,
    /// Client address of this member, through which the client of a round connects.
    pub(super) address: String,
}

#[tonic::async_trait]
impl GcPort for LeaderGc {
    async fn safe_point_max(&self, scheduler: &Scheduler) -> Result<Timestamp, GcError> {
        let oldest = TidbTxn::oldest(&self.etcd, scheduler).await?;
        Ok(oldest.map_or(Timestamp::MAX, |txn| txn.safe_point_max()))
    }

    async fn connect(&self, api_version: ApiVersion, timeout: Duration) -> Result<Client, GcError> {
        let options = Options { api_version, timeout, ..Options::default() };
        Ok(Client::connect_over(self.dialer.clone(), [self.address.clone()], options).await?)
    }
}
