//! Context of requests to a store: region epoch, isolation level, known locks.

#![expect(clippy::needless_update, reason = "some requests have no field that is left out")]

use bytes::Bytes;
use futures_util::stream;
use kiva_base::{EncodedKey, Key};
use kiva_proto::kvrpcpb::*;
use kiva_proto::metapb::Region;
use kiva_proto::pdpb::{GetRegionByIdRequest, GetRegionRequest, ScanRegionsRequest, TsoRequest};

use crate::cluster::Cluster;
use crate::requests::{self, TTL_MS};

/// Prewrite of a single put.
fn prewrite(context: &Context, key: &str, value: &str, start_version: u64) -> PrewriteRequest {
    let mutations = vec![requests::put(key.to_owned(), value.to_owned())];
    requests::prewrite(context, mutations, start_version, TTL_MS)
}

/// Covers 4B-region-error: for each method the refusal is in its own field, all other fields are
/// empty, and no lock or latch remains.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_epoch_is_refused_in_the_same_place_everywhere() {
    let cluster = Cluster::start("1");
    let mut store = cluster.store_client().await;
    let right = cluster.context().await;
    let mut wrong = right.clone();
    wrong.region_epoch.as_mut().expect("every region has one").version += 1;
    let mutation = || requests::put("k", "v");
    let lock = || Mutation { op: Op::PessimisticLock.into(), ..mutation() };
    let pair = || KvPair { key: "k".into(), value: "v".into(), ..Default::default() };
    let keys = || vec!["k".into()];
    let range = || KeyRange { start_key: "a".into(), end_key: "z".into() };
    macro_rules! refused {
        ($($method:ident $request:ident { $($field:ident: $value:expr),* };)*) => {
            $(
                let request = $request {
                    context: Some(wrong.clone()), $($field: $value,)* ..Default::default()
                };
                let answer = store.$method(request).await;
                let mut answer = answer.expect(stringify!($method)).into_inner();
                let error = answer.region_error.take().expect(stringify!($method));
                assert!(error.epoch_not_match.is_some(), "{}: {error:?}", stringify!($method));
                assert_eq!(answer, Default::default(), "{}", stringify!($method));
            )*
        };
    }
    refused! {
        raw_get RawGetRequest { key: "k".into() };
        raw_batch_get RawBatchGetRequest { keys: keys() };
        raw_put RawPutRequest { key: "k".into(), value: "v".into() };
        raw_batch_put RawBatchPutRequest { pairs: vec![pair()] };
        raw_delete RawDeleteRequest { key: "k".into() };
        raw_batch_delete RawBatchDeleteRequest { keys: keys() };
        raw_delete_range RawDeleteRangeRequest { start_key: "a".into(), end_key: "b".into() };
        raw_scan RawScanRequest { start_key: "a".into(), limit: 10 };
        raw_batch_scan RawBatchScanRequest { ranges: vec![range()], each_limit: 10 };
        raw_checksum RawChecksumRequest { ranges: vec![range()] };
        raw_get_key_ttl RawGetKeyTtlRequest { key: "k".into() };
        kv_get GetRequest { key: "k".into(), version: 9 };
        kv_batch_get BatchGetRequest { keys: keys(), version: 9 };
        kv_scan ScanRequest { start_key: "a".into(), limit: 10, version: 9 };
        kv_prewrite PrewriteRequest {
            mutations: vec![mutation()], primary_lock: "k".into(), start_version: 5, lock_ttl: 1
        };
        kv_pessimistic_lock PessimisticLockRequest {
            mutations: vec![lock()], primary_lock: "k".into(), start_version: 5, for_update_ts: 5
        };
        kv_pessimistic_rollback PessimisticRollbackRequest {
            start_version: 5, for_update_ts: 5, keys: keys()
        };
        kv_commit CommitRequest { start_version: 5, keys: keys(), commit_version: 6 };
        kv_batch_rollback BatchRollbackRequest { start_version: 5, keys: keys() };
        kv_check_txn_status CheckTxnStatusRequest { primary_key: "k".into(), lock_ts: 5 };
        kv_check_secondary_locks CheckSecondaryLocksRequest { keys: keys(), start_version: 5 };
        kv_txn_heart_beat TxnHeartBeatRequest { primary_lock: "k".into(), start_version: 5 };
        kv_scan_lock ScanLockRequest { max_version: 9, limit: 10 };
        kv_resolve_lock ResolveLockRequest { start_version: 5, keys: keys() };
        kv_cleanup CleanupRequest { key: "k".into(), start_version: 5 };
        kv_flush FlushRequest {
            mutations: vec![mutation()], primary_key: "k".into(), start_ts: 5, generation: 1
        };
        kv_buffer_batch_get BufferBatchGetRequest { keys: keys(), version: 5 };
        mvcc_get_by_key MvccGetByKeyRequest { key: "k".into() };
        mvcc_get_by_start_ts MvccGetByStartTsRequest { start_ts: 5 };
    }
    let request = requests::prewrite(&right, vec![mutation()], 5, 1);
    let answer = store.kv_prewrite(request).await.expect("an answer").into_inner();
    assert_eq!(answer, PrewriteResponse::default());
}

