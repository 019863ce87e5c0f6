//! Requests of `pd-ctl`: each has the effect that it has in PD, or is refused.

use kiva_node::{ClusterListeners, ClusterOptions, Servers};
use kiva_proto::pdpb::{RequestHeader, UpdateServiceGcSafePointRequest};
use serde_json::{Value, json};

use super::{HttpClient, leads, send};
use crate::cluster::Cluster;

impl HttpClient {
    /// Sends `METHOD PATH`, and returns the status.
    fn status(&self, request: &str, body: &str) -> u16 {
        let (method, path) = request.split_once(' ').unwrap();
        send(self.0, method, &format!("/pd/api/v1/{path}"), body).0
    }

    fn store_ids(&self, path: &str) -> Vec<u64> {
        let found = self.get(path);
        let stores = found["stores"].as_array().unwrap();
        stores.iter().map(|it| it["store"]["id"].as_u64().unwrap()).collect()
    }
}

/// Runs a test with a cluster of two stores.
fn with_two_stores(replicas: u32, test: impl FnOnce(HttpClient, [u64; 2])) {
    let dir = tempfile::tempdir().unwrap();
    let mut options = ClusterOptions::default();
    options.config.scheduler.replicas = Some(replicas);
    let listeners = ClusterListeners::loopback(1, 2).unwrap();
    let servers = Servers::start(dir.path(), &options, listeners).unwrap();
    let client = HttpClient(servers.addresses()[0]);
    let ids = client.store_ids("stores").try_into().unwrap();
    test(client, ids);
}

