//! Raw commands on one store: part 1 of the scenarios, TTL, compare-and-swap, and the three API
//! versions.

use std::sync::{Arc, Once, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_executor::block_on;
use kiva_api::store::{
    PutPair, RawBatchDelete, RawBatchGet, RawBatchPut, RawBatchScan, RawChecksum,
    RawCompareAndSwap, RawDeleteRange, RawGet, RawGetTtl, RawScan, SwapReply,
};
use kiva_base::{Clock, Key, KeyRange, RegionError};
use kiva_engine::memory::MemoryEngine;
use kiva_engine::{Cf, Engine, Order, WriteBatch};
use kiva_kv::limits::{DELETE_RANGE_KEYS_MAX, KEY_SIZE_MAX, VALUE_SIZE_MAX};
use kiva_kv::{ApiVersion, CommandContext, Error, GcCompactionFilter, Refusal};
use kiva_raftlog::disk::DiskOperation;
use kiva_testkit::engine::{EngineCall, TestEngine};
use kiva_testkit::stepped::ThreadedStore as Store;

use crate::requests::{scan, stored};

fn delete(store: &Store, key: &'static str) {
    let command = RawBatchDelete { cf: String::new(), for_cas: false, keys: vec![key.into()] };
    store.write(command).expect("a delete");
}

fn swap(
    store: &Store,
    key: &'static str,
    expected: Option<&'static str>,
    value: &'static str,
) -> SwapReply {
    let command = RawCompareAndSwap {
        cf: String::new(),
        key: key.into(),
        expected: expected.map(Bytes::from),
        value: Some(value.into()),
        ttl_s: 0,
    };
    store.write(command).expect("a swap")
}

/// Covers 1-raw-get, 1-raw-get-missing.
#[test]
fn a_stored_value_is_read() {
    let engine = MemoryEngine::new();
    let mut batch = WriteBatch::new();
    batch.put(Cf::Default, b"k", b"v");
    engine.write(&batch).unwrap();
    let store = Store::on(engine, ApiVersion::V1, KeyRange::ALL);
    assert_eq!(store.get("k").as_deref(), Some("v"));
    assert_eq!(store.get("other"), None);
}

/// Covers 1-raw-put, 1-cf-isolation, 1-scan-cf-boundary.
#[test]
fn column_families_are_separate() {
    let store = Store::new();
    let places = [Cf::Default, Cf::RawLock, Cf::RawWrite];
    let families = [(Cf::Default, "1"), (Cf::Lock, "2"), (Cf::Write, "3")];
    for ((cf, value), place) in families.into_iter().zip(places) {
        store.put_in(cf, "k", value, 0).unwrap();
        store.put_in(cf, "\u{7f}last", value, 0).unwrap();
        assert_eq!(stored(&store.engine, place, b"k"), Some(value.into()));
    }
    for (cf, value) in [(Cf::Default, "1"), (Cf::Lock, "2"), (Cf::Write, "3")] {
        assert_eq!(store.get_in(cf, "k").as_deref(), Some(value));
        let expected = format!("k={value} \\x7flast={value}");
        assert_eq!(store.scan(RawScan { cf: cf.name().into(), ..scan("", "", 100) }), expected);
        let order = Order::Reverse;
        let expected = format!("\\x7flast={value} k={value}");
        assert_eq!(
            store.scan(RawScan { cf: cf.name().into(), order, ..scan("", "", 100) }),
            expected
        );
    }
}

/// Covers 1-get-after-delete, 1-raw-delete, 1-delete-missing.
#[test]
fn a_deleted_value_is_gone_and_deleting_a_missing_key_succeeds() {
    let store = Store::new();
    store.put("k", "v");
    delete(&store, "k");
    assert_eq!(store.get("k"), None);
    assert_eq!(stored(&store.engine, Cf::Default, b"k"), None);
    delete(&store, "k");
    assert_eq!(store.scan(scan("", "", 10)), "");
}

/// Covers 1-scan-limit, 1-scan-after-put, 1-scan-after-delete, 1-scan-from-middle,
/// 1-scan-limit-zero.
#[test]
fn a_scan_begins_at_its_start_and_stops_at_its_limit() {
    let store = Store::new();
    for key in ["b", "d", "f", "h"].iter() {
        store.put(key, "v");
    }
    assert_eq!(store.scan(scan("", "", 3)), "b=v d=v f=v");
    store.put("e", "v");
    assert_eq!(store.scan(scan("b", "", 10)), "b=v d=v e=v f=v h=v");
    delete(&store, "e");
    assert_eq!(store.scan(scan("c", "", 10)), "d=v f=v h=v");
    assert_eq!(store.scan(scan("d", "f", 10)), "d=v");
    assert_eq!(store.scan(scan("d", "", 0)), "");
    assert_eq!(store.scan(scan("f", "d", 10)), "", "bounds that run backwards hold nothing");
    let reverse = |start, end| RawScan { order: Order::Reverse, ..scan(start, end, 10) };
    assert_eq!(store.scan(reverse("f", "b")), "d=v b=v", "the upper bound is exclusive");
    assert_eq!(store.scan(reverse("", "d")), "h=v f=v d=v");
    assert_eq!(store.scan(RawScan { key_only: true, ..scan("", "", 2) }), "b= d=");
}

/// Covers 1-empty-value, 1-empty-key: the empty key is valid, and is the first one.
#[test]
fn empty_values_and_the_empty_key_are_kept() {
    for api in [ApiVersion::V1, ApiVersion::V1Ttl] {
        let store = Store::with(api, KeyRange::ALL);
        store.put("k", "");
        assert_eq!(store.get("k").as_deref(), Some(""));
        store.put("", "first");
        assert_eq!(store.get("").as_deref(), Some("first"));
        assert_eq!(store.scan(scan("", "", 10)), "=first k=");
        delete(&store, "");
        assert_eq!(store.get(""), None);
    }
}

/// Covers 1-durable: an acknowledged write survives a crash that loses all unsynced data.
#[test]
fn an_acknowledged_write_survives_a_crash_that_loses_unsynced_data() {
    let store = Store::new();
    for i in 0..50 {
        store.put(&format!("k{i}"), "v");
    }
    // The engine keeps flushed data only, of which there is none, and the log keeps synced data
    // only.
    let engine = TestEngine::new(store.engine.crash(0));
    let survivor = Store::reopen(engine, store.disk.crash(&mut |_| 0), ApiVersion::V1);
    assert_eq!(survivor.scan(scan("", "", 100)).split(' ').count(), 50);
}

/// Reads never return data that a crash could lose.
#[test]
fn a_write_that_is_not_durable_is_not_visible() {
    let store = Store::new();
    store.put("k", "old");
    store.disk.fail_next(DiskOperation::Sync);
    let error = store.put_in(Cf::Default, "k", "new", 0).expect_err("the sync fails");
    assert!(matches!(error, Error::Unknown), "{error}");
    assert_eq!(store.get("k").as_deref(), Some("old"));
    let error = store.put_in(Cf::Default, "k", "newer", 0).expect_err("the log has failed");
    assert!(matches!(error, Error::Region(RegionError::Other(_))), "it did not happen: {error}");
    // The owner of the store is notified, because the threads ended unexpectedly.
    drop(store.threads);
    assert!(store.is_alive.upgrade().is_none());
}

/// Covers 1-concurrent: each scan is one snapshot. Every batch writes the same number to all keys.
#[test]
fn scans_see_whole_batches_while_others_write() {
    let store = Arc::new(Store::new());
    let keys = ["a", "b", "c", "d"];
    let put = |store: &Store, number: usize| {
        let value: Bytes = number.to_string().into();
        let pairs = keys.map(|key| PutPair { key: key.into(), value: value.clone(), ttl_s: 0 });
        let command = RawBatchPut { cf: String::new(), for_cas: false, pairs: pairs.into() };
        store.write(command).unwrap();
    };
    put(&store, 0);
    std::thread::scope(|threads| {
        for writer in 0..4 {
            let store = &store;
            threads.spawn(move || {
                for i in 0..100 {
                    put(store, writer * 100 + i);
                }
            });
        }
        for _ in 0..4 {
            let store = &store;
            threads.spawn(move || {
                for _ in 0..300 {
                    let read = store.scan(scan("", "", 10));
                    let values: Vec<_> = read.split(' ').map(|pair| &pair[2..]).collect();
                    assert!(values.iter().all(|value| value == &values[0]), "{read}");
                }
            });
        }
    });
}

#[test]
fn a_batch_get_skips_missing_keys_and_keeps_the_order() {
    let store = Store::new();
    store.put("a", "1");
    store.put("c", "3");
    let command = RawBatchGet {
        cf: String::new(),
        keys: vec!["c".into(), "b".into(), "a".into(), "c".into()],
    };
    let pairs = store.read(command).unwrap();
    let pairs: Vec<_> = pairs.into_iter().map(|(key, value)| (key.escaped(), value)).collect();
    assert_eq!(
        pairs,
        [("c".into(), "3".into()), ("a".into(), "1".into()), ("c".into(), "3".into())]
    );
}

#[test]
fn a_batch_scan_takes_omitted_ends_from_the_next_range() {
    let store = Store::new();
    for key in ["a", "b", "c", "d", "e"].iter() {
        store.put(key, "v");
    }
    let batch_scan = |ranges: &[(&'static str, &'static str)], order| {
        let ranges = ranges.iter().map(|&(start, end)| (start.into(), end.into())).collect();
        let command = RawBatchScan { cf: String::new(), ranges, limit: 2, key_only: true, order };
        let pairs = store.read(command)?;
        Ok::<_, Error>(pairs.iter().map(|(key, _)| key.escaped()).collect::<String>())
    };
    let forward = Order::Forward;
    assert_eq!(batch_scan(&[("a", ""), ("b", "c"), ("c", "")], forward).unwrap(), "abcd");
    assert_eq!(batch_scan(&[("c", "a"), ("", "d")], Order::Reverse).unwrap(), "baed");
    for backward in [[("b", "b")], [("c", "b")]] {
        let error = batch_scan(&backward, forward).expect_err("holds nothing");
        assert!(matches!(error, Error::Refused(Refusal::BackwardRange { position: 0 })));
    }
}

#[test]
fn a_swap_requires_the_expected_value_and_returns_the_previous_one() {
    let store = Store::new();
    let reply = |succeeded, previous: Option<&'static str>| SwapReply {
        succeeded,
        previous: previous.map(Bytes::from),
    };
    assert_eq!(swap(&store, "k", Some("1"), "2"), reply(false, None));
    assert_eq!(swap(&store, "k", None, "1"), reply(true, None));
    assert_eq!(swap(&store, "k", None, "2"), reply(false, Some("1")));
    assert_eq!(swap(&store, "k", Some(""), "2"), reply(false, Some("1")), "empty is not absent");
    assert_eq!(swap(&store, "k", Some("1"), "2"), reply(true, Some("1")));
    assert_eq!(store.get("k").as_deref(), Some("2"));
}

