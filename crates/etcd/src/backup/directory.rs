//! Folder `member` of a stopped etcd: its identity, its cluster, and the state of its database.
//!
//! | fact | source |
//! |---|---|
//! | ids of the member and the cluster | the first record of each file of the [log](wal) |
//! | [voters](members), names and URLs | the last Raft snapshot, and the log after it |
//! | keys, leases and users | the database, if it [lacks nothing](unapplied) that the log has |
//!
//! NB: the database lists members too, but wrongly. etcd 3.5.1 to 3.5.19 store no name, promotion
//! or new URL there, and a restore by 3.4 leaves the members of the former cluster.

mod members;
mod request;
#[cfg(test)]
mod tests;
mod unapplied;
mod wal;

use std::io;

use super::EtcdBackupError;
pub use members::{EtcdPeer, StoredCluster};
pub use wal::EtcdLog;

/// Way to import the database without its log.
const WITHOUT_LOG: &str = "To import the database as it is, give each member the same \
     --initial-cluster, and --initial-cluster-state new --restore-from DIR/member/snap/db \
     --skip-hash-check";

/// Origin of the data that a member brings to a new cluster, for the choice of the founder.
#[derive(Clone, Default, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct DataOrigin {
    /// Index of the last entry of etcd's log that the data includes; 0 if unknown.
    pub applied_index: u64,
    /// Id of etcd's cluster; 0 without a directory of etcd.
    pub cluster: u64,
    /// Id of etcd's member; 0 without a directory of etcd.
    pub member: u64,
    /// Ids of the members that etcd has removed.
    pub removed: Vec<u64>,
    /// Other voters whose data has to be compared, so that each majority has one of them or this
    /// one. Not sent to others.
    pub others_min: usize,
    /// True if etcd had other voters. Not sent to others.
    pub has_peers: bool,
}

/// Reasons why a directory of etcd is not imported.
#[derive(Debug, thiserror::Error)]
pub enum EtcdDirectoryError {
    /// Failure of a file.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// Unreadable database.
    #[error("member/snap/db: {0}")]
    Database(#[from] EtcdBackupError),
    /// No file of the log.
    #[error(
        "etcd's log is missing, which has its members and its last writes: name its folder with \
         --wal-dir. {WITHOUT_LOG}"
    )]
    NoLog,
    /// Unreadable or incomplete log or Raft snapshot.
    #[error(
        "etcd's {0}: start the other members, and this one on an empty directory with all voters \
         in --initial-cluster. {WITHOUT_LOG}"
    )]
    Damaged(&'static str),
    /// Database from before the last Raft snapshot, or from after the end of the log.
    #[error(
        "etcd's database is at index {0}, which does not fit its log: check --wal-dir, or after a \
         crash start etcd again, and stop it. {WITHOUT_LOG}"
    )]
    Mismatch(u64),
    /// Log with requests that the database may lack.
    #[error(
        "etcd's log has requests from index {0} on that its database may lack, as after a crash: \
         start etcd again, stop its clients, put any key, and stop etcd. {WITHOUT_LOG}"
    )]
    Unapplied(u64),
    /// Log that ends with a change of members.
    #[error(
        "etcd's log ends with a change of members that may not be committed: start etcd again on \
         all members, and stop it. If this member was removed, start only the others"
    )]
    ChangePending,
    /// Directory of a removed member.
    #[error(
        "etcd has removed this member ({0:x}), so its data is outdated: start only the voters, or \
         continue alone with --force-new-cluster"
    )]
    Removed(u64),
    /// Directory of a learner, or of a member that has never caught up.
    #[error(
        "this member ({0:x}) is a learner of etcd, or has not finished joining: start the voters, \
         then `etcdctl member add` it, and start it on an empty directory"
    )]
    NoVoter(u64),
    /// Voters without names, whose data may be needed.
    #[error(
        "etcd's voter {0:x} has no name, and may have data that is missing here: start etcd again, \
         start or remove that member, and stop etcd. Or continue alone with --force-new-cluster"
    )]
    Nameless(u64),
    /// Two voters with one name.
    #[error(
        "two voters of etcd have the name {0:?}: start etcd again with another --name for one of \
         them, and stop it"
    )]
    SameName(String),
}

type DirectoryResult<T> = Result<T, EtcdDirectoryError>;