#[test]
fn what_would_have_another_meaning_is_refused() {
    let cluster = Cluster::start("1");
    let client = HttpClient(cluster.scheduler_address);
    let before = client.get("config");
    for (request, body, reason) in [
        ("POST store/1/limit?ttlSecond=1", r#"{"rate":200}"#, "store limit"),
        ("POST store/1/limit", r#"{"rate":200,"type":"remove-peer"}"#, "store limit"),
        ("POST store/1/limit", r#"{"rate":0.5}"#, "store limit"),
        ("POST store/1/limit", r#"{"rate":2,"labels":{"zone":"a"}}"#, "store limit"),
        ("POST stores/limit", r#"{"rate":200}"#, "per minute"),
        ("POST store/1/weight", r#"{"leader":-1,"region":1}"#, "weight"),
        ("POST store/1/weight", r#"{"leader":0.001,"region":1}"#, "weight"),
        ("POST store/1/weight", r#"{"leader":1e12,"region":1}"#, "weight"),
        ("POST store/1/state?state=Tombstone", "", "state"),
        ("DELETE store/1?force=true", "", "force"),
        ("DELETE stores/remove-tombstone", "", "tombstones stay"),
        ("GET stores?state=Up", "", "state"),
        ("GET operators?kind=leader", "", "kind"),
        ("GET schedulers?status=paused&timestamp=true", "", "timestamp"),
        ("GET regions/store/1?type=witness", "", "type"),
        ("GET hotspot/regions/read?store_id=one", "", "store_id"),
        ("POST config", r#"{"max-store-down-time":3600}"#, "unit"),
        ("POST leader/transfer/other", "", "shut down"),
        ("POST config/placement-rule/a", r#"{"group_id":"b"}"#, "group_id"),
        ("DELETE config/placement-rule/a.*?regexp", "", "regexp"),
        (
            "POST schedulers",
            r#"{"name":"evict-leader-scheduler","store_id":1,"ranges":["a","b"]}"#,
            "ranges",
        ),
    ] {
        let (method, path) = request.split_once(' ').unwrap();
        let (status, found) = send(client.0, method, &format!("/pd/api/v1/{path}"), body);
        assert!(status == 400 && found["error"].to_string().contains(reason), "{request}: {found}");
    }
    assert_eq!(client.get("config"), before);
    assert_eq!(client.get("store/1")["status"]["leader_weight"], 1.0);

    let (status, answer) = client.post("store/1/limit", json!({ "rate": 3.0, "type": "add-peer" }));
    assert!(status == 200 && answer.to_string().contains("at a time is 3"), "{answer}");

    for (group, query) in [("a", "partial=true"), ("b", "partial")] {
        let bundles = json!([{ "group_id": group, "group_index": 1 }]);
        assert_eq!(client.post(&format!("config/placement-rule?{query}"), bundles).0, 200);
    }
    assert_eq!(client.get("config/rule_group/a")["index"], 1);
}

#[test]
fn labels_are_merged_replaced_and_removed() {
    let mut options = ClusterOptions::default();
    options.config.store.labels.insert("host".into(), "h".into());
    let cluster = Cluster::start_with("1", options);
    let client = HttpClient(cluster.scheduler_address);
    for (request, body, status, labels) in [
        ("POST store/1/label", r#"{"zone":"a","rack":"1"}"#, 200, "host=h rack=1 zone=a"),
        ("POST store/1/label", r#"{"Zone":"b","rack":""}"#, 200, "host=h zone=b"),
        ("POST store/1/label?force=true", r#"{"disk":"ssd"}"#, 400, "host=h zone=b"),
        ("POST store/1/label?force=true", r#"{"disk":"ssd","host":"i"}"#, 200, "disk=ssd host=i"),
        ("DELETE store/1/label", r#""disk""#, 200, "host=i"),
        ("DELETE store/1/label", r#""disk""#, 404, "host=i"),
        ("DELETE store/1/label", r#""host""#, 400, "host=i"),
    ] {
        assert_eq!(client.status(request, body), status, "{request} {body}");
        let text = |it: &Value| format!("{}={}", it["key"], it["value"]).replace('"', "");
        let found = Vec::from_iter(client.get("labels").as_array().unwrap().iter().map(text));
        assert_eq!(found.join(" "), labels, "{request} {body}");
    }
}

#[test]
fn stores_are_listed_by_their_state() {
    with_two_stores(1, |client, [first, second]| {
        // The first store stays offline while its peers cannot move.
        assert_eq!(client.status("POST checker/replica", r#"{"delay":3600}"#), 200);
        assert_eq!(client.status(&format!("DELETE store/{first}"), ""), 200);
        assert_eq!(client.store_ids("stores?state=1"), [first]);
        assert_eq!(client.store_ids("stores/check?state=Offline"), [first]);
        assert_eq!(client.get("regions/check/offline-peer")["count"], 2);
        assert_eq!(client.status(&format!("POST store/{first}/state?state=Up"), ""), 200);
        assert_eq!(client.get("regions/check/offline-peer")["count"], 0);
        assert_eq!(client.status("POST checker/replica", r#"{"delay":0}"#), 200);

        assert_eq!(client.status(&format!("POST store/{second}/state?state=Offline"), ""), 200);
        client.wait("stores?state=2", |found| found["count"] == 1);
        assert_eq!(client.store_ids("stores?state=2"), [second]);
        assert_eq!(client.store_ids("stores"), [first]);
        assert_eq!(client.store_ids("stores?state=0&state=2"), [first, second]);
    });
}

#[test]
fn an_evicted_store_loses_its_leaders() {
    with_two_stores(2, |client, [first, second]| {
        let evict = json!({ "name": "evict-leader-scheduler", "store_id": first });
        assert_eq!(client.post("schedulers", evict).0, 200);
        assert_eq!(client.get("schedulers")[3], "evict-leader-scheduler");
        let config = client.get("scheduler-config/evict-leader-scheduler/list");
        assert!(config["store-id-ranges"][first.to_string()].is_array(), "{config}");
        client.wait(&format!("regions/store/{second}?type=leader"), |it| it["count"] == 2);
        assert_eq!(client.get(&format!("regions/store/{first}?type=leader"))["count"], 0);
        assert_eq!(client.get(&format!("regions/store/{first}?type=follower"))["count"], 2);
        assert_eq!(client.get("regions/check/miss-peer")["count"], 0);

        let end = format!("DELETE schedulers/evict-leader-scheduler-{first}");
        assert_eq!([client.status(&end, ""), client.status(&end, "")], [200, 404]);
        assert_eq!(client.get(&format!("store/{first}"))["status"]["leader_weight"], 1.0);
        assert_eq!(client.get("schedulers")[3], Value::Null);
    });
}

/// A tool that resumes all schedulers after its work must not undo the administrator's choice.
#[test]
fn a_removed_scheduler_comes_back_only_when_it_is_added() {
    let cluster = Cluster::start("1");
    let client = HttpClient(cluster.scheduler_address);
    let name = "balance-region-scheduler";
    assert_eq!(client.status(&format!("DELETE schedulers/{name}"), ""), 200);
    assert_eq!(client.status("POST schedulers/all", r#"{"delay":0}"#), 200);
    assert_eq!(client.get("schedulers?status=disabled"), json!([name]));
    assert_eq!(client.post("schedulers", json!({ "name": name })).0, 200);
    assert_eq!(client.get("schedulers?status=disabled"), json!([]));
    assert_eq!(client.status("POST schedulers", r#"{"name":"shuffle-leader-scheduler"}"#), 404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn barriers_regions_and_keyspaces_are_listed() {
    let cluster = Cluster::start("2");
    let client = HttpClient(cluster.scheduler_address);
    let cluster_id = client.get("cluster")["id"].as_u64().unwrap();
    let barrier = UpdateServiceGcSafePointRequest {
        header: Some(RequestHeader { cluster_id, ..Default::default() }),
        service_id: "feed".into(),
        ttl: i64::MAX,
        safe_point: 1 << 62,
    };
    cluster.scheduler_client().await.update_service_gc_safe_point(barrier).await.unwrap();
    let first = || client.get("gc/safepoint")["service_gc_safe_points"][0].clone();
    assert_eq!(
        first(),
        json!({ "service_id": "feed", "expired_at": i64::MAX, "safe_point": 1_u64 << 62 })
    );
    assert_eq!(client.status("DELETE gc/safepoint/feed", ""), 200);
    assert_eq!(first()["service_id"], "gc_worker");

    client.wait("stores", |found| leads(&found["stores"][0]));
    assert_eq!(client.get("regions/check/miss-peer")["count"], 5, "one store, three replicas");
    assert_eq!(client.get("regions/check/down-peer")["count"], 0);
    assert_eq!(client.get("regions/key?limit=0")["count"], 5);
    assert_eq!(client.status("DELETE members/name/nobody", ""), 404);
    assert_eq!(client.status("DELETE members/name/scheduler-0", ""), 400, "the last member");

    let keyspaces = |method, query: &str, body| {
        send(client.0, method, &format!("/pd/api/v2/keyspaces{query}"), body)
    };
    assert_eq!(keyspaces("POST", "", r#"{"name":"a","config":{"gc_life_time":"1"}}"#).0, 400);
    assert_eq!(keyspaces("POST", "", r#"{"name":"a","config":{}}"#).0, 200);
    let page = keyspaces("GET", "?limit=1&page_token=", "").1;
    assert_eq!((&page["keyspaces"][1], &page["next_page_token"]), (&Value::Null, &json!("1")));
    assert_eq!(keyspaces("GET", "?page_token=1", "").1["keyspaces"][0]["name"], "a");
}