/// A put between the read and the write of a swap would be lost.
#[test]
fn swaps_and_puts_of_one_key_have_one_order() {
    let store = Store::new();
    store.put("n", "0");
    let increments = 200;
    std::thread::scope(|threads| {
        for _ in 0..4 {
            threads.spawn(|| {
                let mut done = 0;
                while done < increments {
                    let read = store.get("n").expect("it is there");
                    let next = (read.parse::<u64>().unwrap() + 1).to_string();
                    let command = RawCompareAndSwap {
                        cf: String::new(),
                        key: "n".into(),
                        expected: Some(read.into()),
                        value: Some(next.into()),
                        ttl_s: 0,
                    };
                    let reply = store.write(command).unwrap();
                    done += u64::from(reply.succeeded);
                }
            });
        }
    });
    assert_eq!(store.get("n"), Some((4 * increments).to_string()));
}

#[test]
fn expired_values_are_invisible_at_once_to_all_commands() {
    for (api, key) in [(ApiVersion::V1Ttl, "k"), (ApiVersion::V2, "rk")] {
        let store = Store::with(api, KeyRange::ALL);
        store.put_in(Cf::Default, key, "v", 10).unwrap();
        let ttl = || {
            let command = RawGetTtl { cf: String::new(), key: key.into() };
            store.read(command).unwrap()
        };
        assert_eq!(ttl(), Some(10));
        store.clock.advance(Duration::from_secs(9));
        assert_eq!((store.get(key).as_deref(), ttl()), (Some("v"), Some(1)));
        store.clock.advance(Duration::from_secs(1));
        assert_eq!((store.get(key), ttl()), (None, None));
        assert_eq!(store.scan(scan(key, if api == ApiVersion::V2 { "s" } else { "" }, 10)), "");
        assert_eq!(
            swap(&store, key, Some("v"), "w"),
            SwapReply { succeeded: false, previous: None }
        );
        let ranges = vec![(key.into(), Key::from(&b"s"[..]))];
        let checksum = RawChecksum { algorithm: 0, ranges };
        let reply = store.read(checksum).unwrap();
        assert_eq!(reply.pairs, 0);
        assert_eq!(swap(&store, key, None, "w"), SwapReply { succeeded: true, previous: None });
        assert_eq!(ttl(), Some(0), "a value that never expires has no time left to tell");
    }
}

