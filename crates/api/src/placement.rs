//! Requests to the scheduler, and its replies.
//!
//! The scheduler keeps more about a store or a keyspace than a client is told. Its records extend
//! the encodings of these types.

mod cluster;
mod config;
mod details;
mod permit;
mod upgrade;

pub use cluster::*;
pub use config::*;
pub use details::*;
pub use permit::*;
pub use upgrade::*;
