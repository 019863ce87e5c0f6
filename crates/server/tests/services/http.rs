//! HTTP requests of TiKV's clients and tools, to the scheduler and to a store.
#![expect(clippy::unwrap_used, reason = "what fails in a test fails the test")]

mod pd_ctl;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use kiva_proto::kvrpcpb::SplitRegionRequest;
use kiva_proto::pdpb::{GetAllStoresRequest, RequestHeader};
use serde_json::{Value, json};
use tonic::{Code, Status};
use tower::ServiceExt;

use crate::cluster::Cluster;

/// Returns the status and the JSON body of a response. The content type is that of `curl -d`.
pub(crate) fn send(address: SocketAddr, method: &str, path: &str, body: &str) -> (u16, Value) {
    let mut stream = TcpStream::connect(address).unwrap();
    let size = body.len();
    write!(
        stream,
        "{method} {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\
         content-type: application/x-www-form-urlencoded\r\ncontent-length: {size}\r\n\r\n{body}"
    )
    .unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    (status, serde_json::from_str(body).unwrap())
}

/// HTTP client of the scheduler.
struct HttpClient(SocketAddr);

impl HttpClient {
    #[track_caller]
    fn get(&self, path: &str) -> Value {
        let (status, found) = send(self.0, "GET", &format!("/pd/api/v1/{path}"), "");
        assert_eq!(status, 200, "{path}: {found}");
        found
    }

    fn post(&self, path: &str, body: Value) -> (u16, Value) {
        send(self.0, "POST", &format!("/pd/api/v1/{path}"), &body.to_string())
    }

    /// Repeats a request until the response has the expected content.
    fn wait(&self, path: &str, is_right: impl Fn(&Value) -> bool) -> Value {
        loop {
            let found = self.get(path);
            if is_right(&found) {
                return found;
            }
            std::thread::yield_now();
        }
    }
}

const BALANCE: &str = "schedulers/balance-region-scheduler";

/// A backup pauses balancing for a limited time and renews the pause; if the backup is killed, the
/// pause expires.
#[test]
fn a_pause_expires() {
    let cluster = Cluster::start("1");
    let client = HttpClient(cluster.scheduler_address);
    let all = client.get("schedulers");
    assert_eq!(all.as_array().unwrap().len(), 3);
    let paused = || client.get("schedulers?status=paused");
    assert_eq!(client.post(BALANCE, json!({ "delay": 3_600 })).0, 200);
    assert_eq!(paused(), json!(["balance-region-scheduler"]));
    assert_eq!(client.get("schedulers"), all, "a paused scheduler is still listed");
    assert_eq!(client.post(BALANCE, json!({ "delay": 0 })).0, 200);
    assert_eq!(paused(), json!([]));
    assert_eq!(client.post("schedulers/all", json!({ "delay": 1 })).0, 200);
    client.wait("schedulers?status=paused", |found| *found == json!([]));
    assert_eq!(client.get("schedulers?status=disabled"), json!([]));

    assert_eq!(client.post("checker/merge", json!({ "delay": 3_600 })).0, 200);
    assert_eq!(client.get("checker/merge"), json!({ "paused": true }));
    assert_eq!(client.post("checker/merge", json!({ "delay": 0 })).0, 200);
    assert_eq!(client.get("checker/merge"), json!({ "paused": false }));
    assert_eq!(client.post("checker/nothing", json!({ "delay": 1 })).0, 404);
}

#[test]
fn a_temporary_setting_keeps_the_permanent_one() {
    let cluster = Cluster::start("1");
    let client = HttpClient(cluster.scheduler_address);
    let pending = || client.get("config/schedule")["max-pending-peer-count"].clone();
    let unlimited = json!({ "schedule.max-pending-peer-count": i32::MAX });
    let before = pending();
    assert_eq!(client.post("config?ttlSecond=3600", unlimited.clone()).0, 200);
    assert_eq!(pending(), i32::MAX);
    assert_eq!(client.post("config?ttlSecond=0", unlimited.clone()).0, 200);
    assert_eq!(pending(), before);
    assert_eq!(client.post("config?ttlSecond=1", unlimited.clone()).0, 200);
    client.wait("config/schedule", |found| found["max-pending-peer-count"] == before);
    let (status, error) = client.post("config?ttlSecond=9", json!({ "max-replicas": 1 }));
    assert_eq!(status, 400, "{error}");
    assert_eq!(client.post("config", unlimited).0, 200);
    assert_eq!(pending(), i32::MAX);
}

