//! Consistency checkers for recorded histories.
//!
//! | module | purpose |
//! |---|---|
//! | [`history`] | records the operations of clients with their replies |
//! | [`mod@linearizable`] | checks that each key is a linearizable register |
//! | [`snapshot_isolation`] | checks snapshot isolation by timestamps |
//! | [`dependency_graph`] | checks snapshot isolation of lists by observed dependencies alone |
//! | [`commit_log`] | records the versions that a simulated cluster has applied |
//! | [`log_replay`] | checks transactions of all kinds, bulk changes and feeds against that log |
//! | `feed` | checks order, uniqueness and atomicity of a change feed |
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
pub mod snapshot_isolation;

pub use history::{KvOp, ObservedReply, OpHistory, OpOutcome, PendingOp, RecordedOp, Value};
pub use linearizable::{CheckSummary, Violation, linearizable};
