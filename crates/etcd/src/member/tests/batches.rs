//! A batch of the sequencer decides each command as if it came alone.

use futures_util::future::join_all;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, RngSeed, TestRunner};

use super::*;

const KEYS: [&str; 3] = ["a", "b", "c"];

fn operations() -> impl Strategy<Value = RequestOp> {
    let put = (select(&KEYS), 0..3i64, prop::bool::ANY).prop_map(|(key, lease, ignore_value)| {
        let put = PutRequest { key: key.into(), lease, ignore_value, ..Default::default() };
        Operation::RequestPut(PutRequest { prev_kv: true, ..put })
    });
    let delete = (select(&KEYS), select(&["", "c"])).prop_map(|(key, end)| {
        let delete = DeleteRangeRequest { key: key.into(), range_end: end.into(), prev_kv: true };
        Operation::RequestDeleteRange(delete)
    });
    let range = (0..8i64, prop::bool::ANY).prop_map(|(revision, count_only)| {
        Operation::RequestRange(RangeRequest { revision, count_only, ..prefix("") })
    });
    prop_oneof![3 => put, 1 => delete, 2 => range].prop_map(|it| RequestOp { request: Some(it) })
}

fn commands() -> impl Strategy<Value = Op> {
    // An empty comparison holds for a key that does not exist.
    let txn = (select(&KEYS), vec(operations(), 0..3), vec(operations(), 0..3)).prop_map(
        |(key, success, failure)| {
            let compare = vec![Compare { key: key.into(), ..Default::default() }];
            let txn = TxnRequest { compare, success, failure };
            RequestOp { request: Some(Operation::RequestTxn(txn)) }
        },
    );
    prop_oneof![
        4 => operations().prop_map(Op::Kv),
        4 => txn.prop_map(Op::Kv),
        2 => (1..3i64).prop_map(|id| Op::LeaseGrant(LeaseGrantRequest { id, ttl: 60 })),
        1 => (1..3i64).prop_map(Op::LeaseRevoke),
        1 => (1..8i64).prop_map(Op::Compact),
    ]
}

#[test]
fn a_batch_has_the_replies_and_keys_of_its_commands_one_by_one() {
    let rng_seed = RngSeed::Fixed(1);
    let config = Config { cases: 100, rng_seed, failure_persistence: None, ..<_>::default() };
    let result = TestRunner::new(config).run(&vec(commands(), 2..24), |ops| {
        let [mut together, mut alone] = [(); 2].map(|()| TestMember::start(Options::default()));
        let replies = together.drive(async |member| {
            join_all(ops.iter().map(|op| member.execute(&INTERNAL, op.clone()))).await
        });
        // The sequence counts batches.
        let decided = |reply: EtcdResult<Reply>| reply.map(|it| (it.revision, it.outcome));
        for (op, reply) in ops.iter().zip(replies) {
            let expected = alone.execute(&INTERNAL, op.clone());
            prop_assert_eq!(decided(reply), decided(expected), "{:?}", op);
        }
        let keys = |test: &TestMember| test.member.local_view().unwrap().range(&prefix(""));
        prop_assert_eq!(keys(&together), keys(&alone));
        Ok(())
    });
    result.unwrap();
}
