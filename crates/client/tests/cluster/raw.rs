//! Raw operations over several regions.

use std::time::Duration;

use bytes::Bytes;
use kiva_base::{Key, KeyRange, RegionError, RegionId};
use kiva_client::rpc::CallError;
use kiva_client::{ApiVersion, KvPair, Options, RawError, RetryCause, Ttl};
use kiva_testkit::client_world::{CallFault, World};

fn pair(key: &str, value: &str) -> KvPair {
    KvPair { key: Key::from(key.to_owned()), value: value.to_owned().into() }
}

fn range(start: &'static str, end: &'static str) -> KeyRange {
    KeyRange::new(start, end).unwrap()
}

pub(crate) fn keys(pairs: &[KvPair]) -> String {
    pairs.iter().map(|pair| pair.key.escaped()).collect::<Vec<_>>().join(" ")
}

/// Writes keys through a client of their own, and clears the trace.
pub(crate) fn fill(world: &World, keys: impl IntoIterator<Item = impl Into<Key>>) {
    let pairs = keys.into_iter().map(|key| KvPair { key: key.into(), value: "v".into() });
    world.run(world.client().raw().batch_put(pairs.collect(), Duration::ZERO)).unwrap();
    world.trace();
}

#[test]
fn a_key_is_read_from_the_region_that_holds_it() {
    let api_version = ApiVersion::V1Ttl;
    let world = World::new(api_version, 2, &["m".into()]);
    let raw = world.client_with(Options { api_version, ..Options::default() }).raw();
    world.run(raw.put("a", "1")).unwrap();
    world.run(raw.put("z", "")).unwrap();
    world.trace();
    assert_eq!(world.run(raw.get("a")), Ok(Some("1".into())));
    assert_eq!(world.run(raw.get("z")), Ok(Some("".into())), "an empty value is a value");
    assert_eq!(world.run(raw.get("b")), Ok(None));
    assert_eq!(world.trace(), ["s1 RawGet r1 a", "s2 RawGet r2 z", "s1 RawGet r1 b"]);
    assert_eq!(world.run(raw.get_ttl("a")), Ok(Some(Ttl::Never)));
    world.run(raw.delete("a")).unwrap();
    assert_eq!(world.run(raw.get("a")), Ok(None));
}

#[test]
fn batches_send_one_request_per_region_and_keep_the_order() {
    let world = World::raw(&["g", "p"]);
    let raw = world.client().raw();
    let pairs = ["z", "a", "h", "b"].map(|key| pair(key, key)).to_vec();
    world.run(raw.batch_put(pairs, Duration::ZERO)).unwrap();
    let mut calls = world.trace();
    calls.retain(|line| line != "region?");
    calls.sort();
    assert_eq!(calls, ["s1 RawBatchPut r1 a b", "s2 RawBatchPut r2 h", "s3 RawBatchPut r3 z"]);
    let asked = ["h", "no", "z", "a", "h"].map(Key::from).to_vec();
    let found = world.run(raw.batch_get(asked)).unwrap();
    assert_eq!(keys(&found), "h z a h");
    world.run(raw.batch_delete(vec!["a".into(), "z".into()])).unwrap();
    let left = world.run(raw.scan_keys(KeyRange::ALL, 9)).unwrap();
    assert_eq!(left, [Key::from("b"), Key::from("h")]);
}

#[test]
fn a_large_batch_is_split() {
    let world = World::raw(&[]);
    let raw = world.client().raw();
    let value = Bytes::from(vec![7; 40 * 1024]);
    let pairs = ["a", "b", "c"].map(|key| KvPair { key: key.into(), value: value.clone() });
    world.run(raw.batch_put(pairs.to_vec(), Duration::ZERO)).unwrap();
    let calls = world.trace().iter().filter(|line| line.contains("RawBatchPut")).count();
    assert_eq!(calls, 3);
}

