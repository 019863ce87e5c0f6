//! Keys, ranges and transactions.

use futures_util::future::join_all;
use kiva_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use kiva_proto::etcdserverpb::response_op::Response;
use prost::Message;
use tonic::Code;

use super::client::*;
use super::members::Members;
use super::scaled;

/// Covers ETCD-5, ETCD-6 and ETCD-7.
#[tokio::test]
async fn every_header_has_the_current_revision_of_one_sequence() {
    let (_members, etcd) = Members::one("").await;
    assert_eq!(etcd.revision().await, 1);
    assert_eq!([etcd.put("/a/1", "x").await, etcd.put("/b/1", "y").await], [2, 3]);
    assert_eq!([etcd.delete(key("/a/1")).await, etcd.delete(key("/a/1")).await], [4, 4]);
    let old = etcd.range(RangeRequest { revision: 2, ..prefix("/") }).await;
    assert_eq!((keys(&old.kvs), old.header.unwrap().revision), (vec!["/a/1".into()], 4));
    for name in ["/a/1", "/never"] {
        let found = etcd.range(key(name)).await;
        assert_eq!((found.kvs, found.count, found.header.unwrap().revision), (vec![], 0, 4));
    }
}

/// Covers ETCD-9, ETCD-10 and ETCD-13.
#[tokio::test]
async fn keys_are_bytes() {
    let (_members, etcd) = Members::one("").await;
    let names: [&[u8]; 12] = [
        b"/A", b"/a", b"/a\0", b"/a%", b"/a'", b"/a-b", b"/a/b", b"/a0", b"/a\\", b"/a_",
        b"/a\xc3", b"/a\xff",
    ];
    for name in names.iter().rev() {
        etcd.put(name, name).await;
    }
    let listed = etcd.range(prefix("/")).await.kvs;
    assert_eq!(Vec::from_iter(listed.iter().map(|it| &it.key[..])), names);
    for (version, limit) in listed.iter().zip([0, 1, 500].into_iter().cycle()) {
        let found = etcd.range(RangeRequest { limit, ..key(&version.key) }).await;
        assert_eq!((found.kvs, found.count, found.more), (vec![version.clone()], 1, false));
    }
}

/// Covers ETCD-11, ETCD-12 and ETCD-23.
#[tokio::test]
async fn pages_have_exact_counts_until_their_revision_is_compacted() {
    let (_members, etcd) = Members::one("").await;
    etcd.fill(pair("k", "v"), 10, 10).await;
    let page = async |from: &str, revision| {
        let request =
            RangeRequest { key: from.to_owned().into(), limit: 3, revision, ..prefix("k") };
        let page = etcd.try_range(request).await?;
        Ok((keys(&page.kvs)[0].clone(), page.kvs.len(), page.count, page.more))
    };
    assert_eq!(page("k", 0).await.unwrap(), ("k0000000".into(), 3, 10, true));
    etcd.txn(all_of([delete(key("k0000002")), delete(key("k0000004"))])).await;
    assert_eq!(page("k0000002\0", 2).await.unwrap(), ("k0000003".into(), 3, 7, true));
    assert_eq!(page("k0000002\0", 0).await.unwrap(), ("k0000003".into(), 3, 6, true));
    assert_eq!(page("k0000002", 2).await.unwrap(), ("k0000002".into(), 3, 8, true));
    assert_eq!(page("k0000002", 0).await.unwrap(), ("k0000003".into(), 3, 6, true));
    assert_eq!(page("k0000006\0", 2).await.unwrap(), ("k0000007".into(), 3, 3, false));
    for (revision, count) in [(2, 10), (3, 8)] {
        let counted = etcd.range(RangeRequest { revision, count_only: true, ..prefix("k") }).await;
        assert_eq!((counted.kvs, counted.count), (vec![], count));
    }
    etcd.compact(3).await;
    assert_eq!(error(page("k0000005\0", 2).await), (Code::OutOfRange, COMPACTED.into()));
}

/// Covers ETCD-14 and ETCD-15.
#[tokio::test]
async fn a_failed_update_returns_the_current_version() {
    let (_members, etcd) = Members::one("").await;
    let mut watches = etcd.watch(WatchCreateRequest { prev_kv: true, ..watch(key("k"), 0) }).await;
    let change = async |revision, operation| {
        let mut response = etcd.txn(if_unchanged("k", revision, operation)).await;
        (response.succeeded, response.responses.pop().unwrap().response.unwrap())
    };
    assert!(matches!(change(0, put(pair("k", "1"))).await, (true, Response::ResponsePut(_))));
    for operation in [put(pair("k", "2")), delete(key("k"))] {
        let (false, Response::ResponseRange(found)) = change(7, operation).await else { panic!() };
        assert_eq!((found.kvs[0].mod_revision, &found.kvs[0].value[..]), (2, &b"1"[..]));
    }
    assert!(matches!(change(2, delete(key("k"))).await, (true, Response::ResponseDeleteRange(_))));
    assert!(change(0, put(pair("k", "3"))).await.0);
    let events = watches.events_until(4).await;
    let created = events[2].kv.as_ref().unwrap();
    assert_eq!((created.create_revision, created.mod_revision, created.version), (4, 4, 1));
    assert_eq!(Vec::from_iter(events.iter().map(|it| it.prev_kv.is_some())), [false, true, false]);
}

