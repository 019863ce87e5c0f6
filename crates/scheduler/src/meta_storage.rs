//! Pairs of `MetaStorage` in the records of a cluster from before they were keys of etcd's API.
//! They are only read, to be moved there.

use bytes::Bytes;

/// Key-value pair with its revisions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MetaEntry {
    /// Key of the entry.
    pub key: Bytes,
    /// Value of the entry.
    pub value: Bytes,
    /// Revision that created the key.
    pub created: u64,
    /// Revision of the last write.
    pub modified: u64,
    /// Number of writes since the key was created.
    pub version: u64,
}

/// All pairs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MetaStorage {
    /// Revision of the last change.
    pub revision: u64,
    /// Entries in key order.
    pub entries: Vec<MetaEntry>,
}
