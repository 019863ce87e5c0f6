//! Rights of the callers of the transaction service.

use kiva_client::{Client, LockWait, Options};
use kiva_proto::kivatxnpb::GetRequest;
use kiva_proto::kivatxnpb::txn_client::TxnClient;
use kiva_proto::pdpb::pd_client::PdClient;
use kiva_proto::pdpb::{
    GetMembersRequest, RequestHeader, UpdateGcSafePointRequest, UpdateServiceGcSafePointRequest,
};
use serde_json::json;
use tonic::Code;

use super::super::http;
use super::{WithUsers, channel};
use crate::txn_service::http::{JsonApi, put};

impl WithUsers {
    /// Returns the service of the store.
    pub(super) async fn api(&self, user: &str) -> JsonApi {
        let members = [&self.cluster.address];
        let root = Client::connect_over(self.dir.dialer("root"), members, Options::default());
        let stores = root.await.unwrap().scheduler().stores().await.unwrap();
        JsonApi::new(self.dir.dialer(user), &stores[0].address)
    }
}

#[tokio::test]
async fn a_caller_has_its_own_rights_and_not_those_of_the_server() {
    let it = WithUsers::start(&["--stores", "1"], "");
    let member = &it.cluster.address;
    let store = it.api("root").await.address;
    it.ctl("root", "role grant billing write --txn --prefix log/").done();
    it.api("root").await.write(vec![put("pub/1", "news"), put("secret/1", "hidden")]).await;
    for address in [member, &store] {
        let ann = JsonApi::new(it.dir.dialer("ann"), address);
        ann.write(vec![put("inv/1", "a"), put("log/1", "b")]).await;
        ann.write(vec![json!({"op": "put_commit_ts", "key": "log/at"})]).await;
        assert_eq!(ann.value("pub/1").await, "news");
        let ts = ann.begin().await;
        let reading =
            |read| json!({"start_ts": ts, "mutations": [put("inv/1", "")], "reads": [read]});
        let add = json!({"op": "add", "key": "log/n", "operand": 1});
        for (method, request, reason) in [
            ("get", json!({"keys": ["pub/1", "secret/1"]}), "\"ann\" may not read this"),
            ("scan", json!({"range": {"start": "inv/"}}), "may not read all"),
            ("watch", json!({"range": {"prefix": "secret/"}}), "may not read all"),
            ("commit", json!({"mutations": [put("inv/1", ""), put("pub/1", "")]}), "not write"),
            ("commit", json!({"mutations": [add]}), "may not read and write"),
            ("commit", reading(json!({"key": "secret/1"})), "may not read this"),
            ("commit", reading(json!({})), "may not read all"),
            ("settle", json!({"start_ts": ts, "key": "pub/1"}), "may not write"),
        ] {
            ann.refused(method, request, "denied", reason).await;
        }
        assert_eq!(ann.call("put", json!({})).await.0, 404);
        for (dialer, status) in [(it.dir.dialer("bob"), 403), (it.dir.anonymous(), 401)] {
            assert_eq!(JsonApi::new(dialer, address).call("begin", json!({})).await.0, status);
        }
        let mut grpc = TxnClient::new(channel(&it.dir.dialer("ann"), address));
        let get = |key: &'static str| GetRequest { keys: vec![key.into()], ..Default::default() };
        assert_eq!(grpc.get(get("inv/1")).await.unwrap().into_inner().pairs[0].value, "a");
        assert_eq!(grpc.get(get("secret/1")).await.unwrap_err().code(), Code::PermissionDenied);
    }
}

#[tokio::test]
async fn a_caller_goes_on_although_its_token_has_keys_of_others() {
    let it = WithUsers::start(&["--stores", "1"], "");
    let root = it.api("root").await;
    let ann = it.api("ann").await;
    let write = |ts| json!({"start_ts": ts, "mutations": [put("secret/1", "a")]});
    let late = root.begin().await;
    root.write(vec![put("secret/1", "b")]).await;
    let retry = root.refused("commit", write(late), "conflict", "").await["retry"].take();

    let start_ts = ann.ok("begin", json!({"retry": retry})).await["start_ts"].take();
    let commit = json!({"start_ts": start_ts, "mutations": [put("inv/1", "c")], "retry": retry});
    ann.ok("commit", commit).await;
}

