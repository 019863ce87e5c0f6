//! Service of a store over real sockets: errors, batch streams, clean stop.

mod gc;
mod import;
mod tinykv;

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use kiva_client::rpc::ConfigChange;
use kiva_client::{ApiVersion, Client, Options, TxnReadError};
use kiva_engine::{Cf, WriteBatch};
use kiva_proto::kvrpcpb::*;
use kiva_proto::pdpb::UpdateServiceGcSafePointRequest;
use kiva_proto::tikvpb::batch_commands_request::Request as BatchRequest;
use kiva_proto::tikvpb::batch_commands_request::request::Cmd as Command;
use kiva_proto::tikvpb::batch_commands_response::response::Cmd as Reply;
use kiva_proto::tikvpb::{BatchCommandsEmptyRequest, BatchCommandsRequest, BatchCommandsResponse};
use kiva_server_store::limits::COMMANDS_MAX;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Streaming};

use crate::cluster::{Cluster, get, put};
use crate::requests::{self, TTL_MS};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_are_in_the_fields_that_clients_check() {
    let cluster = Cluster::start("1");
    let mut store = cluster.store_client().await;
    let context = cluster.context().await;

    let mut request = put(&context, "k", "v");
    request.cf = "nonsense".into();
    let response = store.raw_put(request).await.unwrap().into_inner();
    assert!(response.error.contains("unknown column family \"nonsense\""), "{}", response.error);

    let mut request = put(&context, "k", "v");
    request.ttl = 1;
    let response = store.raw_put(request).await.unwrap().into_inner();
    assert!(response.error.contains("does not support TTL"), "{}", response.error);

    let long = "k".repeat(9_000);
    let response = store.raw_get(get(&context, &long)).await.unwrap().into_inner();
    assert!(response.error.contains("limit of 8192 bytes"), "{}", response.error);

    // This response has no error field, and clients overlook the error of a pair.
    let request = RawScanRequest {
        context: Some(context.clone()),
        limit: 1,
        cf: "nonsense".into(),
        ..Default::default()
    };
    let error = store.raw_scan(request).await.expect_err("a status");
    assert!(error.message().contains("nonsense"), "{error:?}");

    // The refusal of a whole transactional read is in two fields.
    let request = BatchGetRequest {
        context: Some(context.clone()),
        keys: vec![long.into()],
        version: 5,
        ..Default::default()
    };
    let response = store.kv_batch_get(request).await.unwrap().into_inner();
    assert!(response.error.is_some() && response.pairs[0].error == response.error);

    let mut wrong = context.clone();
    wrong.region_id += 1;
    let response = store.raw_get(get(&wrong, "k")).await.unwrap().into_inner();
    let error = response.region_error.expect("a region error");
    assert!(error.region_not_found.is_some() && !error.message.is_empty(), "{error:?}");
    let mut wrong = context.clone();
    wrong.region_epoch.as_mut().unwrap().version += 1;
    let response = store.raw_get(get(&wrong, "k")).await.unwrap().into_inner();
    let current = response.region_error.unwrap().epoch_not_match.unwrap().current_regions;
    assert_eq!(current[0].region_epoch, context.region_epoch);
    let response = store.raw_get(RawGetRequest::default()).await.unwrap().into_inner();
    assert!(response.region_error.unwrap().store_not_match.is_some());

    let mut wrong = context.clone();
    wrong.cluster_id = 1;
    let status = store.raw_get(get(&wrong, "k")).await.expect_err("another cluster");
    assert_eq!(status.code(), Code::InvalidArgument, "{status}");

    let status = store.kv_import(ImportRequest::default()).await.expect_err("not served");
    assert_eq!(status.code(), Code::Unimplemented);
    // The connection still works.
    let response = store.raw_put(put(&context, "k", "v")).await.unwrap().into_inner();
    assert_eq!(response, RawPutResponse::default());
}

/// Covers 4B-prewrite-bad in the service.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invalid_mutation_is_refused_with_a_text() {
    let cluster = Cluster::start("1");
    let mut store = cluster.store_client().await;
    let context = cluster.context().await;
    let prewrite = |change: fn(&mut PrewriteRequest)| {
        let mut request = requests::prewrite(&context, vec![requests::put("k", "v")], 10, TTL_MS);
        change(&mut request);
        request
    };
    let cases: [fn(&mut PrewriteRequest); 2] = [
        |request| request.mutations[0].op = 99,
        |request| request.mutations[0].op = Op::PessimisticLock.into(),
    ];
    for change in cases {
        let response = store.kv_prewrite(prewrite(change)).await.unwrap().into_inner();
        assert!(response.errors.len() == 1 && !response.errors[0].abort.is_empty(), "{response:?}");
    }
    // The refused requests have left no locks.
    let request = requests::scan_locks(&context, u64::MAX);
    let response = store.kv_scan_lock(request).await.unwrap().into_inner();
    assert_eq!(response.locks, []);
}

