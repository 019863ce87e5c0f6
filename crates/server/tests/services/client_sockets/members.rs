//! Search for the scheduler's leader: past members without one, and never into another cluster.

use std::net::{SocketAddr, TcpListener};

use kiva_client::{Client, KeyRange, Options, Wire};
use kiva_node::{ClusterListeners, ClusterOptions, Servers};
use kiva_proto::pdpb::pd_server::{Pd, PdServer};
use kiva_proto::pdpb::{GetMembersRequest, GetMembersResponse};
use tempfile::TempDir;
use tonic::codegen::tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status};

use super::{Store, options, serve};

/// Member that is cut off from the majority, and waits for a leader.
struct Leaderless;

#[tonic::async_trait]
impl Pd for Leaderless {
    async fn get_members(
        &self,
        _: Request<GetMembersRequest>,
    ) -> Result<Response<GetMembersResponse>, Status> {
        std::future::pending().await
    }
}

#[tokio::test]
async fn the_majority_is_found_behind_members_without_a_leader() {
    let mut addresses = Vec::new();
    for _ in 0..2 {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        addresses.push(listener.local_addr().unwrap().to_string());
        let server = Server::builder().add_service(PdServer::new(Leaderless));
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    }
    addresses.push(serve(Store::default()).await);
    let client = Client::connect(addresses, Options::default()).await.unwrap();
    client.timestamp().await.unwrap();
}

/// Starts a new cluster with its member and its store at these addresses. Returns the bound ones.
async fn start_cluster(addresses: [SocketAddr; 2]) -> (Servers, TempDir, [SocketAddr; 2]) {
    let directory = tempfile::tempdir().unwrap();
    let [scheduler, store] = addresses.map(|address| TcpListener::bind(address).unwrap());
    let bound = [&scheduler, &store].map(|listener| listener.local_addr().unwrap());
    let listeners = ClusterListeners {
        schedulers: vec![scheduler.into()],
        stores: vec![store.into()],
        ..ClusterListeners::loopback(1, 1).unwrap()
    };
    let start = || Servers::start(directory.path(), &ClusterOptions::default(), listeners);
    let servers = tokio::task::block_in_place(start).unwrap();
    servers.ready().await;
    (servers, directory, bound)
}

/// Both clusters allocate the same ids to their stores and regions, so that cached routes fit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_does_not_follow_another_cluster_at_the_same_addresses() {
    // On Linux, no outgoing connection takes a port of this address between the two clusters.
    let host = if cfg!(target_os = "linux") { [127, 0, 0, 77] } else { [127, 0, 0, 1] };
    let (first, _directory, addresses) = start_cluster([SocketAddr::from((host, 0)); 2]).await;
    let connect = async |wire| Client::connect([addresses[0].to_string()], options(wire)).await;
    // Each kind of call gets a client whose connections and caches are still those of the first.
    let mut clients = Vec::new();
    for wire in [Wire::Unary].into_iter().chain([Wire::Batch; 5]) {
        let client = connect(wire).await.unwrap();
        client.raw().get("a").await.unwrap();
        client.timestamp().await.unwrap();
        clients.push(client);
    }
    let old = clients[0].scheduler().members().await.unwrap().cluster;
    let mut feed = clients[5].watch(KeyRange::prefix("a")).start().await.unwrap();
    tokio::task::block_in_place(|| first.close()).unwrap();

    let (second, _directory, _) = start_cluster(addresses).await;
    let fresh = connect(Wire::Batch).await.unwrap();
    let new = fresh.scheduler().members().await.unwrap().cluster;
    let errors = [
        clients[0].raw().put("a", "1").await.unwrap_err().to_string(),
        clients[1].raw().put("a", "1").await.unwrap_err().to_string(),
        clients[2].timestamp().await.unwrap_err().to_string(),
        clients[3].scheduler().members().await.unwrap_err().to_string(),
        clients[4].scheduler().set_global_config("p", "n", None).await.unwrap_err().to_string(),
    ];
    let expected =
        format!("belongs to cluster {new}, but this client has connected to cluster {old}");
    for error in errors {
        assert!(error.contains(&expected), "{error}");
    }
    assert_eq!(fresh.raw().get("a").await, Ok(None));
    // The start timestamp is still to be delivered.
    feed.next().await.unwrap();
    let error = feed.next().await.unwrap_err();
    assert!(error.to_string().contains(&expected) && !error.is_retryable(), "{error}");
    tokio::task::block_in_place(|| second.close()).unwrap();
}
