//! Replication, splits, merges and crashes on a few stores.

mod apply;
mod consistency_check;
mod crash;
mod hibernate;
mod ingest;
mod lag;
mod leader_memory;
mod log_repair;
mod loops;
mod members;
mod merges;
mod message_count;
mod peers;
mod region_size;
mod repair;
mod snapshots;
mod splits;
mod stale_read;
mod store;
mod threads;
