//! The control plane: protocols by which stores, the scheduler and tools keep a cluster together.
//!
//! | process | protocol |
//! |---|---|
//! | store | [`registration`], assembly of the [`store`], the [`agent`]'s reports, [`failover`] |
//! | [`member`] of the scheduler | founding or joining, reports, changes of its two groups |
//! | both | the [`users`] that they enforce |
//! | leader of the scheduler | [`answers`] to nodes, rounds of [`gc`], facts of the [`status`] |
//! | `kiva ctl` | [`drain`] of nodes before their restart |
//! | `kiva ctl recover` | [`recovery`] of regions without a majority |
//!
//! Time comes from a [`Clock`](kiva_base::Clock), and other processes are behind ports. The servers
//! implement these with gRPC, the simulator with its own network, so both run the same decisions.
//! A protocol that never ends is stopped by dropping its future.

pub mod agent;
pub mod answers;
mod cluster_version;
pub mod drain;
pub mod error;
pub mod failover;
pub mod gc;
mod initial_regions;
pub mod limits;
pub mod member;
mod permits;
mod pool;
pub mod port;
pub mod range_journal;
pub mod recovery;
pub mod registration;
pub mod report_queue;
mod signal;
pub mod status;
pub mod store;
pub mod timestamps;
pub mod users;
pub mod wire;
