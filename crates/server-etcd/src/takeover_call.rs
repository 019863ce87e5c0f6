//! Client of a takeover, for `kiva etcd takeover`.

use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};

use futures_channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use kiva_etcd::pb::migration_client::MigrationClient;
use kiva_etcd::pb::{TakeoverReport, TakeoverRequest};
use kiva_server_rpc::runtime::BackgroundRuntime;
use tonic::Status;

use crate::follow::FollowConfig;

type ReportResult = Result<TakeoverReport, Status>;

/// Call of a takeover. Its own thread keeps the connection alive while the operator reads the plan.
/// Dropping it ends the call.
pub struct TakeoverCall {
    requests: UnboundedSender<TakeoverRequest>,
    reports: Receiver<ReportResult>,
    _runtime: BackgroundRuntime,
}

impl TakeoverCall {
    /// Asks a member of `cluster` for the plan. Changes nothing without [`Self::confirm`].
    pub fn start(cluster: FollowConfig, is_forced: bool) -> std::io::Result<Self> {
        let (requests, to_send) = unbounded();
        let (received, reports) = channel();
        let _ = requests.unbounded_send(TakeoverRequest { is_forced, is_confirmed: false });
        let mut runtime = BackgroundRuntime::start("takeover")?;
        runtime.spawn(async move {
            if let Err(status) = call(&cluster, to_send, &received).await {
                let _ = received.send(Err(status));
            }
        });
        Ok(Self { requests, reports, _runtime: runtime })
    }

    /// Waits for the next report.
    pub fn next_report(&self) -> ReportResult {
        self.reports.recv().unwrap_or_else(|_| Err(Status::unavailable("the call has ended")))
    }

    /// Confirms the plan. If the call has failed meanwhile, the next report says so.
    pub fn confirm(&self) {
        let confirmation = TakeoverRequest { is_confirmed: true, ..Default::default() };
        let _ = self.requests.unbounded_send(confirmation);
    }
}

async fn call(
    cluster: &FollowConfig,
    requests: UnboundedReceiver<TakeoverRequest>,
    received: &Sender<ReportResult>,
) -> Result<(), Status> {
    let (channel, request) = cluster.connect_any(Path::new("")).await?.request(requests);
    let mut reports = MigrationClient::new(channel).take_over(request).await?.into_inner();
    while let Some(report) = reports.message().await? {
        let _ = received.send(Ok(report));
    }
    Ok(())
}
