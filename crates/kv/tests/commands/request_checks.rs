//! Checks before a request is executed, and proposals whose callers disconnect.

use std::time::Duration;

use futures_executor::block_on;
use futures_util::FutureExt;
use kiva_api::store::{PutPair, RawBatchDelete, RawBatchPut, RawGet};
use kiva_base::{Clock, Epoch, KeyRange, RegionError, error};
use kiva_engine::Cf;
use kiva_kv::{ApiVersion, CommandContext, Error, Refusal};
use kiva_testkit::stepped::ThreadedStore as Store;
use kiva_txn::MutationOp;

use crate::requests::{self, stored};

fn read(store: &Store, ctx: &CommandContext) -> Result<(), RegionError> {
    let command = RawGet { cf: String::new(), key: "k".into() };
    match block_on(store.executor.read(ctx, command)) {
        Ok(_) => Ok(()),
        Err(Error::Region(error)) => Err(error),
        Err(error) => panic!("{error}"),
    }
}

/// Covers 4B-region-error: the checks are in the order of the protocol. Each request here also
/// fails all later checks.
#[test]
fn an_outdated_request_context_returns_the_first_mismatch() {
    let store = Store::new();
    let valid = store.ctx.clone();
    assert_eq!(read(&store, &valid), Ok(()));

    let epoch = |version| Some(Epoch { conf_ver: 9, version });
    let mut ctx = CommandContext { store: 9, region: 9, peer: 9, epoch: epoch(4), ..valid.clone() };
    assert!(matches!(read(&store, &ctx), Err(RegionError::StoreNotMatch { requested: 9, .. })));
    ctx.store = 1;
    assert_eq!(read(&store, &ctx), Err(RegionError::RegionNotFound { region: 9 }));
    ctx.region = 2;
    assert!(matches!(read(&store, &ctx), Err(RegionError::MismatchPeerId { requested: 9, .. })));
    ctx.peer = 3;
    for version in [4, 6] {
        ctx.epoch = epoch(version);
        let Err(RegionError::EpochNotMatch { current }) = read(&store, &ctx) else {
            panic!("an epoch behind or ahead is refused");
        };
        assert_eq!(current[0].epoch.version, 5, "the current one is told");
    }
    ctx.epoch = None;
    assert!(matches!(read(&store, &ctx), Err(RegionError::Other(_))));
    ctx.epoch = epoch(5);
    assert_eq!(read(&store, &ctx), Ok(()), "data requests look at the version only");
    let missing = CommandContext { region: 0, ..valid };
    assert_eq!(read(&store, &missing), Err(RegionError::RegionNotFound { region: 0 }));
}

/// A region error would make the client retry a request that can never succeed.
#[test]
fn an_unknown_column_family_is_refused_before_the_region_is_checked() {
    let store = Store::new();
    let ctx = CommandContext { region: 9, ..store.ctx.clone() };
    macro_rules! assert_refused {
        ($method:ident: $($command:ident)*) => {$(
            let command = kiva_api::store::$command { cf: "other".into(), ..Default::default() };
            let error = block_on(store.executor.$method(&ctx, command)).expect_err("refused");
            let is_refused = matches!(error, Error::Refused(Refusal::UnknownFamily { .. }));
            assert!(is_refused, "{}: {error}", stringify!($command));
        )*};
    }
    assert_refused!(read: RawGet RawBatchGet RawGetTtl RawScan RawBatchScan);
    assert_refused!(write: RawBatchPut RawBatchDelete RawCompareAndSwap);
    assert_refused!(delete_range: RawDeleteRange);
}

#[test]
fn a_passed_deadline_returns_the_message_that_clients_match() {
    let store = Store::new();
    let now = store.clock.now();
    let late = CommandContext { deadline: Some(now + Duration::from_secs(1)), ..store.ctx.clone() };
    assert_eq!(read(&store, &late), Ok(()));
    store.clock.advance(Duration::from_secs(2));
    let Err(RegionError::ServerIsBusy { reason }) = read(&store, &late) else {
        panic!("too late");
    };
    assert_eq!(reason, error::DEADLINE_EXCEEDED);
}

/// Covers 4B-key-not-in-region.
#[test]
fn a_mutation_outside_the_region_writes_nothing() {
    let store = Store::with(ApiVersion::V1, KeyRange::new("b", "d").unwrap());
    let op = MutationOp::Put("v".into());
    let prewrite = requests::prewrite(&[("c", op.clone()), ("z", op)], 5);
    let error = block_on(store.executor.write(&store.ctx, prewrite)).expect_err("outside");
    let Error::Region(RegionError::KeyNotInRegion { key, .. }) = error else {
        panic!("{error}");
    };
    assert_eq!(key, kiva_base::Key::from("z").encode().0, "in the form of boundaries");
    let lock = kiva_base::Key::from("c").encode();
    assert_eq!(stored(&store.engine, Cf::Lock, lock.as_bytes()), None);

    let delete =
        RawBatchDelete { cf: String::new(), for_cas: false, keys: vec!["c".into(), "a".into()] };
    assert!(block_on(store.executor.write(&store.ctx, delete)).is_err());
    // The latches of the rejected commands are free; otherwise this would wait for ever.
    store.put("c", "v");
}

/// A caller that disconnects after its write was proposed neither cancels it nor releases its
/// latches early.
#[test]
fn a_disconnect_does_not_cancel_a_proposed_write() {
    let store = Store::new();
    for round in 0..200 {
        let pairs = vec![PutPair { key: "k".into(), value: format!("{round}").into(), ttl_s: 0 }];
        let put = store
            .executor
            .write(&store.ctx, RawBatchPut { cf: String::new(), for_cas: false, pairs });
        // The first poll proposes the write, and the future is dropped.
        let _ = put.now_or_never();
        let swap = kiva_api::store::RawCompareAndSwap {
            cf: String::new(),
            key: "k".into(),
            expected: Some(format!("{round}").into()),
            value: Some("swapped".into()),
            ttl_s: 0,
        };
        let reply = block_on(store.executor.write(&store.ctx, swap)).unwrap();
        assert!(reply.succeeded, "the latch was released before the put could be seen");
    }
}

#[test]
fn a_stopping_store_answers_accepted_writes_and_rejects_later_ones() {
    let store = Store::new();
    let pairs = |key: &'static str| vec![PutPair { key: key.into(), value: "v".into(), ttl_s: 0 }];
    let accepted = RawBatchPut { cf: String::new(), for_cas: false, pairs: pairs("taken") };
    let mut accepted = Box::pin(store.executor.write(&store.ctx, accepted));
    let answer = (&mut accepted).now_or_never();
    drop(store.threads);
    if answer.is_none() {
        block_on(accepted).expect("it was proposed before the store stopped");
    }
    let late = RawBatchPut { cf: String::new(), for_cas: false, pairs: pairs("late") };
    let error = block_on(store.executor.write(&store.ctx, late)).expect_err("stopped");
    assert!(matches!(error, Error::Region(RegionError::Other(_))), "{error}");
    assert!(stored(&store.engine, Cf::Default, b"taken").is_some());
    assert!(stored(&store.engine, Cf::Default, b"late").is_none());
    assert_eq!(store.engine.unsynced(), 0);
}
