//! Calls of the current Go client, and of databases such as TiDB, beyond the oldest ones of
//! `pdpb.PD`.

use std::convert::Infallible;

use axum::body::Body;
use bytes::Bytes;
use kiva_engine::tree::TreeEngine;
use kiva_engine::{Cf, Engine, WriteBatch};
use kiva_proto::etcdserverpb::CompactionRequest;
use kiva_proto::etcdserverpb::cluster_client::ClusterClient as EtcdClusterClient;
use kiva_proto::etcdserverpb::kv_client::KvClient;
use kiva_proto::etcdserverpb::{MemberListRequest, PutRequest as EtcdPutRequest, RangeRequest};
use kiva_proto::kivapb::ChangeWaysRequest;
use kiva_proto::meta_storagepb::event::EventType;
use kiva_proto::meta_storagepb::meta_storage_client::MetaStorageClient;
use kiva_proto::meta_storagepb::{
    self as storage, DeleteRequest, Event, GetRequest, PutRequest, WatchRequest,
};
use kiva_proto::pdpb::EventType as EventKind;
use kiva_proto::resource_manager::resource_manager_client::ResourceManagerClient;
use kiva_proto::resource_manager::token_bucket_request::RequestRu;
use kiva_proto::resource_manager::{
    Consumption, DeleteResourceGroupRequest, GetResourceGroupRequest, GroupRequestUnitSettings,
    KeyspaceIdValue, ListResourceGroupsRequest, PutResourceGroupRequest, RequestUnitItem,
    ResourceGroup, TokenBucket, TokenBucketRequest, TokenBucketsRequest, TokenLimitSettings,
    keyspace_id_value,
};
use tonic::Status;
use tower::ServiceExt;

use super::*;

/// Open heartbeat stream.
type Reports = (mpsc::Sender<RegionHeartbeatRequest>, Streaming<RegionHeartbeatResponse>);

/// Two regions that meet at `m`. Their leaders are known while the stream is open.
async fn halves(world: &mut TestScheduler) -> ([metapb::Region; 2], Reports) {
    let (store, whole) = world.bootstrap().await;
    let id = world.alloc().await;
    let peer = world.alloc().await;
    let left = region(id, "", "m", 2, &[(peer, store.id)]);
    let right = metapb::Region { start_key: "m".into(), region_epoch: left.region_epoch, ..whole };
    let (reports, mut answers) = world.heartbeats().await;
    for region in [&left, &right] {
        reports.send(world.report(region.clone())).await.unwrap();
    }
    // The response to a malformed heartbeat shows that the earlier ones have been processed.
    let header = world.header();
    reports.send(RegionHeartbeatRequest { header, ..Default::default() }).await.unwrap();
    assert!(answers.message().await.unwrap().unwrap().header.unwrap().error.is_some());
    ([left, right], (reports, answers))
}

