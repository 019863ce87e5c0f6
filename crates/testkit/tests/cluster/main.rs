//! The product's stores in the simulator, under all faults, with all workloads.
//!
//! `KIVA_SIM_SEEDS` sets the number of seeds; the default gives each workload a few.
//! `cargo xtask ci` has more. Its full tier has enough for all counts of rare events, and also runs
//! the ignored tests.

mod simulations;
