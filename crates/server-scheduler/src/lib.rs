//! The process of a scheduler member: its [start](scheduler), PD's [gRPC](service) and [HTTP](http)
//! interfaces, and the status page.

mod backups;
mod cluster_status;
pub mod config;
pub mod http;
mod leader_proxy;
pub mod limits;
mod runtime_pool;
pub mod scheduler;
pub mod service;
mod tidb_txns;
