//! Consistency checkers for recorded histories.
//!
//! | module | purpose |
//! |---|---|
//! | [`history`] | records the operations of clients with their replies |
//! | [`mod@linearizable`] | checks that each key is a linearizable register |
//! | [`snapshot_isolation`] | checks snapshot isolation by timestamps |
//! | [`dependency_graph`] | checks snapshot isolation of lists by observed dependencies alone |
//!
//! Each checker is tested with histories that contain every known anomaly.

pub mod dependency_graph;
pub mod history;
pub mod linearizable;
pub mod snapshot_isolation;

pub use history::{KvOp, ObservedReply, OpHistory, OpOutcome, PendingOp, RecordedOp, Value};
pub use linearizable::{CheckSummary, Violation, linearizable};
