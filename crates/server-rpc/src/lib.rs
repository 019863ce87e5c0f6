//! Parts that every server has: ports, threads, authorization, memory limits, probes and shutdown.
//!
//! [`runtime::serve`] serves a port. It [checks](access) and [counts](memory::call) each request
//! before any service sees it.

pub mod access;
pub mod call_deadline;
pub mod clock;
pub mod config;
pub mod decompression;
pub mod endpoint_probe;
pub mod grpc;
pub mod grpc_message;
pub mod http;
pub mod limits;
pub mod memory;
pub mod monitor;
pub mod reachability;
pub mod resources;
pub mod runtime;
pub mod start_error;
pub mod throttle;
pub mod wake_batch;

/// Version of TiKV and PD that servers report by default, instead of their own. Clients enable
/// features by it, so it names the release on which they can rely.
pub const REPORTED_VERSION: &str = "8.5.0";