/// Covers ETCD-16.
#[tokio::test]
async fn one_of_concurrent_creates_wins() {
    let (_members, etcd) = Members::one("").await;
    let create = TxnRequest { failure: vec![], ..if_unchanged("k", 0, put(pair("k", ""))) };
    let mut outcomes = join_all((0..50).map(|_| etcd.txn(create.clone()))).await;
    outcomes.retain(|it| it.succeeded || !it.responses.is_empty());
    assert_eq!((outcomes.len(), etcd.revision().await), (1, 2));
}

/// Covers ETCD-18.
#[tokio::test]
async fn api_servers_agree_on_who_compacts() {
    const KEY: &str = "compact_rev_key";
    let (_members, etcd) = Members::one("").await;
    let claim = async |version, value| {
        let mut txn = if_unchanged(KEY, 0, put(pair(KEY, value)));
        txn.compare[0].set_target(CompareTarget::Version);
        txn.compare[0].target_union = Some(TargetUnion::Version(version));
        etcd.txn(txn).await
    };
    assert!(claim(0, "0").await.succeeded && claim(1, "2").await.succeeded);
    etcd.compact(3).await;
    let lost = claim(1, "9").await.responses.pop().unwrap().response;
    let Some(Response::ResponseRange(found)) = lost else { panic!("{lost:?}") };
    assert_eq!((found.kvs[0].version, &found.kvs[0].value[..]), (2, &b"2"[..]));
}

/// Covers ETCD-24 and ETCD-36.
#[tokio::test]
async fn a_refused_transaction_changes_nothing() {
    let (_members, etcd) = Members::one("").await;
    etcd.fill(pair("k", ""), 2, 1).await;
    etcd.compact(3).await;
    let at = |revision| get(RangeRequest { revision, ..key("k") });
    let future = "etcdserver: mvcc: required revision is a future revision";
    let no_lease = "etcdserver: requested lease not found";
    let duplicate = "etcdserver: duplicate key given in txn request";
    for (second, code, text) in [
        (at(2), Code::OutOfRange, COMPACTED),
        (at(4), Code::OutOfRange, future),
        (put(PutRequest { lease: 5, ..pair("b", "") }), Code::NotFound, no_lease),
        (nested(all_of([delete(prefix("a"))])), Code::InvalidArgument, duplicate),
    ] {
        let refused = etcd.try_txn(all_of([put(pair("a", "")), second])).await;
        assert_eq!(error(refused), (code, text.into()));
    }
    assert_eq!((etcd.range(key("a")).await.count, etcd.put("c", "").await), (0, 4));
}

/// Covers ETCD-34.
#[tokio::test]
async fn a_million_keys_are_listed_and_deleted_at_once() {
    let (_members, etcd) = Members::one("--max-txn-ops 10000").await;
    let count = scaled(1_000_000);
    etcd.fill(pair("k", "value"), count, 10_000).await;
    let before = etcd.revision().await;
    let all = etcd.range(prefix("k")).await;
    assert!(all.kvs.len() == count && all.kvs.is_sorted_by(|one, other| one.key < other.key));
    let page = etcd.range(RangeRequest { limit: 500, ..prefix("k") }).await;
    assert_eq!((&page.kvs[..], page.count, page.more), (&all.kvs[..500], count as i64, true));
    // A slow machine takes longer than the timeout of a request.
    let _ = etcd.try_txn(all_of([delete(prefix("k"))])).await;
    let deleted = eventually(async || {
        etcd.try_range(prefix("k")).await.ok().filter(|it| it.count != count as i64)
    });
    let deleted = deleted.await;
    assert_eq!((deleted.count, deleted.header.unwrap().revision), (0, before + 1));
    assert!(etcd.range(RangeRequest { revision: before, ..prefix("k") }).await.kvs == all.kvs);
}

