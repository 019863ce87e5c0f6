//! Real processes and clusters for tests and benchmarks.
//!
//! The launcher knows only flags and the `ready` line, so it runs released binaries too. Scripts
//! use it through the binary `kiva-launcher`.
#![expect(clippy::disallowed_methods, reason = "threads watch real processes")]

mod cluster;
mod playground;
mod ports;
mod process;
mod proxy;

pub use cluster::{LaunchedNode, ProcessCluster};
pub use playground::{Playground, PlaygroundApi};
pub use ports::{PortBlock, free_address};
pub use process::{Process, ProcessLog, READY, START_TIMEOUT, output};
pub use proxy::{Proxy, ProxyLink};
pub use rustix::process::Signal;
