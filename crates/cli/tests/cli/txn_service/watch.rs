//! Watches in JSON.

use futures_util::future::join_all;
use kiva_launcher::Signal;
use kiva_proto::kvrpcpb::UnsafeDestroyRangeRequest;
use kiva_proto::tikvpb::tikv_client::TikvClient;
use serde_json::json;

use super::http::put;
use super::start;

#[tokio::test]
async fn a_watch_resumes_on_another_server_after_its_last_resolved_timestamp() {
    let (_cluster, member, store) = start().await;
    member.write(vec![put("w/a", "1")]).await;
    let mut watch = member.watch(json!({"range": {"prefix": "w/"}, "snapshot": true})).await;
    let first = watch.next().await;
    assert_eq!(first, json!({"type": "snapshot", "ts": first["ts"], "key": "w/a", "value": "1"}));
    assert_eq!(watch.next().await, json!({"type": "resolved", "ts": first["ts"]}));

    let commit_ts = store.write(vec![put("w/a", "2"), put("other", "1")]).await;
    let commit = watch.next_change().await;
    assert_eq!((&commit["commit_ts"], &commit["complete"]), (&commit_ts, &json!(true)));
    assert_eq!(commit["changes"], json!([{"key": "w/a", "value": "2"}]));
    let position = watch.next().await["ts"].take();
    drop(watch);

    store.write(vec![json!({"op": "delete", "key": "w/a"}), put("w/b", "3")]).await;
    let request = json!({"range": {"prefix": "w/"}, "after": position, "old_values": true});
    let mut watch = store.watch(request).await;
    assert_eq!(watch.next().await, json!({"type": "resolved", "ts": position}));
    let changes = json!([
        {"key": "w/a", "value": null, "old_value": "2"},
        {"key": "w/b", "value": "3", "old_value": null},
    ]);
    assert_eq!(watch.next_change().await["changes"], changes);
    for _ in 0..3 {
        assert_eq!(watch.next().await["type"], "resolved", "an idle watch stays alive");
    }

    member.ok("commit", json!({"encoding": "base64", "mutations": [put("dy9j", "/w==")]})).await;
    assert_eq!(watch.next_change().await["code"], "invalid");
    assert!(watch.next().await.is_null());
}

#[tokio::test]
async fn a_range_deletion_arrives_as_a_reset() {
    let (_cluster, member, store) = start().await;
    member.write(vec![put("w/a", "1")]).await;
    let mut watch = member.watch(json!({"range": {"prefix": "w/"}})).await;
    let mut tikv = TikvClient::connect(format!("http://{}", store.address)).await.unwrap();
    let start_key = "w/a".into();
    let end_key = "w/c".into();
    let request = UnsafeDestroyRangeRequest { start_key, end_key, ..Default::default() };
    assert_eq!(tikv.unsafe_destroy_range(request).await.unwrap().into_inner().error, "");
    assert_eq!(watch.next_change().await, json!({"type": "reset", "start": "w/a", "end": "w/c"}));
}

#[tokio::test]
async fn watches_end_with_their_server() {
    let (cluster, member, store) = start().await;
    let watches = join_all([&member, &store].map(|api| api.watch(json!({"range": {}})))).await;

    assert!(cluster.signal(Signal::TERM).status.success());
    for mut watch in watches {
        let end = watch.next_change().await;
        assert_eq!((&end["type"], &end["code"]), (&json!("error"), &json!("unavailable")));
        assert!(watch.next().await.is_null());
    }
}