/// Details that clients depend on: lists as long as the request, one result in force-lock mode, a
/// deadlock with the hash that they compute themselves.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pessimistic_lock_responses_match_the_request() {
    let cluster = Cluster::start("1");
    let store = cluster.store_client().await;
    let context = cluster.context().await;
    let lock = |keys: &[&str], txn: u64, change: fn(&mut PessimisticLockRequest)| {
        let resource_group_tag = format!("statement of {txn}").into();
        let mutation = |key: &&str| requests::mutation(Op::PessimisticLock, key.to_string());
        let mut request = PessimisticLockRequest {
            context: Some(Context { resource_group_tag, ..context.clone() }),
            mutations: keys.iter().map(mutation).collect(),
            primary_lock: "a".into(),
            start_version: txn,
            for_update_ts: txn,
            lock_ttl: TTL_MS,
            ..Default::default()
        };
        change(&mut request);
        let mut store = store.clone();
        async move { store.kv_pessimistic_lock(request).await.unwrap().into_inner() }
    };
    assert_eq!(lock(&["a"], 10, |_| ()).await, PessimisticLockResponse::default());
    let response = lock(&["a", "b"], 10, |request| request.return_values = true).await;
    assert_eq!((response.values.len(), &response.not_founds[..]), (2, &[true, true][..]));
    let response = lock(&["a", "b"], 10, |request| request.check_existence = true).await;
    assert_eq!((response.values.len(), &response.not_founds[..]), (0, &[true, true][..]));
    let response = lock(&["c"], 11, |request| request.wake_up_mode = 1).await;
    assert_eq!(response.results, [PessimisticLockKeyResult::default()]);

    let response = lock(&["a"], 11, |request| request.wait_timeout = -1).await;
    assert_eq!(response.errors[0].locked.as_ref().map(|lock| lock.lock_version), Some(10));
    // The request that closes a cycle is refused, so 11 must be waiting before 10 asks.
    let mut waiting = pin!(lock(&["a"], 11, |_| ()));
    let mut waits = Vec::new();
    while waits.is_empty() {
        let request = GetLockWaitInfoRequest { context: Some(context.clone()) };
        let mut store = store.clone();
        let listed = tokio::select! {
            response = &mut waiting => panic!("it has not waited: {response:?}"),
            listed = store.get_lock_wait_info(request) => listed.unwrap().into_inner().entries,
        };
        waits.extend(listed.iter().map(|wait| (wait.txn, wait.wait_for_txn)));
    }
    assert_eq!(waits, [(11, 10)]);
    let deadlock = lock(&["c"], 10, |_| ()).await.errors.remove(0).deadlock.expect("a cycle");
    store.clone().kv_pessimistic_rollback(requests::unlock(&context, 10)).await.unwrap();
    assert_eq!(waiting.await, PessimisticLockResponse::default());
    assert_eq!((deadlock.lock_ts, &deadlock.lock_key[..]), (11, &b"c"[..]));
    // FarmHash fingerprint of "a".
    assert_eq!(deadlock.deadlock_key_hash, 12_917_804_110_809_363_939);
    let tags = deadlock.wait_chain.iter().map(|wait| &wait.resource_group_tag[..]);
    assert!(tags.eq([&b"statement of 11"[..], b"statement of 10"]));
    assert_eq!(deadlock.deadlock_key, "a");
}

