//! Scheduler and store in this process, on loopback sockets.
//!
//! Tests that use it run on two threads: a clean stop closes every connection gracefully, and the
//! clients need a thread to respond while the test waits for it.

use std::fs;
use std::net::{SocketAddr, TcpListener};

use kiva_engine::tree::{Options, TreeEngine};
use kiva_engine::{Engine, WriteBatch};
use kiva_node::{ClusterListeners, ClusterOptions, Servers};
use kiva_proto::kvrpcpb::{Context, RawGetRequest, RawPutRequest};
use kiva_proto::metapb;
use kiva_proto::pdpb::pd_client::PdClient;
use kiva_proto::pdpb::{GetMembersRequest, GetRegionRequest, RequestHeader};
use kiva_proto::tikvpb::tikv_client::TikvClient;
use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint};

/// Running cluster; its directory is deleted with it.
pub(crate) struct Cluster {
    dir: TempDir,
    servers: Option<Servers>,
    pub(crate) scheduler_address: SocketAddr,
    pub(crate) store_address: SocketAddr,
    api: String,
}

fn listen() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").expect("loopback has free ports")
}

impl Cluster {
    pub(crate) fn start(api: &str) -> Self {
        Self::start_with(api, ClusterOptions::default())
    }

    pub(crate) fn start_with(api: &str, mut options: ClusterOptions) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        options.config.scheduler.api_version = Some(api.to_owned());
        options.config.store.cache_bytes = Some(1 << 20);
        options.config.store.memtable_bytes = Some(4 << 20);
        let listeners = ClusterListeners::loopback(1, 1).expect("loopback has free ports");
        let store_address = listeners.stores[0].address().expect("it is bound");
        let servers = Servers::start(dir.path(), &options, listeners).expect("a cluster starts");
        let scheduler_address = servers.addresses()[0];
        Self { dir, servers: Some(servers), scheduler_address, store_address, api: api.to_owned() }
    }

    /// Stops the store cleanly and starts it again on the same directory.
    pub(crate) fn restart_store(&mut self) {
        self.stop_store();
        let store = self.servers().start_store(0, listen().into(), Some(listen().into()));
        self.store_address = store.expect("a store starts").address();
    }

    fn servers(&mut self) -> &mut Servers {
        self.servers.as_mut().expect("they run until the end")
    }

    /// Restarts the store after a write to its stopped engine, with data that it would not write
    /// itself.
    pub(crate) fn restart_store_on(&mut self, batch: &WriteBatch) {
        self.stop_store();
        let data = self.dir.path().join("store-0/data");
        let engine = TreeEngine::open(data, Options::default()).expect("the store has stopped");
        engine.write(batch).and_then(|()| engine.flush()).expect("enough disk space");
        drop(engine);
        self.restart_store();
    }

    pub(crate) fn stop_store(&mut self) {
        self.servers().stop_store(0).expect("a clean stop");
    }

    /// Address of the store's status server.
    pub(crate) fn status_address(&self) -> SocketAddr {
        self.servers
            .iter()
            .flat_map(Servers::stores)
            .find_map(|store| store.status_address())
            .expect("it runs")
    }

    /// Size of the tables on the store's disk in bytes.
    pub(crate) fn table_bytes(&self) -> u64 {
        let tables = self.dir.path().join("store-0/data/tree/tables");
        let files = fs::read_dir(tables).expect("the engine keeps them there");
        // A table that is deleted meanwhile takes no space.
        files.flatten().filter_map(|file| file.metadata().ok()).map(|data| data.len()).sum()
    }

    /// New connection to the store.
    pub(crate) async fn channel(&self) -> Channel {
        connect(self.store_address).await
    }

    pub(crate) async fn store_client(&self) -> TikvClient<Channel> {
        TikvClient::new(self.channel().await).max_decoding_message_size(64 << 20)
    }

    pub(crate) async fn scheduler_channel(&self) -> Channel {
        connect(self.scheduler_address).await
    }

    pub(crate) async fn scheduler_client(&self) -> PdClient<Channel> {
        PdClient::new(self.scheduler_channel().await)
    }

    /// Header for requests to the scheduler.
    pub(crate) async fn header(&self) -> RequestHeader {
        let mut scheduler = self.scheduler_client().await;
        let members = scheduler.get_members(GetMembersRequest::default()).await;
        let header = members.expect("the scheduler answers").into_inner().header;
        let cluster_id = header.expect("every answer has one").cluster_id;
        RequestHeader { cluster_id, ..Default::default() }
    }

    /// Context for a request to the first region, from the scheduler.
    pub(crate) async fn context(&self) -> Context {
        self.context_of(b"").await
    }

    /// Context for a request to the region that contains an encoded key.
    pub(crate) async fn context_of(&self, key: &[u8]) -> Context {
        let mut scheduler = self.scheduler_client().await;
        let header = Some(self.header().await);
        loop {
            let header = header.clone();
            let region_key = key.to_vec().into();
            let request = GetRegionRequest { header, region_key, ..Default::default() };
            let response = scheduler.get_region(request).await;
            let response = response.expect("the scheduler answers").into_inner();
            // The region has no leader until the store's first heartbeat.
            if let (Some(region), Some(peer)) = (response.region, response.leader) {
                return context(region, peer, &self.api);
            }
            tokio::task::yield_now().await;
        }
    }
}

/// Request of a raw put.
pub(crate) fn put(context: &Context, key: &str, value: &str) -> RawPutRequest {
    RawPutRequest {
        context: Some(context.clone()),
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..Default::default()
    }
}

/// Request of a raw get.
pub(crate) fn get(context: &Context, key: &str) -> RawGetRequest {
    RawGetRequest {
        context: Some(context.clone()),
        key: key.to_owned().into(),
        ..Default::default()
    }
}

fn context(region: metapb::Region, peer: metapb::Peer, api: &str) -> Context {
    Context {
        region_id: region.id,
        region_epoch: region.region_epoch,
        peer: Some(peer),
        api_version: if api == "2" { 2 } else { 0 },
        ..Default::default()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.servers.take().map(Servers::close).transpose().expect("a clean stop");
    }
}

async fn connect(address: SocketAddr) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("an address is a URI");
    endpoint.connect().await.expect("it listens")
}
