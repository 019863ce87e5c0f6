//! Client for Kiva. It speaks TiKV's protocol, but is tested only with Kiva's servers.
//!
//! ## Modules
//!
//! ```text
//!   Transaction ─ Snapshot   Raw, Feed   SchedulerClient     public handles
//!        │            │          │           │
//!    committer     resolver   scan, multi_region             operations over many regions
//!        └────────────┴────┬─────┘           │
//!                  region_request ───────────┤               one request finds its region
//!           region_cache ─ backoff ─ tso ────┘
//!                          │
//!                         rpc                                ports, with the types of kiva-api
//!                          │
//!               wire ─ grpc ─ runtime                        protobuf, sockets, tasks
//! ```
//!
//! Only the last row depends on an async runtime and on protobuf. Everything above awaits `std`
//! futures, takes randomness from [`Options::seed`] and time from a `Clock`. So a single thread
//! with a seeded scheduler can run it: [`Client::with_ports`].
//!
//! ## Errors
//!
//! Errors distinguish "not executed" from "outcome unknown", see [`error`]. The client never
//! retries a request if a retry could hide that difference: a raw write is not repeated after a
//! lost answer ([`raw`]), a commit is, because stores recognise it by its timestamp
//! ([`committer`]).
//!
//! ## Examples
//!
//! The folder `examples` has short programs; `cargo run -p kiva-client --example NAME` runs one
//! against `kiva playground`:
//!
//! | name | shows |
//! |---|---|
//! | `transfer` | transactions with a retry after write conflicts |
//! | `on_call` | write skew, and its cure by serializable transactions |
//! | `queue` | workers that skip locked jobs, and an atomic counter |
//! | `moments` | snapshots at two timestamps, scanned on any replica |
//! | `claim` | raw keys with a TTL, and compare-and-swap |
//!
//! ## Tracing
//!
//! Every operation is a `tracing` span at debug level. Within it, each attempt is a span with the
//! command, region, store and outcome. No span contains keys or values.
//!
//! ## Getting started
//!
//! ```no_run
//! use kiva_client::{Client, Options};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::connect(["127.0.0.1:2379"], Options::default()).await?;
//!
//! let mut txn = client.begin().await?;
//! let visits = match txn.get("visits").await? {
//!     Some(value) => String::from_utf8(value.to_vec())?.parse()?,
//!     None => 0_u64,
//! };
//! txn.put("visits", (visits + 1).to_string());
//! match txn.commit().await {
//!     Ok(_) => println!("visit {}", visits + 1),
//!     Err(error) if error.is_unknown() => println!("may be committed: {error}"),
//!     Err(error) => println!("not committed: {error}"),
//! }
//! client.close().await;
//! # Ok(())
//! # }
//! ```

pub mod transaction;

pub mod large_txn;

mod atomic_writes;
mod own_writes;
mod priority;
mod quiet_ranges;
mod read_set;
mod run;
mod settle;

mod backup_calls;
mod bulk_load;

pub mod committer;
pub mod resolver;

pub mod feed;
mod gc;
mod gc_barrier;
pub mod raw;
mod raw_snapshot;
pub mod snapshot;
pub mod tuple;

mod multi_region;
mod pessimistic_locks;
mod rollback;
mod scan;
mod scan_stream;

mod nearest;
mod region_request;

pub mod consistency_check;

mod backoff;
mod cleanups;
mod region_cache;
mod resolved_txns;
mod tso;

mod admin_calls;
mod deprecated;
pub mod error;
pub mod keyspace;
#[doc(hidden)]
pub mod knobs;
pub mod limits;
pub mod options;
pub mod rpc;
pub mod scheduler;

mod grpc;
mod runtime;
mod wire;

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;

use futures_util::future::{Either, select};
use kiva_base::address;
use kiva_net::Dialer;

pub use self::region_request::Ports;
pub use deprecated::root::*;
pub use error::{
    AlreadyWritten, CommitError, ConnectError, GaveUp, RawError, RetryCause, SchedulerError,
    TxnReadError,
};
pub use feed::{
    ChangeScan, CommittedTxn, Feed, FeedBuilder, FeedError, FeedEvent, FeedGroup, KeyChange,
    KeyVersion,
};
pub use gc::SettledTxn;
pub use gc_barrier::GcBarrierError;
pub use grpc::probe::{ProbeResult, probe_address, probe_address_over};
pub use kiva_base::api_version::{ApiVersion, KeyMode};
pub use kiva_base::{Key, KeyRange, Timestamp};
pub use kiva_net::{TlsCredentials, TlsFileError, TlsFiles};
pub use large_txn::LargeTransaction;
pub use options::{CommitModes, IsolationLevel, LockWait, Options, ReadFrom, Wire};
pub use priority::Priority;
pub use raw::{Checksum, KvPair, Raw, Swap, Ttl};
pub use raw_snapshot::{ExpiringPair, RawSnapshot, RawSnapshotError};
pub use run::RunError;
pub use scan_stream::ScanStream;
pub use scheduler::SchedulerClient;
pub use snapshot::Snapshot;
pub use transaction::Transaction;