/// TiDB checks foreign keys this way: many transactions keep a row unchanged, and writers wait.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn several_transactions_share_the_lock_of_a_key() {
    let cluster = Cluster::start("1");
    let mut store = cluster.store_client().await;
    let context = cluster.context().await;
    let mutation = |op: Op| requests::mutation(op, "row");
    let mut lock = async |op, txn| {
        let request = PessimisticLockRequest {
            primary_lock: format!("own {txn}").into(),
            wait_timeout: -1,
            ..requests::lock(&context, vec![mutation(op)], txn, TTL_MS)
        };
        store.kv_pessimistic_lock(request).await.unwrap().into_inner().errors
    };
    assert_eq!(lock(Op::SharedPessimisticLock, 10).await, []);
    assert_eq!(lock(Op::SharedPessimisticLock, 11).await, []);
    let refused = lock(Op::PessimisticLock, 12).await.remove(0).locked.expect("it is locked");

    let request = PrewriteRequest {
        primary_lock: "own 10".into(),
        for_update_ts: 10,
        pessimistic_actions: vec![1],
        ..requests::prewrite(&context, vec![mutation(Op::SharedLock)], 10, TTL_MS)
    };
    let prewritten = store.kv_prewrite(request).await.unwrap().into_inner();
    assert_eq!(prewritten, PrewriteResponse::default());
    let request = requests::scan_locks(&context, 20);
    let found = store.kv_scan_lock(request).await.unwrap().into_inner().locks.remove(0);
    for (locks, first) in [(refused, Op::PessimisticLock), (found, Op::Lock)] {
        assert_eq!(locks.lock_type(), Op::SharedLock);
        let each = locks.shared_lock_infos.iter();
        let each: Vec<_> = each.map(|it| (it.lock_version, it.lock_type())).collect();
        assert_eq!(each, [(10, first), (11, Op::PessimisticLock)]);
        // Clients without support for shared locks resolve the first lock, and then meet the next.
        assert_eq!((locks.lock_version, &locks.primary_lock[..]), (10, &b"own 10"[..]));
        assert!(locks.shared_lock_infos.iter().all(|lock| lock.key == "row"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_version_of_a_key_can_be_inspected() {
    let cluster = Cluster::start("1");
    let mut store = cluster.store_client().await;
    let context = cluster.context().await;
    for (value, start_version) in [("1".repeat(600), 10), ("2".into(), 20), ("3".into(), 30)] {
        let mutation = requests::put("k", value);
        let request = requests::prewrite(&context, vec![mutation], start_version, TTL_MS);
        assert_eq!(store.kv_prewrite(request).await.unwrap().into_inner().errors, []);
        if start_version < 30 {
            let request = requests::commit(&context, &["k"], start_version, start_version + 5);
            assert_eq!(store.kv_commit(request).await.unwrap().into_inner().error, None);
        }
    }
    let request = MvccGetByKeyRequest { context: Some(context.clone()), key: "k".into() };
    let info = store.mvcc_get_by_key(request).await.unwrap().into_inner().info.unwrap();
    assert_eq!(info.lock.map(|lock| (lock.start_ts, lock.short_value)), Some((30, "3".into())));
    let writes: Vec<_> =
        info.writes.iter().map(|write| (write.start_ts, write.commit_ts)).collect();
    assert_eq!(writes, [(20, 25), (10, 15)]);
    assert_eq!(info.values, [MvccValue { start_ts: 10, value: "1".repeat(600).into() }]);

    // Finds a key that a transaction has written.
    let mut trace = async |start_ts| {
        let request = MvccGetByStartTsRequest { context: Some(context.clone()), start_ts };
        store.mvcc_get_by_start_ts(request).await.unwrap().into_inner()
    };
    let found = trace(20).await;
    assert_eq!((&found.key[..], found.info.unwrap().writes), (&b"k"[..], info.writes));
    let found = trace(25).await;
    assert_eq!((&found.key[..], found.info), (&b""[..], Some(MvccInfo::default())));
}

/// A large transaction is flushed in parts, read back, and committed through its primary. Readers
/// pass its locks once the client has announced its status.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_transaction_is_flushed_while_it_runs() {
    let cluster = Cluster::start("1");
    let mut store = cluster.store_client().await;
    let context = cluster.context().await;
    let flush = |generation, mutations: &[(&'static str, &'static str)]| FlushRequest {
        context: Some(context.clone()),
        mutations: (mutations.iter())
            .map(|(key, value)| Mutation {
                op: if value.is_empty() { Op::Del } else { Op::Put }.into(),
                key: (*key).into(),
                value: (*value).into(),
                ..Default::default()
            })
            .collect(),
        primary_key: "a".into(),
        start_ts: 10,
        generation,
        lock_ttl: TTL_MS,
        ..Default::default()
    };
    let refused = store.kv_flush(flush(0, &[("a", "1")])).await.unwrap().into_inner();
    assert!(!refused.errors[0].abort.is_empty(), "{refused:?}");
    for (generation, mutations) in
        [(1, &[("a", "1"), ("b", "1")][..]), (2, &[("b", "2"), ("c", "")]), (1, &[("b", "1")])]
    {
        let flushed = store.kv_flush(flush(generation, mutations)).await.unwrap().into_inner();
        assert_eq!(flushed, FlushResponse::default());
    }

    let keys = ["c", "b", "missing"].map(Into::into).to_vec();
    let request = BufferBatchGetRequest { context: Some(context.clone()), keys, version: 10 };
    let own = store.kv_buffer_batch_get(request).await.unwrap().into_inner();
    let own: Vec<_> = own.pairs.iter().map(|pair| (&pair.key[..], &pair.value[..])).collect();
    assert_eq!(own, [(&b"c"[..], &b""[..]), (b"b", b"2")]);

    let reader = store.clone();
    let read = async |version| {
        let request = requests::get(&context, "b", version);
        reader.clone().kv_get(request).await.unwrap().into_inner()
    };
    assert!(read(15).await.error.is_some_and(|error| error.locked.is_some()));
    let heartbeat = TxnHeartBeatRequest {
        context: Some(context.clone()),
        primary_lock: "a".into(),
        start_version: 10,
        min_commit_ts: 20,
        ..Default::default()
    };
    assert_eq!(store.kv_txn_heart_beat(heartbeat).await.unwrap().into_inner().error, None);
    let status = TxnStatus { start_ts: 10, min_commit_ts: 20, ..Default::default() };
    let request =
        BroadcastTxnStatusRequest { context: Some(context.clone()), txn_status: vec![status] };
    store.broadcast_txn_status(request).await.unwrap();
    assert!(read(19).await.not_found, "it appears later");
    assert!(read(20).await.error.is_some_and(|error| error.locked.is_some()));

    let commit = |commit_version| requests::commit(&context, &["a"], 10, commit_version);
    let early = store.kv_commit(commit(19)).await.unwrap().into_inner().error.expect("promised");
    assert_eq!(early.commit_ts_expired.map(|expired| expired.min_commit_ts), Some(20));
    assert_eq!(store.kv_commit(commit(20)).await.unwrap().into_inner().error, None);
    let resolve = ResolveLockRequest {
        context: Some(context.clone()),
        start_version: 10,
        commit_version: 20,
        ..Default::default()
    };
    assert_eq!(store.kv_resolve_lock(resolve).await.unwrap().into_inner().error, None);
    assert_eq!(read(20).await.value, "2");
}

/// Stored versions and lock of a key.
async fn stored(cluster: &Cluster, context: &Context, key: &'static str) -> MvccInfo {
    let request = MvccGetByKeyRequest { context: Some(context.clone()), key: key.into() };
    let response = cluster.store_client().await.mvcc_get_by_key(request).await;
    response.expect("it is served").into_inner().info.expect("a transactional key")
}

/// Number of remaining versions of a key.
async fn versions(cluster: &Cluster, context: &Context, key: &'static str) -> usize {
    stored(cluster, context, key).await.writes.len()
}

/// Covers 4C-gc-safe-point, without any client.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_versions_are_collected_once_no_barrier_holds_them() {
    let cluster = Cluster::start("1");
    let scheduler = cluster.scheduler_address.to_string();
    let client = Client::connect([scheduler], Options::default()).await.unwrap();
    let mut written = Vec::new();
    for value in ["0", "1", "2", "3"] {
        let mut txn = client.begin().await.unwrap();
        txn.put("k", value);
        written.push(txn.commit().await.unwrap().expect("it has written"));
    }
    let [first, second] = [0, 1].map(|number| client.snapshot(written[number]));
    assert_eq!(first.get("k").await, Ok(Some("0".into())));

    let mut pd = cluster.scheduler_client().await;
    let mut hold = async |ttl| {
        let request = UpdateServiceGcSafePointRequest {
            header: Some(cluster.header().await),
            service_id: "backup".into(),
            ttl,
            safe_point: written[1].0,
        };
        pd.update_service_gc_safe_point(request).await.unwrap();
    };
    hold(1_000).await;
    let set = ConfigChange::Set { name: "gc-life-ms".into(), value: "1".into() };
    client.scheduler().change_config(set).await.unwrap();
    let context = cluster.context().await;
    while versions(&cluster, &context, "k").await == 4 {}
    assert_eq!(first.get("k").await, Err(TxnReadError::TooOld { as_of: written[0] }));
    assert_eq!(second.get("k").await, Ok(Some("1".into())));
    assert_eq!(versions(&cluster, &context, "k").await, 3);

    hold(0).await;
    while versions(&cluster, &context, "k").await > 1 {}
    assert_eq!(second.get("k").await, Err(TxnReadError::TooOld { as_of: written[1] }));
    let now = client.timestamp().await.unwrap();
    assert_eq!(client.snapshot(now).get("k").await, Ok(Some("3".into())));
}

/// A cluster of API version 2 accepts transactions outside of keyspaces from clients of version 1.
/// The lock of a dead one must not block garbage collection, and is resolved first.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gc_resolves_locks_of_a_dead_client_without_keyspace() {
    let cluster = Cluster::start("2");
    let scheduler = cluster.scheduler_address.to_string();
    let options = Options { api_version: ApiVersion::V2, ..Options::default() };
    let client = Client::connect([scheduler], options).await.unwrap();
    let key = kiva_base::Key::from("table").encode();
    let context = Context { api_version: 0, ..cluster.context_of(key.as_bytes()).await };
    let start = client.timestamp().await.unwrap().0;
    let prewrite = requests::prewrite(&context, vec![requests::put("table", "v")], start, 1);
    let response = cluster.store_client().await.kv_prewrite(prewrite).await.unwrap().into_inner();
    assert_eq!(response.errors, []);
    let table = context;
    assert!(stored(&cluster, &table, "table").await.lock.is_some());
    for value in ["1", "2"] {
        let mut txn = client.begin().await.unwrap();
        txn.put("k", value);
        txn.commit().await.unwrap();
    }
    let set = ConfigChange::Set { name: "gc-life-ms".into(), value: "1".into() };
    client.scheduler().change_config(set).await.unwrap();
    let key = kiva_base::Key::from("x\0\0\0k").encode();
    let context = cluster.context_of(key.as_bytes()).await;
    while versions(&cluster, &context, "x\0\0\0k").await > 1 {}
    assert_eq!(stored(&cluster, &table, "table").await.lock, None);
}