#[tokio::test]
async fn regions_are_looked_up_many_at_a_time() {
    let mut world = TestScheduler::new().await;
    let (requests, receiver) = mpsc::channel(8);
    let answers = world.pd.query_region(ReceiverStream::new(receiver)).await.unwrap();
    let mut answers = answers.into_inner();
    let ask = |keys: &[&'static str], prev_keys: &[&'static str], ids: &[u64]| QueryRegionRequest {
        header: world.header(),
        need_buckets: true,
        ids: ids.to_vec(),
        keys: keys.iter().map(|&key| key.into()).collect(),
        prev_keys: prev_keys.iter().map(|&key| key.into()).collect(),
    };
    let early = ask(&["a"], &[], &[]);
    let first = ask(&["z", "a", "b"], &["z", "a"], &[99]);
    let second = ask(&["m"], &[], &[2]);
    let none = ask(&[], &[], &[]);
    requests.send(early).await.unwrap();
    let answer = answers.message().await.unwrap().unwrap();
    assert_eq!(refusal(answer.header).0, ErrorType::NotBootstrapped);
    let ([left, right], _reports) = halves(&mut world).await;
    for request in [first, second, none] {
        requests.send(request).await.unwrap();
    }
    let answer = answers.message().await.unwrap().unwrap();
    assert_eq!(answer.header.unwrap().error, None);
    assert_eq!(answer.key_id_map, [right.id, left.id, left.id]);
    assert_eq!(answer.prev_key_id_map, [left.id, 0], "nothing is before the first");
    let found: Vec<_> = answer.regions_by_id.into_iter().collect();
    let [(_, one), (_, two)] = &found[..] else { panic!("{found:?}") };
    assert_eq!(found.iter().map(|(id, _)| *id).collect::<Vec<_>>(), [right.id, left.id]);
    assert_eq!((one.region.as_ref(), two.region.as_ref()), (Some(&right), Some(&left)));
    assert_eq!(two.leader, left.peers.first().copied());
    let answer = answers.message().await.unwrap().unwrap();
    assert_eq!((answer.key_id_map, answer.regions_by_id.len()), (vec![right.id], 1));
    let answer = answers.message().await.unwrap().unwrap();
    assert_eq!((answer.key_id_map.len(), answer.regions_by_id.len()), (0, 0));
    // More than any client requests at a time.
    let many = vec![Bytes::new(); 20_000];
    let header = world.header();
    let many = QueryRegionRequest { header, keys: many, ..QueryRegionRequest::default() };
    requests.send(many).await.unwrap();
    assert_eq!(answers.message().await.unwrap_err().code(), Code::OutOfRange);
}

/// Text of an event.
fn event_to_text(event: &Event) -> String {
    let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
    let kv = event.kv.as_ref().unwrap();
    let before = event.prev_kv.as_ref().map_or("-".to_owned(), |kv| text(&kv.value));
    match event.r#type() {
        EventType::Put => {
            format!("{} {}={}, was {before}", kv.mod_revision, text(&kv.key), text(&kv.value))
        }
        EventType::Delete => format!("{} {} is gone, was {before}", kv.mod_revision, text(&kv.key)),
    }
}

