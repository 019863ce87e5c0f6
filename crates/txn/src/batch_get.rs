//! Batch get: reads the values of several keys at one timestamp.

use kiva_api::store::{BatchGet, Pair};
use kiva_base::Timestamp;
use kiva_base::error::KeyError;
use kiva_engine::EngineSnapshot;

use crate::limits::encode_key;
use crate::outcome::{KeyResult, TxnError};
use crate::read_rules::{ReadRules, ResponseSize};
use crate::reader::MvccReader;
use crate::requirements::Requirements;

impl Requirements for BatchGet {
    fn max_ts(&self) -> Option<Timestamp> {
        crate::raises_max_ts(self.version)
    }
}

/// Returns one pair for each key that has a value or a blocking lock, in the order of the request.
/// An error other than a lock fails the whole request.
pub fn batch_get(
    view: &dyn EngineSnapshot,
    request: &BatchGet,
    rules: &ReadRules,
) -> Result<KeyResult<Vec<Pair>>, TxnError> {
    let reader = MvccReader::new(view);
    let mut pairs = Vec::new();
    let mut size = ResponseSize::default();
    for key in &request.keys {
        let encoded = match encode_key(key) {
            Ok(encoded) => encoded,
            Err(refusal) => return Ok(Err(refusal)),
        };
        let pair = match rules.read(&reader, key, &encoded, request.version)? {
            Ok(None) => continue,
            Ok(Some((commit_ts, value))) => Pair::Value { key: key.clone(), value, commit_ts },
            Err(KeyError::Locked(lock)) => Pair::Locked(lock),
            Err(refusal) => return Ok(Err(refusal)),
        };
        size.add_pair(&pair, rules.response_size_max)?;
        pairs.push(pair);
    }
    Ok(Ok(pairs))
}