/// Client of one batch stream.
struct BatchClient {
    requests: mpsc::Sender<BatchCommandsRequest>,
    frames: Streaming<BatchCommandsResponse>,
}

impl BatchClient {
    async fn open(cluster: &Cluster) -> Self {
        let (requests, receiver) = mpsc::channel(4);
        let mut store = cluster.store_client().await;
        // The response headers must arrive before the first message, or this would hang.
        let frames = store.batch_commands(ReceiverStream::new(receiver)).await;
        Self { requests, frames: frames.expect("a stream").into_inner() }
    }

    /// Sends commands in one frame.
    async fn send(&self, commands: impl IntoIterator<Item = (u64, Option<Command>)>) {
        let (request_ids, commands): (Vec<_>, Vec<_>) = commands.into_iter().unzip();
        let requests = commands.into_iter().map(|cmd| BatchRequest { cmd }).collect();
        let frame = BatchCommandsRequest { requests, request_ids };
        self.requests.send(frame).await.expect("the stream is open");
    }

    /// Collects at least `count` responses, by request id.
    async fn answers(&mut self, count: usize) -> BTreeMap<u64, Option<Reply>> {
        let mut answers = BTreeMap::new();
        while answers.len() < count {
            let frame = self.frames.next().await.expect("more to come").expect("no status");
            assert_eq!(frame.request_ids.len(), frame.responses.len());
            for (id, response) in frame.request_ids.into_iter().zip(frame.responses) {
                assert!(answers.insert(id, response.cmd).is_none(), "{id} is answered twice");
            }
        }
        answers
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_commands_share_one_stream() {
    let cluster = Cluster::start("1");
    let context = cluster.context().await;
    let mut batch = BatchClient::open(&cluster).await;
    let puts = (0..100)
        .map(|i| (i, Some(Command::RawPut(put(&context, &format!("k{i}"), &format!("v{i}"))))));
    batch.send(puts).await;
    let answers = batch.answers(100).await;
    let done = Some(Reply::RawPut(RawPutResponse::default()));
    assert!(answers.values().all(|answer| *answer == done), "{answers:?}");

    let empty = BatchCommandsEmptyRequest { test_id: 42, delay_time: 0 };
    let commands = [
        (200, Some(Command::RawGet(get(&context, "k7")))),
        (201, None),
        (202, Some(Command::Empty(empty))),
    ];
    batch.send(commands).await;
    let answers = batch.answers(3).await;
    assert!(matches!(&answers[&200], Some(Reply::RawGet(got)) if got.value == "v7"));
    assert_eq!(answers[&201], None, "an unknown command is answered with nothing");
    assert!(matches!(&answers[&202], Some(Reply::Empty(empty)) if empty.test_id == 42));
    // Commands that complete together are answered in one frame.
    batch.send((300..400).map(|id| (id, Some(Command::RawGet(get(&context, "k7")))))).await;
    let mut answers = 0;
    let mut frames = 0;
    while answers < 100 {
        answers += batch.frames.next().await.expect("more to come").unwrap().request_ids.len();
        frames += 1;
    }
    assert!(frames < 100, "each response came alone");
    // After the last request the remaining responses arrive, and the stream ends.
    drop(batch.requests);
    assert!(batch.frames.next().await.is_none());
}

/// Running commands continue, or other clients would wait for their keys until this one reads
/// again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_reads_no_responses_blocks_no_other() {
    let cluster = Cluster::start("1");
    let context = cluster.context().await;
    let mut others = cluster.store_client().await;
    // More than a connection buffers for a client that does not read.
    let large = "v".repeat(4 << 20);
    others.raw_put(put(&context, "large", &large)).await.unwrap();

    let mut batch = BatchClient::open(&cluster).await;
    // Each put waits for the latch of the one before.
    let puts = (1..=100).map(|id| (id, Some(Command::RawPut(put(&context, "k", "theirs")))));
    batch.send(puts.chain([(0, Some(Command::RawGet(get(&context, "large"))))])).await;
    let waits = async {
        while others.raw_get(get(&context, "k")).await.unwrap().into_inner().not_found {}
        others.raw_put(put(&context, "k", "mine")).await.unwrap().into_inner()
    };
    // Limit against endless waiting, not a requirement on speed.
    let answer = tokio::time::timeout(Duration::from_secs(60), waits).await;
    assert_eq!(answer.expect("the key is latched for a short time"), RawPutResponse::default());

    let answers = batch.answers(101).await;
    assert!(matches!(&answers[&0], Some(Reply::RawGet(got)) if got.value.len() == large.len()));
    // The stream accepts requests again. Some of its puts may have begun after that of the others.
    others.raw_put(put(&context, "k", "last")).await.unwrap();
    batch.send([(101, Some(Command::RawGet(get(&context, "k"))))]).await;
    let answers = batch.answers(1).await;
    assert!(matches!(&answers[&101], Some(Reply::RawGet(got)) if got.value == "last"));
}

/// A command that is too large is refused alone, and earlier ones are still answered.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_ends_with_its_reason() {
    let cluster = Cluster::start("1");
    let context = cluster.context().await;
    let mut batch = BatchClient::open(&cluster).await;
    batch.send([(1, Some(Command::RawPut(put(&context, "k", "v"))))]).await;
    let huge = put(&context, "k", &"v".repeat(17 << 20));
    batch.send([(2, Some(Command::RawPut(huge)))]).await;
    let answers = batch.answers(2).await;
    assert_eq!(answers[&1], Some(Reply::RawPut(RawPutResponse::default())));
    let Some(Reply::RawPut(refused)) = &answers[&2] else { panic!("{:?}", answers[&2]) };
    assert!(refused.error.contains("above the limit of 16777216 bytes"), "{refused:?}");

