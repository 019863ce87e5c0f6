//! All servers of Kiva under one name, with their [configuration file](config) and the tools that
//! [inspect] and [recover](recovery) their data.
//!
//! Each process has a crate of its own, whose public items are re-exported here.

pub mod config;
pub mod inspect;
pub mod limits;
pub mod recovery;
pub mod takeover;

pub use kiva_server_etcd as etcd;
pub use kiva_server_rpc::{REPORTED_VERSION, clock, monitor, resources, runtime};
pub use kiva_server_scheduler::scheduler;
pub use kiva_server_store::{scheduler_client, store};

/// HTTP API of the scheduler.
pub mod http {
    pub use kiva_server_rpc::http::{not_found, url};
    pub use kiva_server_scheduler::http::{parse_go_duration, routes};
}

/// gRPC services.
pub mod service {
    pub use kiva_server_scheduler::service::{cluster, keyspace, scheduler};
    pub use kiva_server_store::service::{replicas, store};
}

/// Raft messages and snapshots between stores.
pub mod transport {
    pub use kiva_server_store::scheduler_client::SchedulerAddressResolver;
    pub use kiva_server_transport::network::*;
}
