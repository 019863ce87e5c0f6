//! `kivapb.Backups`: tasks of backups and restores.

mod runtime;

use std::sync::Arc;

use kiva_net::Identity;
use kiva_proto::kivapb::backups_server::{Backups, BackupsServer};
use kiva_proto::kivapb::{BackupTaskRequest, BackupTaskResponse};
use kiva_server_rpc::grpc::Served;
use kiva_server_rpc::limits::REQUEST_SIZE_MAX;
use kiva_server_rpc::runtime::Shutdown;
use kiva_server_transport::network::LocalStore;
use kiva_server_txn::ClusterAccess;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use runtime::WorkerThread;

/// Service of one store. Clones share its thread and its limit.
#[derive(Clone)]
pub(crate) struct BackupService {
    local: LocalStore,
    worker: Arc<WorkerThread>,
    slots: Arc<Semaphore>,
    shutdown: Shutdown,
}

impl BackupService {
    pub(crate) fn new(
        local: LocalStore,
        access: ClusterAccess,
        tasks_max: usize,
        shutdown: Shutdown,
    ) -> Self {
        let worker = Arc::new(WorkerThread::new(local.store, access));
        Self { local, worker, slots: Arc::new(Semaphore::new(tasks_max)), shutdown }
    }

    pub(crate) fn into_server(self) -> BackupsServer<Self> {
        BackupsServer::new(self).max_decoding_message_size(REQUEST_SIZE_MAX)
    }
}

#[tonic::async_trait]
impl Backups for BackupService {
    async fn run_task(&self, request: Request<BackupTaskRequest>) -> Served<BackupTaskResponse> {
        let is_authenticated = request.extensions().get::<Identity>().is_some();
        let BackupTaskRequest { cluster_id, task } = request.into_inner();
        let own = self.local.cluster.get();
        if ![0, own].contains(&cluster_id) {
            let reason = format!("the request is for cluster {cluster_id}, and this is {own}");
            return Err(Status::invalid_argument(reason));
        }
        let running = async {
            let _slot = self.slots.acquire().await;
            self.worker.run(task, is_authenticated).await.map_err(Status::unavailable)
        };
        let mut shutdown = self.shutdown.clone();
        tokio::select! {
            outcome = running => Ok(Response::new(BackupTaskResponse { outcome: outcome?.into() })),
            () = shutdown.requested() => Err(Status::unavailable("store is shutting down")),
        }
    }
}