    batch.send((0..=COMMANDS_MAX as u64).map(|id| (id, None))).await;
    let status = batch.frames.next().await.expect("a status").unwrap_err();
    assert_eq!(status.code(), Code::OutOfRange);
    assert!(status.message().contains("send fewer at a time"), "{status}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_that_fails_on_a_stream_fails_alone() {
    let mut cluster = Cluster::start("1");
    let mut broken = WriteBatch::new();
    broken.put(Cf::Lock, kiva_base::Key::from("broken").encode().as_bytes(), b"\x01rubbish");
    cluster.restart_store_on(&broken);
    let context = cluster.context().await;

    let mut batch = BatchClient::open(&cluster).await;
    let version = 10;
    let read = |key: &'static str| requests::get(&context, key, version);
    let mut stray = read("k");
    stray.context.as_mut().unwrap().cluster_id = 1;
    let commands = [read("k"), read("broken"), stray, read("l")];
    batch.send((0..).zip(commands.map(|command| Some(Command::Get(command))))).await;
    let answers = batch.answers(4).await;
    for (id, why) in [(0, None), (1, Some("lock")), (2, Some("cluster 1")), (3, None)] {
        let Some(Reply::Get(answer)) = &answers[&id] else { panic!("{answers:?}") };
        let error = answer.region_error.as_ref().map(|error| &error.message);
        assert_eq!(error.is_some(), why.is_some(), "{id}: {answer:?}");
        assert!(error.is_none_or(|error| error.contains(why.unwrap())), "{id}: {answer:?}");
    }
    batch.send([(4, Some(Command::Get(read("k"))))]).await;
    assert_eq!(batch.answers(1).await.len(), 1, "the stream goes on");
}

/// The owner of the lock may use the same stream.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_wait_blocks_no_other_command() {
    let cluster = Cluster::start("1");
    let context = cluster.context().await;
    let lock = |txn| {
        let mutations = vec![requests::mutation(Op::PessimisticLock, "k")];
        Some(Command::PessimisticLock(requests::lock(&context, mutations, txn, TTL_MS)))
    };
    let read = |key| Some(Command::RawGet(get(&context, key)));
    let mut batch = BatchClient::open(&cluster).await;
    batch.send([(0, lock(10))]).await;
    batch.answers(1).await;

