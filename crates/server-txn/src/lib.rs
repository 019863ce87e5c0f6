//! Transactions and the change feed as a service, for languages without a client library.
//!
//! The service runs [`kiva_txn_service`] with a client inside a store or a scheduler member:
//!
//! ```text
//!  grpc ─┐                 ┌─ wire      validates
//!        ├─▶ service ──────┼─ rights    checks the caller's permissions
//!  json ─┘   and its watch └─ keyspaces has the clients ──▶ scheduler, stores
//! ```
//!
//! Invariants:
//!
//! - The inner client has the rights of a node, so no key reaches it before `rights` has seen it.
//! - A commit that has begun runs to its end, whatever its caller does.

mod admission;
mod keyspaces;
pub mod limits;
mod rights;
mod service;
mod wire;

use std::sync::Arc;

use kiva_server_rpc::runtime::{PortService, Shutdown};

use admission::ServerLimits;
pub use keyspaces::ClusterAccess;
use keyspaces::Keyspaces;
pub use service::json::check_json;
use service::{TxnService, grpc, json};

/// Transaction service of one server. Clones share its limits.
#[derive(Clone)]
pub struct TxnHost {
    cluster: Option<ClusterAccess>,
    limits: Arc<ServerLimits>,
    shutdown: Shutdown,
}

impl TxnHost {
    /// Creates the service, with `memory` bytes as the unit of its limits: one each for the reads
    /// and the commits in progress. Without a cluster it refuses every call. It connects at its
    /// first call.
    pub fn new(cluster: Option<ClusterAccess>, memory: usize, shutdown: Shutdown) -> Self {
        Self { cluster, limits: Arc::new(ServerLimits::new(memory)), shutdown }
    }

    /// Adds the gRPC service and the JSON routes to a port. Each runtime needs a call of its own:
    /// it gets its own connections, so that a request stays on its core.
    pub fn mount(&self, port: PortService) -> PortService {
        let service = Arc::new(TxnService {
            keyspaces: Keyspaces::new(self.cluster.clone()),
            limits: self.limits.clone(),
            shutdown: self.shutdown.clone(),
        });
        let grpc = grpc::routes(service.clone());
        port.with_grpc_routes(grpc)
            .with_http_routes(json::routes(service.clone()))
            .with_cleanup(move || Box::pin(service.keyspaces.close()))
    }
}
