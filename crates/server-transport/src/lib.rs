//! Raft replicas on a real machine: their [messages and snapshots](network) over gRPC, and their
//! [threads and folders](replicas). Stores, scheduler members and etcd's group share them.

pub mod engine_metrics;
pub mod limits;
pub mod log_folder;
pub mod network;
pub mod private_dir;
pub mod replica_error;
pub mod replicas;