    // The wait lasts a second, and may be over first on a busy machine.
    let mut attempts = 0..10;
    loop {
        assert!(attempts.next().is_some(), "others are answered after the lock");
        batch.send([(1, lock(11)), (2, read("a"))]).await;
        batch.send([(3, read("b"))]).await;
        let answers = batch.answers(2).await;
        if !answers.contains_key(&1) {
            break;
        }
        batch.answers(3 - answers.len()).await;
    }
    let request = requests::unlock(&context, 10);
    batch.send([(4, Some(Command::PessimisticRollback(request)))]).await;
    let answers = batch.answers(2).await;
    assert!(matches!(&answers[&1], Some(Reply::PessimisticLock(_))), "{answers:?}");
}

/// Covers 2B-separate-paths. Both clusters use the same ids for stores and regions, so each would
/// accept requests meant for the other.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_clusters_of_one_process_share_nothing() {
    let clusters = [Cluster::start("1"), Cluster::start("1")];
    let context = clusters[0].context().await;
    assert_eq!(context, clusters[1].context().await);
    let mut first = clusters[0].store_client().await;
    first.raw_put(put(&context, "first", "v")).await.unwrap();
    first.raw_put(put(&context, "both", "0")).await.unwrap();
    let mut second = clusters[1].store_client().await;
    second.raw_put(put(&context, "both", "1")).await.unwrap();
    for (number, cluster) in clusters.iter().enumerate() {
        let mut store = cluster.store_client().await;
        let first = store.raw_get(get(&context, "first")).await.unwrap().into_inner();
        assert_eq!(first.not_found, number == 1);
        let both = store.raw_get(get(&context, "both")).await.unwrap().into_inner();
        assert_eq!(both.value, number.to_string());
    }
}

