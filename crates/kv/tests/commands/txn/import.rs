//! Imports: uploads, their ingestion, and the search for duplicates.

use futures_util::FutureExt;
use kiva_kv::import::{Importer, Upload, UploadId};
use kiva_kv::limits::{UPLOAD_IDLE_MAX, UPLOADS_MAX};
use kiva_kv::{CommandContext, Refusal};
use kiva_txn::{FindDuplicates, MutationOp, RepairLastChanges, WriteVersions};
use tempfile::TempDir;

use super::changes::{pages, request};
use super::*;

const ID: UploadId = UploadId { name: [1; 16], region: 2, version: 5 };

type Version = (Key, Option<Bytes>);

fn importer(store: &Store, bytes_max: u64) -> (Importer, TempDir) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    (Importer::new(store.executor.clone(), directory.path().to_owned(), bytes_max), directory)
}

fn put(key: &str, value: &str) -> Version {
    (key.to_owned().into(), Some(value.to_owned().into()))
}

/// Pairs for several chunks.
fn numbered(prefix: &str, count: usize) -> impl Iterator<Item = Version> {
    (0..count).map(move |number| put(&format!("{prefix}{number:05}"), "v"))
}

fn begin(importer: &Importer) -> Result<Upload, Error> {
    Ok(block_on(importer.begin(ID))?.expect("the store leads"))
}

fn upload(
    importer: &Importer,
    commit_ts: u64,
    pairs: impl IntoIterator<Item = Version>,
) -> Result<(), Error> {
    let mut upload = begin(importer)?;
    block_on(upload.append(Timestamp(commit_ts), pairs))?;
    block_on(importer.finish(upload))
}

pub(crate) fn import(store: &Store, commit_ts: u64, pairs: impl IntoIterator<Item = Version>) {
    let (importer, _directory) = importer(store, u64::MAX);
    upload(&importer, commit_ts, pairs).expect("a valid upload");
    block_on(importer.ingest(&store.ctx, ID)).expect("the store works");
}

/// Imports one pair for a client that disconnects as soon as it is proposed. Returns false if the
/// store's thread has answered even sooner.
fn import_and_leave(store: &Store, commit_ts: u64, pair: Version) -> bool {
    let (importer, _directory) = importer(store, u64::MAX);
    upload(&importer, commit_ts, [pair]).expect("a valid upload");
    let proposed = store.executor.stats().proposed;
    let mut ingest = Box::pin(importer.ingest(&store.ctx, ID));
    while store.executor.stats().proposed == proposed {
        if let Some(result) = ingest.as_mut().now_or_never() {
            result.expect("a valid upload");
            return false;
        }
        std::thread::yield_now();
    }
    true
}

fn is_busy<T>(result: Result<T, Error>) -> bool {
    matches!(result, Err(Error::Region(RegionError::ServerIsBusy { .. })))
}

fn is_missing(result: Result<(), Error>) -> bool {
    result.is_err_and(|error| error.to_string().contains("does not have the upload"))
}

#[test]
fn an_upload_is_visible_once_it_is_ingested() {
    let store = Store::new();
    import(&store, 5, [put("gone", "old")]);
    let (importer, directory) = importer(&store, u64::MAX);
    let long = "x".repeat(600);
    let pairs = [put("empty", ""), ("gone".into(), None), put("long", &long)];
    upload(&importer, 10, pairs.into_iter().chain(numbered("n", 9_000))).unwrap();
    assert_eq!(get(&store, "long", 20), Ok(None));
    assert_eq!(directory.path().read_dir().unwrap().count(), 0, "a crash leaves no file");

    block_on(importer.ingest(&store.ctx, ID)).unwrap();
    assert_eq!(get(&store, "empty", 10), Ok(Some("".into())));
    assert_eq!(get(&store, "long", 10), Ok(Some(long.into())));
    assert_eq!(
        (get(&store, "gone", 9), get(&store, "gone", 10)),
        (Ok(Some("old".into())), Ok(None))
    );
    assert_eq!(scan(&store, Order::Forward, usize::MAX, 10).matches("=v").count(), 9_000);
    assert_eq!(get(&store, "n08999", 9), Ok(None));
    assert!(is_missing(block_on(importer.ingest(&store.ctx, ID))), "its space is free");
}

