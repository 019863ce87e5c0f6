//! Transport between two stores over loopback sockets. Each end has a mailbox instead of a store
//! loop.
//!
//! Tests with clients of their own run on two threads: a clean stop closes every connection
//! gracefully, and the clients need a thread to respond while the test waits for it.
#![expect(clippy::unwrap_used, reason = "what fails in a test fails the test")]

mod big;
mod frames;
mod lanes;
mod node;
mod parts;
mod snapshots;
