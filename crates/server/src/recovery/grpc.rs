//! Calls of a recovery to stores and to the scheduler.

use std::sync::Arc;
use std::time::Duration;

use kiva_api::placement::StoreInfo;
use kiva_base::{ClusterId, RegionId, StoreId, Timestamp};
use kiva_client::Client;
use kiva_control::recovery::{RecoveryCallError, RecoveryPort, StoreRecovery, StoreRecoveryError};
use kiva_net::{ConnectionDeadlines, Dialer};
use kiva_proto::kivapb::cluster_client::ClusterClient;
use kiva_proto::kivapb::recovery_client::RecoveryClient;
use kiva_proto::kivapb::{
    DescribeStoreRequest, ListReplicasRequest, RebuildRequest, RecordJournalGapRequest,
    RecoveryTarget, SurvivingReplica,
};
use kiva_proto::pdpb::pd_client::PdClient;
use kiva_proto::pdpb::{AllocIdRequest, RequestHeader, ResponseHeader};
use kiva_raft::{EntryId, Index, Term};
use kiva_raftstore::meta::decode_region;
use kiva_raftstore::recovery::{Rebuild, ReplicaState};
use kiva_scheduler::wire;
use kiva_server_rpc::clock::SystemClock;
use kiva_server_rpc::http;
use tonic::Status;
use tonic::transport::Channel;

use crate::limits::{REBUILD_TIMEOUT, REPLICA_LIST_BYTES_MAX};

/// Prepares the recovery of the client's cluster. `timeout` limits all calls but rebuilds.
pub async fn connect(
    client: Client,
    dialer: Dialer,
    timeout: Duration,
) -> Result<StoreRecovery, StoreRecoveryError> {
    let mut list = client.scheduler().members().await?;
    list.members.sort_by_key(|member| Some(member.id) != list.leader);
    let schedulers = list.members.into_iter().flat_map(|member| member.client_urls).collect();
    let calls = Box::new(RecoveryCalls { dialer, cluster: list.cluster, schedulers, timeout });
    Ok(StoreRecovery { client, calls, clock: Arc::new(SystemClock) })
}

/// Caller of one cluster. Each call has a connection of its own.
struct RecoveryCalls {
    dialer: Dialer,
    cluster: ClusterId,
    /// Client addresses of the scheduler's members.
    schedulers: Vec<String>,
    timeout: Duration,
}

#[tonic::async_trait]
impl RecoveryPort for RecoveryCalls {
    async fn list_replicas(
        &self,
        store: &StoreInfo,
    ) -> Result<Vec<ReplicaState>, RecoveryCallError> {
        let client = RecoveryClient::new(self.connect(&store.address, self.timeout).await?);
        let mut client = client.max_decoding_message_size(REPLICA_LIST_BYTES_MAX);
        let answer = client.list_replicas(ListReplicasRequest { target: self.target(store) });
        let replicas = answer.await.map_err(call_error)?.into_inner().replicas;
        let decoded: Option<_> = replicas.iter().map(|it| decode_replica(store.id, it)).collect();
        decoded.ok_or_else(|| RecoveryCallError::Unanswered("malformed list of replicas".into()))
    }

    async fn rebuild(&self, store: &StoreInfo, rebuild: Rebuild) -> Result<(), RecoveryCallError> {
        let request = RebuildRequest {
            target: self.target(store),
            source_id: rebuild.source.map_or(0, |(region, _)| region.get()),
            source_epoch: rebuild.source.map(|(_, epoch)| wire::epoch_to_wire(epoch)),
            last_index: rebuild.last_index,
            regions: rebuild.regions.iter().map(wire::region_to_wire).collect(),
        };
        let channel = self.connect(&store.address, REBUILD_TIMEOUT).await?;
        RecoveryClient::new(channel).rebuild(request).await.map(drop).map_err(call_error)
    }

    async fn complete_ts(&self, store: StoreId) -> Result<Timestamp, RecoveryCallError> {
        let request = DescribeStoreRequest { header: self.header(), store_id: store.get() };
        let answer = ClusterClient::new(self.scheduler().await?).describe_store(request).await;
        let log = answer.map_err(call_error)?.into_inner().log;
        Ok(Timestamp(log.map_or(0, |log| log.complete_ts)))
    }

    async fn allocate_id(&self) -> Result<u64, RecoveryCallError> {
        let request = AllocIdRequest { header: self.header(), count: 1 };
        let answer = PdClient::new(self.scheduler().await?)
            .alloc_id(request)
            .await
            .map_err(call_error)?
            .into_inner();
        check(answer.header).map(|()| answer.id)
    }

    async fn fence(&self, store: StoreId) -> Result<(), RecoveryCallError> {
        let request = DescribeStoreRequest { header: self.header(), store_id: store.get() };
        let answer = ClusterClient::new(self.scheduler().await?)
            .fence_store(request)
            .await
            .map_err(call_error)?;
        check(answer.into_inner().header)
    }

    async fn fence_log(&self, store: StoreId) -> Result<(), RecoveryCallError> {
        let request = DescribeStoreRequest { header: self.header(), store_id: store.get() };
        let answer = ClusterClient::new(self.scheduler().await?)
            .fence_log(request)
            .await
            .map_err(call_error)?;
        check(answer.into_inner().header)
    }

    async fn record_journal_gap(&self) -> Result<(), RecoveryCallError> {
        let request = RecordJournalGapRequest { header: self.header() };
        match ClusterClient::new(self.scheduler().await?).record_journal_gap(request).await {
            // The cluster of an older scheduler has to be recovered all the same.
            Err(status) if status.code() == tonic::Code::Unimplemented => Ok(()),
            answer => check(answer.map_err(call_error)?.into_inner().header),
        }
    }
}

impl RecoveryCalls {
    /// Connects to the first member that accepts the connection.
    async fn scheduler(&self) -> Result<Channel, RecoveryCallError> {
        let mut connected =
            Err(RecoveryCallError::Unanswered("the scheduler has no members".into()));
        for address in &self.schedulers {
            if connected.is_err() {
                connected = self.connect(address, self.timeout).await;
            }
        }
        connected
    }

    async fn connect(
        &self,
        address: &str,
        timeout: Duration,
    ) -> Result<Channel, RecoveryCallError> {
        let failed = |error| RecoveryCallError::Unanswered(kiva_net::root_cause(&error));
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

fn call_error(status: Status) -> RecoveryCallError {
    use tonic::Code::*;
    let message = status.message().to_owned();
    match status.code() {
        Unimplemented | PermissionDenied | Unauthenticated | ResourceExhausted | DataLoss => {
            RecoveryCallError::Refused(message)
        }
        FailedPrecondition => RecoveryCallError::Precondition(message),
        _ => RecoveryCallError::Unanswered(message),
    }
}

fn check(header: Option<ResponseHeader>) -> Result<(), RecoveryCallError> {
    let error = header.and_then(|header| header.error);
    error.map_or(Ok(()), |error| Err(RecoveryCallError::Precondition(error.message)))
}

fn decode_replica(store: StoreId, replica: &SurvivingReplica) -> Option<ReplicaState> {
    let record = decode_region(RegionId::new(replica.region_id)?, &replica.record).ok()?;
    Some(ReplicaState {
        peer: record.region.peer_on(store)?,
        record,
        last: EntryId::new(Term(replica.last_term), Index(replica.last_index)),
        has_lost_entries: replica.has_lost_entries,
        has_lost_keys: replica.has_lost_keys,
        can_vote: replica.can_vote,
        is_leading: replica.is_leading,
        safe_ts: Timestamp(replica.safe_ts),
    })
}
