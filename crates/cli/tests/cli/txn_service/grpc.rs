//! The service in gRPC, as generated stubs use it.

use bytes::Bytes;
use kiva_proto::kivatxnpb::mutation::Op;
use kiva_proto::kivatxnpb::txn_client::TxnClient;
use kiva_proto::kivatxnpb::watch_response::Event;
use kiva_proto::kivatxnpb::*;
use tonic::Code;
use tonic::transport::Endpoint;

use super::start;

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
