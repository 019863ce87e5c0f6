//! Coprocessor: the parts of SQL queries that TiDB pushes down to a store.
//!
//! ```text
//!  ranges ─▶ scan ─▶ batch ─▶ selection ─▶ projection ─▶ aggregation, top-n, limit ─▶ chunks
//!                    up to 1,024 rows, whose columns are decoded when they are first used
//! ```
//!
//! [`execute`] is a function of a request, a [`Snapshot`] and an [`Environment`]. It knows no
//! regions, locks or threads. Start with `exec` for the pipeline, `expr` for the functions, and
//! `codec` for TiDB's formats.
//!
//! The client decides what it pushes down, and a store cannot decline. So whatever is not
//! implemented is an [`Error::Unsupported`] that names it, never an approximation.

mod analyze;
mod batch;
mod charset;
mod checksum;
mod codec;
mod collation;
mod column;
mod context;
mod decimal;
mod error;
mod exec;
mod expr;
mod json;
pub mod limits;
mod regexp;
mod scan;
mod sort_key;
mod time;
pub mod tipb;
mod types;
mod vector;

use bytes::Bytes;
use kiva_base::KeyRange;
use kiva_base::clock::Clock;
use prost::Message;

use crate::tipb::footprint;
pub use error::{Error, Result};
pub use scan::{PairStream, ScanRequest, Snapshot};

/// Request type of a pipeline of executors.
pub const DAG: i64 = 103;
/// Request type of statistics.
pub const ANALYZE: i64 = 104;
/// Request type of a checksum.
pub const CHECKSUM: i64 = 105;

/// Plan with the keys that it reads.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// [`DAG`], [`ANALYZE`] or [`CHECKSUM`].
    pub kind: i64,
    /// Encoded message of [`tipb`].
    pub plan: Bytes,
    /// Ascending ranges of user keys.
    pub ranges: Vec<KeyRange>,
    /// Rows after which a response may end; 0 if the client expects all.
    pub paging_size: u64,
}

/// Inputs of a request that come from the store.
#[derive(Clone, Copy)]
pub struct Environment<'a> {
    /// Clock for `SYSDATE`, `UUID` and the times of `EXPLAIN ANALYZE`.
    pub clock: &'a dyn Clock,
    /// Seed of samples, hash tables and `UUID`.
    pub seed: u64,
    /// Largest result in bytes.
    pub result_size_max: usize,
}

/// Result of a plan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Response {
    /// Encoded message of [`tipb`].
    pub data: Bytes,
    /// Keys that a page has covered; `None` if no more are left.
    pub range: Option<KeyRange>,
    /// Number of pairs that were read.
    pub scanned: usize,
}

impl Request {
    /// Returns true for a lookup of a few rows, which takes microseconds.
    pub fn is_short(&self) -> bool {
        self.plan.len() <= limits::SHORT_PLAN_SIZE_MAX
            && self.ranges.len() <= limits::SHORT_RANGES_MAX
            && self.ranges.iter().all(scan::is_one_row)
    }

    /// Returns true if the plan may call [`Snapshot::get_if_local`].
    pub fn has_index_lookup(&self) -> bool {
        self.kind == DAG && footprint::has_output_channel(&self.plan)
    }
}

/// Executes a request.
pub fn execute(
    snapshot: &dyn Snapshot,
    request: &Request,
    environment: Environment<'_>,
) -> Result<Response> {
    if request.plan.len() > limits::PLAN_SIZE_MAX {
        return Err(Error::TooLarge { what: "plan", limit: limits::PLAN_SIZE_MAX });
    }
    let plan = request.plan.clone();
    let ranges = &request.ranges[..];
    match request.kind {
        DAG => exec::run(snapshot, request, footprint::DAG.decode(plan)?, environment),
        ANALYZE => {
            analyze::run(snapshot, ranges, footprint::ANALYZE.decode(plan)?, environment.seed)
        }
        CHECKSUM => checksum::run(snapshot, ranges, Message::decode(plan)?),
        other => Err(Error::Unsupported(format!("request type {other}"))),
    }
}
