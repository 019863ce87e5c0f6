//! etcd's API on real processes.
//!
//! "Covers ETCD-n" names a case that etcd or one of its replacements once got wrong. The largest
//! cases run at a twentieth of their size, unless `KIVA_FULL_SIZE` is set.
#![expect(clippy::unwrap_used, reason = "what fails in a test fails the test")]

mod auth;
mod backup;
mod client;
mod damage;
mod directories;
mod directory;
mod failover;
mod follow;
mod http;
mod kv;
mod lease;
mod maintenance;
mod members;
mod membership;
mod recover;
mod upgrade;
mod wal_dir;
mod watch;

pub(crate) use client::eventually;

/// Returns the size of a large case.
fn scaled(full: usize) -> usize {
    if std::env::var_os("KIVA_FULL_SIZE").is_some() { full } else { full / 20 }
}
