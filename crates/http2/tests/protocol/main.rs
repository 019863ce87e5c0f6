//! Client and server: with each other, with the crate `h2`, and with peers that break rules.
//!
//! Sockets are pipes in memory, and all tasks of a test share a thread.

#![expect(clippy::disallowed_methods, reason = "the ends of a connection are tasks")]

mod calls;
mod frames;
mod support;