#[test]
fn the_largest_value_is_imported_between_other_pairs() {
    let store = Store::new();
    let largest = "v".repeat(kiva_kv::limits::VALUE_SIZE_MAX);
    let key = &*"m".repeat(7_279).leak();
    let pairs = numbered("a", 4_000).chain([put(key, &largest)]).chain(numbered("z", 10));
    import(&store, 10, pairs);
    assert!(get(&store, key, 10) == Ok(Some(largest.into())));
    assert_eq!(get(&store, "z00009", 10), Ok(Some("v".into())));
}

#[test]
fn an_upload_for_another_range_or_epoch_writes_nothing() {
    let end = Key::from("n08000").encode().0;
    let store = Store::with(ApiVersion::V1, KeyRange::new("", end).unwrap());
    let (importer, _directory) = importer(&store, u64::MAX);
    upload(&importer, 10, numbered("n", 9_000)).unwrap();
    let error = block_on(importer.ingest(&store.ctx, ID)).unwrap_err();
    assert!(matches!(error, Error::Region(RegionError::KeyNotInRegion { .. })), "{error}");

    upload(&importer, 10, numbered("n", 10)).unwrap();
    let epoch = store.ctx.epoch.map(|epoch| kiva_base::Epoch { version: 4, ..epoch });
    let stale = CommandContext { epoch, ..store.ctx.clone() };
    let error = block_on(importer.ingest(&stale, ID)).unwrap_err();
    assert!(matches!(error, Error::Region(RegionError::EpochNotMatch { .. })), "{error}");
    let error = block_on(importer.ingest(&store.ctx, UploadId { version: 4, ..ID })).unwrap_err();
    assert!(matches!(error, Error::Refused(Refusal::Upload(_))), "{error}");
    assert_eq!(scan(&store, Order::Forward, 10, 20), "");
    assert!(block_on(importer.begin(UploadId { region: 9, ..ID })).unwrap().is_none());
}

#[test]
fn an_invalid_upload_is_refused() {
    let store = Store::new();
    let (importer, _directory) = importer(&store, u64::MAX);
    let refusal = |ts, pairs: Vec<Version>| upload(&importer, ts, pairs).unwrap_err().to_string();
    assert!(refusal(10, vec![put("b", ""), put("a", "")]).contains("ascending"));
    assert!(refusal(10, vec![put("a", ""), put("a", "")]).contains("ascending"));
    assert!(refusal(0, vec![put("a", "")]).contains("timestamp"));
    assert!(refusal(10, vec![put(&"k".repeat(7_300), "")]).contains("a key of"));
    assert!(refusal(10, vec![put("a", &"v".repeat(8 << 20))]).contains("a value of"));

    let mut upload = begin(&importer).unwrap();
    block_on(upload.append(Timestamp(10), [put("b", "")])).unwrap();
    assert!(block_on(upload.append(Timestamp(10), [put("a", "")])).is_err());
    assert!(block_on(upload.append(Timestamp(11), [put("c", "")])).is_err());
}

#[test]
fn uploads_are_limited_and_abandoned_ones_free_their_space() {
    let store = Store::new();
    let (importer, _directory) = importer(&store, 1_500);
    let pair = || [put("k", &"v".repeat(1_000))];
    upload(&importer, 10, pair()).unwrap();
    store.clock.advance(UPLOAD_IDLE_MAX / 2);
    block_on(importer.remove_abandoned());
    assert!(is_busy(upload(&importer, 10, pair())));
    store.clock.advance(UPLOAD_IDLE_MAX / 2);
    block_on(importer.remove_abandoned());
    assert!(is_missing(block_on(importer.ingest(&store.ctx, ID))));

    let open: Vec<_> = (0..UPLOADS_MAX).map(|_| begin(&importer).unwrap()).collect();
    assert!(is_busy(begin(&importer)));
    drop(open);
    upload(&importer, 10, pair()).unwrap();
}

