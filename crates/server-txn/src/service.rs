//! Methods of the service, on protobuf messages. Each validates its request, checks the caller's
//! rights, waits for its memory, and executes it.

mod commit;
pub(crate) mod grpc;
pub(crate) mod json;
mod watch;

use std::sync::Arc;

use kiva_auth::Permission::{Read, Write};
use kiva_client::KvPair;
use kiva_proto::kivatxnpb::{
    BeginRequest, BeginResponse, GetRequest, GetResponse, Pair, ScanRequest, ScanResponse,
    SettleRequest, SettleResponse,
};
use kiva_server_rpc::grpc::FIELD_MEMORY;
use kiva_server_rpc::runtime::Shutdown;
use kiva_txn_service::{ReadPairs, TxnError, begin};
use prost::Message;

use crate::admission::{CallOrigin, ServerLimits};
use crate::keyspaces::{Keyspace, Keyspaces};
use crate::{rights, wire};

/// Header with the id of the cluster, in responses and optionally in requests.
const CLUSTER_HEADER: &str = "kiva-cluster";

/// Service on one runtime.
pub(crate) struct TxnService {
    pub(crate) keyspaces: Keyspaces,
    pub(crate) limits: Arc<ServerLimits>,
    pub(crate) shutdown: Shutdown,
}

impl TxnService {
    /// Returns the id of the cluster, unless the [header](CLUSTER_HEADER) of a request has another.
    async fn check_cluster(&self, header: Option<&[u8]>) -> Result<u64, TxnError> {
        let expected = header.map(wire::cluster_id).transpose()?;
        let own = self.until_shutdown(self.keyspaces.cluster_id()).await?.get();
        let Some(other) = expected.filter(|id| *id != own) else { return Ok(own) };
        Err(TxnError::WrongCluster(format!(
            "the server belongs to cluster {own}, not {other}: after a restore, forget what you \
             have read and connect again"
        )))
    }

    pub(crate) async fn begin(
        &self,
        origin: CallOrigin,
        request: BeginRequest,
    ) -> Result<BeginResponse, TxnError> {
        let priority = wire::priority(&request.retry)?;
        let keyspace = self.keyspace(&request.keyspace).await?;
        let caller = origin.caller.as_ref();
        let priority = priority.filter(rights::may_reserve(caller, &keyspace));
        let start_ts = self.until_shutdown(begin(&keyspace.client, priority)).await?;
        Ok(BeginResponse { start_ts: start_ts.0 })
    }

    pub(crate) async fn get(
        &self,
        origin: CallOrigin,
        request: GetRequest,
    ) -> Result<GetResponse, TxnError> {
        let size = request.encoded_len() + request.keys.len() * FIELD_MEMORY;
        let keyspace = self.keyspace(&request.keyspace).await?;
        let get = wire::get(request)?;
        rights::check(origin.caller.as_ref(), &keyspace, "Txn.Get", |rights| {
            get.keys.iter().try_for_each(|key| rights.key(Read, key))
        })?;
        let _memory = self.limits.reads.admit(&origin, size).await?;
        let read = self.until_shutdown(get.execute(&keyspace.client)).await?;
        Ok(GetResponse { start_ts: read.start_ts.0, pairs: encode_pairs(read.pairs) })
    }

    pub(crate) async fn scan(
        &self,
        origin: CallOrigin,
        request: ScanRequest,
    ) -> Result<ScanResponse, TxnError> {
        let size = request.encoded_len();
        let keyspace = self.keyspace(&request.keyspace).await?;
        let scan = wire::scan(request)?;
        let caller = origin.caller.as_ref();
        rights::check(caller, &keyspace, "Txn.Scan", |rights| rights.range(Read, &scan.range))?;
        let _memory = self.limits.reads.admit(&origin, size).await?;
        let ReadPairs { start_ts, pairs, more } =
            self.until_shutdown(scan.execute(&keyspace.client)).await?;
        Ok(ScanResponse { start_ts: start_ts.0, pairs: encode_pairs(pairs), more })
    }

    pub(crate) async fn settle(
        &self,
        origin: CallOrigin,
        request: SettleRequest,
    ) -> Result<SettleResponse, TxnError> {
        let keyspace = self.keyspace(&request.keyspace).await?;
        let settle = wire::settle(request)?;
        let caller = origin.caller.as_ref();
        rights::check(caller, &keyspace, "Txn.Settle", |rights| rights.key(Write, &settle.key))?;
        let commit_ts = self.until_shutdown(settle.execute(&keyspace.client)).await?;
        Ok(SettleResponse {
            committed: commit_ts.is_some(),
            commit_ts: commit_ts.unwrap_or_default().0,
        })
    }

    async fn keyspace(&self, name: &str) -> Result<Keyspace, TxnError> {
        self.until_shutdown(self.keyspaces.get(name)).await
    }

    /// Runs a step that can be dropped at any point. Its retries would hold up a shutdown, because
    /// they may wait for this very server.
    async fn until_shutdown<T, E: Into<TxnError>>(
        &self,
        step: impl Future<Output = Result<T, E>>,
    ) -> Result<T, TxnError> {
        tokio::select! {
            biased;
            result = step => result.map_err(Into::into),
            () = async { self.shutdown.clone().requested().await } => Err(TxnError::stopping()),
        }
    }
}

fn encode_pairs(pairs: impl IntoIterator<Item = KvPair>) -> Vec<Pair> {
    pairs.into_iter().map(|KvPair { key, value }| Pair { key: key.0, value }).collect()
}