/// The context contains the isolation level, and the client's knowledge of the locks in its way.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_treats_locks_as_its_context_says() {
    let cluster = Cluster::start("1");
    let mut store = cluster.store_client().await;
    let context = cluster.context().await;
    for (start_version, value) in [(5, "old"), (15, "new")] {
        let request = prewrite(&context, "k", value, start_version);
        let answer = store.kv_prewrite(request).await.expect("an answer").into_inner();
        assert_eq!(answer.errors, []);
        if start_version == 5 {
            let request = requests::commit(&context, &["k"], start_version, 10);
            let answer = store.kv_commit(request).await.expect("an answer").into_inner();
            assert_eq!(answer.error, None);
        }
    }
    let plain = || context.clone();
    let level = |level: IsolationLevel| Context { isolation_level: level.into(), ..plain() };
    for (case, context, version, wanted) in [
        ("a snapshot", plain(), 20, None),
        ("read committed", level(IsolationLevel::Rc), 20, Some("old")),
        (
            "known to be rolled back",
            Context { resolved_locks: vec![15], ..plain() },
            20,
            Some("old"),
        ),
        (
            "known to be committed",
            Context { committed_locks: vec![15], ..plain() },
            20,
            Some("new"),
        ),
        ("something else is known", Context { committed_locks: vec![16], ..plain() }, 20, None),
    ] {
        let context = Some(context);
        let request = GetRequest { context, key: "k".into(), version, ..Default::default() };
        let answer = store.kv_get(request).await.expect("an answer").into_inner();
        assert_eq!(answer.region_error, None, "{case}");
        let is_locked = answer.error.as_ref().is_some_and(|error| error.locked.is_some());
        assert_eq!(is_locked, wanted.is_none(), "{case}: {answer:?}");
        assert_eq!(answer.value, wanted.unwrap_or_default(), "{case}");
    }
    // Any newer version conflicts, committed or not.
    for version in [7, 20] {
        let context = Some(level(IsolationLevel::RcCheckTs));
        let request = GetRequest { context, key: "k".into(), version, ..Default::default() };
        let answer = store.kv_get(request).await.expect("an answer").into_inner();
        assert!(answer.error.is_some_and(|error| error.conflict.is_some()));
    }

    // Covers 4B-commit-other-lock: clients retry an error with `retryable`.
    let request = requests::commit(&context, &["k"], 17, 18);
    let answer = store.kv_commit(request).await.expect("an answer").into_inner();
    let error = answer.error.expect("the lock belongs to another transaction");
    assert!(!error.retryable.is_empty() && error.txn_lock_not_found.is_some(), "{error:?}");
}

