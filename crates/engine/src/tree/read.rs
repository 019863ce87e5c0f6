//! The read path: a snapshot pins a super version, and merges cursors over its memtables and runs.

pub(crate) mod cursor;
mod dead_stretch;
pub(crate) mod merging_iter;
pub(crate) mod snapshot;
pub(crate) mod super_version;
