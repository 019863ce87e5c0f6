//! gRPC services: decode a request, call the crate that executes it, encode the response.

#[cfg(feature = "backup")]
pub(crate) mod backups;
pub(crate) mod health;
pub(crate) mod recovery;
pub mod replicas;
pub mod store;
pub(crate) mod tinykv;
