//! etcd's API on a scheduler member: a second Raft group, with its own engine, log and threads.
//!
//! The group has the members of the scheduler. It is founded once, also in a cluster from before
//! it existed: the leader of the scheduler records itself as the founder and starts as the only
//! voter. All others start empty, and are added by the leader of the group (`background`).
//! Binaries of cluster version 1 have no such group, so there it waits for the end of the upgrade.

mod background;
mod config;
mod host;
mod http;
pub mod limits;
pub mod service;
mod start;

pub use config::EtcdConfig;
pub use host::{ETCD_VERSION, EtcdGroup, EtcdHandle, EtcdHost, EtcdPlace};
pub use start::{EtcdStartError, RunningEtcd};
