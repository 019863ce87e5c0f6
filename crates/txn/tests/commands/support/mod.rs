//! Runner of the transaction scripts, and its output format.

pub(crate) mod print;
pub(crate) mod runner;
pub(crate) mod stream;

use kiva_base::{ClusterVersion, Timestamp};
use kiva_txn::{Prewrite, PrewriteRules};

/// Returns the rules for the client that sends this request. TiKV's Go client bounds the commit
/// timestamp and accepts a fallback, and its Rust client does neither.
pub(crate) fn rules_of(request: &Prewrite, max_ts: Timestamp) -> PrewriteRules {
    let accepts_fallback = !request.min_commit_ts.is_zero() || !request.max_commit_ts.is_zero();
    PrewriteRules { max_ts, version: ClusterVersion::CURRENT, accepts_fallback }
}
