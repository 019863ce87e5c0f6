//! Results of the transaction rules: a batch with a reply, a key error, or a storage failure.
//!
//! A **refusal** ([`KeyError`](kiva_base::KeyError)) is a regular answer of the protocol and part
//! of the reply. A **failure** ([`TxnError`]) means that the storage did not answer, or returned
//! bytes that this crate did not write. A broken invariant panics.

use kiva_base::codec::DecodeError;
use kiva_base::{EncodedKey, Timestamp};
use kiva_engine::{Cf, EngineError, WriteBatch};

pub use kiva_api::store::KeyResult;

/// Result of a write command: the batch to replicate, and the reply to send once it is applied. An
/// empty batch needs no replication, and the reply is valid at once.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "the reply is valid only after the batch is applied"]
pub struct Outcome<R> {
    /// Puts and deletes of the command, applied atomically. Empty if the reply is an error.
    pub batch: WriteBatch,
    /// Reply to the client.
    pub reply: R,
}

impl<R> Outcome<R> {
    /// Creates an outcome with an empty batch.
    pub fn unchanged(reply: R) -> Self {
        Self { batch: WriteBatch::new(), reply }
    }
}

impl<T, E> Outcome<Result<T, E>> {
    /// Creates an error reply with an empty batch.
    pub fn refused(error: E) -> Self {
        Self::unchanged(Err(error))
    }
}

/// Storage failure. Nothing was decided, and the client is told that the store failed.
#[derive(Debug, thiserror::Error)]
pub enum TxnError {
    /// The storage engine failed.
    #[error("read failed: {0}")]
    Engine(#[from] EngineError),
    /// A record or its key cannot be decoded.
    #[error("corrupt record in column family {}: {source}", cf.name())]
    Corrupt {
        /// Column family of the record.
        cf: Cf,
        /// Stored key, including its timestamp.
        key: EncodedKey,
        /// Decoding error.
        source: DecodeError,
    },
    /// The values exceed the largest response.
    #[error("the response exceeds the limit of {limit} bytes: request fewer keys")]
    ResponseTooLarge {
        /// Largest response in bytes.
        limit: usize,
    },
    /// The long value of a lock or write record is missing.
    #[error("the value written by transaction {start_ts} is missing: see `kiva ctl region check`")]
    MissingValue {
        /// Key of the record.
        key: EncodedKey,
        /// Start timestamp of the transaction that wrote the value.
        start_ts: Timestamp,
    },
}
