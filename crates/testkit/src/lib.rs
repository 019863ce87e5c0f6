//! Test support that several crates share. No part of it is in a shipped binary.
//!
//! | module | for |
//! |---|---|
//! | [`script`] | behaviour tests as text files: readable keys, values and timestamps |
//! | [`sim`] | deterministic simulation from a seed: network, clocks, futures, faults |
//! | `stepped` | a cluster that a test drives by hand: deliver, hold back, crash, pass time |
//! | `client_world` | the product's client on that cluster: traces and faults of calls |
//! | [`engine`] | an engine that a test counts, stalls, crashes or watches |
//! | [`check`] | consistency checkers: linearizability and snapshot isolation |
//! | `placement` | simulation of the scheduler's policies on stores modelled as numbers |
//! | [`workload`] | client workloads, each with an invariant to verify |
//! | [`witness`], `seeded_bug` | seeded bugs in ordinary tests, and in the simulator |
//!
//! The modules without a link need a feature of this crate.

pub mod check;
#[cfg(feature = "cluster")]
pub mod client_world;
pub mod engine;
#[cfg(feature = "placement")]
pub mod placement;
pub mod script;
#[cfg(feature = "cluster")]
pub mod seeded_bug;
pub mod sim;
#[cfg(feature = "stepped")]
pub mod stepped;
#[cfg(feature = "cluster")]
mod store_service;
pub mod witness;
pub mod workload;
