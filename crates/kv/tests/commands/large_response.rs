//! Responses above the limit: the split of the region, and what stays refused.

use futures_executor::block_on;
use kiva_api::store::{PutPair, RawBatchGet, RawBatchPut, RawBatchScan, RawScan};
use kiva_base::error::Assertion;
use kiva_base::{Key, KeyRange, Region, RegionError, Timestamp, codec};
use kiva_engine::Order;
use kiva_kv::{
    ApiVersion, CommandContext, Error, Executor, Options, ReadCommand, Refusal, RefusalReason,
    WaitPolicy,
};
use kiva_testkit::stepped::ThreadedStore as Store;
use kiva_txn::limits::PAIR_MEMORY;
use kiva_txn::{BatchGet, BufferBatchGet, Commit, MutationOp, PessimisticLock, Scan, ScanLock};

use crate::requests::{locking_read, prewrite, scan};

/// Largest response: ten pairs with a value of a kilobyte, or 82 small ones.
const LIMIT: usize = 10_500;
const VERSION: Timestamp = Timestamp(20);

/// Store with a second executor, whose responses are small.
struct Fixture {
    store: Store,
    executor: Executor,
}

impl Fixture {
    fn new(api: ApiVersion) -> Self {
        let store = Store::with(api, KeyRange::ALL);
        let router = store.executor.router().clone();
        let options = Options { response_size_max: LIMIT, ..Options::new(7) };
        let executor = Executor::new(api, router, store.ports.clone(), options);
        Self { store, executor }
    }

    /// Creates a store with the raw keys of [`keys`].
    fn raw(api: ApiVersion, count: usize, value_size: usize) -> Self {
        let fixture = Self::new(api);
        for name in names(count) {
            fixture.store.put(&name, &"v".repeat(value_size));
        }
        fixture
    }

    /// Creates a store in which transaction 10 has locked the keys of [`keys`].
    fn prewritten(count: usize) -> Self {
        let fixture = Self::new(ApiVersion::V1);
        let names = names(count);
        let put = MutationOp::Put("v".repeat(1_000).into());
        let puts: Vec<_> = names.iter().map(|name| (name.as_str(), put.clone())).collect();
        fixture.store.write(prewrite(&puts, 10)).expect("a write").expect("no conflict");
        fixture
    }

    fn committed(count: usize) -> Self {
        let fixture = Self::prewritten(count);
        let commit =
            Commit { keys: keys(count), start_ts: Timestamp(10), commit_ts: Timestamp(11) };
        fixture.store.write(commit).expect("a write").expect("its locks");
        fixture
    }

    fn read<C: ReadCommand>(&self, command: C) -> Result<C::Reply, Error> {
        block_on(self.executor.read(&self.store.ctx, command))
    }

    /// Returns the context of a new region, once it has a leader.
    fn context(&self, region: &Region) -> CommandContext {
        let router = self.executor.router();
        while !router.regions().iter().any(|it| *it.region == *region && it.is_serving) {
            block_on(router.inspect(region.id));
        }
        CommandContext {
            region: region.id.get(),
            epoch: Some(region.epoch),
            peer: region.peers[0].id.get(),
            ..self.store.ctx.clone()
        }
    }

    /// Reads as clients do that take a short answer for the end of a region: after one error, the
    /// command goes to each of the new regions. Returns their replies in key order.
    fn read_after_split<C: ReadCommand + Clone>(&self, command: C) -> Vec<C::Reply> {
        let regions = new_regions(self.read(command.clone()));
        let read = |region| block_on(self.executor.read(&self.context(region), command.clone()));
        regions.iter().map(|region| read(region).expect("one split is enough")).collect()
    }
}

fn names(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("r{number:03}")).collect()
}

fn keys(count: usize) -> Vec<Key> {
    names(count).into_iter().map(Key::from).collect()
}