#[test]
fn settings_are_changed_together_or_not_at_all() {
    let cluster = Cluster::start("1");
    let client = HttpClient(cluster.scheduler_address);
    let before = client.get("config/schedule");
    // The second setting is unknown: settings are applied in the order of their names.
    let changes = json!({ "max-pending-peer-count": 7, "replica-schedule-limit": 0 });
    for path in ["config", "config?ttlSecond=60", "config/schedule"] {
        let (status, error) = client.post(path, changes.clone());
        assert_eq!(status, 400, "{error}");
        assert!(error["error"].as_str().unwrap().contains("replica-schedule-limit"), "{error}");
        assert_eq!(client.get("config/schedule"), before, "{path}");
    }
    for (time, expected) in [("1h", "1h0m0s"), ("30m0s", "30m0s"), ("90s", "1m30s")] {
        assert_eq!(client.post("config", json!({ "schedule.max-store-down-time": time })).0, 200);
        assert_eq!(client.get("config/schedule")["max-store-down-time"], expected);
    }
}

/// Splits a region at a key that is not UTF-8. Returns all regions, and the position of the one
/// after that key.
async fn split_at_binary_key(cluster: &Cluster) -> (HttpClient, Value, usize) {
    let split = SplitRegionRequest {
        context: Some(cluster.context().await),
        split_keys: vec![b"t\x80\0\0\0\0\0\0\xff".as_slice().into()],
        is_raw_kv: true,
        ..Default::default()
    };
    let response = cluster.store_client().await.split_region(split).await.unwrap().into_inner();
    assert_eq!(response.region_error, None);
    let client = HttpClient(cluster.scheduler_address);
    let position = |found: &Value| {
        let regions = found["regions"].as_array().unwrap();
        regions.iter().position(|it| it["start_key"].as_str().unwrap().starts_with("7480"))
    };
    let found = client.wait("regions", |found| position(found).is_some());
    let position = position(&found).unwrap();
    (client, found["regions"].clone(), position)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn regions_are_found_by_binary_keys() {
    let cluster = Cluster::start("1");
    let (client, all, position) = split_at_binary_key(&cluster).await;
    let before = &all[position - 1];
    let behind = &all[position];
    let boundary = behind["start_key"].as_str().unwrap();
    let pairs = boundary.as_bytes().chunks(2).map(|pair| std::str::from_utf8(pair).unwrap());
    let escaped: String = pairs.map(|digits| format!("%{digits}")).collect();
    let holder = |key: &str| client.get(&format!("region/key/{key}"))["id"].clone();
    assert_eq!(holder(&escaped), behind["id"]);
    assert_eq!(holder(&format!("{boundary}?format=hex")), behind["id"]);
    assert_eq!(holder("t+%80"), before["id"], "+ is a space");

    // TiDB estimates the size of a table with such requests.
    let count = all.as_array().unwrap().len();
    for (range, count) in [
        (String::new(), count),
        (format!("?start_key=&end_key={escaped}&count"), position),
        (format!("?start_key={escaped}&end_key="), count - position),
        (format!("?start_key=t+%80&end_key={escaped}%00"), 2),
    ] {
        let stats = client.get(&format!("stats/region{range}"));
        let peers = stats["store_peer_count"].as_object().unwrap().values();
        let peers: u64 = peers.map(|count| count.as_u64().unwrap()).sum();
        assert_eq!((&stats["count"], peers), (&json!(count), count as u64), "{range}");
    }
    let elsewhere = client.get("stats/region?engine=tiflash");
    assert_eq!(elsewhere["store_peer_count"], json!({}));

    let first = client.get("regions/key?key=&end_key=&limit=1");
    assert_eq!((&first["count"], &first["regions"][0]["id"]), (&json!(1), &all[0]["id"]));
    assert_eq!(client.get("regions/key?key=&end_key=&limit=-1")["count"], count);
    let neighbours = client.get(&format!("regions/sibling/{}", behind["id"]));
    assert_eq!(neighbours["regions"][0]["id"], before["id"]);
    assert_eq!(client.get("regions/check/empty-region")["count"], count);
}

fn leads(store: &Value) -> bool {
    store["status"]["leader_count"].as_u64() >= Some(1)
}

#[test]
fn stores_and_peers_have_the_fields_that_clients_read() {
    let cluster = Cluster::start("1");
    let client = HttpClient(cluster.scheduler_address);
    let found = client.wait("stores", |found| {
        let store = &found["stores"][0];
        leads(store) && store["status"]["last_heartbeat_ts"] != "1970-01-01T00:00:00Z"
    });
    let store = &found["stores"][0];
    assert_eq!(store["store"]["state"], 0);
    for (field, kind) in [
        ("start_ts", "time"),
        ("last_heartbeat_ts", "time"),
        ("uptime", "duration"),
        ("leader_score", "number"),
        ("region_score", "number"),
        ("leader_size", "number"),
        ("region_size", "number"),
    ] {
        let value = &store["status"][field];
        let is_right = match kind {
            "number" => value.is_number(),
            "duration" => value.as_str().is_some_and(|text| text.ends_with('s')),
            _ => value.as_str().is_some_and(|text| text.starts_with("20") && text.ends_with('Z')),
        };
        assert!(is_right, "{field}: {value}");
    }
    assert_eq!(client.get("regions")["regions"][0]["peers"][0]["is_learner"], false);
    assert_eq!(client.get("config/rules")[0]["group_id"], "pd");
    assert_eq!(client.get("config/rules/group/tiflash"), json!([]));
    assert_eq!(send(client.0, "GET", "/pd/api/v1/region/id/4711", "").0, 404);
}

#[test]
fn a_client_can_detect_versions_and_settings() {
    let cluster = Cluster::start("1ttl");
    let client = HttpClient(cluster.scheduler_address);
    assert_eq!(client.get("status")["version"], "8.5.0");
    assert_eq!(client.get("config/cluster-version"), "8.5.0");
    client.wait("cluster/status", |found| found["is_initialized"] == true);
    let (status, config) = send(cluster.status_address(), "GET", "/config", "");
    assert_eq!(status, 200);
    assert_eq!(config["storage"]["api-version"], 1);
    assert_eq!(config["storage"]["enable-ttl"], true);
    assert_eq!(config["log-backup"], json!({ "enable": false, "max-flush-interval": "3m" }));
    assert_eq!(config["coprocessor"]["region-split-size"], "256MiB");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_reported_version_is_a_setting() {
    let mut options = kiva_node::ClusterOptions::default();
    options.config.scheduler.reported_version = "7.5.0".into();
    let cluster = Cluster::start_with("1", options);
    let client = HttpClient(cluster.scheduler_address);
    for (path, field) in [
        ("version", "/version"),
        ("status", "/version"),
        ("config/cluster-version", ""),
        ("members", "/members/0/binary_version"),
        ("stores", "/stores/0/store/version"),
    ] {
        assert_eq!(client.get(path).pointer(field), Some(&json!("7.5.0")), "{path}");
    }
    let cluster_id = client.get("cluster")["id"].as_u64().unwrap();
    let header = Some(RequestHeader { cluster_id, ..Default::default() });
    let request = GetAllStoresRequest { header, ..Default::default() };
    let stores = cluster.scheduler_client().await.get_all_stores(request).await.unwrap();
    assert_eq!(stores.get_ref().stores[0].version, "7.5.0");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tools_that_do_not_work_are_told_what_does() {
    let cluster = Cluster::start("1");
    for channel in [cluster.channel().await, cluster.scheduler_channel().await] {
        for (path, advice) in [
            ("/logbackup.LogBackup/FlushNow", "`kiva ctl backup`"),
            ("/import_sstpb.ImportSST/Download", "`kiva ctl restore`"),
            ("/cdcpb.ChangeData/EventFeedV2", "`kiva ctl watch`"),
            ("/diagnosticspb.Diagnostics/search_log", "`kiva ctl status`"),
            ("/other.Service/Method", "does not implement"),
        ] {
            let request = axum::http::Request::post(path)
                .header("content-type", "application/grpc")
                .body(tonic::body::Body::empty());
            let response = channel.clone().oneshot(request.unwrap()).await.unwrap();
            let status = Status::from_header_map(response.headers()).unwrap();
            assert_eq!(status.code(), Code::Unimplemented);
            assert!(status.message().contains(advice), "{path}: {status}");
        }
    }
}

/// BR repeats a call that ends with a status for ever. It gives up, and shows the text, at the
/// eleventh response of a store that has an `error` with nothing but a `msg`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_br_gets_the_errors_on_which_it_gives_up() {
    let cluster = Cluster::start("1");
    let request = axum::http::Request::post("/backup.Backup/backup")
        .header("content-type", "application/grpc")
        .body(tonic::body::Body::new(Full::new(Bytes::from_static(b"\0\0\0\0\x02\x08\x07"))));
    let response = cluster.channel().await.oneshot(request.unwrap()).await.unwrap();
    assert!(Status::from_header_map(response.headers()).is_none());
    assert_eq!(response.headers()["content-type"], "application/grpc");
    let body = response.into_body().collect().await.unwrap();
    assert_eq!(Status::from_header_map(body.trailers().unwrap()).unwrap().code(), Code::Ok);

    let text = "Kiva does not support BR, or BACKUP and RESTORE in SQL: use `kiva ctl backup` and \
                `kiva ctl restore`";
    let size = text.len() as u8;
    let message = [&[0, 0, 0, 0, size + 4, 0x0A, size + 2, 0x0A, size], text.as_bytes()].concat();
    let body = body.to_bytes();
    assert!(body.len() > 10 * message.len() && body.chunks(message.len()).all(|it| it == message));
}

#[test]
fn a_store_uses_the_tick_of_its_cluster() {
    let mut options = kiva_node::ClusterOptions::default();
    options.config.scheduler.tick_ms = Some(120);
    let cluster = Cluster::start_with("1", options);
    let (status, found) = send(cluster.status_address(), "GET", "/status", "");
    assert_eq!((status, &found["tick_ms"]), (200, &120.into()));
}

/// Clients ask for it every two seconds, to know which stale reads any replica can serve.
#[test]
fn stores_report_their_resolved_timestamp() {
    let cluster = Cluster::start("1");
    let client = HttpClient(cluster.scheduler_address);
    let stores = client.wait("stores", |found| leads(&found["stores"][0]));
    let id = &stores["stores"][0]["store"]["id"];
    let found = client.wait("min-resolved-ts", |found| found["min_resolved_ts"] != 0);
    assert_eq!(found["is_real_time"], true);
    assert_eq!(found["stores_min_resolved_ts"], Value::Null);
    for scope in ["cluster".to_owned(), id.to_string()] {
        let found = client.get(&format!("min-resolved-ts?scope={scope}"));
        let least = found["stores_min_resolved_ts"][id.to_string()].as_u64().unwrap();
        assert_eq!(found["min_resolved_ts"], least, "{scope}");
        assert_ne!(least, 0);
    }
    let of_one = client.get(&format!("min-resolved-ts/{id}"));
    assert_ne!(of_one["min_resolved_ts"], 0);
    let (status, error) = send(client.0, "GET", "/pd/api/v1/min-resolved-ts?scope=all", "");
    assert_eq!(status, 400, "{error}");
}

/// The requests of TiDB for a table with a placement policy.
#[test]
fn a_bundle_of_rules_is_read_back_and_carried_out() {
    let cluster = Cluster::start("1");
    let client = HttpClient(cluster.scheduler_address);
    let store = client.wait("stores", |it| leads(&it["stores"][0]))["stores"][0]["store"].clone();
    let start = "7400000000000000f8";
    let end = "7500000000000000f8";
    let bundle = json!({
        "group_id": "TiDB_DDL_7", "group_index": 40, "group_override": true,
        "rules": [{
            "group_id": "TiDB_DDL_7", "id": "table_rule_7_0", "index": 40, "override": false,
            "start_key": start, "end_key": end, "role": "leader", "count": 1,
            "label_constraints": [{ "key": "disk", "op": "in", "values": ["ssd"] }],
            "location_labels": ["zone"],
        }],
    });
    let put = |bundle: &Value| client.post("config/placement-rule?partial=true", json!([bundle]));
    assert_eq!(put(&bundle).0, 200);
    for (field, value) in [
        ("/rules/0/count", json!(2)),
        ("/rules/0/role", json!("king")),
        ("/rules/0/end_key", json!("00")),
        ("/rules/0/label_constraints/0/values", json!(["a|b"])),
        ("/group_id", json!("pd")),
    ] {
        let mut bad = bundle.clone();
        *bad.pointer_mut(field).unwrap() = value;
        assert_eq!(put(&bad).0, 400, "{field}");
    }
    assert_eq!(client.get("config/placement-rule/TiDB_DDL_7"), bundle);

    let progress = format!("regions/replicated?startKey={start}&endKey={end}");
    client.wait(&progress, |state| state == "PENDING");
    assert_eq!(
        client.post(&format!("store/{}/label", store["id"]), json!({ "disk": "ssd" })).0,
        200
    );
    client.wait(&progress, |state| state == "REPLICATED");
    let region = client.get(&format!("region/key/{start}?format=hex"));
    assert_eq!(region["end_key"], end.to_uppercase());

    let removal = json!({ "group_id": "TiDB_DDL_7", "id": "table_", "role": "", "action": "del",
        "delete_by_id_prefix": true });
    assert_eq!(client.post("config/rules/batch", json!([removal])).0, 200);
    assert_eq!(client.get("config/rules/group/TiDB_DDL_7"), json!([]));
    assert_eq!(client.get("config/rule_group/TiDB_DDL_7")["index"], 40);
    assert_eq!(put(&json!({ "group_id": "TiDB_DDL_7", "rules": null })).0, 200);
    assert_eq!(
        client.get("config/rule_groups"),
        json!([{ "id": "pd", "index": 0, "override": false }])
    );
}

/// TiDB labels tables with their attributes, and an index while it imports it.
#[test]
fn region_labels_are_read_back_until_they_are_deleted_or_expire() {
    let cluster = Cluster::start("1");
    let client = HttpClient(cluster.scheduler_address);
    let rule = |id: &str, ttl: &str| {
        json!({
            "id": id, "index": 2, "rule_type": "key-range",
            "labels": [{ "key": "schedule", "value": "deny", "ttl": ttl }],
            "data": [{ "start_key": "74ff", "end_key": "" }],
        })
    };
    let request = |method, path: &str, body: Value| {
        send(client.0, method, &format!("/pd/api/v1/config/region-label/{path}"), &body.to_string())
    };
    let table = rule("schema/test/t", "5m0s");
    assert_eq!(request("POST", "rule", table.clone()).0, 200);
    assert_eq!(request("POST", "rule", rule("bad", "soon")).0, 400);
    assert_eq!(request("PATCH", "rules", json!({ "sets": [rule("import", "1ms")] })).0, 200);
    client.wait("config/region-label/rules", |all| *all == json!([table]));
    assert_eq!(client.get("config/region-label/rule/schema%2Ftest%2Ft"), table);
    assert_eq!(request("GET", "rules/ids", json!(["import", "schema/test/t"])).1, json!([table]));
    let patch = json!({ "sets": null, "deletes": ["schema/test/t", "import"] });
    assert_eq!(request("PATCH", "rules", patch).0, 200);
    assert_eq!(client.get("config/region-label/rules"), json!([]));

    assert_eq!(client.post("config/schedule", json!({ "merge-schedule-limit": 0 })).0, 200);
    assert_eq!(client.get("config/schedule")["merge-schedule-limit"], 0);
}
