//! gRPC services: decode a request, call the crate that executes it, encode the response.

mod activity;
pub mod cluster;
pub(crate) mod discovery;
pub mod keyspace;
mod permits;
pub mod scheduler;
pub(crate) mod tinykv;
mod upgrade;
