//! `kivapb.Replicas`: digests of replicas, with which administrators compare them, manual
//! compactions, and salvage.

use std::sync::Arc;

use kiva_api::placement::{ColumnFamilyDigest, ReplicaDigest};
use kiva_base::{Key, RaftTerm, RegionId};
use kiva_engine::LostRange;
use kiva_kv::limits::KEY_SIZE_MAX;
use kiva_kv::manual_compaction::ManualCompaction;
use kiva_kv::{Executor, digest_filter};
use kiva_proto::kivapb::replicas_server::{Replicas, ReplicasServer};
use kiva_proto::kivapb::{
    CompactRequest, CompactResponse, DigestRequest, DigestResponse, LostKeys, SalvageRequest,
    SalvageResponse,
};
use kiva_raftstore::digest::{self, Digest, DigestFilter};
use kiva_server_rpc::runtime::blocking;
use kiva_server_transport::network::LocalStore;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::{Request, Response, Status};

/// Service of one store. Clones share the semaphore.
#[derive(Clone)]
pub struct ReplicasService {
    local: LocalStore,
    executor: Executor,
    /// Permits one call at a time, because each reads hundreds of megabytes from the disk.
    permit: Arc<Semaphore>,
}

impl ReplicasService {
    /// Creates the service of the store behind `executor`.
    pub fn new(local: LocalStore, executor: Executor) -> Self {
        Self { local, executor, permit: Arc::new(Semaphore::new(1)) }
    }

    /// Service for the routes of a port.
    pub fn into_server(self) -> ReplicasServer<Self> {
        ReplicasServer::new(self)
    }

    fn check_store(&self, store_id: u64) -> Result<(), Status> {
        if store_id != self.local.store.get() {
            return Err(Status::failed_precondition(format!(
                "store {store_id} is called, this is store {}",
                self.local.store
            )));
        }
        Ok(())
    }

    async fn take_turn(&self) -> Result<OwnedSemaphorePermit, Status> {
        let permit = Arc::clone(&self.permit).acquire_owned().await;
        permit.map_err(|_| Status::unavailable("the store is shutting down"))
    }
}

#[tonic::async_trait]
impl Replicas for ReplicasService {
    async fn digest(
        &self,
        request: Request<DigestRequest>,
    ) -> Result<Response<DigestResponse>, Status> {
        let DigestRequest { store_id, region_id, readable_at_ms } = request.into_inner();
        self.check_store(store_id)?;
        let region = RegionId::new(region_id)
            .ok_or_else(|| Status::invalid_argument("`region_id` is zero"))?;
        let mut filter = digest_filter(self.executor.api())(readable_at_ms);
        // Taken before the wait: snapshots from the same moment on all stores usually agree.
        let view = self.executor.router().engine().snapshot();
        let permit = self.take_turn().await?;
        let read = move || {
            let _turn = permit;
            let filter = filter.as_mut().map(|filter| &mut **filter as &mut dyn DigestFilter);
            digest::compute_digest(&*view, region, filter, &mut |_| true)
        };
        let found = blocking(read).await.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(DigestResponse { replica: found.map(|found| describe(found).encode()) }))
    }

    async fn compact(
        &self,
        request: Request<CompactRequest>,
    ) -> Result<Response<CompactResponse>, Status> {
        let CompactRequest { store_id, raw_prefix, txn_prefix, position } = request.into_inner();
        self.check_store(store_id)?;
        if raw_prefix.len().max(txn_prefix.len()) > KEY_SIZE_MAX {
            return Err(Status::invalid_argument("the prefix is longer than any key"));
        }
        let compaction =
            ManualCompaction::new(self.executor.api(), &Key(raw_prefix), &Key(txn_prefix));
        let engine = self.executor.router().engine().clone();
        let permit = self.take_turn().await?;
        let step = move || {
            let _turn = permit;
            compaction.step(&*engine, &position)
        };
        let done = blocking(step).await.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(CompactResponse {
            position: done.position,
            remaining_bytes: done.remaining_bytes,
            file_bytes: self.executor.router().engine().stats().file_bytes,
        }))
    }

    async fn salvage(
        &self,
        request: Request<SalvageRequest>,
    ) -> Result<Response<SalvageResponse>, Status> {
        let SalvageRequest { store_id, region_id, accepted } = request.into_inner();
        self.check_store(store_id)?;
        let loss = RegionId::new(region_id).and_then(|id| self.executor.find_loss(id));
        let loss =
            loss.ok_or_else(|| Status::unavailable("the region has no leader, or a new one"))?;
        let mut response = SalvageResponse {
            lost: loss.lost.iter().map(describe_lost).collect(),
            is_beyond_repair: loss.is_beyond_repair,
            deleted_values: 0,
        };
        if let Some(accepted) = accepted {
            if accepted != response {
                return Err(Status::aborted("its damage has changed meanwhile"));
            }
            let salvaged = self.executor.salvage(loss).await;
            response.deleted_values = salvaged.map_err(|it| Status::aborted(it.to_string()))?;
        }
        Ok(Response::new(response))
    }
}

fn describe_lost(LostRange { cf, range, path }: &LostRange) -> LostKeys {
    LostKeys {
        family: cf.byte().into(),
        start: range.start().clone(),
        end: range.end().clone(),
        file: path.display().to_string(),
    }
}

fn describe(found: Digest) -> ReplicaDigest {
    let families = found.families.iter().map(|family| ColumnFamilyDigest {
        family: family.cf.name().to_owned(),
        pairs: family.pairs,
        bytes: family.bytes,
        hash: family.hash,
    });
    ReplicaDigest {
        region: found.record.region,
        applied: (RaftTerm(found.applied.term.0), found.applied.index.0),
        families: families.collect(),
    }
}
