//! Atomic commits that share a batch get the replies that they would get alone.

use futures_executor::block_on;
use futures_util::FutureExt;
use futures_util::future::join3;
use kiva_api::store::{AtomicCommit, AtomicOp};
use kiva_base::{Key, Timestamp};
use kiva_engine::{Cf, Engine, WriteBatch};
use kiva_kv::Error;
use kiva_txn::write::{Write, WriteKind};

use crate::async_commit::{deliver_timestamp, leader_store};

#[test]
fn a_damaged_record_fails_only_the_commit_of_its_key() {
    let store = leader_store();
    deliver_timestamp(&store, 1_000_000);
    let record = Write::new(WriteKind::Delete, Timestamp(1), None).encode();
    let mut damage = WriteBatch::new();
    damage.put(Cf::Write, &Key::from("bad").encode().append_ts(Timestamp(2)), &record[..1]);
    store.engine.write(&damage).unwrap();
    let add = |key: &'static str, txn| {
        let operations = vec![(key.into(), AtomicOp::Add(1))];
        let request = AtomicCommit { start_ts: Timestamp(txn), operations, ..<_>::default() };
        store.executor.commit_atomic(&store.ctx, request).boxed_local()
    };
    // The others queue behind a commit that the store's thread has not answered at once.
    let mut commits = (10..).map(|txn| add("first", txn));
    let first = commits.find_map(|mut it| it.as_mut().now_or_never().is_none().then_some(it));
    let mut others = [add("bad", 5), add("good", 6)];
    assert!(others.iter_mut().all(|it| it.as_mut().now_or_never().is_none()));
    let [bad, good] = others;
    let (_, bad, good) = block_on(join3(first.unwrap(), bad, good));
    assert!(matches!(bad, Err(Error::Failed(_))), "{bad:?}");
    assert!(matches!(good, Ok(Ok(commit_ts)) if commit_ts > Timestamp(6)), "{good:?}");
}

kiva_testkit::witnesses! {
    TxnFlaw::OneFailsItsBatch => a_damaged_record_fails_only_the_commit_of_its_key,
}
