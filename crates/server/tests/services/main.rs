//! Requests to servers in this process, over real connections.

mod bootstrap;
mod client_sockets;
mod clients;
mod cluster;
mod context;
mod fields;
mod former_ports;
mod http;
mod large;
mod large_response;
mod members;
mod memory;
mod requests;
mod runtime;
mod scheduler;
mod store;
