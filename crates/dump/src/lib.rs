//! `kiva ctl import`, `export` and `watch`: pairs and changes as CSV, JSON lines and text.
//!
//! All return boxed futures and are never inlined, so that the work per row is compiled with this
//! crate's optimisation level instead of the caller's.

mod export;
mod import;
mod rows;
mod watch;

pub use export::{ExportArgs, export};
pub use import::{ImportArgs, import};
pub use watch::{WatchArgs, watch};
