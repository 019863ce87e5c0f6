//! Commands between members, both ends.

use std::sync::Arc;

use kiva_base::StoreId;
use kiva_base::clock::BoxFuture;
use kiva_etcd::pb::forwarding_client::ForwardingClient;
use kiva_etcd::pb::forwarding_server::{Forwarding, ForwardingServer};
use kiva_etcd::pb::{Command, ForwardRequest, ForwardResponse, Op, Reply};
use kiva_etcd::{EtcdError, EtcdMember, ForwardError, LeaderPort};
use kiva_net::Http2Channel;
use kiva_server_rpc::limits::NODE_REQUEST_SIZE_MAX;
use kiva_server_rpc::runtime::PortService;
use kiva_server_transport::network::{PeersService, connect};
use tokio::sync::Mutex;
use tonic::Request;
use tonic::service::Routes;

use crate::error::{Served, respond};
use crate::host::EtcdPlace;

/// Returns the services for the other members.
pub(crate) fn peer_service(member: Arc<EtcdMember>, raft: PeersService) -> PortService {
    let forwarding = ForwardingServer::new(ForwardingService(member))
        .max_decoding_message_size(NODE_REQUEST_SIZE_MAX);
    PortService::new(Routes::new(forwarding).add_service(raft.into_server()), axum::Router::new())
}

struct ForwardingService(Arc<EtcdMember>);

#[tonic::async_trait]
impl Forwarding for ForwardingService {
    async fn forward(&self, request: Request<ForwardRequest>) -> Served<ForwardResponse> {
        let ForwardRequest { cluster_id, commands } = request.into_inner();
        if self.0.header(0).is_none_or(|own| own.cluster_id != cluster_id) {
            return respond(Err(EtcdError::WRONG_CLUSTER));
        }
        respond(Ok(ForwardResponse { replies: self.0.execute_forwarded(commands).await }))
    }
}

/// Connection to the leader, kept until it fails or the leader changes.
type LeaderChannel = Mutex<Option<(StoreId, Http2Channel)>>;

/// Connections to the leader.
pub(crate) struct GrpcLeaderPort {
    place: EtcdPlace,
    commands: LeaderChannel,
    /// On a shared one, renewals would follow megabytes of puts through the socket's buffers.
    renewals: LeaderChannel,
}

impl GrpcLeaderPort {
    pub(crate) fn new(place: EtcdPlace) -> Self {
        Self { place, commands: Mutex::default(), renewals: Mutex::default() }
    }

    fn connection_for(&self, commands: &[Command]) -> &LeaderChannel {
        let are_renewals = commands.iter().all(|it| matches!(it.op, Some(Op::LeaseKeepAlive(_))));
        if are_renewals { &self.renewals } else { &self.commands }
    }

    async fn channel(&self, connection: &LeaderChannel, leader: StoreId) -> Option<Http2Channel> {
        let mut connection = connection.lock().await;
        if connection.as_ref().is_none_or(|(known, _)| *known != leader) {
            let address = self.place.addresses.find(leader).await.ok()?;
            *connection = Some((leader, connect(&self.place.transport.dialer, &address)));
        }
        connection.as_ref().map(|(_, channel)| channel.clone())
    }
}

impl LeaderPort for GrpcLeaderPort {
    fn forward(
        &self,
        leader: StoreId,
        commands: Vec<Command>,
    ) -> BoxFuture<'_, Result<Vec<Reply>, ForwardError>> {
        Box::pin(async move {
            let connection = self.connection_for(&commands);
            let channel = self.channel(connection, leader).await.ok_or(ForwardError::Unsent)?;
            let request = ForwardRequest { cluster_id: self.place.ident.cluster.get(), commands };
            let failure = match ForwardingClient::new(channel)
                .max_decoding_message_size(usize::MAX)
                .forward(request)
                .await
            {
                Ok(response) => return Ok(response.into_inner().replies),
                Err(failure) => failure,
            };
            *connection.lock().await = None;
            Err(if Http2Channel::is_unsent(&failure) {
                ForwardError::Unsent
            } else {
                ForwardError::Lost
            })
        })
    }
}