/// Scans in both directions, with limits before, at and after the end of a region.
#[test]
fn scans_continue_across_regions() {
    let world = World::raw(&["c", "e"]);
    let raw = world.client().raw();
    for key in ["a", "b", "c", "d", "e", "f"] {
        world.run(raw.put(key, key)).unwrap();
    }
    for limit in 0..8 {
        let expected: Vec<&str> = ["a", "b", "c", "d", "e", "f"].into_iter().take(limit).collect();
        let found = world.run(raw.scan(KeyRange::ALL, limit)).unwrap();
        assert_eq!(keys(&found), expected.join(" "));
        let expected: Vec<&str> = ["f", "e", "d", "c", "b", "a"].into_iter().take(limit).collect();
        let found = world.run(raw.scan_reverse(KeyRange::ALL, limit)).unwrap();
        assert_eq!(keys(&found), expected.join(" "));
    }
    assert_eq!(keys(&world.run(raw.scan(range("b", "e"), 9)).unwrap()), "b c d");
    assert_eq!(keys(&world.run(raw.scan_reverse(range("b", "e"), 9)).unwrap()), "d c b");
    assert_eq!(keys(&world.run(raw.scan_reverse(range("b", "e"), 2)).unwrap()), "d c");
    assert_eq!(keys(&world.run(raw.scan(range("b", "b"), 9)).unwrap()), "");
    let both = vec![range("a", "b"), range("e", "")];
    let found = world.run(raw.batch_scan(both, 1)).unwrap();
    assert_eq!(found.iter().map(|pairs| keys(pairs)).collect::<Vec<_>>(), ["a", "e"]);
}

#[test]
fn a_reverse_scan_works_without_cached_routes() {
    let world = World::raw(&["b", "ba", "bb", "c"]);
    let raw = world.client().raw();
    fill(&world, ["a", "b", "ba", "bb", "c"]);
    let found = world.run(raw.scan_reverse(range("", "c"), 9)).unwrap();
    assert_eq!(keys(&found), "bb ba b a");
    let other = world.client().raw();
    let found = world.run(other.scan_reverse(KeyRange::ALL, 1)).unwrap();
    assert_eq!(keys(&found), "c");
}

#[test]
fn a_paged_scan_misses_nothing_when_a_region_splits() {
    let world = World::raw(&[]);
    let raw = world.client().raw();
    fill(&world, (0..3_000).map(|i| format!("k{i:04}")));
    // Between the first page and the second.
    world.fault("RawScan", CallFault::First(Box::new(|_| {})));
    world.fault("RawScan", CallFault::First(Box::new(|world| world.split(1, 9, "k1500"))));
    let found = world.run(raw.scan(KeyRange::ALL, 5_000)).unwrap();
    assert_eq!(found.len(), 3_000);
    assert!(found.is_sorted_by(|a, b| a.key < b.key));
    let trace = world.trace();
    assert_eq!(
        trace.iter().map(String::as_str).collect::<Vec<_>>(),
        [
            "region?",
            "s1 RawScan r1 ..",
            "s1 RawScan r1 k1023\\x00..: epoch",
            "s1 RawScan r1 k1023\\x00..k1500",
            "s1 RawScan r9 k1500..",
            "s1 RawScan r9 k2523\\x00..",
        ]
    );
}

#[test]
fn delete_range_and_checksum_go_region_by_region() {
    let world = World::raw(&["g", "p"]);
    let raw = world.client().raw();
    for key in ["a", "f", "g", "o", "p", "z"] {
        world.run(raw.put(key, "1")).unwrap();
    }
    let sum = world.run(raw.checksum(KeyRange::ALL)).unwrap();
    assert_eq!((sum.pairs, sum.bytes), (6, 12));
    world.trace();
    world.run(raw.delete_range(range("f", "q"))).unwrap();
    assert_eq!(
        world.trace(),
        ["s1 RawDeleteRange r1 f..g", "s2 RawDeleteRange r2 g..p", "s3 RawDeleteRange r3 p..q"]
    );
    assert_eq!(keys(&world.run(raw.scan(KeyRange::ALL, 9)).unwrap()), "a z");
}

#[test]
fn a_raw_write_without_an_answer_is_not_retried() {
    for fault in [CallFault::LoseBefore, CallFault::LoseAfter] {
        let world = World::raw(&[]);
        let raw = world.client().raw();
        world.run(raw.get("a")).unwrap();
        world.trace();
        world.fault("RawPut", fault);
        let error = world.run(raw.put("a", "1")).unwrap_err();
        assert!(matches!(error, RawError::Unknown { last: CallError::Lost(_) }), "{error}");
        assert!(error.is_unknown() && !error.is_retryable());
        assert_eq!(world.trace().len(), 1);
    }
}

