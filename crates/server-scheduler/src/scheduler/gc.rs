//! Ports of the [rounds of garbage collection](kiva_control::gc) on a member.

use std::future::pending;
use std::time::Duration;

use kiva_base::Timestamp;
use kiva_client::{ApiVersion, Client, Options};
use kiva_control::gc::{GcError, GcPort, run_rounds};
use kiva_control::limits::GC_INTERVAL;
use kiva_net::Dialer;
use kiva_scheduler::Scheduler;
use kiva_server_etcd::EtcdHost;
use kiva_server_rpc::clock::SystemClock;
use tokio::sync::watch;

use crate::tidb_txns::TidbTxn;

/// Runs rounds whenever this member leads. Its client connects through the member's own `address`.
pub(super) async fn run(
    mut leads: watch::Receiver<Option<Scheduler>>,
    etcd: &EtcdHost,
    dialer: Dialer,
    address: String,
) {
    loop {
        let own = leads.borrow_and_update().clone();
        let rounds = async {
            let Some(scheduler) = &own else { return pending().await };
            let port = LeaderGc { scheduler, etcd, dialer: &dialer, address: &address };
            run_rounds(scheduler, &port, &SystemClock, GC_INTERVAL.start).await;
        };
        tokio::select! {
            biased;
            Ok(()) = leads.changed() => {}
            () = rounds => {}
        }
    }
}

struct LeaderGc<'a> {
    scheduler: &'a Scheduler,
    etcd: &'a EtcdHost,
    dialer: &'a Dialer,
    address: &'a String,
}

#[tonic::async_trait]
impl GcPort for LeaderGc<'_> {
    async fn timestamp(&self) -> Result<Timestamp, GcError> {
        Ok(self.scheduler.timestamps(1).await?)
    }

    async fn safe_point_max(&self) -> Result<Timestamp, GcError> {
        let oldest = TidbTxn::oldest(self.etcd, self.scheduler).await?;
        Ok(oldest.map_or(Timestamp::MAX, |txn| txn.safe_point_max()))
    }

    async fn connect(&self, api_version: ApiVersion, timeout: Duration) -> Result<Client, GcError> {
        let options = Options { api_version, timeout, ..Options::default() };
        Ok(Client::connect_over(self.dialer.clone(), [self.address.clone()], options).await?)
    }
}
