//! Clients of one runtime: one for each keyspace, over the same connections.

use std::collections::BTreeMap;
use std::sync::{Mutex, OnceLock};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::join_all;
use kiva_base::{ClusterId, EncodedKey, IgnorePoison, Key};
use kiva_client::{ApiVersion, Client, ConnectError, KeyMode, Options, Ports};
use kiva_net::Dialer;
use kiva_server_rpc::runtime::random_seed;
use kiva_txn_service::TxnError;
use tokio::time::timeout;

use crate::limits::{CLEANUP_WAIT_MAX, KEYSPACE_NAME_SIZE_MAX, KEYSPACES_MAX};

const NO_STORES: &str = "this server has only etcd's API, and no stores: transactions need `kiva \
                         playground`, or `kiva scheduler` and `kiva store`";

/// Way from a server to its own cluster.
#[derive(Clone)]
pub struct ClusterAccess {
    /// Opener of connections, with the certificate of the node.
    pub dialer: Dialer,
    /// Client addresses of scheduler members.
    pub schedulers: Vec<String>,
}

/// Client for the keys of one keyspace.
#[derive(Clone)]
pub(crate) struct Keyspace {
    pub(crate) client: Client,
    /// Bytes that the client puts before each key; empty below API version 2.
    pub(crate) prefix: Bytes,
}

/// Clients by the name of their keyspace, each created at its first call.
pub(crate) struct Keyspaces {
    cluster: Option<ClusterAccess>,
    ports: OnceLock<Result<Ports, ConnectError>>,
    cluster_id: OnceLock<ClusterId>,
    known: Mutex<BTreeMap<String, Keyspace>>,
}

impl Keyspaces {
    pub(crate) fn new(cluster: Option<ClusterAccess>) -> Self {
        Self {
            cluster,
            ports: OnceLock::new(),
            cluster_id: OnceLock::new(),
            known: Mutex::default(),
        }
    }

    /// Returns the client of a keyspace. The empty name is the default one.
    pub(crate) async fn get(&self, name: &str) -> Result<Keyspace, TxnError> {
        if let Some(keyspace) = self.known.lock().ignore_poison().get(name) {
            return Ok(keyspace.clone());
        }
        let keyspace = Box::pin(self.connect(name)).await?;
        let mut known = self.known.lock().ignore_poison();
        if known.len() >= KEYSPACES_MAX {
            known.pop_last();
        }
        Ok(known.entry(name.to_owned()).or_insert(keyspace).clone())
    }

    /// Returns the id of the server's cluster.
    pub(crate) async fn cluster_id(&self) -> Result<ClusterId, TxnError> {
        if let Some(id) = self.cluster_id.get() {
            return Ok(*id);
        }
        let ask = async {
            let probe = Client::with_ports(self.ports()?, options()).await?;
            let members = probe.scheduler().members().await?;
            Ok(*self.cluster_id.get_or_init(|| members.cluster))
        };
        Box::pin(ask).await
    }

    /// Waits until the transactions that have ended are rid of their locks.
    pub(crate) fn close(&self) -> impl Future<Output = ()> + use<> {
        let known = self.known.lock().ignore_poison().clone();
        let all = join_all(known.into_values().map(|it| async move { it.client.close().await }));
        timeout(CLEANUP_WAIT_MAX, all).map(drop)
    }

    fn ports(&self) -> Result<Ports, TxnError> {
        let cluster = self.cluster.as_ref().ok_or_else(|| TxnError::invalid(NO_STORES))?;
        let open = || Ports::over(cluster.dialer.clone(), cluster.schedulers.clone(), &options());
        Ok(self.ports.get_or_init(open).clone()?)
    }

    async fn connect(&self, name: &str) -> Result<Keyspace, TxnError> {
        if name.len() > KEYSPACE_NAME_SIZE_MAX {
            return Err(TxnError::invalid("no keyspace has such a long name"));
        }
        let mut options = options();
        let ports = self.ports()?;
        let probe = Client::with_ports(ports.clone(), options.clone()).await?;
        options.api_version = probe.scheduler().api_version().await?;
        if !name.is_empty() && name != options.keyspace {
            if options.api_version != ApiVersion::V2 {
                return Err(TxnError::invalid(
                    "this cluster has no keyspaces, which need API version 2: leave `keyspace` out",
                ));
            }
            name.clone_into(&mut options.keyspace);
        }
        let client = Client::with_ports(ports, options).await?;
        let first = client.scheduler().boundary_at(&Key::default(), KeyMode::Txn);
        let Key(prefix) = EncodedKey(first).decode().expect("the client has encoded it");
        Ok(Keyspace { client, prefix })
    }
}

fn options() -> Options {
    // One connection per store is enough, because each core has its own.
    Options { connections: 1, seed: random_seed(), ..Options::default() }
}
