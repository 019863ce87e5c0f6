//! The service in gRPC, as generated stubs use it.

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use kiva_proto::kivatxnpb::mutation::Op;
use kiva_proto::kivatxnpb::txn_client::TxnClient;
use kiva_proto::kivatxnpb::watch_response::Event;
use kiva_proto::kivatxnpb::*;
use tonic::transport::Endpoint;
use tonic::{Code, Request};

use super::{apis, start};
use crate::process::Server;

fn put(key: &Bytes, start_ts: u64) -> CommitRequest {
    let put = Mutation { op: Op::Put.into(), key: key.clone(), value: "v".into(), operand: 0 };
    CommitRequest { start_ts, mutations: vec![put], ..Default::default() }
}

#[tokio::test]
async fn members_and_stores_serve_all_methods() {
    let (_cluster, member, store) = start().await;
    for (key, api) in [(&b"\xff1"[..], member), (b"\xff2", store)] {
        let key = Bytes::from_static(key);
        let endpoint = Endpoint::from_shared(format!("http://{}", api.address)).unwrap();
        let mut txn = TxnClient::new(endpoint.connect().await.unwrap());
        let range = Some(Range { prefix: key.clone(), ..Default::default() });
        let watch = txn.watch(WatchRequest { range: range.clone(), ..Default::default() }).await;
        let mut watch = watch.unwrap().into_inner();

        let loser = txn.begin(BeginRequest::default()).await.unwrap().into_inner().start_ts;
        let first = txn.commit(put(&key, 0)).await.unwrap().into_inner().commit_ts;
        let lost = txn.commit(put(&key, loser)).await.unwrap_err();
        assert_eq!(lost.code(), Code::Aborted);
        assert_eq!(lost.metadata().get("kiva-code").unwrap(), "conflict");
        let retry = lost.metadata().get_bin("kiva-retry-bin").unwrap().to_bytes().unwrap();

        let begin = BeginRequest { retry: retry.clone(), ..Default::default() };
        let start_ts = txn.begin(begin).await.unwrap().into_inner().start_ts;
        let get = GetRequest { start_ts, keys: vec![key.clone()], ..Default::default() };
        let pairs = txn.get(get).await.unwrap().into_inner().pairs;
        assert_eq!(pairs, [Pair { key: key.clone(), value: "v".into() }]);
        let scan = txn.scan(ScanRequest { start_ts, range, ..Default::default() }).await;
        assert_eq!(scan.unwrap().into_inner(), ScanResponse { start_ts, pairs, more: false });
        let commit = CommitRequest { retry, read_keys: vec![key.clone()], ..put(&key, start_ts) };
        let second = txn.commit(commit).await.unwrap().into_inner().commit_ts;
        let settled = txn.settle(SettleRequest { start_ts, key, ..Default::default() }).await;
        assert_eq!(settled.unwrap().into_inner().commit_ts, second);

        let mut commits = Vec::new();
        while commits.len() < 2 {
            if let Some(Event::Commit(commit)) = watch.message().await.unwrap().unwrap().event {
                commits.push(commit.commit_ts);
            }
        }
        assert_eq!(commits, [first, second]);

        let without_op =
            CommitRequest { mutations: vec![Mutation::default()], ..Default::default() };
        assert_eq!(txn.commit(without_op).await.unwrap_err().code(), Code::InvalidArgument);
    }
}

#[tokio::test]
async fn a_call_for_another_cluster_is_not_executed() {
    let (_cluster, member, store) = start().await;
    let connect = async |address| TxnClient::connect(format!("http://{address}")).await.unwrap();
    let begun = connect(&member.address).await.begin(BeginRequest::default()).await.unwrap();
    let own = begun.metadata().get("kiva-cluster").unwrap().to_str().unwrap();
    let mut txn = connect(&store.address).await;
    for (id, code) in
        [("x", Code::InvalidArgument), ("7", Code::FailedPrecondition), (own, Code::Ok)]
    {
        let mut request = Request::new(put(&"a".into(), 0));
        request.metadata_mut().insert("kiva-cluster", id.parse().unwrap());
        assert_eq!(txn.commit(request).await.err().map_or(Code::Ok, |it| it.code()), code);
        assert_eq!(member.value("a").await.is_string(), code == Code::Ok);
    }
}

#[tokio::test]
async fn a_store_serves_as_many_watches_as_its_memory_allows() {
    const LIMIT: usize = 1_365;
    let cluster = Server::playground(&["--stores", "1", "--memory-bytes", "134217728"]);
    let store = apis(&cluster).await.remove(1);
    let txn = TxnClient::connect(format!("http://{}", store.address)).await.unwrap();
    let key = |number: usize| Bytes::from(format!("{number}/"));
    let watch = async |number| {
        let range = Some(Range { prefix: key(number), ..Default::default() });
        txn.clone().watch(WatchRequest { range, ..Default::default() }).await
    };
    let watches: Vec<_> = stream::iter(0..LIMIT).map(watch).buffered(64).collect().await;
    let refusal = watch(LIMIT).await.unwrap_err();
    assert!(refusal.message().contains(&format!("limit of {LIMIT} watches")), "{refusal}");

    let mutations = (0..LIMIT).flat_map(|number| put(&key(number), 0).mutations).collect();
    txn.clone().commit(CommitRequest { mutations, ..Default::default() }).await.unwrap();
    for (number, watch) in watches.into_iter().enumerate() {
        let mut events = watch.unwrap().into_inner();
        let commit = loop {
            if let Some(Event::Commit(commit)) = events.message().await.unwrap().unwrap().event {
                break commit;
            }
        };
        assert_eq!(Vec::from_iter(commit.changes.into_iter().map(|it| it.key)), [key(number)]);
    }
}