fn new_regions<T>(result: Result<T, Error>) -> Vec<Region> {
    match result.map(drop) {
        Err(Error::Region(RegionError::EpochNotMatch { current })) => current,
        other => panic!("no split: {other:?}"),
    }
}

/// Returns the user keys at which the regions of transactional data begin.
fn starts(regions: &[Region]) -> Vec<Key> {
    let start = |region: &Region| codec::decode_bytes(region.range.start()).map(|it| it.0.to_vec());
    regions[1..].iter().map(|region| Key::from(start(region).expect("an encoded key"))).collect()
}

/// Returns the keys at which 40 values of a kilobyte are divided. The last four stay with the six
/// before them, because they fit.
fn expected_starts() -> Vec<Key> {
    ["r006", "r012", "r018", "r024", "r030"].map(Key::from).into()
}

#[test]
fn a_raw_scan_gets_all_its_pairs_after_one_split() {
    for api in [ApiVersion::V1, ApiVersion::V1Ttl, ApiVersion::V2] {
        let fixture = Fixture::raw(api, 40, 1_000);
        let pages = fixture.read_after_split(scan("r", "s", 10_240));
        assert_eq!(Vec::from_iter(pages.iter().map(Vec::len)), [6, 6, 6, 6, 6, 10], "{api}");
        assert!(pages.into_iter().flatten().map(|(key, _)| key).eq(keys(40)), "{api}");
    }
}

#[test]
fn reverse_scans_and_batch_scans_get_all_their_pairs() {
    let fixture = Fixture::raw(ApiVersion::V1, 40, 1_000);
    let pages = fixture.read_after_split(RawScan { order: Order::Reverse, ..scan("s", "r", 99) });
    let found = pages.into_iter().rev().flatten().map(|(key, _)| key);
    assert!(found.eq(keys(40).into_iter().rev()));

    let fixture = Fixture::raw(ApiVersion::V1, 40, 1_000);
    let ranges = vec![("r020".into(), "s".into()), ("r".into(), "r010".into())];
    let order = Order::Forward;
    let batch = RawBatchScan { cf: String::new(), ranges, limit: 99, key_only: false, order };
    assert_eq!(fixture.read_after_split(batch).concat().len(), 30);
}

#[test]
fn a_scan_of_many_small_pairs_gets_all_of_them() {
    let fixture = Fixture::raw(ApiVersion::V1, 200, 1_000);
    let pages = fixture.read_after_split(RawScan { key_only: true, ..scan("", "", 10_240) });
    assert_eq!(Vec::from_iter(pages.iter().map(Vec::len)), [42, 42, 42, 74]);
}

/// A client that sends its limit to every region would otherwise need one retry for each.
#[test]
fn the_whole_range_is_split_whatever_the_limit() {
    for order in [Order::Forward, Order::Reverse] {
        let fixture = Fixture::committed(40);
        let scan = Scan { limit: 11, version: VERSION, order, ..Scan::default() };
        let pages = fixture.read_after_split(scan);
        let lengths = pages.into_iter().map(|page| page.expect("no lock").len());
        assert_eq!(Vec::from_iter(lengths), [6, 6, 6, 6, 6, 10]);
    }
}

#[test]
fn reads_of_keys_split_at_encoded_keys() {
    // In any order, and with repetitions.
    let requested = || keys(40).into_iter().rev().chain(keys(9)).collect::<Vec<_>>();
    let get = BatchGet { keys: requested(), version: VERSION };
    assert_eq!(starts(&new_regions(Fixture::committed(40).read(get))), expected_starts());

    let own = BufferBatchGet { keys: requested(), start_ts: Timestamp(10) };
    assert_eq!(starts(&new_regions(Fixture::prewritten(40).read(own))), expected_starts());

    let Fixture { store, executor } = Fixture::committed(40);
    let locked = keys(40).into_iter().map(|key| (key, Assertion::None)).collect();
    let lock = PessimisticLock { keys: locked, ..locking_read("r000", 30) };
    let refused = block_on(executor.lock(&store.ctx, lock, WaitPolicy::Fail));
    assert_eq!(starts(&new_regions(refused)), expected_starts());
}

