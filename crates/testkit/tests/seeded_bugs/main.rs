//! Tests the simulator itself: each run has a seeded bug, which the checks must find.

#![expect(clippy::print_stdout, reason = "reports the seed that finds each bug")]

mod narrowed;
mod placement;
mod search;
mod seeds;
mod unreadable;
