//! Commands that several tests send, and a view of what they have stored.

use kiva_api::store::RawScan;
use kiva_base::error::Assertion;
use kiva_base::{Key, Timestamp};
use kiva_engine::memory::MemoryEngine;
use kiva_engine::{Cf, Engine};
use kiva_txn::{Mutation, MutationOp, PessimisticLock, Prewrite};

/// Creates a prewrite of these keys, the first of which is the primary.
pub(crate) fn prewrite(mutations: &[(&str, MutationOp)], start_ts: u64) -> Prewrite {
    let key = |key: &str| Key(key.to_owned().into());
    let mutation = |(name, op): &(&str, MutationOp)| Mutation {
        key: key(name),
        op: op.clone(),
        assertion: Assertion::None,
    };
    Prewrite {
        mutations: mutations.iter().map(mutation).collect(),
        primary: key(mutations[0].0),
        start_ts: Timestamp(start_ts),
        lock_ttl_ms: 3_000,
        txn_size: mutations.len() as u64,
        ..Prewrite::default()
    }
}

/// Creates a pessimistic lock request that has seen all commits and returns the value.
pub(crate) fn lock_request(key: &str, txn: u64) -> PessimisticLock {
    let key = Key(key.to_owned().into());
    PessimisticLock {
        keys: vec![(key.clone(), Assertion::None)],
        primary: key,
        start_ts: Timestamp(txn),
        ttl_ms: 3_000,
        for_update_ts: Timestamp(1_000),
        ..PessimisticLock::default()
    }
}

/// Creates a lock request that returns the value.
pub(crate) fn locking_read(key: &str, txn: u64) -> PessimisticLock {
    PessimisticLock { returns_values: true, ..lock_request(key, txn) }
}

/// Creates a forward scan of the default family.
pub(crate) fn scan(start: &str, end: &str, limit: usize) -> RawScan {
    let key = |text: &str| Key(text.to_owned().into());
    RawScan {
        cf: String::new(),
        start: key(start),
        end: key(end),
        limit,
        key_only: false,
        order: kiva_engine::Order::Forward,
    }
}

/// Returns the bytes that the engine stores under a key.
pub(crate) fn stored(engine: &MemoryEngine, cf: Cf, key: &[u8]) -> Option<Vec<u8>> {
    engine.snapshot().get(cf, key).expect("memory").map(|value| value.to_vec())
}
