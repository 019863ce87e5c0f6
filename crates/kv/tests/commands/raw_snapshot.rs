//! A store's part in a raw snapshot: the pause of writes, its limit, and the expiry.

use std::pin::pin;
use std::time::Duration;

use futures_executor::block_on;
use futures_util::FutureExt;
use kiva_api::store::{PutPair, RawBatchPut, RawSnapshotCall, RawSnapshotReply, RawSnapshotStep};
use kiva_base::clock::BoxFuture;
use kiva_base::{Key, KeyRange, Timestamp};
use kiva_testkit::stepped::ThreadedStore as Store;

/// Executes a step, and returns its reply with the task that it has spawned.
fn run(store: &Store, step: RawSnapshotStep) -> (RawSnapshotReply, Option<BoxFuture<'static, ()>>) {
    let call = RawSnapshotCall { id: Timestamp(1), step };
    let mut task = None;
    let reply = block_on(store.executor.raw_snapshot(call, |spawned| task = Some(spawned)));
    (reply.expect("the store works"), task)
}

fn begin(store: &Store) -> BoxFuture<'static, ()> {
    let (reply, expiry) = run(store, RawSnapshotStep::Begin);
    assert_eq!(reply.ranges, [KeyRange::ALL]);
    expiry.expect("a snapshot expires")
}

fn is_confirmed(store: &Store) -> bool {
    !run(store, RawSnapshotStep::Confirm).0.is_lost
}

/// Returns the values of the snapshot; `None` if it is lost.
fn values(store: &Store) -> Option<Vec<bytes::Bytes>> {
    let scan =
        RawSnapshotStep::Scan { cf: String::new(), start: Key::default(), end: Key::default() };
    let (reply, _) = run(store, scan);
    (!reply.is_lost).then(|| reply.pairs.into_iter().map(|pair| pair.value).collect())
}

/// Starts a write, and calls `resume` once the store has admitted it.
fn write_during_pause(store: &Store, resume: impl FnOnce()) {
    let pairs = vec![PutPair { key: "k".into(), value: "new".into(), ttl_s: 0 }];
    let put = RawBatchPut { cf: String::new(), for_cas: false, pairs };
    let proposed = store.executor.stats().proposed;
    let mut write = pin!(store.executor.write(&store.ctx, put));
    for _ in 0..3 {
        assert!(write.as_mut().now_or_never().is_none());
        assert_eq!(store.get("k").as_deref(), Some("old"), "reads go on");
    }
    assert_eq!(store.executor.stats().proposed, proposed, "writes wait");
    resume();
    block_on(write).expect("the store works");
    assert_eq!(store.get("k").as_deref(), Some("new"));
}

#[test]
fn a_confirmed_snapshot_lacks_later_writes_and_expires_without_requests() {
    let store = Store::new();
    store.put("k", "old");
    let mut expiry = begin(&store);
    assert_eq!(values(&store), None, "it is not confirmed yet");
    write_during_pause(&store, || assert!(is_confirmed(&store)));
    for _ in 0..3 {
        store.clock.advance(Duration::from_secs(100));
        assert!(expiry.as_mut().now_or_never().is_none());
        assert_eq!(values(&store), Some(vec!["old".into()]));
    }
    store.clock.advance(Duration::from_secs(120));
    block_on(expiry);
    assert_eq!(values(&store), None);
}

#[test]
fn an_abandoned_pause_ends_and_cannot_be_confirmed() {
    let store = Store::new();
    store.put("k", "old");
    let expiry = begin(&store);
    write_during_pause(&store, || {
        store.clock.advance(Duration::from_millis(500));
        block_on(expiry);
    });
    assert!(!is_confirmed(&store));
}

kiva_testkit::witnesses! {
    TxnFlaw::RawSnapshotWithoutPause => an_abandoned_pause_ends_and_cannot_be_confirmed,
}
