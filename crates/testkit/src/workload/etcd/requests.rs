//! Random requests on a few keys. Every write has a unique value, except the delete of one key.

use bytes::Bytes;
use kiva_etcd::keys::{branch, equals};
use kiva_etcd::pb::compare::TargetUnion;
use kiva_etcd::pb::range_request::{SortOrder, SortTarget};
use kiva_etcd::pb::*;

use crate::sim::{Probability, SimRng};

/// Keys of a single letter. Transactions delete below `e` and put from there on, because one
/// revision must not do both to a key. The last ones are left to leases, so that they expire.
const KEYS: &[u8] = b"abcdefghij";

fn key(position: usize) -> Bytes {
    Bytes::from_static(&KEYS[position..=position])
}

fn sometimes(rng: &mut SimRng) -> bool {
    rng.happens(Probability::percent(25))
}

fn keys(rng: &mut SimRng) -> (Bytes, Bytes) {
    let first = rng.index(KEYS.len() - 1);
    match rng.index(3) {
        0 => (key(first), Bytes::new()),
        1 => (key(first), key(first + 1 + rng.index(KEYS.len() - 1 - first))),
        _ => (key(first / 3), Bytes::from_static(&[0])),
    }
}

fn put(rng: &mut SimRng, position: usize) -> PutRequest {
    let value = rng.next_u64().to_string().repeat(1 + rng.index(3)).into();
    PutRequest { key: key(position), value, prev_kv: sometimes(rng), ..Default::default() }
}

/// Returns a put that is to get a lease.
pub(super) fn leased_put(rng: &mut SimRng) -> PutRequest {
    let position = KEYS.len() - 1 - rng.index(3);
    put(rng, position)
}

fn range(rng: &mut SimRng) -> RangeRequest {
    let (key, range_end) = keys(rng);
    let mut range = RangeRequest { key, range_end, ..Default::default() };
    range.limit = rng.number(0..4) as i64;
    range.keys_only = sometimes(rng);
    match rng.index(8) {
        0 => range.count_only = true,
        1 => range.min_mod_revision = rng.number(0..300) as i64,
        2 => {
            range.set_sort_target(SortTarget::Mod);
            range.set_sort_order(SortOrder::Descend);
        }
        _ => {}
    }
    range
}

/// Returns a revision near the current one, or zero.
fn near(rng: &mut SimRng, revision: i64) -> i64 {
    (revision + 2 - rng.number(0..30) as i64).max(0)
}

/// Returns an operation; `revision` is the highest that was seen.
pub(super) fn operation(rng: &mut SimRng, revision: i64) -> Operation {
    let position = rng.index(KEYS.len() - 2);
    match rng.index(12) {
        0..3 => Operation::RequestPut(put(rng, position)),
        3 => Operation::RequestDeleteRange(DeleteRangeRequest {
            key: key(position),
            prev_kv: sometimes(rng),
            ..Default::default()
        }),
        4..7 => Operation::RequestTxn(txn(rng, revision, 4)),
        7 => {
            let old = RangeRequest { revision: near(rng, revision), ..range(rng) };
            let write = Operation::RequestPut(put(rng, position));
            let success = branch([Operation::RequestRange(old), write]);
            Operation::RequestTxn(TxnRequest { success, ..Default::default() })
        }
        _ => Operation::RequestRange(RangeRequest {
            revision: if sometimes(rng) { near(rng, revision) } else { 0 },
            serializable: rng.happens(Probability::percent(40)),
            ..range(rng)
        }),
    }
}

/// Returns a transaction that puts keys from the position `free` on.
fn txn(rng: &mut SimRng, revision: i64, free: usize) -> TxnRequest {
    let mut compare = || {
        let operand = match rng.index(4) {
            0 => TargetUnion::Version(rng.number(0..4) as i64),
            1 => TargetUnion::CreateRevision(near(rng, revision)),
            2 => TargetUnion::ModRevision(near(rng, revision)),
            _ => TargetUnion::Value(Bytes::from_static(b"5")),
        };
        Compare { result: rng.index(4) as i32, ..equals(key(rng.index(KEYS.len())), operand) }
    };
    let compare = vec![compare()];
    let mut operations = || {
        let mut operations = vec![Operation::RequestRange(range(rng))];
        if !sometimes(rng) {
            operations.push(Operation::RequestPut(put(rng, free)));
            if sometimes(rng) {
                let range_end = key(4);
                let key = key(rng.index(4));
                let prev_kv = sometimes(rng);
                let delete = DeleteRangeRequest { key, range_end, prev_kv };
                operations.push(Operation::RequestDeleteRange(delete));
            }
            if free < 7 && rng.happens(Probability::percent(40)) {
                operations.push(Operation::RequestTxn(txn(rng, revision, free + 1)));
            }
        }
        rng.shuffle(&mut operations);
        branch(operations)
    };
    TxnRequest { compare, success: operations(), failure: operations() }
}

/// Returns a watch that starts now, near `revision`, or exactly at `compacted`.
pub(super) fn watch(rng: &mut SimRng, revision: i64, compacted: i64) -> WatchCreateRequest {
    let (key, range_end) = keys(rng);
    WatchCreateRequest {
        key,
        range_end,
        start_revision: [0, compacted, compacted, near(rng, revision)][rng.index(4)],
        progress_notify: sometimes(rng),
        filters: Vec::from_iter(sometimes(rng).then(|| rng.index(2) as i32)),
        prev_kv: !sometimes(rng),
        watch_id: 0,
        fragment: sometimes(rng),
    }
}