/// Covers ETCD-35.
#[tokio::test]
async fn requests_and_responses_have_the_limits_of_etcd() {
    let (_members, etcd) = Members::one("").await;
    let of_size = |size: usize| pair("k", vec![0; size - 7]);
    assert_eq!(of_size(1_572_864).encoded_len(), 1_572_864);
    assert_eq!(etcd.try_put(of_size(1_572_864)).await.unwrap(), 2);
    let too_large = (Code::InvalidArgument, "etcdserver: request is too large".into());
    assert_eq!(error(etcd.try_put(of_size(1_572_865)).await), too_large);

    let count = scaled(2_040);
    etcd.fill(pair("v", vec![7; 1 << 20]), count, 1).await;
    assert_eq!(etcd.range(prefix("v")).await.kvs.len(), count);
    let above = all_of((0..=2_048 / count).map(|_| get(prefix("v"))));
    assert_eq!(error(etcd.try_txn(above).await).0, Code::ResourceExhausted);
}

/// Covers ETCD-22 and ETCD-38.
#[tokio::test]
async fn history_survives_compactions_of_the_engine_and_a_restart() {
    let (mut members, etcd) = Members::one("").await;
    let mut lists = Vec::new();
    let mut maintenance = etcd.maintenance();
    etcd.put("old", "").await;
    for round in 0..8 {
        etcd.fill(pair("k", round.to_string()), 100, 100).await;
        let revision = etcd.delete(key(format!("k{round:07}"))).await;
        lists.push((revision, etcd.range(prefix("k")).await.kvs));
        maintenance.defragment(DefragmentRequest {}).await.unwrap();
    }
    etcd.compact(lists[2].0).await;
    members.kill(0);
    members.restart();
    let etcd = members.client(0).await;
    for (revision, list) in &lists[2..] {
        assert_eq!(
            etcd.range(RangeRequest { revision: *revision, ..prefix("k") }).await.kvs,
            *list
        );
    }
    // Now every live key is older than the compaction.
    let last = etcd.delete(prefix("k")).await;
    etcd.compact(last).await;
    members.kill(0);
    members.restart();
    let etcd = members.client(0).await;
    assert_eq!(etcd.range(key("old")).await.kvs[0].mod_revision, 2);
    assert_eq!(etcd.put("new", "").await, last + 1);
}

#[tokio::test]
async fn the_parts_of_a_range_stream_add_up_to_the_range() {
    let (_members, etcd) = Members::one("").await;
    for number in 0..7 {
        etcd.put(format!("k{number}"), vec![number; 200_000]).await;
    }
    for (request, parts) in [
        (prefix("k"), 3),
        (RangeRequest { limit: 4, keys_only: true, ..prefix("k") }, 2),
        (RangeRequest { limit: 3, revision: 4, ..prefix("k") }, 1),
        (RangeRequest { count_only: true, ..prefix("k") }, 1),
        (key("k1"), 1),
        (key("none"), 1),
    ] {
        let mut stream = etcd.kv().range_stream(request.clone()).await.unwrap().into_inner();
        let mut merged = RangeResponse::default();
        for _ in 0..parts {
            assert_eq!(merged.header, None);
            let part = stream.message().await.unwrap().unwrap().range_response.unwrap();
            merged = RangeResponse { kvs: [merged.kvs, part.kvs].concat(), ..part };
        }
        assert!(stream.message().await.unwrap().is_none() && merged == etcd.range(request).await);
    }
}

#[tokio::test]
async fn a_burst_of_large_puts_succeeds_on_the_leader_and_on_a_follower() {
    let members = Members::start(3, "--election-timeout 5000");
    let [leader, follower, _] = members.roles().await;
    let value = pair("", vec![7; 1_000_000]);
    for at in [leader, follower] {
        let etcd = members.client(at).await;
        let numbered =
            |number| PutRequest { key: format!("{at}/{number}").into(), ..value.clone() };
        let puts = (0..100).map(|number| etcd.try_put(numbered(number)));
        for result in join_all(puts).await {
            result.unwrap();
        }
        let all = RangeRequest { count_only: true, ..prefix(&format!("{at}/")) };
        assert_eq!(etcd.range(all).await.count, 100);
    }
}

#[tokio::test]
async fn a_value_of_ten_mebibytes_is_replaced_on_all_members() {
    let members = Members::start(3, "--max-request-bytes 11000000 --election-timeout 3000");
    for at in 0..3 {
        let etcd = members.client(at).await;
        let request = pair("large", vec![at as u8; 10 << 20]);
        eventually(async || etcd.try_put(request.clone()).await.ok()).await;
        assert!(etcd.range(key("large")).await.kvs[0].value == request.value);
    }
    let refused = members.client(0).await.try_put(pair("large", vec![0; (10 << 20) + 1])).await;
    assert!(error(refused).1.contains("too large"));
}