use self::region_request::ClientCore;
use grpc::probe::no_scheduler_found;
use rpc::SchedulerCallError;

/// Connection to a cluster. Cheap to clone: clones share connections, region cache and timestamp
/// requests.
#[derive(Clone)]
pub struct Client {
    core: Arc<ClientCore>,
}

impl Client {
    /// Connects to a cluster by the addresses of its schedulers, `host:port` or URLs. One reachable
    /// member is enough; it names the others.
    ///
    /// Waits for a scheduler that does not answer yet, up to [`Options::timeout`]. Fails early if
    /// the addresses belong to other servers.
    ///
    /// Must be called within a tokio runtime, which then runs the client's tasks.
    pub async fn connect<A: Into<String>>(
        addresses: impl IntoIterator<Item = A>,
        options: Options,
    ) -> Result<Self, ConnectError> {
        Self::connect_over(Dialer::Tcp, addresses, options).await
    }

    /// Connects like [`Client::connect`], with TLS. Files that are replaced later apply to new
    /// connections.
    ///
    /// ```no_run
    /// # use kiva_client::{Client, Options, TlsCredentials, TlsFiles};
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let tls = TlsCredentials::open(TlsFiles::new("ca.pem", "app.pem", "app-key.pem"))?;
    /// let client = Client::connect_tls(["db1:2379"], tls, Options::default()).await?;
    /// # Ok(()) }
    /// ```
    pub async fn connect_tls<A: Into<String>>(
        addresses: impl IntoIterator<Item = A>,
        credentials: TlsCredentials,
        options: Options,
    ) -> Result<Self, ConnectError> {
        Self::connect_over(Dialer::tls(credentials), addresses, options).await
    }

    /// Connects like [`Client::connect`], over the connections of `dialer`.
    pub async fn connect_over<A: Into<String>>(
        dialer: Dialer,
        addresses: impl IntoIterator<Item = A>,
        options: Options,
    ) -> Result<Self, ConnectError> {
        let written: Vec<String> = addresses.into_iter().map(Into::into).collect();
        let addresses = address::split_list(written.iter().map(String::as_str));
        let addresses: Vec<_> = addresses.into_iter().map(str::to_owned).collect();
        let is_local = dialer.is_local();
        let ports = Ports::over(dialer.clone(), addresses.clone(), &options)?;
        // Reports an unreachable cluster here, not at the first read.
        let began = ports.clock.now();
        let scheduler = SchedulerClient::new(Arc::new(ClientCore::new(ports.clone(), &options, 0)));
        let not_found = async {
            if is_local {
                // There are no other kinds of servers within the process.
                pending().await
            } else {
                no_scheduler_found(dialer, addresses).await
            }
        };
        match select(pin!(scheduler.members()), pin!(not_found)).await {
            Either::Left((members, _)) => drop(members?),
            Either::Right((reason, _)) => {
                let waited = ports.clock.now().since(began);
                let last = RetryCause::Scheduler(SchedulerCallError::Unreachable(reason));
                return Err(SchedulerError::GaveUp(GaveUp { attempts: 1, waited, last }).into());
            }
        }
        Self::with_ports(ports, options).await
    }

    /// Creates a client over other ports, such as those of a simulator or direct calls within the
    /// process.
    ///
    /// Under API version 2 it asks the scheduler for the id of the keyspace; otherwise it sends no
    /// request.
    pub async fn with_ports(ports: Ports, options: Options) -> Result<Self, ConnectError> {
        let core = Self::open_core(ports, options).await?;
        Ok(Self { core: Arc::new(core) })
    }

    async fn open_core(ports: Ports, options: Options) -> Result<ClientCore, ConnectError> {
        let mut core = ClientCore::new(ports.clone(), &options, 0);
        if options.api_version == ApiVersion::V2 {
            let mut retry = core.retry_state(options.timeout);
            let name = &options.keyspace;
            let id = core
                .call_scheduler(&mut retry, |scheduler| scheduler.keyspace(name.clone()))
                .await
                .map_err(SchedulerError::from)?;
            core = ClientCore::new(ports, &options, id);
        }
        Ok(core)
    }

