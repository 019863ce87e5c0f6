//! The transaction service in JSON, as `curl` uses it.
#![expect(clippy::unwrap_used, reason = "what fails in a test fails the test")]

mod grpc;
pub(crate) mod http;
mod watch;

use futures_util::future::join_all;
use kiva_client::{Client, Options};
use kiva_launcher::free_address;
use kiva_net::Dialer;
use serde_json::{Value, json};

use crate::process::Server;
use http::{JsonApi, put};

/// Returns the services of a playground: those of its members, and last that of its store.
async fn apis(cluster: &Server) -> Vec<JsonApi> {
    let client = Client::connect([&cluster.address], Options::default()).await.unwrap();
    let store = client.scheduler().stores().await.unwrap().remove(0).address;
    let addresses = cluster.address.split(',').chain([&store[..]]);
    addresses.map(|address| JsonApi::new(Dialer::Tcp, address)).collect()
}

/// Starts a playground, and returns it with the services of its member and of its store.
async fn start() -> (Server, JsonApi, JsonApi) {
    let cluster = Server::playground(&["--stores", "1"]);
    let [member, store] = <[_; 2]>::try_from(apis(&cluster).await).ok().unwrap();
    (cluster, member, store)
}

fn keys(page: &Value) -> Vec<&str> {
    page["pairs"].as_array().unwrap().iter().map(|pair| pair["key"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn each_call_of_a_transaction_may_go_to_another_server() {
    let cluster = Server::playground(&["--schedulers", "3", "--stores", "1"]);
    let apis = apis(&cluster).await;
    for (round, first) in apis.iter().enumerate() {
        let second = &apis[(round + 1) % apis.len()];
        let start_ts = first.begin().await;
        let mutations = [put("a", &round.to_string()), json!({"op": "delete", "key": "b"})];
        let done = second.ok("commit", json!({"start_ts": start_ts, "mutations": mutations})).await;
        assert_eq!(done["start_ts"], start_ts);
        assert_eq!(first.value("a").await, round.to_string());
        let before = first.ok("get", json!({"start_ts": start_ts, "keys": ["a", "b"]})).await;
        assert_eq!(before["pairs"][0]["value"], json!(round.checked_sub(1).map(|n| n.to_string())));
    }
    assert_eq!(cluster.ctl(&["txn", "get", "a"]).done().trim_end(), "3");
}

#[tokio::test]
async fn a_scan_comes_in_pages_that_are_bounded_in_pairs_and_in_bytes() {
    let (_cluster, member, store) = start().await;
    member.write(Vec::from_iter((0..1_100).map(|n| put(&format!("k/{n:04}"), "v")))).await;
    let page = store.ok("scan", json!({"range": {"prefix": "k/"}, "limit": 5_000})).await;
    assert_eq!((keys(&page).len(), &page["more"]), (1_024, &json!(true)));
    let rest = json!({"start_ts": page["start_ts"], "range": {"start": "k/1023\0"}});
    let page = member.ok("scan", rest).await;
    assert_eq!((keys(&page).len(), keys(&page)[0], &page["more"]), (76, "k/1024", &json!(false)));
    let last = json!({"range": {"end": "k/0005"}, "limit": 2, "reverse": true});
    assert_eq!(keys(&store.ok("scan", last).await), ["k/0004", "k/0003"]);
    let page = store.ok("scan", json!({"range": {"end": "k/0100"}, "reverse": true})).await;
    assert_eq!((keys(&page).len(), keys(&page)[99], &page["more"]), (100, "k/0000", &json!(false)));

    let large = "v".repeat(1_200_000);
    store.write(["l/1", "l/2", "l/3"].map(|key| put(key, &large)).into()).await;
    for (reverse, expected) in [(false, ["l/1", "l/2"]), (true, ["l/3", "l/2"])] {
        let page = store.ok("scan", json!({"range": {"prefix": "l/"}, "reverse": reverse})).await;
        assert_eq!((keys(&page), &page["more"]), (expected.into(), &json!(true)));
    }
    store.refused("get", json!({"keys": vec!["l/1"; 20]}), "too_large", "fewer keys").await;
}

#[tokio::test]
async fn write_skew_is_refused_and_its_loser_commits_with_its_token() {
    let (_cluster, member, store) = start().await;
    member.write(vec![put("on-call/ann", "yes"), put("on-call/bob", "yes")]).await;
    let leave = |start_ts: &Value, key| {
        let reads = [json!({"prefix": "on-call/"}), json!({"key": "rules"})];
        json!({"start_ts": start_ts, "mutations": [put(key, "no")], "reads": reads})
    };
    let ann = member.begin().await;
    let bob = store.begin().await;
    member.ok("commit", leave(&ann, "on-call/ann")).await;
    let lost = store.refused("commit", leave(&bob, "on-call/bob"), "conflict", "restart").await;
    assert_eq!(store.value("on-call/bob").await, "yes");

    let begun = member.ok("begin", json!({"retry": lost["retry"]})).await;
    let mut again = leave(&begun["start_ts"], "on-call/bob");
    again["retry"] = lost["retry"].clone();
    store.ok("commit", again).await;
    assert_eq!(member.value("on-call/bob").await, "no");

    member.ok("begin", json!({"retry": lost["retry"]})).await;
    let rollback = store.ok("commit", json!({"mutations": [], "retry": lost["retry"]})).await;
    assert_eq!(rollback, json!({"commit_ts": null}));
}

#[tokio::test]
async fn rivals_that_pass_on_their_tokens_all_commit() {
    let (_cluster, member, store) = start().await;
    let increment = async |api: &JsonApi| {
        let mut retry = Value::Null;
        loop {
            let start_ts = api.ok("begin", json!({"retry": retry})).await["start_ts"].take();
            let page = api.ok("scan", json!({"start_ts": start_ts, "range": {}})).await;
            let mutations = [put(&format!("seat/{:02}", keys(&page).len()), "taken")];
            let mut commit = json!({"start_ts": start_ts, "mutations": mutations, "reads": [{}]});
            commit["retry"] = retry;
            match api.call("commit", commit).await {
                (200, _) => return,
                (409, mut lost) => retry = lost["retry"].take(),
                other => panic!("{other:?}"),
            }
        }
    };
    join_all([&member, &store].repeat(8).into_iter().map(increment)).await;
    assert_eq!(keys(&member.ok("scan", json!({"range": {}})).await).len(), 16);
}

#[tokio::test]
async fn atomic_operations_never_conflict() {
    let (_cluster, member, store) = start().await;
    let count = |n: i64| {
        let op = |op| json!({"op": op, "key": op, "operand": n});
        [&member, &store][n as usize % 2].write(vec![op("add"), op("min"), op("max")])
    };
    join_all((1..=20).map(count)).await;
    for (key, value) in [("add", "210"), ("min", "1"), ("max", "20")] {
        assert_eq!(member.value(key).await, value);
    }
    let commit_ts = store.write(vec![json!({"op": "put_commit_ts", "key": "at"})]).await;
    assert_eq!(member.value("at").await, commit_ts);

    member.write(vec![put("name", "ann")]).await;
    let wrong = json!({"mutations": [{"op": "add", "key": "name", "operand": "1"}]});
    member.refused("commit", wrong, "invalid", "refused").await;
}

#[tokio::test]
async fn settle_decides_a_commit_which_is_never_executed_twice() {
    let (_cluster, member, store) = start().await;
    let mutations = json!([{"op": "add", "key": "n", "operand": 1}]);
    let add = |ts: &Value| json!({"start_ts": ts, "mutations": mutations});
    let settle = async |ts: &Value| store.ok("settle", json!({"start_ts": ts, "key": "n"})).await;
    let sent = member.begin().await;
    let commit_ts = member.ok("commit", add(&sent)).await["commit_ts"].take();
    member.refused("commit", add(&sent), "unknown", "`settle`").await;
    assert_eq!(settle(&sent).await, json!({"committed": true, "commit_ts": commit_ts}));

    let delayed = member.begin().await;
    assert_eq!(settle(&delayed).await, json!({"committed": false, "commit_ts": null}));
    member.refused("commit", add(&delayed), "conflict", "restart").await;
    assert_eq!(member.value("n").await, "1");
}

#[tokio::test]
async fn bad_input_gets_an_error_that_says_what_to_do() {
    let (_cluster, member, store) = start().await;
    let binary = json!({"encoding": "base64", "mutations": [put("Yg==", "/w==")]});
    member.ok("commit", binary).await;
    let future = (u64::MAX / 2).to_string();
    for api in [member, store] {
        for (request, body, expected, reason) in [
            ("GET /kiva/v1/txn/get", "", 405, "use POST"),
            ("POST /kiva/v1/txn/put", "{}", 404, "use begin, get"),
            ("POST /kiva/v1/txn/", "{}", 404, "use begin, get"),
            ("POST /kiva/v1/txn/begin", "", 400, "the body is empty"),
            ("POST /kiva/v1/txn/watch", "{", 400, "invalid JSON"),
        ] {
            let (status, error) = api.send(request, body).await.whole().await;
            assert_eq!((status, &error["code"]), (expected, &json!("invalid")), "{request}");
            assert!(error["error"].as_str().unwrap().contains(reason), "{request}: {error}");
        }
        api.refused("get", json!({"keys": ["b"]}), "invalid", "base64").await;
        let found = api.ok("get", json!({"keys": ["Yg=="], "encoding": "base64"})).await;
        assert_eq!(found["pairs"], json!([{"key": "Yg==", "value": "/w=="}]));
        api.refused("begin", json!({"keyspace": "shop"}), "invalid", "API version 2").await;
        api.refused("get", json!({"start_ts": future, "keys": ["a"]}), "invalid", "").await;
        let early = json!({"start_ts": future, "mutations": [put("a", "1")]});
        api.refused("commit", early, "invalid", "").await;
        let large = json!({"mutations": [put("a", &"v".repeat(8 << 20))]});
        api.refused("commit", large, "too_large", "a value of").await;
    }
}

#[tokio::test]
async fn a_server_without_stores_says_so() {
    let dir = tempfile::tempdir().unwrap();
    let [clients, peers] = [(); 2].map(|()| free_address());
    let _etcd = Server::start(&[
        "etcd",
        &format!("--data-dir={}", dir.path().display()),
        &format!("--listen-client-urls=http://{clients}"),
        &format!("--advertise-client-urls=http://{clients}"),
        &format!("--listen-peer-urls=http://{peers}"),
        &format!("--initial-advertise-peer-urls=http://{peers}"),
    ]);
    JsonApi::new(Dialer::Tcp, &clients).refused("begin", json!({}), "invalid", "no stores").await;
}
