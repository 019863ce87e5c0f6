//! A whole cluster in one process.
//!
//! [`Servers`] starts scheduler members and stores on any listeners: `kiva playground` gives them
//! sockets. [`Cluster`] connects them through memory, opens no socket, and adds a client:
//!
//! ```text
//!   Cluster ─┬─ Client ─────────────┐
//!            └─ Servers             │  kiva_net::LocalNetwork
//!                ├─ scheduler-0 … ◀─┤
//!                └─ store-0 …     ◀─┘
//! ```
//!
//! Both use the same data directory, and either can open what the other one has written.

mod cluster;
mod options;
mod runtime;
mod servers;
mod zones;

pub use cluster::Cluster;
pub use kiva_server::config::Config;
pub use options::{ClusterOptions, OwnedSetting};
pub use servers::{ClusterListeners, ClusterOpenError, ServerCounts, Servers};
pub use zones::ZoneLayout;