    /// Returns a client for another API version and keyspace, over the same connections. The
    /// keyspace is used under API version 2 only.
    pub async fn with_keyspace(
        &self,
        api_version: ApiVersion,
        keyspace: &str,
    ) -> Result<Self, ConnectError> {
        let options = Options { api_version, keyspace: keyspace.to_owned(), ..self.options() };
        let mut core = Self::open_core(self.ports(), options).await?;
        core.cleanups = self.core.cleanups.clone();
        core.place = self.core.place.clone();
        Ok(Self { core: Arc::new(core) })
    }

    fn ports(&self) -> Ports {
        let core = &self.core;
        Ports {
            stores: core.stores.clone(),
            scheduler: core.scheduler.clone(),
            clock: core.clock.clone(),
            spawn: core.spawn.clone(),
        }
    }

    /// Returns the options that a client over the same ports inherits.
    fn options(&self) -> Options {
        let ClientCore { timeout, commit_modes, .. } = *self.core;
        Options { timeout, commit_modes, ..Options::default() }
    }

    /// Waits until the transactions that have ended are rid of their locks, which happens in the
    /// background. A program awaits this last; otherwise others wait for these locks to expire.
    ///
    /// It covers all clones of the client, which stay usable. If the cluster does not answer, it
    /// returns after the client's timeout.
    pub async fn close(&self) {
        self.core.cleanups.wait().await;
    }

    /// Returns a handle for reads and writes without transactions.
    pub fn raw(&self) -> Raw {
        Raw::new(self.core.clone())
    }

    /// Begins a transaction at a new timestamp.
    pub async fn begin(&self) -> Result<Transaction, SchedulerError> {
        Ok(self.begin_at(self.timestamp().await?))
    }

    /// Begins a transaction with this isolation level, instead of snapshot isolation.
    pub async fn begin_with(
        &self,
        isolation: IsolationLevel,
    ) -> Result<Transaction, SchedulerError> {
        Ok(Transaction::new(self.snapshot(self.timestamp().await?), isolation))
    }

    /// Begins a transaction at a timestamp fetched shortly before. Lock TTLs count from the start
    /// timestamp, so with an old one the locks are expired from the beginning.
    pub fn begin_at(&self, start_ts: Timestamp) -> Transaction {
        Transaction::new(self.snapshot(start_ts), IsolationLevel::Snapshot)
    }

    /// Takes over a transaction that has read elsewhere at `start_ts`, to add its writes and its
    /// [reads](Transaction::add_read_range) and to commit it. The commit counts as requested now.
    ///
    /// Several processes may commit it, with the same reads, writes and commit modes. It is applied
    /// at most once, and all get the same outcome. Only an error of the cluster, or `TooOld`, says
    /// nothing about the commits of the others. Processes and stores must be newer than 0.4.
    pub async fn resume(
        &self,
        start_ts: Timestamp,
        isolation: IsolationLevel,
    ) -> Result<Transaction, SchedulerError> {
        let now = self.timestamp().await?;
        if start_ts.is_zero() || start_ts >= now {
            let reason = format!("no transaction has begun at timestamp {start_ts}");
            return Err(SchedulerError::Refused(reason));
        }
        let mut txn = Transaction::resumed(self.snapshot(start_ts), isolation);
        txn.commit_after(now);
        Ok(txn)
    }

    /// Begins a transaction whose writes need not fit into memory, see [`large_txn`].
    pub async fn begin_large(&self) -> Result<LargeTransaction, SchedulerError> {
        Ok(LargeTransaction::new(self.snapshot(self.timestamp().await?)))
    }

    /// Returns a snapshot at `version`, a timestamp from [`Client::timestamp`]. Stores hold or
    /// refuse a read in the future, unless it is only a few milliseconds ahead: then it may miss
    /// writes that a repetition finds.
    pub fn snapshot(&self, version: Timestamp) -> Snapshot {
        Snapshot::new(self.core.clone(), version)
    }

    /// Returns a new timestamp, above all timestamps that any client has received before the call.
    pub async fn timestamp(&self) -> Result<Timestamp, SchedulerError> {
        let mut retry = self.core.retry_state(self.core.timeout);
        Ok(self.core.timestamp(&mut retry).await?)
    }

    /// Returns the clock of the client's ports.
    pub fn clock(&self) -> &dyn kiva_base::Clock {
        &*self.core.clock
    }

    /// Returns a handle for requests to the scheduler.
    pub fn scheduler(&self) -> SchedulerClient {
        SchedulerClient::new(self.core.clone())
    }
}
