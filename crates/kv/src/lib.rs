//! Command execution on a store: latches, snapshot, decision and proposal.
//!
//! This crate connects two lower layers that do not know each other: `txn` has the transaction
//! rules and never waits, `raftstore` replicates batches without knowledge of keys. Start with
//! [`executor`], which has the request path.
//!
//! | module | purpose |
//! |---|---|
//! | [`executor`] | request path of reads and writes |
//! | [`command`] | interface between commands and executor |
//! | `dispatch` | the executor's entry point for each transactional command |
//! | [`admission`] | admission control |
//! | [`api_check`] | checks of API version and key prefix |
//! | [`raw`] | raw commands, and the format of raw values |
//! | [`txn`] | transactional commands |
//! | [`import`] | bulk import |
//! | `flashback` | reset of a range to an earlier timestamp |
//! | `changes` | reads of committed changes, for the change feed |
//! | [`latch`] | latches |
//! | `wait_table` | queues for locks and reservations, the wait-for graph |
//! | `memory_locks` | in-memory pessimistic locks |
//! | [`max_ts`] | largest read timestamp |
//! | `async_commit` | in-flight writes of async commit and 1PC |
//! | `cancellation` | cancellation of long reads |
//! | `slow_query_log` | slow query log |
//! | [`metrics`] | durations by kind and stage, refusals by reason |
//! | [`orphans`] | expired locks to be resolved |
//! | [`txn_status_cache`] | status of large transactions |
//! | [`gc`] | garbage collection |
//! | `compaction_filter` | garbage collection during compactions |
//! | [`split`] | split keys, also for responses that are too large |
//! | [`concurrency_manager`] | state of led regions: max-ts, locks, lock waits |
//! | [`safe_ts`] | oldest locks, which limit stale reads |
//!
//! Invariants:
//!
//! - A write is answered only when it is durable.
//! - No other write changes the keys of a command between its snapshot and its apply.
//! - A caller that disconnects does not cancel a proposed write.
//!
//! This crate has no sockets, threads or generated types, and no clock except the
//! [`kiva_base::Clock`] passed in.

pub mod api_check;
mod async_commit;
mod cancellation;
mod capabilities;
mod changes;
pub mod command;
mod compaction_filter;
pub mod concurrency_manager;
#[cfg(feature = "sql")]
mod coprocessor;
mod delete_versions;
mod destroy;
mod digest_filter;
mod dispatch;
pub mod error;
pub mod executor;
mod flashback;
pub mod future_ts;
pub mod gc;
pub mod gc_hints;
pub mod import;
pub mod knobs;
pub mod latch;
pub mod limits;
pub mod manual_compaction;
pub mod max_ts;
mod memory_locks;
pub mod metrics;
pub mod options;
pub mod orphans;
pub mod range_journal;
pub mod raw;
pub mod safe_ts;
pub mod salvage;
mod slow_query_log;
pub mod split;
pub mod txn;
pub mod txn_status_cache;
mod wait_policy;
mod wait_table;

pub use capabilities::ClientCapabilities;
pub use command::{
    Command, CommandContext, KeyAccess, ReadCommand, ReadStats, RegionView, WriteCommand,
};
pub use compaction_filter::GcCompactionFilter;
#[cfg(feature = "sql")]
pub use coprocessor::Coprocess;
pub use delete_versions::DeleteVersions;
pub use digest_filter::digest_filter;
pub use dispatch::Dispatch;
pub use error::{Error, Failure, Refusal};
pub use executor::{BlockingPool, Executor, ExecutorPorts, ExecutorStats, InlinePool};
pub use flashback::Flashback;
pub use kiva_api::admission;
pub use kiva_base::api_version::{ApiVersion, KeyMode};
pub use kiva_txn::salvage::MissingValues;
pub use metrics::{CommandKind, CommandStage, CommandTotals, KindTotals, RefusalReason};
pub use options::Options;
pub use slow_query_log::SlowQuery;
pub use wait_policy::WaitPolicy;