/// The request selects the checks and the commit protocol.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_prewrite_is_checked_and_committed_as_it_says() {
    let cluster = Cluster::start("1");
    let store = cluster.store_client().await;
    let context = cluster.context().await;
    let prewrite = |key: &str, start_version: u64, change: fn(&mut PrewriteRequest)| {
        let mut request = prewrite(&context, key, "v", start_version);
        change(&mut request);
        let mut store = store.clone();
        async move { store.kv_prewrite(request).await.expect("an answer").into_inner() }
    };
    let both = |request: &mut PrewriteRequest| {
        request.try_one_pc = true;
        request.use_async_commit = true;
    };
    let answer = prewrite("k", 5, both).await;
    assert_eq!((&answer.errors[..], answer.min_commit_ts), (&[][..], 0));
    let committed = answer.one_pc_commit_ts;
    assert!(committed > 5, "in one phase, when both are asked for");
    let answer = prewrite("async", 5, |request| request.use_async_commit = true).await;
    assert!(answer.min_commit_ts > 5 && answer.one_pc_commit_ts == 0, "{answer:?}");
    let limited = |request: &mut PrewriteRequest| {
        request.use_async_commit = true;
        request.max_commit_ts = 6;
    };
    let answer = prewrite("limited", 5, limited).await;
    assert!(answer.errors[0].abort.contains("two phases"), "an unknown client: {answer:?}");
    let of_known_client = |request: &mut PrewriteRequest| {
        request.use_async_commit = true;
        request.max_commit_ts = 6;
        request.context.as_mut().expect("it has one").asks_for_less = true;
    };
    let answer = prewrite("limited", 5, of_known_client).await;
    assert_eq!(answer, PrewriteResponse::default(), "in two phases, past its limit");

    let absent = |request: &mut PrewriteRequest| {
        request.mutations[0].assertion = Assertion::NotExist.into();
        request.assertion_level = AssertionLevel::Strict.into();
    };
    let answer = prewrite("k", committed + 1, absent).await;
    assert!(answer.errors[0].assertion_failed.is_some(), "{answer:?}");
    let checked = PrewriteRequest {
        for_update_ts: committed + 1,
        pessimistic_actions: vec![prewrite_request::PessimisticAction::DoConstraintCheck.into()],
        ..self::prewrite(&context, "k", "v", 6)
    };
    let answer = store.clone().kv_prewrite(checked).await.expect("an answer").into_inner();
    assert!(answer.errors[0].conflict.is_some(), "{answer:?}");

    let lock =
        requests::lock(&context, vec![requests::mutation(Op::PessimisticLock, "own")], 30, TTL_MS);
    let answer = store.clone().kv_pessimistic_lock(lock).await.expect("an answer").into_inner();
    assert_eq!(answer, PessimisticLockResponse::default());
    let another = |request: &mut PrewriteRequest| {
        request.for_update_ts = 30;
        request.pessimistic_actions =
            vec![prewrite_request::PessimisticAction::DoPessimisticCheck.into()];
        request.for_update_ts_constraints =
            vec![prewrite_request::ForUpdateTsConstraint { index: 0, expected_for_update_ts: 31 }];
    };
    let answer = prewrite("own", 30, another).await;
    assert!(!answer.errors[0].abort.is_empty(), "{answer:?}");
}

