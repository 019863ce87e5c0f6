//! Methods of the service, on protobuf messages. Each validates its request, checks the caller's
//! rights, waits for its memory, and calls the client.

mod commit;
pub(crate) mod grpc;
pub(crate) mod json;
mod scan;
mod watch;

use std::sync::Arc;

use kiva_auth::Permission::{Read, Write};
use kiva_base::Timestamp;
use kiva_client::{Client, IsolationLevel, KvPair, Snapshot};
use kiva_proto::kivatxnpb::{
    BeginRequest, BeginResponse, GetRequest, GetResponse, Pair, SettleRequest, SettleResponse,
};
use kiva_server_rpc::grpc::FIELD_MEMORY;
use kiva_server_rpc::runtime::Shutdown;
use prost::Message;

use crate::admission::{CallOrigin, ServerLimits};
use crate::error::TxnError;
use crate::keyspaces::{Keyspace, Keyspaces};
use crate::limits::GET_SIZE_MAX;
use crate::rights;
use crate::wire::{self, ValidGet, ValidSettle};

/// Service on one runtime.
pub(crate) struct TxnService {
    pub(crate) keyspaces: Keyspaces,
    pub(crate) limits: Arc<ServerLimits>,
    pub(crate) shutdown: Shutdown,
}

impl TxnService {
    pub(crate) async fn begin(
        &self,
        origin: CallOrigin,
        request: BeginRequest,
    ) -> Result<BeginResponse, TxnError> {
        let priority = wire::priority(&request.retry)?;
        let keyspace = self.keyspace(&request.keyspace).await?;
        let client = &keyspace.client;
        let caller = origin.caller.as_ref();
        let start_ts = match priority.filter(|it| rights::may_reserve(caller, &keyspace, it)) {
            Some(priority) => {
                let turn = client.begin_with_priority(IsolationLevel::Snapshot, &priority);
                self.until_shutdown(turn).await?.start_ts()
            }
            None => self.until_shutdown(client.timestamp()).await?,
        };
        Ok(BeginResponse { start_ts: start_ts.0 })
    }

    pub(crate) async fn get(
        &self,
        origin: CallOrigin,
        request: GetRequest,
    ) -> Result<GetResponse, TxnError> {
        let size = request.encoded_len() + request.keys.len() * FIELD_MEMORY;
        let keyspace = self.keyspace(&request.keyspace).await?;
        let ValidGet { start_ts, keys } = ValidGet::decode(request)?;
        rights::check(origin.caller.as_ref(), &keyspace, "Txn.Get", |rights| {
            keys.iter().try_for_each(|key| rights.key(Read, key))
        })?;
        let _memory = self.limits.reads.admit(&origin, size).await?;
        let snapshot = self.snapshot(&keyspace.client, start_ts).await?;
        let pairs = self.until_shutdown(snapshot.batch_get_within(keys, GET_SIZE_MAX)).await?;
        // A repeated key is read once, but sent each time.
        if pairs.iter().map(pair_size).sum::<usize>() > GET_SIZE_MAX {
            return Err(TxnError::TooLarge(format!(
                "the response exceeds the limit of {GET_SIZE_MAX} bytes: request fewer keys"
            )));
        }
        Ok(GetResponse { start_ts: snapshot.version().0, pairs: encode_pairs(pairs) })
    }

    pub(crate) async fn settle(
        &self,
        origin: CallOrigin,
        request: SettleRequest,
    ) -> Result<SettleResponse, TxnError> {
        let keyspace = self.keyspace(&request.keyspace).await?;
        let ValidSettle { start_ts, key } = ValidSettle::decode(request)?;
        let caller = origin.caller.as_ref();
        rights::check(caller, &keyspace, "Txn.Settle", |rights| rights.key(Write, &key))?;
        let commit_ts = self.until_shutdown(keyspace.client.settle(start_ts, key)).await?;
        Ok(SettleResponse {
            committed: commit_ts.is_some(),
            commit_ts: commit_ts.unwrap_or_default().0,
        })
    }

    async fn keyspace(&self, name: &str) -> Result<Keyspace, TxnError> {
        self.until_shutdown(self.keyspaces.get(name)).await
    }

    /// Returns the snapshot at `start_ts`, or at a new timestamp.
    async fn snapshot(
        &self,
        client: &Client,
        start_ts: Option<Timestamp>,
    ) -> Result<Snapshot, TxnError> {
        Ok(client.snapshot(match start_ts {
            Some(start_ts) => start_ts,
            None => self.until_shutdown(client.timestamp()).await?,
        }))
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

fn pair_size(pair: &KvPair) -> usize {
    pair.key.0.len() + pair.value.len()
}

fn encode_pairs(pairs: impl IntoIterator<Item = KvPair>) -> Vec<Pair> {
    pairs.into_iter().map(|KvPair { key, value }| Pair { key: key.0, value }).collect()
}
