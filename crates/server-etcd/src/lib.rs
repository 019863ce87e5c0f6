//! etcd's API on a scheduler member: a second Raft group, with its own engine, log and threads.
//!
//! The group has the members of the scheduler ([`kiva_control::member::MemberGroups`]).
//! Binaries of cluster version 1 have no such group, so there it waits for the end of the upgrade.

mod background;
mod config;
mod counts;
mod error;
mod follow;
mod forward;
mod front;
mod host;
mod http;
pub mod limits;
mod metrics;
#[cfg(feature = "etcd")]
mod service;
mod start;
mod takeover_call;

pub use config::EtcdConfig;
pub use error::status;
pub use follow::FollowConfig;
pub use front::{ClientFront, PeerFront};
pub use host::{ETCD_VERSION, EtcdGroup, EtcdHandle, EtcdHost, EtcdPlace, token_key};
pub use kiva_etcd::pb::{TakeoverPhase, TakeoverReport};
pub use start::{EtcdStartError, RunningEtcd};
pub use takeover_call::TakeoverCall;
