//! The scheduler of a cluster: timestamps, ids, region metadata and placement.
//!
//! The scheduler allocates timestamps ([`tso`]) and ids ([`id`]), knows every store ([`store`]) and
//! region ([`regions`]), decides how far old versions may be collected ([`gc`]), and stores
//! cluster-wide settings ([`settings`]) and the cluster version ([`upgrade`]).
//!
//! Placement keeps the desired peers on every region. [`check`] finds faults of a single region,
//! given the current stores ([`cluster`]), and [`balance`] evens out the stores; an [`operator`]
//! carries out the change step by step, and the [`coordinator`] sends the steps that keep the
//! region's [`isolation`] to its leader. Administrators control placement with [`rules`] for key
//! ranges, the dynamic [`config`], and weights per store; clients with rule groups and
//! [`region_labels`]. [`log_loss`] detects stores that lost part of their log, [`deadlock`] finds
//! deadlocks between transactions on different stores, and [`quota`] shares the rate of a resource
//! group among its clients.
//!
//! Decisions are pure: each of these modules is a value that receives the time and confirmations of
//! saved changes as arguments. [`state`] combines them and defines the changes that must survive as
//! plain commands; [`Scheduler`] is the handle that decides, saves and applies, in this order.
//!
//! ```text
//!   request    ──▶ decide (memory) ──▶ StateCommand ──▶ storage (majority) ──▶ apply ──▶ reply
//!   heartbeat  ──▶ State (memory) ┄┄▶ saved within a second
//!              ┄┄▶ Coordinator (own thread) ──▶ next operator step of the region
//!   timestamps ──▶ TimestampOracle (memory), below a window saved before
//! ```
//!
//! A cluster has one, three or five scheduler [`members`]. Their records are in a region of which
//! each member has a [`replica`]; the leader of that region is the leader of the scheduler, and the
//! other members forward requests to it ([`leadership`]).
//!
//! Invariants:
//!
//! - Timestamps rise across restarts and leader changes, and no id is allocated twice.
//! - The changes of a request are saved by a majority before the reply. Only region heartbeats are
//!   saved later, because leaders repeat them.
//! - A member without a valid lease allocates nothing: the lease is checked after a timestamp is
//!   drawn.
//! - The scheduler never changes a region itself. Region leaders are the source of truth.

pub mod balance;
pub mod candidate;
pub mod check;
pub mod cluster;
pub mod cluster_clock;
pub mod cluster_time;
pub mod config;
pub mod coordinator;
pub mod deadlock;
pub mod error;
pub mod event;
pub mod flaw;
pub mod gc;
pub mod id;
mod import_plan;
pub mod isolation;
pub mod keyspace;
pub mod knobs;
pub mod leadership;
pub mod limits;
pub mod log_loss;
pub mod machine_monitor;
pub mod members;
pub mod meta_storage;
pub mod node_history;
pub mod node_report;
pub mod operator;
pub mod operator_history;
pub mod permit;
pub mod quota;
mod range_index;
pub mod range_journal;
pub mod recovery;
pub mod region_labels;
pub mod regions;
pub mod replica;
pub mod rules;
mod scheduler;
pub mod settings;
pub mod state;
pub mod storage;
pub mod store;
pub mod tso;
pub mod upgrade;
pub mod wire;

pub use config::ScheduleConfig;
pub use error::{Error, RequestError, SchedulerOpenError};
pub use keyspace::{Keyspace, KeyspaceState};
pub use members::{JoinRequest, Member};
pub use operator::Instruction;
pub use regions::RegionHeartbeat;
pub use scheduler::metrics::{RegionCensus, SchedulerCounters};
pub use scheduler::{
    ImportError, ImportSender, Options, RegionOrder, SafePointAdvance, Scheduler, StoreDescription,
    VoterCheck,
};
pub use settings::{ApiVersion, ClusterSettings, RequestedSettings};
pub use storage::LeadershipLost;
pub use store::{Store, StoreSettings, StoreState, StoreStats, StoreView};
