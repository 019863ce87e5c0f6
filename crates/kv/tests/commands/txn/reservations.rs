//! Writes into the keys that an older transaction has reserved.

use std::pin::pin;

use futures_executor::block_on;
use futures_util::FutureExt;
use kiva_api::store::Reserve;
use kiva_base::{Clock, KeyRange, RegionError, Timestamp};
use kiva_kv::limits::LOCK_WAIT_MAX;
use kiva_kv::{CommandContext, Error};
use kiva_testkit::stepped::ThreadedStore as Store;
use kiva_txn::MutationOp;

use crate::async_commit::leader_store;
use crate::requests::prewrite;

#[test]
fn after_its_wait_only_a_write_with_a_deadline_is_refused() {
    let store = leader_store();
    let Store { executor, ctx, clock, .. } = &store;
    let age = Timestamp(5);
    let queue =
        Reserve { age, hold: Reserve::HOLD_MAX, reads: vec![KeyRange::ALL], ..Reserve::default() };
    for request in [queue.clone(), Reserve { start_ts: age, ..queue }] {
        assert_eq!(block_on(executor.reserve(ctx, request)).unwrap(), 0);
    }
    let write = |deadline| {
        let ctx = CommandContext { deadline, ..ctx.clone() };
        let mut write = pin!(executor.write(&ctx, prewrite(&[("k", MutationOp::Delete)], 10)));
        assert!(write.as_mut().now_or_never().is_none());
        clock.advance(LOCK_WAIT_MAX);
        block_on(write)
    };
    let refused = write(Some(clock.now() + Reserve::HOLD_MAX));
    assert!(matches!(refused, Err(Error::Region(RegionError::ServerIsBusy { .. }))), "{refused:?}");
    write(None).unwrap().unwrap();
}

kiva_testkit::witnesses! {
    TxnFlaw::ReservationRefusesAll => after_its_wait_only_a_write_with_a_deadline_is_refused,
}
