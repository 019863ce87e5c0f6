//! Calls of a recovery to stores and to the scheduler.

use std::time::Duration;

use kiva_api::placement::StoreInfo;
use kiva_base::{ClusterId, RegionId, StoreId, Timestamp};
use kiva_net::{ConnectionDeadlines, Dialer};
use kiva_proto::kivapb::cluster_client::ClusterClient;
use kiva_proto::kivapb::recovery_client::RecoveryClient;
use kiva_proto::kivapb::{
    DescribeStoreRequest, ListReplicasRequest, RebuildRequest, RecoveryTarget, SurvivingReplica,
};
use kiva_proto::pdpb::pd_client::PdClient;
use kiva_proto::pdpb::{AllocIdRequest, RequestHeader, ResponseHeader};
use kiva_raft::{EntryId, Index, Term};
use kiva_raftstore::meta::decode_region;
use kiva_raftstore::recovery::{Rebuild, ReplicaState};
use kiva_scheduler::wire;
use kiva_server_rpc::http;
use tonic::Status;
use tonic::transport::Channel;

use crate::limits::{REBUILD_TIMEOUT, REPLICA_LIST_BYTES_MAX};

/// Caller of one cluster. Each call has a connection of its own.
pub(super) struct RecoveryCalls {
    pub(super) dialer: Dialer,
    pub(super) cluster: ClusterId,
    /// Client addresses of the scheduler's members.
    pub(super) schedulers: Vec<String>,
    pub(super) timeout: Duration,
}

impl RecoveryCalls {
    pub(super) async fn list_replicas(
        &self,
        store: &StoreInfo,
    ) -> Result<Vec<ReplicaState>, Status> {
        let client = RecoveryClient::new(self.connect(&store.address, self.timeout).await?);
        let mut client = client.max_decoding_message_size(REPLICA_LIST_BYTES_MAX);
        let answer = client.list_replicas(ListReplicasRequest { target: self.target(store) });
        let replicas = answer.await?.into_inner().replicas;
        let decoded: Option<_> = replicas.iter().map(|it| decode_replica(store.id, it)).collect();
        decoded.ok_or_else(|| Status::internal("malformed list of replicas"))
    }

    pub(super) async fn rebuild(&self, store: &StoreInfo, rebuild: &Rebuild) -> Result<(), Status> {
        let request = RebuildRequest {
            target: self.target(store),
            source_id: rebuild.source.map_or(0, |(region, _)| region.get()),
            source_epoch: rebuild.source.map(|(_, epoch)| wire::epoch_to_wire(epoch)),
            regions: rebuild.regions.iter().map(wire::region_to_wire).collect(),
        };
        let channel = self.connect(&store.address, REBUILD_TIMEOUT).await?;
        RecoveryClient::new(channel).rebuild(request).await.map(drop)
    }

    pub(super) async fn allocate_id(&self) -> Result<u64, Status> {
        let request = AllocIdRequest { header: self.header(), count: 1 };
        let answer = PdClient::new(self.scheduler().await?).alloc_id(request).await?.into_inner();
        check(answer.header).map(|()| answer.id)
    }

    pub(super) async fn fence(&self, store: StoreId) -> Result<(), Status> {
        let request = DescribeStoreRequest { header: self.header(), store_id: store.get() };
        let answer = ClusterClient::new(self.scheduler().await?).fence_store(request).await?;
        check(answer.into_inner().header)
    }

    pub(super) async fn fence_log(&self, store: StoreId) -> Result<(), Status> {
        let request = DescribeStoreRequest { header: self.header(), store_id: store.get() };
        let answer = ClusterClient::new(self.scheduler().await?).fence_log(request).await?;
        check(answer.into_inner().header)
    }

    /// Connects to the first member that accepts the connection.
    async fn scheduler(&self) -> Result<Channel, Status> {
        let mut connected = Err(Status::unavailable("the scheduler has no members"));
        for address in &self.schedulers {
            if connected.is_err() {
                connected = self.connect(address, self.timeout).await;
            }
        }
        connected
    }

    async fn connect(&self, address: &str, timeout: Duration) -> Result<Channel, Status> {
        let failed = |error| Status::unavailable(kiva_net::root_cause(&error));
        let url = http::url(self.dialer.strip_https(address));
        let endpoint = ConnectionDeadlines::CONTROL.endpoint(url).map_err(failed)?.timeout(timeout);
        self.dialer.connect(&endpoint).await.map_err(failed)
    }

    fn header(&self) -> Option<RequestHeader> {
        Some(RequestHeader { cluster_id: self.cluster.get(), ..Default::default() })
    }

    fn target(&self, store: &StoreInfo) -> Option<RecoveryTarget> {
        Some(RecoveryTarget { cluster_id: self.cluster.get(), store_id: store.id.get() })
    }
}

fn check(header: Option<ResponseHeader>) -> Result<(), Status> {
    let error = header.and_then(|header| header.error);
    error.map_or(Ok(()), |error| Err(Status::failed_precondition(error.message)))
}

fn decode_replica(store: StoreId, replica: &SurvivingReplica) -> Option<ReplicaState> {
    let record = decode_region(RegionId::new(replica.region_id)?, &replica.record).ok()?;
    Some(ReplicaState {
        peer: record.region.peer_on(store)?,
        record,
        last: EntryId::new(Term(replica.last_term), Index(replica.last_index)),
        can_vote: replica.can_vote,
        is_leading: replica.is_leading,
        safe_ts: Timestamp(replica.safe_ts),
    })
}