/// The compaction filter drops expired raw values, and no pairs that merely look like them.
#[test]
fn compaction_reclaims_expired_raw_values_only() {
    let clock = Store::early_clock();
    let filter = Arc::new(GcCompactionFilter::new(ApiVersion::V2));
    let engine = MemoryEngine::with_filter(filter.clone());
    let store = Store::on(engine, ApiVersion::V2, KeyRange::ALL);
    filter.connect(store.executor.router().gc_watermark(), clock.clone());
    store.put_in(Cf::Default, "rshort", "v", 10).unwrap();
    store.put_in(Cf::Default, "rlong", "v", 1_000).unwrap();
    store.put_in(Cf::Default, "rever", "v", 0).unwrap();
    let record = stored(&store.engine, Cf::Default, Key::from("rshort").encode().as_bytes());
    let mut batch = WriteBatch::new();
    let txn_key = Key::from("xshort").encode();
    batch.put(Cf::Default, txn_key.as_bytes(), &record.expect("just written"));
    batch.put(Cf::Local, b"rshort", b"\x01\0\0\0\0\0\0\0\x01");
    store.engine.write(&batch).unwrap();

    clock.advance(Duration::from_secs(11));
    store.engine.compact().expect("memory");
    let left = |key: &'static str| {
        stored(&store.engine, Cf::Default, Key::from(key).encode().as_bytes()).is_some()
    };
    assert!(!left("rshort") && left("rlong") && left("rever") && left("xshort"));
    assert!(stored(&store.engine, Cf::Local, b"rshort").is_some());
}

