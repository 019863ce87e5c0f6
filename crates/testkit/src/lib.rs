//! Test support that several crates share. No part of it is in a shipped binary.
//!
//! | module | for |
//! |---|---|
//! | [`script`] | behaviour tests as text files: readable keys, values and timestamps |
//! | [`sim`] | deterministic simulation from a seed: network, clocks, futures, faults |
//! | [`stepped`] | a cluster that a test drives by hand: deliver, hold back, crash, pass time |
//! | [`engine`] | an engine that a test counts, stalls, crashes or watches |
//! | [`check`] | consistency checkers: linearizability and snapshot isolation |
//! | [`placement`] | simulation of the scheduler's policies on stores modelled as numbers |
//! | [`workload`] | client workloads, each with an invariant to verify |

pub mod check;
pub mod engine;
#[cfg(feature = "placement")]
pub mod placement;
pub mod script;
pub mod sim;
#[cfg(feature = "stepped")]
pub mod stepped;
pub mod workload;
