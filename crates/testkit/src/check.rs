//! Consistency checkers for recorded histories.
//!
//! | module | purpose |
//! |---|---|
//! | [`history`] | records the operations of clients with their replies |
//! | [`mod@linearizable`] | checks that each key is a linearizable register |
//! | [`dependency_graph`] | checks snapshot isolation of lists by observed dependencies alone |
//! | [`commit_log`] | records the versions that a simulated cluster has applied |
//! | [`log_replay`] | checks transactions of all kinds, bulk changes and feeds against that log |
//! | `feed` | builds a copy from a change feed, and checks the order of its events |
//! | `etcd` | checks responses and watches of etcd's API against a model |
//!
//! Each checker is tested with histories that contain every known anomaly; those of etcd's API
//! and of the change feed with seeded bugs.

pub mod commit_log;
pub mod dependency_graph;
#[cfg(feature = "cluster")]
pub mod etcd;
#[cfg(feature = "cluster")]
pub mod feed;
pub mod history;
pub mod linearizable;
pub mod log_replay;

use std::fmt;

pub use history::{KvOp, ObservedReply, OpHistory, OpOutcome, PendingOp, RecordedOp, Value};
pub use linearizable::{CheckSummary, Violation, linearizable};

/// Violation of a guarantee of transactions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Anomaly(pub String);

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Anomaly {}
