//! Recovery from the loss of a majority, as `kiva ctl recover` runs it.
//!
//! [`StoreRecovery`] works on a running cluster whose regions have lost their majority. The
//! decisions are in [`kiva_raftstore::recovery`]. [`LastMember`] and [`SurvivingStore`] work on
//! directories of stopped processes, when the scheduler has lost its majority or all its members.

mod grpc;
mod scheduler;

pub use grpc::connect;
pub use kiva_control::recovery::{StoreRecovery, StoreRecoveryError, Survey};
pub use kiva_raftstore::recovery::{Plan, PlannedRange, PlannedStep, ReplicaState};
pub use scheduler::{GroupState, LastMember, SchedulerRecoveryError, SurvivingStore};