/// The request selects the keys to lock, and the content of the response.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_is_locked_as_the_request_says() {
    let cluster = Cluster::start("1");
    let mut store = cluster.store_client().await;
    let context = cluster.context().await;
    let request = PrewriteRequest { try_one_pc: true, ..prewrite(&context, "k", "v", 5) };
    let committed = store.kv_prewrite(request).await.expect("an answer").into_inner();
    let committed = committed.one_pc_commit_ts;
    assert!(committed > 5);
    let mut lock = async |key: &str, start: u64, change: fn(&mut PessimisticLockRequest)| {
        let mutation = requests::mutation(Op::PessimisticLock, key.to_owned());
        let mut request = PessimisticLockRequest {
            wait_timeout: -1,
            ..requests::lock(&context, vec![mutation], start, TTL_MS)
        };
        change(&mut request);
        store.kv_pessimistic_lock(request).await.expect("an answer").into_inner()
    };
    let only_existing = |request: &mut PessimisticLockRequest| {
        request.return_values = true;
        request.lock_only_if_exists = true;
    };
    for start in [10, 11] {
        let answer = lock("absent", start, only_existing).await;
        assert_eq!((&answer.errors[..], &answer.not_founds[..]), (&[][..], &[true][..]));
    }
    assert!(lock("k", 10, |_| ()).await.errors[0].conflict.is_some());
    let forced = lock("k", 10, |request| request.wake_up_mode = 1).await;
    let result = &forced.results[0];
    assert_eq!((&result.value[..], result.locked_with_conflict_ts), (&b"v"[..], committed));
    // Clients differ in which field they check.
    let refused = lock("k", 11, |request| request.wake_up_mode = 1).await;
    let failed = PessimisticLockKeyResultType::LockResultFailed as i32;
    assert_eq!((refused.errors.len(), refused.results[0].r#type), (1, failed));
    let no_lock = |request: &mut PessimisticLockRequest| request.mutations[0].op = Op::Put.into();
    assert!(!lock("other", 12, no_lock).await.errors[0].abort.is_empty());
}

/// The boundary is encoded according to the kind of the given key.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_is_split_at_the_keys_of_the_request() {
    let cluster = Cluster::start("1");
    let mut store = cluster.store_client().await;
    let mut version = 0;
    let mut split = async |key: &[u8], change: fn(&mut SplitRegionRequest)| {
        // The scheduler learns of the last split after its response.
        let context = loop {
            let context = cluster.context_of(key).await;
            let known = context.region_epoch.expect("an epoch").version;
            if known > version {
                version = known;
                break Some(context);
            }
        };
        let mut request = SplitRegionRequest { context, ..Default::default() };
        change(&mut request);
        let answer = store.split_region(request).await.expect("an answer").into_inner();
        assert_eq!(answer.region_error, None);
        assert_eq!(answer.left.as_ref(), answer.regions.first());
        assert_eq!(answer.right.as_ref(), answer.regions.get(1));
        answer.regions.into_iter().map(|region| region.start_key.to_vec()).collect::<Vec<_>>()
    };
    let raw = |request: &mut SplitRegionRequest| {
        request.split_keys = vec!["m".into(), "t".into()];
        request.is_raw_kv = true;
    };
    assert_eq!(split(b"", raw).await, [&b""[..], b"m", b"t"]);
    // The versions of a key stay together after its encoded form, and transactional clients can
    // decode all boundaries in the response.
    let starts = split(b"m", |request| request.split_key = "p".into()).await;
    assert_eq!(starts, [&b"m\0\0\0\0\0\0\0\xf8"[..], b"p\0\0\0\0\0\0\0\xf8"]);
}

