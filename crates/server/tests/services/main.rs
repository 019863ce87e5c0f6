//! Requests to servers in this process, over real connections.

mod bootstrap;
mod clients;
mod cluster;
mod context;
mod fields;
mod http;
mod large;
mod large_response;
mod members;
mod memory;
mod requests;
mod runtime;
mod scheduler;
mod store;
