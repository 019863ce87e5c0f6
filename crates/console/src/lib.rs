//! Shared parts of the `kiva` commands: common flags, output, signals and exit statuses.

pub mod connection;
pub mod encoding;
pub mod exit;
pub mod output;
pub mod progress;
pub mod range;
pub mod signals;
pub mod tls;

/// Allocator of the binary. It is here because `kiva-cli` is compiled without optimisation.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