/// After some lost attempts the server would reserve all that the commit says it has scanned.
#[tokio::test]
async fn a_retry_of_the_server_reserves_no_keys_beyond_the_grants_of_its_caller() {
    let it = WithUsers::start(&["--stores", "1"], "");
    let members = [&it.cluster.address];
    let root = Client::connect_over(it.dir.dialer("root"), members, Options::default());
    let root = root.await.unwrap();
    let store = it.api("root").await.address;
    let status = root.scheduler().stores().await.unwrap().remove(0).status_address;
    let prewrites = async || {
        let (_, metrics) = http(&it.dir.dialer("root"), &status, "GET /metrics", "").await;
        let name = "tikv_grpc_msg_duration_seconds_count{type=\"kv_prewrite\"} ";
        let found = metrics.lines().find_map(|line| line.strip_prefix(name));
        found.map_or(0, |count| count.parse::<u64>().unwrap())
    };
    let lock = async |key: &str| loop {
        let start_ts = root.timestamp().await.unwrap();
        // A reservation of the commit refuses it for a while.
        if it.try_lock(key, start_ts.0).await {
            return start_ts;
        }
    };
    // Returns true if a key of nobody is reserved while the commit keeps losing to later locks.
    let reserves_all = async |user: &str, run: usize| {
        let keys = [0, 1].map(|number| format!("inv/{run}/{number}"));
        let mut held = lock(&keys[0]).await;
        let mutations = keys.each_ref().map(|key| put(key, "a"));
        let commit = json!({"mutations": mutations, "scanned": [{}]});
        let api = JsonApi::new(it.dir.dialer(user), &store);
        let contend = async {
            for round in 0..5 {
                let before = prewrites().await;
                while prewrites().await == before {}
                let later = lock(&keys[(round + 1) % 2]).await;
                root.settle(held, keys[round % 2].clone()).await.unwrap();
                held = later;
            }
        };
        let watch = async {
            loop {
                let mut other = root.begin().await.unwrap();
                let key = vec![format!("secret/{}", other.start_ts()).into()];
                if other.batch_get_for_update_with(key, LockWait::NoWait).await.is_err() {
                    break;
                }
            }
        };
        tokio::select! {
            _ = api.call("commit", commit) => false,
            () = contend => false,
            () = watch => true,
        }
    };
    assert!(!reserves_all("ann", 0).await);
    // An administrator may, which shows that this test would notice.
    for run in 1.. {
        if reserves_all("root", run).await {
            break;
        }
        assert!(run < 10, "no reservation was seen");
    }
}

#[tokio::test]
async fn a_revoked_permission_ends_a_watch() {
    let it = WithUsers::start(&["--stores", "1"], "");
    let mut watch = it.api("ann").await.watch(json!({"range": {"prefix": "pub/"}})).await;
    it.api("root").await.write(vec![put("pub/1", "news")]).await;
    assert_eq!(watch.next_change().await["type"], "commit");
    it.ctl("root", "role revoke billing read --txn --prefix pub/").done();
    it.api("root").await.write(vec![put("pub/2", "hidden")]).await;
    assert_eq!(watch.next_change().await["code"], "denied");
}

#[tokio::test]
async fn a_hold_keeps_garbage_collection_back_until_its_own_user_releases_it() {
    let it = WithUsers::start(&["--stores", "1"], "");
    let mut scheduler = PdClient::new(channel(&it.dir.dialer("root"), &it.cluster.address));
    let members = scheduler.get_members(GetMembersRequest::default()).await.unwrap().into_inner();
    let cluster_id = members.header.unwrap().cluster_id;
    let header = Some(RequestHeader { cluster_id, ..Default::default() });
    let root = it.api("root").await;
    let ann = it.api("ann").await;
    let mut collect = async || {
        let request = UpdateServiceGcSafePointRequest {
            header: header.clone(),
            service_id: "gc_worker".into(),
            ttl: i64::MAX,
            safe_point: root.begin().await.as_str().unwrap().parse().unwrap(),
        };
        let oldest = scheduler.update_service_gc_safe_point(request).await.unwrap();
        let safe_point = oldest.into_inner().min_safe_point;
        let request = UpdateGcSafePointRequest { header: header.clone(), safe_point };
        scheduler.update_gc_safe_point(request).await.unwrap();
    };
    let ts = root.write(vec![put("pub/1", "old")]).await;
    let hold = json!({"name": "cache", "ts": ts, "ttl_seconds": 3_600});
    let release = json!({"name": "cache", "ttl_seconds": 0});
    let watch = json!({"range": {"prefix": "pub/"}, "after": ts});
    root.ok("hold", hold.clone()).await;
    root.write(vec![put("pub/1", "new")]).await;
    ann.ok("hold", release.clone()).await;
    collect().await;
    assert_eq!(ann.watch(watch.clone()).await.next_change().await["changes"][0]["value"], "new");

    root.ok("hold", release).await;
    collect().await;
    ann.refused("watch", watch, "too_old", "with a snapshot").await;
    ann.refused("hold", hold, "too_old", "with a snapshot").await;
}

#[tokio::test]
async fn keys_and_grants_belong_to_one_keyspace() {
    let it = WithUsers::start(&["--stores", "1", "--api-version", "2"], "");
    it.ctl("root", "keyspace add other --api-version 2").done();
    let root = it.api("root").await;
    let ann = it.api("ann").await;
    ann.write(vec![put("inv/1", "a")]).await;
    assert_eq!(it.ctl("ann", "txn get inv/1 --api-version 2").done().trim_end(), "a");
    let scan = |keyspace| json!({"keyspace": keyspace, "range": {}});
    assert_eq!(root.ok("scan", scan("other")).await["pairs"], json!([]));
    root.refused("scan", scan("missing"), "invalid", "").await;
    ann.refused("get", json!({"keyspace": "other", "keys": ["inv/1"]}), "denied", "read").await;

    it.ctl("root", "role grant billing read --txn --api-version 2").done();
    assert_eq!(ann.ok("scan", scan("DEFAULT")).await["pairs"][0]["key"], "inv/1");
    ann.refused("scan", scan("other"), "denied", "may not read all").await;
}
