//! Runner of the transaction scripts, and its output format.

pub(crate) mod print;
pub(crate) mod runner;
pub(crate) mod stream;