#[tokio::test]
async fn pairs_are_shared_and_watched() {
    let dir = tempfile::tempdir().unwrap();
    let mut world = TestScheduler::start(dir.path()).await;
    let mut client = MetaStorageClient::new(world.channel.clone());
    // TiKV's clients send no header.
    let put = |key: &'static str, value: &'static str| PutRequest {
        key: key.into(),
        value: value.into(),
        prev_kv: true,
        ..PutRequest::default()
    };
    let prefix = |start_revision| WatchRequest {
        key: "group/".into(),
        range_end: "group0".into(),
        start_revision,
        prev_kv: true,
        ..WatchRequest::default()
    };
    let all = GetRequest { key: "group/".into(), range_end: "group0".into(), ..Default::default() };
    let empty = client.get(all.clone()).await.unwrap().into_inner();
    let header = empty.header.unwrap();
    assert_eq!((header.cluster_id, header.error, empty.count), (world.cluster_id, None, 0));
    let mut live = client.watch(prefix(0)).await.unwrap().into_inner();
    for (key, value) in [("group/a", "1"), ("other", "x"), ("group/a", "2"), ("group/b", "3")] {
        let answer = client.put(put(key, value)).await.unwrap().into_inner();
        assert_eq!(answer.header.unwrap().error, None);
    }
    let removed = DeleteRequest { key: "group/a".into(), ..DeleteRequest::default() };
    assert_eq!(client.delete(removed.clone()).await.unwrap().into_inner().deleted, 1);
    assert_eq!(client.delete(removed).await.unwrap().into_inner().deleted, 0);

    let first = header.revision;
    let all_events = [
        format!("{} group/a=1, was -", first + 1),
        format!("{} group/a=2, was 1", first + 3),
        format!("{} group/b=3, was -", first + 4),
        format!("{} group/a is gone, was 2", first + 5),
    ];
    let mut later = client.watch(prefix(first + 3)).await.unwrap().into_inner();
    for (stream, expected) in [(&mut live, &all_events[..]), (&mut later, &all_events[1..])] {
        let mut events = Vec::new();
        while events.len() < expected.len() {
            let answer = stream.message().await.unwrap().unwrap();
            events.extend(answer.events.iter().map(event_to_text));
        }
        assert_eq!(events, expected);
    }
    let limited = GetRequest { range_end: "\0".into(), limit: 1, ..all.clone() };
    let answer = client.get(limited).await.unwrap().into_inner();
    assert_eq!((answer.kvs.len(), answer.more, answer.count), (1, true, 2));

    let large = PutRequest { value: vec![0; 2 << 20].into(), ..put("large", "") };
    let refused = client.put(large).await.unwrap().into_inner().header.unwrap();
    let refused = refused.error.unwrap().message;
    assert!(refused.contains("a value of 2097152"), "{refused}");
    let header = Some(storage::RequestHeader { cluster_id: 1, ..Default::default() });
    let status = client.get(GetRequest { header, ..all.clone() }).await.unwrap_err();
    assert_eq!(status.code(), Code::FailedPrecondition);

    let mut etcd = EtcdClusterClient::new(world.channel.clone());
    let members = etcd.member_list(MemberListRequest::default()).await.unwrap().into_inner();
    let url = format!("http://{}", world.running.address());
    assert_eq!(members.members[0].client_ur_ls, [url]);
    assert_eq!(members.header.unwrap().cluster_id, world.cluster_id);

    // The pairs survive a restart, and the streams end.
    drop(client);
    world.stop().await;
    assert_eq!(live.message().await.unwrap_err().code(), Code::Unavailable);
    world = TestScheduler::start(dir.path()).await;
    let mut client = MetaStorageClient::new(world.channel.clone());
    let found = client.get(all).await.unwrap().into_inner();
    let [pair] = &found.kvs[..] else { panic!("{found:?}") };
    assert_eq!((&pair.key[..], &pair.value[..], pair.version), (&b"group/b"[..], &b"3"[..], 1));
    assert_eq!(found.header.unwrap().revision, first + 5);
    // A watch from before the last compaction must read all pairs again.
    let mut etcd = KvClient::new(world.channel.clone());
    etcd.compact(CompactionRequest { revision: first + 5, physical: false }).await.unwrap();
    let mut late = client.watch(prefix(first + 1)).await.unwrap().into_inner();
    let answer = late.message().await.unwrap().unwrap();
    let error = answer.header.unwrap().error.unwrap();
    assert_eq!(error.r#type(), storage::ErrorType::DataCompacted);
    assert_eq!(answer.compact_revision, first + 5);
    assert!(late.message().await.unwrap().is_none(), "and the stream ends");

    let range = RangeRequest { key: "group/b".into(), ..RangeRequest::default() };
    let found = etcd.range(range).await.unwrap().into_inner();
    assert_eq!((found.kvs[0].value.clone(), found.count), ("3".into(), 1));
    let written = EtcdPutRequest { key: "group/b".into(), value: "4".into(), ..Default::default() };
    etcd.put(written).await.unwrap();
    let replaced = client.put(put("group/b", "5")).await.unwrap().into_inner().prev_kv.unwrap();
    assert_eq!((&replaced.value[..], replaced.mod_revision), (&b"4"[..], first + 6));
}

/// Adds pairs to the records of a stopped scheduler, as `docs/formats.md` describes them.
fn write_old_pairs(dir: &Path, revision: u64, pairs: &[(&str, [u64; 3])]) {
    let record = |numbers: &[u64], value: &[u8]| {
        let numbers = numbers.iter().flat_map(|number| number.to_be_bytes());
        Vec::from_iter([1].into_iter().chain(numbers).chain(value.iter().copied()))
    };
    let mut batch = WriteBatch::new();
    batch.put(Cf::Default, b"s/revision", &record(&[revision], b""));
    for (key, numbers) in pairs {
        batch.put(Cf::Default, format!("s/pair/{key}").as_bytes(), &record(numbers, b"old"));
    }
    let engine = TreeEngine::open(config(dir).data_dir.join("data"), Default::default()).unwrap();
    engine.write(&batch).unwrap();
}

#[tokio::test]
async fn pairs_in_the_records_of_the_scheduler_become_keys_of_etcd_once() {
    let dir = tempfile::tempdir().unwrap();
    TestScheduler::start(dir.path()).await.stop().await;
    write_old_pairs(dir.path(), 9, &[("a", [3, 7, 2]), ("b", [5, 5, 1])]);
    let world = TestScheduler::start(dir.path()).await;
    let all = RangeRequest { key: "a".into(), range_end: "z".into(), ..Default::default() };
    let found = KvClient::new(world.channel.clone()).range(all).await.unwrap().into_inner();
    let numbers = found.kvs.iter().map(|it| [it.create_revision, it.mod_revision, it.version]);
    assert_eq!(Vec::from_iter(numbers), [[3, 7, 2], [5, 5, 1]]);
    assert_eq!((found.header.unwrap().revision, &found.kvs[0].value[..]), (9, &b"old"[..]));

    let mut client = MetaStorageClient::new(world.channel.clone());
    let from_the_start = WatchRequest { key: "a".into(), start_revision: 2, ..Default::default() };
    let mut watch = client.watch(from_the_start).await.unwrap().into_inner();
    assert_eq!(watch.message().await.unwrap().unwrap().compact_revision, 9);
    client.delete(DeleteRequest { key: "a".into(), ..Default::default() }).await.unwrap();
    let put = PutRequest { key: "b".into(), value: "new".into(), ..Default::default() };
    client.put(put).await.unwrap();
    world.stop().await;

    // A member that copied its pairs has some of them already.
    write_old_pairs(dir.path(), 4, &[("b", [2, 2, 1]), ("c", [4, 4, 1])]);
    let world = TestScheduler::start(dir.path()).await;
    let all = GetRequest { range_end: "\0".into(), ..Default::default() };
    let found = MetaStorageClient::new(world.channel.clone()).get(all).await.unwrap().into_inner();
    let pairs = found.kvs.iter().map(|it| (&it.key[..], &it.value[..], it.mod_revision));
    assert_eq!(Vec::from_iter(pairs), [(&b"b"[..], &b"new"[..], 11), (b"c", b"old", 12)]);
}

/// Databases share settings by name, under a path.
#[tokio::test]
async fn settings_of_databases_are_stored_and_watched() {
    let mut world = TestScheduler::new().await;
    let change = |name: &str, payload: &'static str, kind: EventKind| GlobalConfigItem {
        name: name.to_owned(),
        payload: payload.into(),
        kind: kind as i32,
        ..Default::default()
    };
    let store = |changes| StoreGlobalConfigRequest { changes, config_path: "/global/db".into() };
    let load = |names: &[&str]| LoadGlobalConfigRequest {
        names: names.iter().map(|&name| name.to_owned()).collect(),
        config_path: "/global/db".to_owned(),
    };
    let begin = world.pd.load_global_config(load(&[])).await.unwrap().into_inner();
    assert_eq!(begin.items, []);
    let watch =
        WatchGlobalConfigRequest { config_path: "/global/db".to_owned(), revision: begin.revision };
    let mut changes = world.pd.watch_global_config(watch).await.unwrap().into_inner();
    for items in [
        vec![change("a", "1", EventKind::Put), change("b", "2", EventKind::Put)],
        vec![change("a", "", EventKind::Delete)],
    ] {
        let answer = world.pd.store_global_config(store(items)).await.unwrap().into_inner();
        assert_eq!(answer.error, None);
    }
    let found = world.pd.load_global_config(load(&["b", "a"])).await.unwrap().into_inner().items;
    assert_eq!((found[0].name.as_str(), &found[0].payload[..]), ("b", &b"2"[..]));
    assert_eq!(found[1].error.as_ref().unwrap().r#type(), ErrorType::GlobalConfigNotFound);
    let all = world.pd.load_global_config(load(&[])).await.unwrap().into_inner().items;
    assert_eq!(all.iter().map(|it| it.name.as_str()).collect::<Vec<_>>(), ["/global/db/b"]);
    let mut received = Vec::new();
    while received.len() < 3 {
        let answer = changes.message().await.unwrap().unwrap();
        received.extend(answer.changes.into_iter().map(|it| (it.kind(), it.name, it.payload)));
    }
    assert_eq!(received[0], (EventKind::Put, "/global/db/a".to_owned(), "1".into()));
    assert_eq!(received[2], (EventKind::Delete, "/global/db/a".to_owned(), Bytes::new()));

    let request = GetClusterConfigRequest { header: world.header() };
    let found = world.pd.get_cluster_config(request).await.unwrap().into_inner().cluster.unwrap();
    assert_eq!((found.id, found.max_peer_count), (world.cluster_id, 3));
}

/// Upper bound for reads from outside of the database that sets it.
#[tokio::test]
async fn an_external_timestamp_only_moves_forward() {
    let mut world = TestScheduler::new().await;
    let now = one_timestamp(&mut world).await as u64;
    for (timestamp, is_taken) in [(9, true), (9, false), (now * 2, false), (now, true)] {
        let request = SetExternalTimestampRequest { header: world.header(), timestamp };
        let set = world.pd.set_external_timestamp(request).await.unwrap().into_inner();
        assert_eq!(set.header.unwrap().error.is_none(), is_taken, "{timestamp}");
    }
    let request = GetExternalTimestampRequest { header: world.header() };
    let found = world.pd.get_external_timestamp(request).await.unwrap().into_inner();
    assert_eq!(found.timestamp, now);
}

#[tokio::test]
async fn resource_groups_are_stored_and_limit_the_granted_tokens() {
    let world = TestScheduler::new().await;
    let mut client = ResourceManagerClient::new(world.channel.clone());
    let keyspace = keyspace_id_value::Keyspace::Value(u32::MAX);
    let keyspace_id = Some(KeyspaceIdValue { keyspace: Some(keyspace) });
    let list = ListResourceGroupsRequest { keyspace_id, with_ru_stats: false };
    let groups = client.list_resource_groups(list).await.unwrap().into_inner().groups;
    let [group] = &groups[..] else { panic!("{groups:?}") };
    assert_eq!(
        (group.name.as_str(), group.priority, group.keyspace_id),
        ("default", 8, keyspace_id)
    );
    let get = |name: &str| GetResourceGroupRequest {
        resource_group_name: name.to_owned(),
        keyspace_id,
        ..GetResourceGroupRequest::default()
    };
    let found = client.get_resource_group(get("default")).await.unwrap().into_inner();
    assert_eq!(found.group.as_ref(), Some(group));
    let other = client.get_resource_group(get("other")).await.unwrap().into_inner();
    assert!(other.error.unwrap().message.contains("resource group does not exist"));

    let limit = TokenLimitSettings { fill_rate: 10, burst_limit: 10, max_tokens: 0.0 };
    let r_u = Some(TokenBucket { settings: Some(limit), tokens: 0.0 });
    let made = ResourceGroup {
        name: "batch".to_owned(),
        r_u_settings: Some(GroupRequestUnitSettings { r_u }),
        runaway_settings: Some(Bytes::from_static(b"\x10\x03")),
        ..group.clone()
    };
    let put = PutResourceGroupRequest { group: Some(made.clone()) };
    assert!(client.modify_resource_group(put.clone()).await.unwrap().into_inner().error.is_some());
    assert_eq!(client.add_resource_group(put).await.unwrap().into_inner().error, None);
    let groups = client.list_resource_groups(list).await.unwrap().into_inner().groups;
    assert_eq!(groups, [made.clone(), group.clone()]);
    // Clients watch this key.
    let stored = GetRequest { key: "resource_group/settings/batch".into(), ..Default::default() };
    let stored = MetaStorageClient::new(world.channel.clone()).get(stored).await.unwrap();
    assert_eq!(stored.into_inner().kvs[0].value, prost::Message::encode_to_vec(&made));

    let consumed = Some(Consumption { r_r_u: 3.0, w_r_u: 4.0 });
    let ask = |name: &str| TokenBucketRequest {
        resource_group_name: name.to_owned(),
        ru_items: Some(RequestRu { request_r_u: vec![RequestUnitItem { r#type: 0, value: 70.0 }] }),
        consumption_since_last_request: consumed,
        ..TokenBucketRequest::default()
    };
    let requests = ["default", "other", "batch"].map(ask).into();
    let requests =
        TokenBucketsRequest { requests, target_request_period_ms: 5_000, client_unique_id: 1 };
    let (sender, receiver) = mpsc::channel(1);
    let granted = client.acquire_token_buckets(ReceiverStream::new(receiver)).await.unwrap();
    sender.send(requests).await.unwrap();
    let granted = granted.into_inner().message().await.unwrap().unwrap().responses;
    let granted = granted.iter().map(|response| {
        let grant = response.granted_r_u_tokens[0];
        let bucket = grant.granted_tokens.unwrap();
        (bucket.tokens, grant.trickle_time_ms, bucket.settings.unwrap().burst_limit)
    });
    assert_eq!(granted.collect::<Vec<_>>(), [(70.0, 0, -1), (50.0, 5_000, 10)]);
    let with_stats = GetResourceGroupRequest { with_ru_stats: true, ..get("batch") };
    let found = client.get_resource_group(with_stats).await.unwrap().into_inner();
    assert_eq!(found.group.unwrap().ru_stats, consumed);

    for (name, is_deleted) in [("batch", true), ("default", false)] {
        let delete = DeleteResourceGroupRequest { resource_group_name: name.into(), keyspace_id };
        let error = client.delete_resource_group(delete).await.unwrap().into_inner().error;
        let found = client.get_resource_group(get(name)).await.unwrap().into_inner().group;
        assert_eq!((error.is_none(), found.is_none()), (is_deleted, is_deleted), "{name}");
    }
}

/// TiDB may have its garbage collection switched off, and then never calls that interface.
#[tokio::test]
async fn a_database_drives_garbage_collection_from_its_start() {
    let world = TestScheduler::new().await;
    let collector = async || {
        let request = ChangeWaysRequest { header: world.header(), change: None };
        let mut cluster = ClusterClient::new(world.channel.clone());
        let settings = cluster.change_ways(request).await.unwrap().into_inner().settings;
        settings.into_iter().find(|setting| setting.name == "gc-collector").unwrap().value
    };
    let mut pairs = MetaStorageClient::new(world.channel.clone());
    let get = |key: &'static str| GetRequest { key: key.into(), ..Default::default() };
    pairs.get(get("resource_group/other")).await.unwrap();
    assert_eq!(collector().await, "scheduler");
    let key = "resource_group/controller";
    // An empty object is replaced like a missing one, and other settings are kept.
    for (stored, version, cost) in [
        (None, 1, 0.125),
        (None, 1, 0.125),
        (Some("{}"), 3, 0.125),
        (Some(r#"{"request-unit": {"read-base-cost": 2.0}}"#), 4, 2.0),
    ] {
        if let Some(value) = stored {
            let put = PutRequest { key: key.into(), value: value.into(), ..Default::default() };
            pairs.put(put).await.unwrap();
        }
        let found = pairs.get(get(key)).await.unwrap().into_inner().kvs.remove(0);
        let settings: Value = serde_json::from_slice(&found.value).unwrap();
        assert_eq!(settings["request-unit"]["read-base-cost"], cost);
        assert_eq!(found.version, version);
    }
    assert_eq!(collector().await, "client");
}

#[tokio::test]
async fn the_oldest_transaction_of_tidb_holds_the_safe_points_back() {
    let mut world = TestScheduler::new().await;
    let header = world.header();
    let etcd = KvClient::new(world.channel.clone());
    let report = async |server: &str, start_ts: &'static str| {
        let key = format!("/tidb/server/minstartts/{server}").into();
        let put = EtcdPutRequest { key, value: start_ts.into(), ..Default::default() };
        etcd.clone().put(put).await.unwrap();
    };
    let pd = world.pd.clone();
    let advance = async |target| {
        let request =
            AdvanceTxnSafePointRequest { header: header.clone(), keyspace_scope: None, target };
        let moved = pd.clone().advance_txn_safe_point(request).await.unwrap().into_inner();
        assert_eq!(moved.header.unwrap().error, None);
        (moved.new_txn_safe_point, moved.blocker_description)
    };
    for (server, start_ts) in [("a", "70"), ("b", "30"), ("c", "0"), ("d", "soon")] {
        report(server, start_ts).await;
    }
    assert_eq!(advance(20).await, (20, String::new()));
    let blocker = "`/tidb/server/minstartts/b` needs versions from 30 on";
    assert_eq!(advance(100).await, (29, blocker.to_owned()));
    report("b", "10").await;
    assert_eq!(advance(100).await.0, 29, "the safe point never goes back");

    report("b", "40").await;
    let collector = UpdateServiceGcSafePointRequest {
        header: header.clone(),
        service_id: "gc_worker".into(),
        ttl: i64::MAX,
        safe_point: 100,
    };
    let held = world.pd.update_service_gc_safe_point(collector).await.unwrap().into_inner();
    assert_eq!((held.service_id, held.min_safe_point), ("/tidb/server/minstartts/b".into(), 39));

    report("b", "200").await;
    let both = UpdateGcSafePointRequest { header: header.clone(), safe_point: 100 };
    assert_eq!(world.pd.update_gc_safe_point(both).await.unwrap().into_inner().new_safe_point, 69);
    report("a", "200").await;
    assert_eq!(advance(100).await, (100, String::new()));
}

/// First reads below a timestamp are forbidden, then old versions are deleted.
#[tokio::test]
async fn a_client_advances_both_safe_points() {
    let mut world = TestScheduler::new().await;
    let header = world.header();
    let scope = Some(KeyspaceScope { keyspace_id: u32::MAX });
    let barrier = |barrier_ts| SetGcBarrierRequest {
        header: header.clone(),
        barrier_id: "backup".into(),
        barrier_ts,
        ttl_seconds: 1_000,
        ..Default::default()
    };
    let set = world.pd.set_gc_barrier(barrier(30)).await.unwrap().into_inner();
    assert_eq!(set.header.unwrap().error, None);
    let txn = |target| AdvanceTxnSafePointRequest {
        header: header.clone(),
        keyspace_scope: scope,
        target,
    };
    let safe = |target| AdvanceGcSafePointRequest {
        header: header.clone(),
        keyspace_scope: scope,
        target,
    };
    for (target, old, new, blocker) in
        [(20, 0, 20, ""), (40, 20, 30, "`backup` needs versions from"), (30, 30, 30, "")]
    {
        let moved = world.pd.advance_txn_safe_point(txn(target)).await.unwrap().into_inner();
        assert_eq!(moved.header.unwrap().error, None);
        assert_eq!((moved.old_txn_safe_point, moved.new_txn_safe_point), (old, new));
        let received = moved.blocker_description;
        assert!(
            received.starts_with(blocker) && received.is_empty() == blocker.is_empty(),
            "{received}"
        );
    }
    let refused = world.pd.advance_txn_safe_point(txn(29)).await.unwrap().into_inner();
    assert!(refusal(refused.header).1.contains("PD:gc:ErrDecreasingTxnSafePoint"));
    let late = world.pd.set_gc_barrier(barrier(29)).await.unwrap().into_inner();
    assert!(refusal(late.header).1.contains("is below the transaction safe point"));

    let state =
        GetGcStateRequest { header: header.clone(), keyspace_scope: scope, ..Default::default() };
    let found = world.pd.get_gc_state(state.clone()).await.unwrap().into_inner().gc_state.unwrap();
    assert_eq!((found.txn_safe_point, found.gc_safe_point), (30, 0), "no store removes anything");
    for (target, why) in [(31, "ErrGCSafePointExceedsTxnSafePoint"), (25, ""), (24, "Decreasing")] {
        let moved = world.pd.advance_gc_safe_point(safe(target)).await.unwrap().into_inner();
        let error = moved.header.unwrap().error.unwrap_or_default();
        assert!(error.message.contains(why) && error.message.is_empty() == why.is_empty());
        assert_eq!(moved.new_gc_safe_point, if why.is_empty() { 25 } else { 0 });
    }
    let found = world.pd.get_gc_state(state).await.unwrap().into_inner().gc_state.unwrap();
    assert_eq!((found.txn_safe_point, found.gc_safe_point), (30, 25));
    let all = GetAllKeyspacesGcStatesRequest { header: header.clone(), ..Default::default() };
    let all = world.pd.get_all_keyspaces_gc_states(all).await.unwrap().into_inner().gc_states;
    assert_eq!((all[0].txn_safe_point, all[0].gc_safe_point), (30, 25));

    // Older clients read the safe point from etcd.
    let mut etcd = KvClient::new(world.channel.clone());
    let range = |key: &str, range_end: &str| RangeRequest {
        key: key.to_owned().into(),
        range_end: range_end.to_owned().into(),
        ..Default::default()
    };
    for range in [range("/tidb/store/gcworker/saved_safe_point", ""), range("/tidb", "/tidc")] {
        let found = etcd.range(range).await.unwrap().into_inner();
        assert_eq!((&found.kvs[0].value[..], found.count), (&b"30"[..], 1));
    }
    let put = |key: &str, value: &str| EtcdPutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..Default::default()
    };
    for (written, read) in [("45", "45"), ("7", "30")] {
        etcd.put(put("/tidb/store/gcworker/saved_safe_point", written)).await.unwrap();
        let found = etcd.range(range("/tidb", "/tidc")).await.unwrap().into_inner();
        assert_eq!((&found.kvs[0].value[..], found.count), (read.as_bytes(), 1));
    }
    etcd.put(put("/tidb/other", "1")).await.unwrap();
    let other = etcd.range(range("/tidb/store", "")).await.unwrap().into_inner();
    assert_eq!(other.count, 0);

    // Safe points cannot be advanced for a single keyspace.
    let one = Some(KeyspaceScope { keyspace_id: 1 });
    let request = AdvanceTxnSafePointRequest { keyspace_scope: one, ..txn(50) };
    let refused = world.pd.advance_txn_safe_point(request).await.unwrap().into_inner();
    assert!(refusal(refused.header).1.contains("PD:gc:ErrGCOnInvalidKeyspace"));
    let request = UpdateGcSafePointV2Request { header, keyspace_id: 1, safe_point: 30 };
    let refused = world.pd.update_gc_safe_point_v2(request).await.unwrap().into_inner();
    assert!(refusal(refused.header).1.contains("keyspace 1 has no garbage collection of its own"));
}

/// Size of the lookups that a query of a database makes.
#[tokio::test]
async fn two_thousand_ranges_with_long_keys_are_looked_up_at_once() {
    let mut world = TestScheduler::new().await;
    let ([left, right], _reports) = halves(&mut world).await;
    let key = |number: usize| Bytes::from(format!("{number:01100}"));
    let ranges =
        (0..2_048).map(|number| KeyRange { start_key: key(number), end_key: key(number + 1) });
    let last = KeyRange { start_key: "z".into(), end_key: Bytes::new() };
    let request = BatchScanRegionsRequest {
        header: world.header(),
        ranges: ranges.chain([last]).collect(),
        contain_all_key_range: true,
        ..Default::default()
    };
    let found = world.pd.batch_scan_regions(request).await.unwrap().into_inner();
    assert_eq!(found.header.unwrap().error, None);
    let found: Vec<_> = found.regions.into_iter().filter_map(|it| it.region).collect();
    assert_eq!(found, [left, right]);
}

/// Status of a call whose request never ends.
pub(crate) async fn endless(channel: Channel, path: &str) -> Code {
    let nothing = tokio_stream::pending::<Result<Bytes, Infallible>>();
    let request = axum::http::Request::post(path)
        .header("content-type", "application/grpc")
        .body(tonic::body::Body::new(Body::from_stream(nothing)));
    let answer = channel.oneshot(request.unwrap()).await.unwrap();
    Status::from_header_map(answer.headers()).expect("it is refused at once").code()
}

#[tokio::test]
async fn unknown_methods_are_refused_at_once() {
    let world = TestScheduler::new().await;
    for path in ["/pdpb.PD/FromTheFuture", "/etcdserverpb.KV/FromTheFuture", "/tsopb.TSO/Tso"] {
        assert_eq!(endless(world.channel.clone(), path).await, Code::Unimplemented, "{path}");
    }
}