#[test]
fn a_compare_and_swap_without_an_answer_is_not_retried() {
    let world = World::raw(&[]);
    let raw = world.client().raw().atomic();
    world.fault("RawCompareAndSwap", CallFault::LoseAfter);
    let swap = raw.compare_and_swap("a", None, "1", Duration::ZERO);
    assert!(world.run(swap).unwrap_err().is_unknown());
    assert_eq!(world.run(raw.get("a")), Ok(Some("1".into())));
    let again = world.run(raw.compare_and_swap("a", None, "2", Duration::ZERO)).unwrap();
    assert!(!again.swapped);
    assert_eq!(again.previous, Some("1".into()));
}

#[test]
fn an_unsent_write_is_retried() {
    let world = World::raw(&[]);
    let raw = world.client().raw();
    world.fault("RawPut", CallFault::Unsent);
    world.fault("RawPut", CallFault::Refuse(RegionError::StaleCommand));
    assert_eq!(world.run(raw.put("a", "1")), Ok(()));
    assert_eq!(world.run(raw.get("a")), Ok(Some("1".into())));
}

#[test]
fn a_read_without_an_answer_is_retried() {
    let world = World::raw(&[]);
    let raw = world.client().raw();
    world.run(raw.put("a", "1")).unwrap();
    world.fault("RawGet", CallFault::LoseAfter);
    assert_eq!(world.run(raw.get("a")), Ok(Some("1".into())));
}

#[test]
fn a_partly_failed_batch_reports_the_written_keys() {
    let world = World::raw(&["m"]);
    let raw = world.client().raw();
    world.fault("RawBatchPut", CallFault::LoseBefore);
    let pairs = ["a", "b", "z"].map(|key| pair(key, key)).to_vec();
    let error = world.run(raw.batch_put(pairs, Duration::ZERO)).unwrap_err();
    let RawError::Partial { done, total, .. } = &error else {
        panic!("{error}");
    };
    assert_eq!((*done, *total), (1, 3));
    assert!(error.is_unknown());
}

#[test]
fn an_entry_too_large_is_not_retried() {
    let world = World::raw(&[]);
    let raw = world.client().raw();
    let region = RegionId::new(1).unwrap();
    let error = RegionError::EntryTooLarge { region, size: 9, limit: 8 };
    world.fault("RawPut", CallFault::Refuse(error.clone()));
    assert_eq!(world.run(raw.put("a", "1")), Err(RawError::Region(error)));
}

#[test]
fn an_operation_times_out_with_the_last_retry_cause() {
    let world = World::raw(&[]);
    let raw = world.client().raw().with_timeout(Duration::from_secs(3));
    world.state().down.insert(1);
    let error = world.run(raw.put("a", "1")).unwrap_err();
    let RawError::GaveUp(gave_up) = &error else {
        panic!("{error}");
    };
    assert!(
        matches!(&gave_up.last, RetryCause::Call(last) if matches!(**last, CallError::Unsent(_)))
    );
    assert!(error.is_retryable() && !error.is_unknown());
    assert!(world.elapsed() <= Duration::from_secs(3));
    assert!(gave_up.waited > Duration::from_secs(2), "{:?}", gave_up.waited);
}

/// Under API version 2 wire keys have a keyspace prefix, and boundaries are memcomparable.
#[test]
fn keyspace_prefixes_are_invisible_to_the_caller() {
    let world = World::new(ApiVersion::V2, 2, &[Key::from("r\0\0\0m").encode().0]);
    let options = Options { api_version: ApiVersion::V2, ..Options::default() };
    let raw = world.client_with(options.clone()).raw();
    for key in ["a", "z"] {
        world.run(raw.put(key, key)).unwrap();
    }
    let other = world.client_with(Options { keyspace: "other".into(), ..options }).raw();
    world.run(other.put("a", "other")).unwrap();
    world.trace();
    let found = world.run(raw.scan(KeyRange::ALL, 9)).unwrap();
    assert_eq!(keys(&found), "a z");
    let found = world.run(raw.scan_reverse(KeyRange::ALL, 9)).unwrap();
    assert_eq!(keys(&found), "z a");
    // In both directions each request is clipped to its region.
    let parts = [
        "s1 RawScan r1 r\\x00\\x00\\x00..r\\x00\\x00\\x00m",
        "s2 RawScan r2 r\\x00\\x00\\x00m..r\\x00\\x00\\x01",
    ];
    assert_eq!(world.trace(), [parts[0], parts[1], parts[1], parts[0]]);
}
