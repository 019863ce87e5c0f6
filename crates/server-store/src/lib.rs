//! The process of a store: its [start](store), its [services](service), and its
//! [connection to the scheduler](scheduler_client).

pub mod config;
pub mod limits;
pub mod scheduler_client;
pub mod service;
pub mod store;
