//! Status of a cluster: is it healthy, what is slow and why, where is the data, what is moving.
//!
//! ```text
//!   stores ── StoreActivity ──▶ ActivityHistory ─┐                  ┌─▶ JSON
//!   regions ── load ──────────▶ HeatHistory ─────┼─▶ StatusDocument ┼─▶ page
//!   scheduler ────────────────▶ ClusterFacts ────┘                  └─▶ `kiva ctl status`
//! ```
//!
//! The leading scheduler keeps both histories in memory, for an hour. [`diagnose`] makes the
//! document, and every view is made from the document alone, so they cannot disagree. All of it is
//! pure: the time is an argument.

mod activity;
mod bottleneck;
mod diagnosis;
mod document;
mod domains;
mod facts;
mod heat;
pub mod limits;
mod links;
mod messages;
pub mod page;
mod quorum;
mod replication;
mod restart_check;
pub mod tables;
pub mod units;

pub use activity::{ActivityHistory, EngineActivity, SlowCommand, StoreActivity};
pub use diagnosis::{diagnose, without_leader};
pub use document::*;
pub use facts::{ClusterFacts, LinkFacts, MachineFacts, NodeKind, RegionFacts, VoterFacts};
pub use heat::HeatHistory;
pub use quorum::{StopVerdict, judge_stop};
pub use restart_check::RestartCheck;