#[test]
fn api_version_1_refuses_ttls() {
    let store = Store::new();
    let error = store.put_in(Cf::Default, "k", "v", 1).expect_err("no TTL in version 1");
    assert_eq!(
        error.to_string(),
        "a cluster of API version 1 does not support TTL; API versions 1ttl and 2 do"
    );
    let command = RawGetTtl { cf: String::new(), key: "k".into() };
    assert!(store.read(command).is_err());
    assert_eq!(store.get("k"), None);
}

#[test]
fn values_above_a_limit_are_refused_with_the_limit() {
    let store = Store::new();
    let at_limit = "k".repeat(KEY_SIZE_MAX);
    store.put(&at_limit, "v");
    assert_eq!(store.get(&at_limit).as_deref(), Some("v"));
    let error = store.put_in(Cf::Default, &format!("{at_limit}k"), "v", 0).expect_err("too long");
    assert_eq!(error.to_string(), "a key of 8193 bytes is above the limit of 8192 bytes");

    let long = "v".repeat(VALUE_SIZE_MAX + 1);
    let error = store.put_in(Cf::Default, "k", &long, 0).expect_err("too long");
    assert_eq!(error.to_string(), "a value of 8355841 bytes is above the limit of 8355840 bytes");
    store.put("k", &long[1..]);
    assert_eq!(store.get("k").map(|value| value.len()), Some(VALUE_SIZE_MAX));

    let value = Bytes::from(vec![b'v'; VALUE_SIZE_MAX / 2]);
    let pairs =
        ["a", "b", "c"].map(|key| PutPair { key: key.into(), value: value.clone(), ttl_s: 0 });
    let command = RawBatchPut { cf: String::new(), for_cas: false, pairs: pairs.into() };
    let error = store.write(command).expect_err("too much");
    assert!(matches!(error, Error::Region(RegionError::EntryTooLarge { .. })), "{error}");
    assert_eq!(store.get("a"), None);
}