/// The space of a range deleted with `UnsafeDestroyRange` is reclaimed without further requests.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_destroyed_range_gives_its_space_back() {
    let cluster = Cluster::start("1ttl");
    let context = cluster.context().await;
    let mut store = cluster.store_client().await;
    let mut noise = 1_u32;
    let mut value = || {
        let next = || {
            noise = noise.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            (noise >> 24) as u8
        };
        Bytes::from_iter(std::iter::repeat_with(next).take(64 * 1024))
    };
    for number in 0..128 {
        let request = RawPutRequest { value: value(), ..put(&context, &format!("k{number}"), "") };
        store.raw_put(request).await.expect("enough disk space");
    }
    let mut destroy = async |start: &'static str, end: &'static str| {
        let request = UnsafeDestroyRangeRequest {
            context: Some(context.clone()),
            start_key: start.into(),
            end_key: end.into(),
        };
        let response = store.unsafe_destroy_range(request).await.expect("it is served");
        assert_eq!(response.into_inner(), UnsafeDestroyRangeResponse::default());
    };
    // The range is empty, but the call flushes earlier writes to tables.
    destroy("x", "y").await;
    assert!(cluster.table_bytes() > 8_000_000);
    destroy("k", "l").await;
    while cluster.table_bytes() > 1_000_000 {
        tokio::task::yield_now().await;
    }
}

