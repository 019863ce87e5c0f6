//! `kivapb.Recovery`: a store's part of a recovery from a lost majority.

use kiva_base::RegionId;
use kiva_proto::kivapb::recovery_server::{Recovery, RecoveryServer};
use kiva_proto::kivapb::{
    ListReplicasRequest, ListReplicasResponse, RebuildRequest, RebuildResponse, RecoveryTarget,
    SurvivingReplica,
};
use kiva_raftstore::meta::encode_region;
use kiva_raftstore::recovery::{Rebuild, ReplicaState};
use kiva_raftstore::router::Router;
use kiva_scheduler::wire;
use kiva_server_rpc::grpc::Served;
use kiva_server_rpc::runtime::blocking;
use kiva_server_transport::network::LocalStore;
use tonic::{Request, Response, Status};

/// Service of one store.
#[derive(Clone)]
pub(crate) struct RecoveryService {
    pub(crate) local: LocalStore,
    pub(crate) router: Router,
}

impl RecoveryService {
    /// Returns the service for the routes of a port.
    pub(crate) fn into_server(self) -> RecoveryServer<Self> {
        RecoveryServer::new(self)
    }

    fn check(&self, target: Option<RecoveryTarget>) -> Result<(), Status> {
        let LocalStore { cluster, store } = self.local;
        if target == Some(RecoveryTarget { cluster_id: cluster.get(), store_id: store.get() }) {
            return Ok(());
        }
        Err(Status::not_found(format!("this is store {store} of cluster {cluster}")))
    }
}

#[tonic::async_trait]
impl Recovery for RecoveryService {
    async fn list_replicas(
        &self,
        request: Request<ListReplicasRequest>,
    ) -> Served<ListReplicasResponse> {
        self.check(request.into_inner().target)?;
        let router = self.router.clone();
        let states = blocking(move || router.replica_states()).await;
        let states = states.map_err(|error| Status::data_loss(error.to_string()))?;
        Ok(Response::new(ListReplicasResponse { replicas: states.iter().map(encode).collect() }))
    }

    async fn rebuild(&self, request: Request<RebuildRequest>) -> Served<RebuildResponse> {
        let RebuildRequest { target, source_id, source_epoch, regions, last_index } =
            request.into_inner();
        self.check(target)?;
        let epoch = wire::epoch_from_wire(source_epoch.unwrap_or_default());
        let regions: Result<_, _> = regions.iter().map(wire::region_from_wire).collect();
        let rebuild = Rebuild {
            source: RegionId::new(source_id).map(|region| (region, epoch)),
            last_index,
            regions: regions.map_err(|error| Status::invalid_argument(error.to_string()))?,
        };
        let rebuilt = self.router.rebuild(rebuild).await;
        rebuilt.map_err(|error| Status::failed_precondition(error.to_string()))?;
        Ok(Response::new(RebuildResponse {}))
    }
}

fn encode(state: &ReplicaState) -> SurvivingReplica {
    SurvivingReplica {
        region_id: state.record.region.id.get(),
        record: encode_region(&state.record).into(),
        last_term: state.last.term.0,
        last_index: state.last.index.0,
        has_lost_entries: state.has_lost_entries,
        has_lost_keys: state.has_lost_keys,
        can_vote: state.can_vote,
        is_leading: state.is_leading,
        safe_ts: state.safe_ts.0,
    }
}