/// Covers 4C-scan-region-end for raw scans: ranges are clamped to the region, single keys are
/// rejected.
#[test]
fn scans_stop_at_the_region_and_points_outside_are_refused() {
    let engine = MemoryEngine::new();
    let mut batch = WriteBatch::new();
    for key in ["a", "b", "c", "d"].iter() {
        batch.put(Cf::Default, key.as_bytes(), b"v");
    }
    engine.write(&batch).unwrap();
    let store = Store::on(engine, ApiVersion::V1, KeyRange::new("b", "d").unwrap());
    assert_eq!(store.scan(scan("", "", 10)), "b=v c=v");
    assert_eq!(store.scan(RawScan { order: Order::Reverse, ..scan("z", "", 10) }), "c=v b=v");
    let command = RawGet { cf: String::new(), key: "d".into() };
    let error = store.read(command).expect_err("outside");
    assert!(matches!(error, Error::Region(RegionError::KeyNotInRegion { .. })), "{error}");
    let everything = RawDeleteRange { cf: String::new(), start: "".into(), end: "".into() };
    block_on(store.executor.delete_range(&store.ctx, everything)).unwrap();
    assert_eq!(store.scan(scan("", "", 10)), "");
    for outside in ["a", "d"] {
        assert!(stored(&store.engine, Cf::Default, outside.as_bytes()).is_some());
    }
}

#[test]
fn a_long_range_is_deleted_in_batches() {
    let engine = MemoryEngine::new();
    let mut batch = WriteBatch::new();
    let count = 2 * DELETE_RANGE_KEYS_MAX + 17;
    for i in 0..count {
        batch.put(Cf::Default, format!("k{i:06}").as_bytes(), b"v");
    }
    batch.put(Cf::Default, b"j", b"before");
    batch.put(Cf::Default, b"l", b"behind");
    batch.put(Cf::Write, b"k000001", b"another family");
    engine.write(&batch).unwrap();
    let store = Store::on(engine, ApiVersion::V1, KeyRange::ALL);
    // Each batch is begun, and then repeated on the pool.
    store.engine.set_cache_cold(true);
    let command = RawDeleteRange { cf: String::new(), start: "k".into(), end: "l".into() };
    block_on(store.executor.delete_range(&store.ctx, command)).unwrap();
    assert_eq!(store.scan(scan("", "", usize::MAX)), "j=before l=behind");
    assert!(stored(&store.engine, Cf::Write, b"k000001").is_some());
}

/// The deadline passes after the first batch, so the error must not claim that no data was deleted.
#[test]
fn a_range_deletion_that_stops_half_way_returns_unknown() {
    let engine = MemoryEngine::new();
    let mut batch = WriteBatch::new();
    let count = 2 * DELETE_RANGE_KEYS_MAX;
    for i in 0..count {
        batch.put(Cf::Default, format!("k{i:06}").as_bytes(), b"v");
    }
    engine.write(&batch).unwrap();
    let Store { engine, disk, threads, .. } = Store::on(engine, ApiVersion::V1, KeyRange::ALL);
    drop(threads);
    let after_write = Arc::new(OnceLock::<Box<dyn Fn() + Send + Sync>>::new());
    let hook = after_write.clone();
    let engine = TestEngine::new(engine).watched(move |call| {
        if let (EngineCall::AfterWrite, Some(hook)) = (call, hook.get()) {
            hook();
        }
    });
    let store = Store::reopen(engine, disk, ApiVersion::V1);
    let deadline = store.clock.now() + Duration::from_secs(5);
    let ctx = CommandContext { deadline: Some(deadline), ..store.ctx.clone() };
    let engine = store.engine.clone();
    let clock = store.clock.clone();
    let has_passed = Once::new();
    let pass_deadline = move || {
        if stored(&engine, Cf::Default, b"k000000").is_none() {
            has_passed.call_once(|| clock.advance(Duration::from_secs(6)));
        }
    };
    assert!(after_write.set(Box::new(pass_deadline)).is_ok());
    let everything = RawDeleteRange { cf: String::new(), start: "".into(), end: "".into() };
    let error = block_on(store.executor.delete_range(&ctx, everything));
    assert!(matches!(error, Err(Error::Unknown)), "{error:?}");
    assert!(stored(&store.engine, Cf::Default, format!("k{:06}", count - 1).as_bytes()).is_some());
}

