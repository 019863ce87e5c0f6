//! Tests of the client against real stores in memory: single-threaded, without a runtime, with
//! simulated time that advances when all tasks are idle. Tests over real sockets are in the crate
//! `server`, so that an edit of the client compiles no server here.

#![allow(clippy::unwrap_used, reason = "tests may panic")]

mod async_commit;
mod atomic;
mod crash;
mod feed_group;
mod gc_barrier;
mod large;
mod locking;
mod locks;
mod lost_answers;
mod progress;
mod raw;
mod repeated_commits;
mod replicas;
mod resolver;
mod rivals;
mod routing;
mod serializable;
mod settle;
mod stream;
mod tracing_spans;
mod transaction;
