//! Buffer batch get: reads back the uncommitted writes of a large transaction from its locks.
//!
//! Its client does not buffer them, and a snapshot read at its start timestamp does not see them.

use kiva_api::store::{BufferBatchGet, BufferedWrite};
use kiva_base::error::LockKind;
use kiva_engine::EngineSnapshot;

use crate::limits::encode_key;
use crate::outcome::{KeyResult, TxnError};
use crate::read_rules::ResponseSize;
use crate::reader::MvccReader;

/// Returns the uncommitted writes of the transaction, in the order of the request. Keys that it has
/// not written are left out, and locks of other transactions are ignored. Fails if the values
/// exceed `response_size_max` bytes.
pub fn buffer_batch_get(
    view: &dyn EngineSnapshot,
    request: &BufferBatchGet,
    response_size_max: usize,
) -> Result<KeyResult<Vec<BufferedWrite>>, TxnError> {
    let reader = MvccReader::new(view);
    let mut writes = Vec::new();
    let mut size = ResponseSize::default();
    for key in &request.keys {
        let encoded = match encode_key(key) {
            Ok(encoded) => encoded,
            Err(refusal) => return Ok(Err(refusal)),
        };
        if let Some(lock) = reader.own_lock(&encoded, request.start_ts)?
            && matches!(lock.kind, LockKind::Put | LockKind::Delete)
        {
            let value = reader.value_of_lock(&encoded, &lock)?;
            size.add(value.as_ref().map_or(0, |value| value.len()), Some(response_size_max))?;
            writes.push((key.clone(), value));
        }
    }
    Ok(Ok(writes))
}
