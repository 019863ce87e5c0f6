//! Timestamps from a scheduler that behaves like one built on grpc-go.

use std::net::SocketAddr;

use futures_util::{StreamExt, stream};
use kiva_client::{Client, KeyRange, Options};
use kiva_proto::pdpb::pd_server::{Pd, PdServer};
use kiva_proto::pdpb::{self, TsoRequest, TsoResponse};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tonic::codegen::BoxStream;
use tonic::codegen::tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use tonic::{Request, Response, Streaming};

use super::{Mocked, Scheduler, header};

/// Scheduler that reports the client's address for each stream of timestamps that has ended, and
/// for each list of regions. It sends the headers of a stream only with the first response.
struct ObservedScheduler {
    inner: Scheduler,
    callers: mpsc::UnboundedSender<SocketAddr>,
}

#[tonic::async_trait]
impl Pd for ObservedScheduler {
    async fn get_members(
        &self,
        request: Request<pdpb::GetMembersRequest>,
    ) -> Mocked<pdpb::GetMembersResponse> {
        self.inner.get_members(request).await
    }

    async fn scan_regions(
        &self,
        request: Request<pdpb::ScanRegionsRequest>,
    ) -> Mocked<pdpb::ScanRegionsResponse> {
        self.callers.send(request.remote_addr().unwrap()).unwrap();
        Ok(Response::new(pdpb::ScanRegionsResponse { header: header(), ..Default::default() }))
    }

    async fn tso(&self, request: Request<Streaming<TsoRequest>>) -> Mocked<BoxStream<TsoResponse>> {
        let caller = request.remote_addr().unwrap();
        let mut requests = request.into_inner();
        let count = requests.message().await?.unwrap().count;
        let drawn = self.inner.last.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let timestamp = pdpb::Timestamp { physical: 9, logical: drawn as i64, suffix_bits: 0 };
        let first = TsoResponse { header: header(), count, timestamp: Some(timestamp) };
        let callers = self.callers.clone();
        let end = stream::once(async move {
            assert_eq!(requests.message().await.unwrap(), None);
            callers.send(caller).unwrap();
        });
        let end = end.filter_map(|()| async { None });
        Ok(Response::new(Box::pin(stream::iter([Ok(first)]).chain(end))))
    }
}

#[tokio::test]
async fn an_idle_stream_ends_and_lists_of_regions_have_another_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (callers, mut reported) = mpsc::unbounded_channel();
    let inner = Scheduler { address, store: address, last: Default::default() };
    let server = Server::builder().add_service(PdServer::new(ObservedScheduler { inner, callers }));
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    let client = Client::connect([address.to_string()], Options::default()).await.unwrap();

    let first = client.timestamp().await.unwrap();
    let of_timestamps = reported.recv().await.unwrap();
    client.scheduler().regions(KeyRange::ALL, 10).await.unwrap();
    assert_ne!(reported.recv().await.unwrap(), of_timestamps);

    assert!(client.timestamp().await.unwrap() > first);
    assert_eq!(reported.recv().await.unwrap(), of_timestamps, "the connection is kept");
}
