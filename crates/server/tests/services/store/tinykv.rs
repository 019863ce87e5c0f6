//! Protocol of TinyKV, on the ports of a store and of the scheduler.
#![expect(clippy::unwrap_used, reason = "what fails in a test fails the test")]

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use kiva_base::{Key, Timestamp};
use kiva_coprocessor::tipb::ChecksumResponse;
use kiva_proto::kvrpcpb::{self, Action, Context, KeyError};
use kiva_proto::schedulerpb::scheduler_client::SchedulerClient;
use kiva_proto::tinykvpb::tiny_kv_client::TinyKvClient;
use kiva_proto::tinykvpb::*;
use kiva_proto::{coprocessor, pdpb};
use prost::Message;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::cluster::{Cluster, get, put};

/// Centuries, because the timestamps are of 1970, and the store resolves expired locks itself.
const TTL_MS: u64 = 1 << 44;

/// Timestamp at a millisecond.
fn at(ms: u64) -> u64 {
    Timestamp::new(ms, 0).0
}

/// Client of the first region. Its timestamps are milliseconds.
struct TinyClient {
    store: TinyKvClient<Channel>,
    context: Option<Context>,
}

impl TinyClient {
    async fn connect(cluster: &Cluster) -> Self {
        let context = Some(cluster.context().await);
        Self { store: TinyKvClient::new(cluster.channel().await), context }
    }

