//! Heartbeat: extends the TTL of a transaction's primary lock. A large transaction, which may run
//! for hours, also raises `min_commit_ts`, so that readers can ignore its locks.

use kiva_api::store::Heartbeat;
use kiva_base::EncodedKey;
use kiva_base::error::KeyError;
use kiva_engine::EngineSnapshot;

use crate::limits::encode_key;
use crate::outcome::{KeyResult, Outcome, TxnError};
use crate::reader::MvccReader;
use crate::requirements::{Requirements, StoredTs};
use crate::writer::MvccWriter;

impl Requirements for Heartbeat {
    fn keys(&self) -> Vec<EncodedKey> {
        vec![self.primary.encode()]
    }

    fn stored_ts(&self) -> StoredTs {
        StoredTs::of([self.min_commit_ts])
    }
}

/// Returns the new TTL in milliseconds. A heartbeat never shortens it.
pub fn heartbeat(
    view: &dyn EngineSnapshot,
    request: &Heartbeat,
) -> Result<Outcome<KeyResult<u64>>, TxnError> {
    let encoded = match encode_key(&request.primary) {
        Ok(encoded) => encoded,
        Err(refusal) => return Ok(Outcome::refused(refusal)),
    };
    let reader = MvccReader::new(view);
    let Some(mut lock) = reader.own_lock(&encoded, request.start_ts)? else {
        return Ok(Outcome::refused(KeyError::TxnNotFound {
            start_ts: request.start_ts,
            primary: request.primary.clone(),
        }));
    };
    let mut writer = MvccWriter::new();
    let before = (lock.ttl_ms, lock.min_commit_ts);
    lock.ttl_ms = lock.ttl_ms.max(request.advise_ttl_ms);
    if lock.generation.is_some() {
        lock.min_commit_ts = lock.min_commit_ts.max(request.min_commit_ts);
    }
    if (lock.ttl_ms, lock.min_commit_ts) != before {
        writer.put_lock(&encoded, &lock);
    }
    Ok(Outcome { batch: writer.into_batch(), reply: Ok(lock.ttl_ms) })
}
