//! Parts that every server has: ports, threads, authorization, memory limits, probes and shutdown.
//!
//! [`runtime::serve`] serves a port. It [checks](access) and [counts](call_memory) each request
//! before any service sees it.

pub mod access;
pub mod call_deadline;
pub mod call_memory;
pub mod clock;
pub mod config;
pub mod connection_memory;
pub mod decompression;
pub mod endpoint_probe;
pub mod grpc;
pub mod grpc_message;
pub mod http;
pub mod limits;
mod memory_queue;
pub mod monitor;
pub mod port_memory;
pub mod reachability;
pub mod request_memory;
pub mod resources;
pub mod response_memory;
pub mod runtime;
pub mod start_error;
pub mod throttle;
pub mod wake_batch;

/// Version of TiKV and PD that servers report by default, instead of their own. Clients enable
/// features by it, so it names the release on which they can rely.
pub const REPORTED_VERSION: &str = "8.5.0";