    /// Prewrites keys with the first as the primary. A key is its own value.
    async fn prewrite(&mut self, start: u64, changes: &[(i32, &'static str)]) -> Vec<KeyError> {
        let mutation =
            |&(op, key): &(i32, &'static str)| Mutation { op, key: key.into(), value: key.into() };
        let request = PrewriteRequest {
            context: self.context.clone(),
            mutations: changes.iter().map(mutation).collect(),
            primary_lock: changes[0].1.into(),
            start_version: at(start),
            lock_ttl: TTL_MS,
        };
        let response = self.store.kv_prewrite(request).await.unwrap().into_inner();
        assert_eq!(response.region_error, None);
        response.errors
    }

    async fn commit(&mut self, start: u64, keys: &[&'static str]) -> Option<KeyError> {
        let request = kvrpcpb::CommitRequest {
            context: self.context.clone(),
            start_version: at(start),
            keys: keys.iter().copied().map(Bytes::from).collect(),
            commit_version: at(start + 1),
            ..Default::default()
        };
        self.store.kv_commit(request).await.unwrap().into_inner().error.map(|error| *error)
    }

    async fn get(&mut self, version: u64, key: &'static str) -> kvrpcpb::GetResponse {
        let context = self.context.clone();
        let key = key.into();
        let version = at(version);
        let request = kvrpcpb::GetRequest { context, key, version, ..Default::default() };
        self.store.kv_get(request).await.unwrap().into_inner()
    }

    async fn values(&mut self, version: u64) -> Vec<Bytes> {
        let context = self.context.clone();
        let version = at(version);
        let request = kvrpcpb::ScanRequest { context, limit: 9, version, ..Default::default() };
        let pairs = self.store.kv_scan(request).await.unwrap().into_inner().pairs;
        pairs.into_iter().map(|pair| pair.value).collect()
    }

    async fn status(
        &mut self,
        start: u64,
        primary: &str,
        current_ts: u64,
    ) -> Result<CheckTxnStatusResponse, Status> {
        let request = CheckTxnStatusRequest {
            context: self.context.clone(),
            primary_key: primary.to_owned().into(),
            lock_ts: at(start),
            current_ts,
        };
        Ok(self.store.kv_check_txn_status(request).await?.into_inner())
    }

    async fn raw_scan(&mut self, start: &'static str, limit: u32, cf: &str) -> RawScanResponse {
        let context = self.context.clone();
        let start_key = start.into();
        let request = RawScanRequest { context, start_key, limit, cf: cf.into() };
        self.store.raw_scan(request).await.unwrap().into_inner()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mutations_have_the_numbers_of_tinykv() {
    let cluster = Cluster::start("1");
    let mut client = TinyClient::connect(&cluster).await;
    assert_eq!(client.prewrite(10, &[(0, "a"), (0, "b"), (0, "c")]).await, []);
    assert_eq!(client.commit(10, &["a", "b", "c"]).await, None);

    // 3 locks a key, and is a rollback for TiKV.
    assert_eq!(client.prewrite(20, &[(1, "a"), (3, "b")]).await, []);
    let lock = client.prewrite(21, &[(0, "b")]).await.remove(0).locked.unwrap();
    assert_eq!((lock.primary_lock, lock.lock_version, lock.lock_ttl), ("a".into(), at(20), TTL_MS));
    assert_eq!(client.commit(20, &["a", "b"]).await, None);
    assert_eq!(client.values(15).await, ["a", "b", "c"]);
    assert_eq!(client.values(25).await, ["b", "c"]);
    assert!(client.get(25, "a").await.not_found);
    let conflict = client.prewrite(15, &[(0, "a")]).await.remove(0).conflict.unwrap();
    assert_eq!((conflict.start_ts, conflict.conflict_ts), (at(15), at(20)));

    // For TiKV, 2 locks a key and 4 inserts one.
    for op in [2, 4, -1] {
        let errors = client.prewrite(30, &[(0, "c"), (op, "d")]).await;
        assert!(errors[0].abort.contains(&format!("operation {op}")), "{errors:?}");
    }
    assert_eq!(client.get(35, "c").await.value, "c");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_status_check_rolls_back_expired_and_missing_locks() {
    let cluster = Cluster::start("1");
    let mut client = TinyClient::connect(&cluster).await;
    let rolled_back =
        |action: Action| CheckTxnStatusResponse { action: action.into(), ..Default::default() };

    client.prewrite(10, &[(0, "a")]).await;
    let alive = CheckTxnStatusResponse { lock_ttl: TTL_MS, ..Default::default() };
    assert_eq!(client.status(10, "a", at(50)).await.unwrap(), alive);
    // The check has not pushed the transaction above its own timestamp.
    assert_eq!(client.commit(10, &["a"]).await, None);
    let committed = CheckTxnStatusResponse { commit_version: at(11), ..Default::default() };
    assert_eq!(client.status(10, "a", at(500)).await.unwrap(), committed);

    client.prewrite(20, &[(0, "b")]).await;
    let expired = client.status(20, "b", u64::MAX).await.unwrap();
    assert_eq!(expired, rolled_back(Action::TtlExpireRollback));
    assert!(!client.commit(20, &["b"]).await.unwrap().retryable.is_empty());

    let missing = client.status(30, "c", at(31)).await.unwrap();
    assert_eq!(missing, rolled_back(Action::LockNotExistRollback));
    assert!(client.prewrite(30, &[(0, "c")]).await[0].conflict.is_some());
}

/// An empty response means that the transaction is rolled back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_status_check_never_has_an_empty_response() {
    let cluster = Cluster::start("1");
    let mut client = TinyClient::connect(&cluster).await;
    let refused = client.status(10, &"k".repeat(9_000), at(20)).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(refused.message().contains("8192"), "{refused}");

    client.context.as_mut().unwrap().region_id += 1;
    let error = client.status(10, "k", at(20)).await.unwrap().region_error.unwrap();
    assert!(error.region_not_found.is_some(), "{error:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_block_reads_until_they_are_resolved_or_rolled_back() {
    let cluster = Cluster::start("1");
    let mut client = TinyClient::connect(&cluster).await;
    let context = client.context.clone();
    client.prewrite(10, &[(0, "a"), (0, "b")]).await;
    client.prewrite(20, &[(0, "c")]).await;
    assert_eq!(client.get(30, "b").await.error.unwrap().locked.unwrap().primary_lock, "a");
    let checksum = coprocessor::Request {
        context: context.clone(),
        tp: 105,
        ranges: vec![coprocessor::KeyRange { start: "a".into(), end: "z".into() }],
        start_ts: at(30),
        ..Default::default()
    };
    let blocked = client.store.coprocessor(checksum.clone()).await.unwrap().into_inner();
    assert_eq!(blocked.locked.unwrap().lock_version, at(10));

    let resolve = kvrpcpb::ResolveLockRequest {
        context: context.clone(),
        start_version: at(10),
        commit_version: at(11),
        ..Default::default()
    };
    client.store.kv_resolve_lock(resolve).await.unwrap();
    let rollback =
        kvrpcpb::BatchRollbackRequest { context, start_version: at(20), keys: vec!["c".into()] };
    client.store.kv_batch_rollback(rollback).await.unwrap();
    assert_eq!(client.values(30).await, ["a", "b"]);
    let summed = client.store.coprocessor(checksum).await.unwrap().into_inner();
    assert_eq!(ChecksumResponse::decode(summed.data).unwrap().total_kvs, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_raw_scan_has_its_column_family_and_its_error_in_other_fields() {
    let cluster = Cluster::start("1");
    let mut client = TinyClient::connect(&cluster).await;
    let context = cluster.context().await;
    for (key, cf) in [("a", ""), ("b", ""), ("c", ""), ("d", ""), ("e", "lock")] {
        let request = kvrpcpb::RawPutRequest { cf: cf.into(), ..put(&context, key, key) };
        client.store.raw_put(request).await.unwrap();
    }
    let key = "b".into();
    let cf = String::new();
    let delete =
        kvrpcpb::RawDeleteRequest { context: Some(context.clone()), key, cf, for_cas: false };
    client.store.raw_delete(delete).await.unwrap();
    assert_eq!(client.store.raw_get(get(&context, "a")).await.unwrap().into_inner().value, "a");

    let values =
        |response: RawScanResponse| Vec::from_iter(response.kvs.into_iter().map(|it| it.value));
    assert_eq!(values(client.raw_scan("b", 1, "default").await), ["c"]);
    assert_eq!(values(client.raw_scan("", 9, "lock").await), ["e"]);
    let refused = client.raw_scan("", 9, "nonsense").await;
    assert!(refused.error.contains("nonsense") && refused.kvs.is_empty(), "{refused:?}");
    client.context.as_mut().unwrap().region_id += 1;
    assert!(client.raw_scan("", 9, "").await.region_error.is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_scheduler_names_its_members_stores_and_timestamps() {
    let cluster = Cluster::start("1");
    let mut scheduler = SchedulerClient::new(cluster.scheduler_channel().await);
    let header = Some(cluster.header().await);
    let context = cluster.context().await;

    let members = scheduler.get_members(pdpb::GetMembersRequest::default()).await.unwrap();
    let leader = members.into_inner().leader.unwrap();
    assert_eq!(leader.client_urls, [format!("http://{}", cluster.scheduler_address)]);

    let store_id = context.peer.unwrap().store_id;
    let request = pdpb::GetStoreRequest { header: header.clone(), store_id };
    let store = scheduler.get_store(request).await.unwrap().into_inner().store.unwrap();
    assert_eq!(store.address, cluster.store_address.to_string());
    let request = pdpb::GetAllStoresRequest { header: header.clone(), ..Default::default() };
    let stores = scheduler.get_all_stores(request).await.unwrap().into_inner().stores;
    assert_eq!(Vec::from_iter(stores.iter().map(|store| store.id)), [store_id]);

    let request = pdpb::TsoRequest { header: header.clone(), count: 5, ..Default::default() };
    let responses = scheduler.tso(stream::iter([request.clone(), request])).await.unwrap();
    let last = responses.into_inner().map(|response| response.unwrap().timestamp.unwrap());
    let last: Vec<_> = last.map(|it| at(it.physical as u64) + it.logical as u64).collect().await;
    assert!(last[0] + 5 <= last[1], "{last:?}");

    let request = pdpb::UpdateGcSafePointRequest { header, safe_point: last[0] };
    let updated = scheduler.update_gc_safe_point(request).await.unwrap().into_inner();
    assert_eq!(updated.new_safe_point, last[0]);
}

/// TinySQL decodes every boundary, also one at a raw key.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_scheduler_finds_regions_with_encoded_boundaries() {
    let cluster = Cluster::start("1");
    let mut scheduler = SchedulerClient::new(cluster.scheduler_channel().await);
    let header = Some(cluster.header().await);
    let context = Some(cluster.context().await);
    let split_keys = vec!["m".into()];
    let split =
        kvrpcpb::SplitRegionRequest { context, split_keys, is_raw_kv: true, ..Default::default() };
    let halves = cluster.store_client().await.split_region(split).await.unwrap().into_inner();
    let [left, right] = [0, 1].map(|half| halves.regions[half].id);
    // The scheduler knows a region after its first heartbeat.
    for (key, id) in [(b"a", left), (b"z", right)] {
        while cluster.context_of(key).await.region_id != id {}
    }
    let encoded = |key: &'static str| Key::from(key).encode().0;
    let request = pdpb::TsoRequest { header: header.clone(), count: 1, ..Default::default() };
    let mut timestamps = scheduler.tso(stream::iter([request])).await.unwrap().into_inner();
    timestamps.message().await.unwrap().expect("a timestamp");

    let region_key = encoded("z");
    let request =
        pdpb::GetRegionRequest { header: header.clone(), region_key, need_buckets: false };
    let found = scheduler.get_region(request.clone()).await.unwrap().into_inner().region.unwrap();
    assert_eq!((found.id, &found.start_key), (right, &encoded("m")));
    let before = scheduler.get_prev_region(request).await.unwrap().into_inner().region.unwrap();
    assert_eq!((before.id, &before.end_key), (left, &encoded("m")));
    let request =
        pdpb::GetRegionByIdRequest { header: header.clone(), region_id: left, need_buckets: false };
    let by_id = scheduler.get_region_by_id(request).await.unwrap().into_inner();
    assert_eq!(by_id.region.as_ref(), Some(&before));

    let start_key = encoded("");
    let request = pdpb::ScanRegionsRequest {
        header: header.clone(),
        start_key,
        limit: 2,
        ..Default::default()
    };
    let scanned = scheduler.scan_regions(request).await.unwrap().into_inner();
    assert_eq!((scanned.region_metas, scanned.leaders.len()), (vec![before, found], 2));

    // With one store there is no other place, and so no operator.
    let request = pdpb::ScatterRegionRequest {
        header: header.clone(),
        region_id: left,
        ..Default::default()
    };
    let scattered = scheduler.scatter_region(request).await.unwrap().into_inner();
    assert_eq!(scattered.header.unwrap().error, None);
    let request = pdpb::GetOperatorRequest { header, region_id: right };
    let operator = scheduler.get_operator(request).await.unwrap().into_inner();
    assert_eq!((operator.header.unwrap().error, operator.desc), (None, Bytes::new()));
}