/// A region may begin at a raw key. Transactional clients decode every boundary, and fail
/// permanently if that is impossible; raw clients compare it with their keys.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_kind_of_client_can_read_its_boundaries() {
    let cluster = Cluster::start("1");
    let mut store = cluster.store_client().await;
    let mut scheduler = cluster.scheduler_client().await;
    let header = Some(cluster.header().await);
    let context = cluster.context().await;
    let split = SplitRegionRequest {
        context: Some(context.clone()),
        split_keys: vec!["user:1042".into(), "user:1049".into()],
        is_raw_kv: true,
        ..Default::default()
    };
    let split = store.split_region(split).await.unwrap().into_inner();
    assert_eq!(split.region_error, None);
    let starts = |regions: &[Region]| {
        regions.iter().map(|region| region.start_key.to_vec()).collect::<Vec<_>>()
    };
    assert_eq!(starts(&split.regions), [&b""[..], b"user:1042", b"user:1049"]);
    // The scheduler knows a new region after its first heartbeat.
    for key in ["user:1041", "user:1045", "user:1050"] {
        cluster.context_of(key.as_bytes()).await;
    }
    let decodes = |region: &Region| {
        [&region.start_key, &region.end_key]
            .into_iter()
            .all(|bound| bound.is_empty() || EncodedKey(bound.clone()).decode().is_ok())
    };
    let between = Key::from("user:104").encode().0;
    let last = Key::from([0xff; 8].to_vec()).encode().0;

    // Until a client takes a timestamp, a key that looks encoded is a raw one.
    let region_key = Key::from("a").encode().0;
    let request = GetRegionRequest { header: header.clone(), region_key, ..Default::default() };
    let exact = scheduler.get_region(request).await.unwrap().into_inner().region.unwrap();
    assert_eq!(exact.end_key, "user:1042");
    let request = TsoRequest { header: header.clone(), count: 1, ..Default::default() };
    let mut timestamps = scheduler.tso(stream::iter([request])).await.unwrap().into_inner();
    timestamps.message().await.unwrap().expect("a timestamp");

    let mut find = async |key: Bytes| {
        let request =
            GetRegionRequest { header: header.clone(), region_key: key, ..Default::default() };
        scheduler.get_region(request).await.unwrap().into_inner().region.expect("a region")
    };
    let raw = find("user:1045".into()).await;
    assert_eq!((&raw.start_key[..], &raw.end_key[..]), (&b"user:1042"[..], &b"user:1049"[..]));
    let low = find(Key::from("a").encode().0).await;
    let high = find(Key::from("v").encode().0).await;
    assert_eq!((&low.start_key[..], &low.end_key), (&b""[..], &between));
    assert_eq!((&high.start_key, &high.end_key), (&between, &last));
    let id =
        GetRegionByIdRequest { header: header.clone(), region_id: raw.id, ..Default::default() };
    let by_id = scheduler.get_region_by_id(id).await.unwrap().into_inner().region.unwrap();
    assert!(decodes(&by_id), "{by_id:?}");
    let before = GetRegionRequest {
        header: header.clone(),
        region_key: Key::from("v").encode().0,
        ..Default::default()
    };
    let before = scheduler.get_prev_region(before).await.unwrap().into_inner().region.unwrap();
    assert_eq!(before, low, "the region between them has no room for an encoded key");

    let mut scan = async |start: Bytes, end: Bytes, limit| {
        let header = header.clone();
        let request = ScanRegionsRequest {
            header,
            start_key: start,
            end_key: end,
            limit,
            ..Default::default()
        };
        scheduler.scan_regions(request).await.unwrap().into_inner().region_metas
    };
    let first = Key::from("").encode().0;
    let all = scan(first.clone(), Bytes::new(), 0).await;
    assert!(all.iter().all(decodes), "{all:?}");
    assert_eq!(starts(&all), [&b""[..], &between, &last]);
    assert_eq!(scan(first, Bytes::new(), 2).await, all[..2]);
    assert_eq!(scan(Bytes::new(), between.clone(), 0).await, all[..2]);
    let raw = scan("user".into(), "v".into(), 0).await;
    assert_eq!(starts(&raw), [&b""[..], b"user:1042", b"user:1049"]);
    let cached_by_java = scan(Bytes::new(), Bytes::new(), 0).await;
    assert_eq!(cached_by_java[..3], raw);

    // Boundaries in the errors of a store have the same form.
    let stale = Some(context);
    let get =
        GetRequest { context: stale.clone(), key: "v".into(), version: 9, ..Default::default() };
    let refusal = store.kv_get(get).await.unwrap().into_inner().region_error.unwrap();
    let current = refusal.epoch_not_match.unwrap().current_regions;
    assert!(!current.is_empty() && current.iter().all(decodes), "{current:?}");
    let get = RawGetRequest { context: stale, key: "user:1045".into(), ..Default::default() };
    let refusal = store.raw_get(get).await.unwrap().into_inner().region_error.unwrap();
    let current = refusal.epoch_not_match.unwrap().current_regions;
    assert!(current.iter().any(|region| region.end_key == "user:1042"), "{current:?}");
}