/// Covers 1-durable and 1-empty-value over a restart of the whole store.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_recovers_its_identity_and_data() {
    let mut cluster = Cluster::start("2");
    let key = kiva_base::Key::from("r\0\0\0k").encode();
    let context = cluster.context_of(key.as_bytes()).await;
    let mut store = cluster.store_client().await;
    for (key, value) in [("r\0\0\0k", "v"), ("r\0\0\0empty", "")] {
        let response = store.raw_put(put(&context, key, value)).await.unwrap().into_inner();
        assert_eq!(response, RawPutResponse::default());
    }
    cluster.restart_store();
    let mut store = cluster.store_client().await;
    // Store, region, peer and epoch are unchanged, so the old context is valid.
    let response = store.raw_get(get(&context, "r\0\0\0k")).await.unwrap().into_inner();
    assert_eq!((response.value, response.not_found), (Bytes::from("v"), false));
    let response = store.raw_get(get(&context, "r\0\0\0empty")).await.unwrap().into_inner();
    assert_eq!((response.value, response.not_found), (Bytes::new(), false));
    let response = store.raw_get(get(&context, "r\0\0\0none")).await.unwrap().into_inner();
    assert!(response.not_found);
}

/// Stale reads need a flag and a timestamp that is old enough. After `DataIsNotReady` clients try
/// another replica.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stale_read_is_served_up_to_the_resolved_timestamp() {
    let cluster = Cluster::start("1");
    let mut store = cluster.store_client().await;
    let context = cluster.context().await;
    let prewrite = requests::prewrite(&context, vec![requests::put("k", "v")], 10, TTL_MS);
    let response = store.kv_prewrite(prewrite).await.unwrap().into_inner();
    assert_eq!(response.errors, []);
    let commit = requests::commit(&context, &["k"], 10, 20);
    let response = store.kv_commit(commit).await.unwrap().into_inner();
    assert_eq!(response.error, None);

    let stale = Context { stale_read: true, ..context.clone() };
    let get = |version| requests::get(&stale, "k", version);
    // Far in the future.
    let response = store.kv_get(get(u64::MAX - 1)).await.unwrap().into_inner();
    let refused = response.region_error.and_then(|error| error.data_is_not_ready);
    let refused = refused.expect("the timestamp is in the future");
    let peer = context.peer.as_ref().unwrap();
    assert_eq!((refused.region_id, refused.peer_id), (context.region_id, peer.id));
    // The resolved timestamp advances when the store fetches a timestamp from the scheduler.
    let value = loop {
        let response = store.kv_get(get(20)).await.unwrap().into_inner();
        match response.region_error {
            None => break response.value,
            Some(error) => assert!(error.data_is_not_ready.is_some(), "{error:?}"),
        }
    };
    assert_eq!(value, Bytes::from("v"));

    // Clients ask for the resolved timestamp of a whole store.
    let safe_ts = |start: &'static str, end: &'static str| {
        let key_range = Some(KeyRange { start_key: start.into(), end_key: end.into() });
        let mut store = store.clone();
        async move { store.get_store_safe_ts(StoreSafeTsRequest { key_range }).await }
    };
    let everywhere = safe_ts("", "").await.unwrap().into_inner().safe_ts;
    assert!(everywhere >= 20, "{everywhere}");
    assert!(safe_ts("a", "b").await.unwrap().into_inner().safe_ts >= everywhere);
    assert_eq!(safe_ts("b", "a").await.unwrap_err().code(), Code::InvalidArgument);
}

/// A clean stop answers commands in flight, and ends batch streams.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_stops_although_streams_are_open() {
    let mut cluster = Cluster::start("1");
    let context = cluster.context().await;
    let mut store = cluster.store_client().await;
    let (sender, requests) = mpsc::channel(4);
    let replies = store.batch_commands(ReceiverStream::new(requests)).await.unwrap();
    let request = BatchRequest { cmd: Some(Command::RawPut(put(&context, "k", "v"))) };
    let frame = BatchCommandsRequest { requests: vec![request], request_ids: vec![1] };
    sender.send(frame).await.unwrap();
    let stop = tokio::task::spawn_blocking(move || {
        cluster.stop_store();
        cluster
    });
    let frames: Vec<_> = replies.into_inner().collect().await;
    let answered: usize =
        frames.iter().filter_map(|frame| frame.as_ref().ok()).map(|f| f.responses.len()).sum();
    assert!(answered <= 1);
    drop(sender);
    stop.await.expect("it stopped");
}