#[test]
fn a_destroyed_range_loses_every_family() {
    let engine = MemoryEngine::new();
    let mut batch = WriteBatch::new();
    for cf in [Cf::Default, Cf::Lock, Cf::Write] {
        for key in ["xa", "xb", "xc"] {
            batch.put(cf, Key::from(key).encode().as_bytes(), b"v");
        }
    }
    batch.put(Cf::Local, b"xb", b"ours");
    engine.write(&batch).unwrap();
    let store = Store::on(engine, ApiVersion::V2, KeyRange::ALL);
    block_on(store.executor.destroy_range(&"xb".into(), &"xc".into())).unwrap();
    for cf in [Cf::Default, Cf::Lock, Cf::Write] {
        let left = |key: &'static str| {
            stored(&store.engine, cf, Key::from(key).encode().as_bytes()).is_some()
        };
        assert!(left("xa") && !left("xb") && left("xc"));
    }
    block_on(store.executor.destroy_range(&"".into(), &"".into())).unwrap();
    assert_eq!(stored(&store.engine, Cf::Lock, Key::from("xa").encode().as_bytes()), None);
    assert!(stored(&store.engine, Cf::Local, b"xb").is_some(), "our own metadata stays");
}

/// The checksum is the XOR of CRC-64/XZ over key and value.
#[test]
fn a_checksum_is_independent_of_the_storage_format() {
    let checksum = |api, prefix: &str| {
        let store = Store::with(api, KeyRange::ALL);
        store.put(&format!("{prefix}1"), "one");
        store.put(&format!("{prefix}2"), "two");
        let end = format!("{prefix}3");
        let ranges = vec![(prefix.to_owned().into(), end.into())];
        let command = RawChecksum { algorithm: 0, ranges };
        store.read(command).unwrap()
    };
    let plain = checksum(ApiVersion::V1, "r");
    assert_eq!(plain, checksum(ApiVersion::V2, "r"));
    assert_eq!((plain.pairs, plain.bytes), (2, 10));
    // CRC-64/XZ has the check value 0x995dc9bbdf1939fa for "123456789".
    let store = Store::new();
    store.put("1234", "56789");
    let command = RawChecksum { algorithm: 0, ranges: vec![("".into(), "".into())] };
    let reply = store.read(command).unwrap();
    assert_eq!(reply.crc64_xor, 0x995d_c9bb_df19_39fa);
    let command = RawChecksum { algorithm: 1, ranges: vec![] };
    assert!(store.read(command).is_err());
}

#[test]
fn requests_of_another_mode_are_refused() {
    let refused = |store: &Store, api, key: &'static str| {
        let ctx = kiva_kv::CommandContext { api, ..store.ctx.clone() };
        let command = RawGet { cf: String::new(), key: key.into() };
        match block_on(store.executor.read(&ctx, command)) {
            Ok(_) => false,
            Err(Error::Refused(_)) => true,
            Err(error) => panic!("{error}"),
        }
    };
    let v1 = Store::new();
    assert!(!refused(&v1, ApiVersion::V1, "k") && refused(&v1, ApiVersion::V2, "rk"));
    let v1ttl = Store::with(ApiVersion::V1Ttl, KeyRange::ALL);
    assert!(!refused(&v1ttl, ApiVersion::V1, "k") && refused(&v1ttl, ApiVersion::V2, "rk"));
    let v2 = Store::with(ApiVersion::V2, KeyRange::ALL);
    assert!(!refused(&v2, ApiVersion::V2, "rk") && refused(&v2, ApiVersion::V1, "k"));
    assert!(refused(&v2, ApiVersion::V2, "xk"), "a transactional key in a raw command");
}
