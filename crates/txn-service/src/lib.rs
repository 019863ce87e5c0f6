//! Logic of the transaction service: valid requests, executed with a client.
//!
//! `server-txn` puts gRPC, JSON, rights and memory limits in front of it. The simulator calls it
//! directly.
//!
//! A server keeps no transaction. The caller buffers its writes and remembers its reads, and sends
//! both with the commit. Its place among rivals travels in a [`token`].
//!
//! Invariant: only [`TxnError::Unknown`] leaves open whether a request has committed.

mod commit;
mod error;
pub mod knobs;
pub mod limits;
mod read;
mod scan;
pub mod token;

pub use commit::{
    CommitAttempt, KeyUse, KeyWrite, MayReserve, SeenCommits, ValidCommit, ValidSettle,
};
pub use error::TxnError;
pub use read::{ReadPairs, ValidGet, begin, pair_size};
pub use scan::ValidScan;
