//! Transactional key-value store within a program.
//!
//! [`Cluster::open`] opens a data directory, and [`Cluster::client`] returns the same client that
//! programs use over the network:
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let directory = tempfile::tempdir()?;
//! # let path = directory.path();
//! let cluster = kiva::Cluster::open(path)?;
//! let client = cluster.client();
//!
//! client.raw().put("fruit", "apple").await?;
//! assert_eq!(client.raw().get("fruit").await?, Some("apple".into()));
//!
//! let mut txn = client.begin().await?;
//! txn.put("from", "10");
//! txn.put("to", "20");
//! txn.commit().await?;
//! # Ok(())
//! # }
//! ```
//!
//! ## Threads and runtimes
//!
//! The cluster starts its own threads and opens no sockets. The client's futures can be awaited on
//! any executor, such as tokio. `open`, `close` and dropping a cluster block their thread: from an
//! async program, call them where that is acceptable, or on a thread for blocking work.
//!
//! A failed disk, or a panic in one of these threads, stops the cluster and leaves the program
//! running: see [`Cluster::failed`].
//!
//! ## Data directory
//!
//! One process at a time can open a directory. Acknowledged writes are on disk, and survive a
//! killed process. `kiva playground --data-dir` serves the same directory over the network.
//!
//! ## Features
//!
//! `default-features = false` leaves out `sql`, the coprocessor, and `etcd`, the services of etcd's
//! API. TiDB needs both. Backups and S3 are never part of this crate.
//!
//! ## Limitations
//!
//! By default there is one store, so the data has no replicas. For a replicated cluster run the
//! servers on several machines, and connect with [`Client::connect`].

pub use kiva_client::{
    ApiVersion, Checksum, Client, CommitError, CommitModes, ConnectError, Feed, FeedError,
    FeedEvent, IsolationLevel, Key, KeyRange, KvPair, LargeTransaction, LockWait, Options,
    Priority, Raw, RawError, ReadFrom, RunError, ScanStream, SchedulerClient, SchedulerError,
    Snapshot, Swap, Timestamp, TlsCredentials, TlsFileError, TlsFiles, Transaction, Ttl,
    TxnReadError,
};
pub use kiva_node::{Cluster, ClusterOpenError, ClusterOptions, Config};
