//! Deterministic simulation in one thread: every choice comes from one seed.
//!
//! The product's loops, and the futures of the layers above them, depend on no real clock, thread
//! or system randomness. So a program that calls them in an order drawn from a seed runs a whole
//! cluster, and the same seed gives the same run to the byte, which [`EventTrace::hash`] shows.
//!
//! | part | purpose |
//! |---|---|
//! | [`rng`] | named streams of random numbers, independent of each other |
//! | [`host`] | names of the simulated hosts: stores, schedulers, clients |
//! | [`clock`] | the true time and each host's clock: drift, jumps, timers |
//! | [`executor`] | the futures: polls a ready one, drops one when its caller disconnects |
//! | [`network`] | messages in flight: delayed, lost, duplicated, reordered, partitioned |
//! | [`calls`] | RPCs that futures send over the network |
//! | [`faults`] | the fault schedule, drawn before the run begins |
//! | [`trace`] | one line per event: a hash of all lines, and the last ones for debugging |
//! | [`runner`] | the main loop: runs a workload on a cluster under faults and returns the result |
//! | `cluster` | the cluster itself: the product's stores, scheduler and clients on these parts |
//!
//! A step delivers a message, runs one iteration of a loop, completes a disk write, polls a task or
//! injects a fault. When no step is possible, the true time advances to the first moment at which
//! one is. A cluster implements [`SystemUnderTest`]; [`runner::run_workload`] steps it.

#[cfg(feature = "stepped")]
pub(crate) mod backlog;
pub mod calls;
pub mod clock;
#[cfg(feature = "cluster")]
pub mod cluster;
pub mod coverage;
pub mod executor;
pub mod faults;
pub mod host;
pub mod network;
pub mod rng;
pub mod runner;
pub mod trace;

pub use clock::{LocalClock, SimTime};
#[cfg(feature = "cluster")]
pub use cluster::SimCluster;
pub use executor::{SimExecutor, SimSpawner, TaskId};
pub use faults::{DiskFault, Fault, FaultProfile, FaultSchedule, StopMode};
pub use host::Host;
pub use network::{Delivery, LinkConditions, SimNetwork};
pub use rng::{Probability, SimRng};
pub use runner::{RunFailure, RunSummary, SimContext, SystemUnderTest};
pub use trace::{EventTrace, TraceHash};
