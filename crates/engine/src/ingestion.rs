//! Ingestion: many pairs that bypass the memtable, and may replace whole ranges.

use kiva_base::KeyRange;

use crate::batch::check_pair;
use crate::{Cf, EngineError};

/// Pairs on their way into an engine. Dropping them leaves no trace; do so after any error.
pub trait Ingestion: Send {
    /// Adds a put, or a delete for `None`. Keys must ascend strictly, by family and then by key.
    fn add(&mut self, cf: Cf, key: &[u8], value: Option<&[u8]>) -> Result<(), EngineError>;

    /// Writes out what is buffered, before a long wait.
    fn sync(&mut self) -> Result<(), EngineError> {
        Ok(())
    }

    /// Removes all keys in the `replaced` ranges and applies the pairs, atomically. That and all
    /// earlier writes are durable on return. The cost does not depend on the size of the ranges.
    /// Writes to them during the call may be lost or stay.
    fn commit(self: Box<Self>, replaced: &[(Cf, KeyRange)]) -> Result<(), EngineError>;
}

/// Check that ingested pairs ascend and are within the limits.
#[derive(Default)]
pub(crate) struct AscendingKeys {
    /// The last key, after the byte of its family.
    last: Vec<u8>,
}

impl AscendingKeys {
    /// Checks the next pair, and returns its key after the byte of its family.
    pub(crate) fn check(
        &mut self,
        cf: Cf,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<&[u8], EngineError> {
        check_pair(key, value.unwrap_or_default())?;
        if self.last.split_first() >= Some((&cf.byte(), key)) {
            return Err(EngineError::Malformed("ingested keys must be ascending"));
        }
        self.last.clear();
        self.last.push(cf.byte());
        self.last.extend_from_slice(key);
        Ok(&self.last)
    }
}
