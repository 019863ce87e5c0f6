//! Discovery of the scheduler and its cluster.

use std::sync::Arc;

use kiva_base::{Clock, ClusterId};
use kiva_net::{Dialer, with_causes};
use kiva_proto::kivapb::GetSettingsRequest;
use kiva_proto::kivapb::cluster_client::ClusterClient;
use kiva_proto::pdpb::GetMembersRequest;
use kiva_proto::pdpb::pd_client::PdClient;
use kiva_scheduler::{ClusterSettings, wire};
use kiva_server_rpc::endpoint_probe::EndpointProbe;
use kiva_server_rpc::http;
use kiva_server_rpc::limits::{JOIN_TIMEOUT, SCHEDULER_RETRY_PAUSE};
use kiva_server_rpc::runtime::Shutdown;
use tokio::time::sleep;
use tonic::{Code, Status};

use super::{MemberChannel, SchedulerClientError, SchedulerConnection, channel, header};

/// Connects to the first of `endpoints` that answers. Returns the cluster's id and settings with
/// the connection.
pub async fn connect(
    dialer: Dialer,
    endpoints: Vec<String>,
    clock: Arc<dyn Clock>,
    mut shutdown: Shutdown,
) -> Result<(ClusterId, ClusterSettings, SchedulerConnection), SchedulerClientError> {
    let give_up = clock.now() + JOIN_TIMEOUT;
    let mut last = "no address was given".to_owned();
    let mut probe = EndpointProbe::new(dialer.clone());
    loop {
        for endpoint in &endpoints {
            match connect_to(&dialer, endpoint).await {
                Ok(found) => {
                    found.2.channel.members.add(endpoints.iter().map(|it| http::url(it)));
                    return Ok(found);
                }
                Err(EndpointError::Fatal(error)) => return Err(error),
                Err(EndpointError::Retry(reason)) => last = format!("{endpoint}: {reason}"),
            }
        }
        if clock.now() > give_up || endpoints.is_empty() {
            return Err(SchedulerClientError::Unreachable { endpoints, last });
        }
        tracing::debug!(%last, "no scheduler available yet");
        if let Some(last) = probe.permanent_failure(&endpoints, &last, clock.now()).await {
            return Err(SchedulerClientError::Unreachable { endpoints, last });
        }
        tokio::select! {
            biased;
            () = shutdown.requested() => return Err(SchedulerClientError::Stopped),
            () = sleep(SCHEDULER_RETRY_PAUSE) => {}
        }
    }
}

enum EndpointError {
    Retry(String),
    Fatal(SchedulerClientError),
}

impl From<Status> for EndpointError {
    fn from(status: Status) -> Self {
        Self::Retry(status.message().to_owned())
    }
}

async fn connect_to(
    dialer: &Dialer,
    endpoint: &str,
) -> Result<(ClusterId, ClusterSettings, SchedulerConnection), EndpointError> {
    let address = channel::endpoint(endpoint)
        .map_err(|error| EndpointError::Retry(format!("not an address: {error}")))?;
    let channel = dialer
        .connect(&address)
        .await
        .map_err(|error| EndpointError::Retry(with_causes(&error)))?;
    let mut pd = PdClient::new(channel.clone());
    let members = pd.get_members(GetMembersRequest::default()).await?.into_inner();
    let cluster = members.header.as_ref().and_then(|header| ClusterId::new(header.cluster_id));
    let cluster =
        cluster.ok_or(EndpointError::Retry("it does not belong to a cluster yet".into()))?;
    let request = GetSettingsRequest { header: Some(header(cluster)) };
    let channel = MemberChannel::new(dialer.clone(), cluster, endpoint, channel);
    let settings = match ClusterClient::new(channel.clone()).get_settings(request).await {
        Ok(response) => response.into_inner().settings.unwrap_or_default(),
        Err(status) if status.code() == Code::Unimplemented => {
            let reason = format!("{endpoint} is not a Kiva scheduler");
            return Err(EndpointError::Fatal(SchedulerClientError::Refused {
                call: "GetSettings",
                reason,
            }));
        }
        Err(status) => return Err(status.into()),
    };
    let settings = wire::settings_from_wire(settings).map_err(|source| {
        EndpointError::Fatal(SchedulerClientError::Malformed { call: "GetSettings", source })
    })?;
    Ok((cluster, settings, SchedulerConnection { channel, idle_timestamps: <_>::default() }))
}