#[test]
fn duplicates_are_keys_that_the_import_put_over_a_value() {
    let store = Store::new();
    import(&store, 10, [put("before", "1"), put("deleted", "1"), put("over", "1")]);
    import(&store, 11, [put("before", "2"), ("deleted".into(), None), put("over", "2")]);
    for _repetition in 0..2 {
        import(&store, 30, [put("deleted", "3"), put("over", "3"), put("twice", "3")]);
    }
    write(
        &store,
        Rollback { keys: vec!["before".into(), "twice".into()], start_ts: Timestamp(35) },
    )
    .unwrap();
    import(&store, 40, numbered("p", 17_000).chain([put("twice", "4")]));

    let mut found = Vec::new();
    let mut pages = 0;
    let mut remaining = Some(KeyRange::ALL);
    while let Some(range) = remaining {
        let find = FindDuplicates { range, after: Timestamp(20), key_only: false };
        let page = store.read(find).unwrap();
        found.extend(page.versions.iter().map(|it| {
            format!("{}={}@{}", it.key.escaped(), it.value.escape_ascii(), it.commit_ts.0)
        }));
        pages += 1;
        remaining = page.remaining;
    }
    assert_eq!(found, ["over=3@30", "over=2@11", "twice=4@40", "twice=3@30"]);
    assert_eq!(pages, 2);
}

#[test]
fn a_feed_gets_an_import_above_its_position_and_fails_after_one_below() {
    use super::changes::{pages, request};
    let store = Store::new();
    assert_eq!(pages(&store, 0, request(0, 20)), [""]);
    import(&store, 25, [put("a", "1")]);
    assert_eq!(pages(&store, 0, request(20, 30)), ["a@25 ->1"]);

    import(&store, 28, [put("m", "2")]);
    assert!(pages(&store, 0, request(30, 40))[0].contains("import has added versions"));
    let elsewhere = kiva_api::store::ScanChanges { end: "m".into(), ..request(30, 40) };
    assert_eq!(pages(&store, 0, elsewhere), [""]);
    assert_eq!(pages(&store, 0, request(27, 40)), ["m@28 ->2"], "a feed that is behind");
    assert_eq!(pages(&store, 0, request(40, 50)), [""], "and has caught up");
}

#[test]
fn a_feed_learns_of_a_late_import_whose_client_has_disconnected() {
    let has_left = |store: &Store| {
        assert_eq!(pages(store, 0, request(0, 20)), [""]);
        import_and_leave(store, 10, put("k", "imported"))
    };
    let store = std::iter::repeat_with(Store::new).find(has_left).expect("the attempts do not end");
    // It follows the import in the log.
    store.put("raw", "v");
    let answer = pages(&store, 0, request(20, 30));
    assert!(answer[0].contains("a bulk import has added versions"), "{answer:?}");
}

#[test]
fn a_lock_only_commit_that_has_missed_an_import_does_not_hide_it() {
    let store = Store::new();
    let lock = |txn| {
        write(&store, crate::requests::prewrite(&[("k", MutationOp::Lock)], txn)).unwrap();
        commit(&["k"], txn, txn + 1)
    };
    for txn in (10..100).step_by(2) {
        write(&store, lock(txn)).unwrap();
    }
    // It is decided before the import, and applied between the import and its repair.
    let racing = lock(300);
    let decided = kiva_txn::commit(&*store.engine.snapshot(), &racing);
    let ts = Timestamp(200);
    let versions = WriteVersions { start_ts: ts, commit_ts: ts, pairs: vec![put("k", "v")] };
    write(&store, versions.clone());
    store.engine.write(&decided.unwrap().batch).unwrap();
    assert_eq!(get(&store, "k", 400), Ok(None));

    let keys = kiva_txn::keys_to_repair(&*store.engine.snapshot(), &versions).unwrap();
    write(&store, RepairLastChanges { commit_ts: ts, keys });
    assert_eq!(get(&store, "k", 400), Ok(Some("v".into())));
}

kiva_testkit::witnesses! {
    TxnFlaw::ImportHiddenByLockCommit =>
        a_lock_only_commit_that_has_missed_an_import_does_not_hide_it,
    TxnFlaw::ImportNotedByCaller => a_feed_learns_of_a_late_import_whose_client_has_disconnected,
}
