//! Tests of the client against real stores in memory: single-threaded, without a runtime, with
//! simulated time that advances when all tasks are idle. Only `sockets` and `former_ports` use a
//! real network.

#![allow(clippy::unwrap_used, reason = "tests may panic")]

mod async_commit;
mod atomic;
mod crash;
mod former_ports;
mod gc_barrier;
mod large;
mod locking;
mod locks;
mod lost_answers;
mod progress;
mod raw;
mod replicas;
mod resolver;
mod rivals;
mod routing;
mod serializable;
mod settle;
mod sockets;
mod stream;
mod tracing_spans;
mod transaction;
