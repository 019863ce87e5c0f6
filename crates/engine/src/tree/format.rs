//! Formats of the files, from the frame up to the table and the manifest.

pub(crate) mod blob;
pub(crate) mod block;
pub(crate) mod bloom;
pub(crate) mod encoding;
pub(crate) mod frame;
pub(crate) mod legacy;
pub(crate) mod manifest;
pub(crate) mod table;
