//! `kiva ctl import` and `kiva ctl export`: pairs in CSV, JSON lines and text files.
//!
//! Both return boxed futures and are never inlined, so that the work per row is compiled with this
//! crate's optimisation level instead of the caller's.

mod export;
mod import;
mod rows;

pub use export::{ExportArgs, export};
pub use import::{ImportArgs, import};
