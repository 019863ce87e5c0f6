//! Kiva on the network: gRPC services, HTTP routes, configuration and shutdown.
//!
//! A service decodes a request, calls the crate that executes it, and encodes the response; no
//! decisions are made here. Every port is served by [`runtime::serve`].

mod access;
mod call_memory;
pub mod clock;
mod cluster_status;
pub mod config;
mod connection_memory;
mod decompression;
pub mod etcd;
mod grpc_message;
pub mod http;
mod initial_regions;
pub mod inspect;
mod leader_proxy;
pub mod limits;
pub mod monitor;
mod private_dir;
mod reachability;
mod read_budget;
pub mod recovery;
mod replicas;
mod request_memory;
pub mod resources;
mod response_memory;
pub mod runtime;
pub mod scheduler;
pub mod scheduler_client;
pub mod service;
mod start_error;
pub mod store;
mod tidb_txns;
pub mod transport;
mod wake_batch;

/// Version of TiKV and PD that servers report by default, instead of their own. Clients enable
/// features by it, so it names the release on which they can rely.
pub const REPORTED_VERSION: &str = "8.5.0";
