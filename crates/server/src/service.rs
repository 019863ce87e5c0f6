//! gRPC services: decode a request, call the crate that executes it, encode the response.

mod activity;
pub mod cluster;
pub(crate) mod discovery;
pub(crate) mod etcd;
pub(crate) mod health;
pub mod keyspace;
pub(crate) mod recovery;
pub mod replicas;
pub mod scheduler;
pub mod store;
pub(crate) mod tinykv;
pub(crate) mod unsupported;
mod upgrade;

pub(crate) use kiva_proto::codec::FIELDS_MAX;
pub(crate) use kiva_proto::shape::{FIELD_MEMORY, FieldCounter};
pub(crate) use kiva_proto::{MethodInfo, is_client_streaming};