#[test]
fn a_short_raw_batch_get_splits_as_well() {
    let fixture = Fixture::raw(ApiVersion::V1, 40, 1_000);
    let regions = new_regions(fixture.read(RawBatchGet { cf: String::new(), keys: keys(12) }));
    assert_eq!(Vec::from_iter(regions.iter().map(|it| it.range.start())), ["", "r006"]);
}

#[test]
fn scans_get_all_locks() {
    let locks = ScanLock { max_version: VERSION, limit: usize::MAX, ..ScanLock::default() };
    let pages = Fixture::prewritten(200).read_after_split(locks);
    assert!(pages.into_iter().flatten().map(|lock| lock.key).eq(keys(200)));

    let scan = Scan { limit: usize::MAX, version: VERSION, ..Scan::default() };
    let pages = Fixture::prewritten(200).read_after_split(scan);
    assert_eq!(pages.into_iter().map(|page| page.expect("pairs").len()).sum::<usize>(), 200);
}

#[test]
fn a_response_that_repeats_its_pairs_is_refused_and_counted() {
    let fixture = Fixture::committed(40);
    let refused = fixture.read(BatchGet { keys: vec!["r007".into(); 40], version: VERSION });
    assert!(matches!(refused, Err(Error::Refused(Refusal::ResponseTooLarge { limit: 10_500 }))));

    fixture.store.put("a", &"v".repeat(1_000));
    let refused = fixture.read(RawBatchGet { cf: String::new(), keys: vec!["a".into(); 40] });
    assert!(matches!(refused, Err(Error::Region(RegionError::ResponseTooLarge { .. }))));
    assert_eq!(fixture.executor.totals().refused(RefusalReason::ResponseTooLarge), 2);
    assert_eq!(fixture.executor.router().regions().len(), 1);
}

/// The client repeats its range, so that every response is too large.
#[test]
fn no_client_gets_pieces_below_a_sixteenth_of_the_limit() {
    const COUNT: usize = 100;
    let fixture = Fixture::raw(ApiVersion::V1, COUNT, 1);
    let ranges = vec![("r".into(), "s".into()); 100];
    let order = Order::Forward;
    let repeated = RawBatchScan { cf: String::new(), ranges, limit: 999, key_only: false, order };
    let mut contexts = vec![fixture.store.ctx.clone()];
    while let Some(context) = contexts.pop() {
        match block_on(fixture.executor.read(&context, repeated.clone())) {
            Err(Error::Region(RegionError::ResponseTooLarge { .. })) => {
                let pairs = block_on(fixture.executor.read(&context, scan("", "", COUNT)));
                let size = pairs.expect("they fit").len() * PAIR_MEMORY;
                assert!((LIMIT / 16 - PAIR_MEMORY..=LIMIT / 8).contains(&size), "{size} bytes");
            }
            split => contexts.extend(new_regions(split).iter().map(|it| fixture.context(it))),
        }
    }
}

#[test]
fn raw_keys_that_look_like_versions_of_one_key_stay_together() {
    let fixture = Fixture::new(ApiVersion::V1);
    let encoded = Key::from("k").encode();
    for number in 0..40 {
        let key = Key::from([encoded.as_bytes(), &[number]].concat());
        let pairs = vec![PutPair { key, value: vec![0; 1_000].into(), ttl_s: 0 }];
        let put = RawBatchPut { cf: String::new(), for_cas: false, pairs };
        fixture.store.write(put).expect("a write");
    }
    let regions = new_regions(fixture.read(scan("", "", 99)));
    assert_eq!(starts(&regions), [Key::from("k")]);
    let refused = block_on(fixture.executor.read(&fixture.context(&regions[1]), scan("", "", 99)));
    assert!(matches!(refused, Err(Error::Region(RegionError::ResponseTooLarge { .. }))));
}
