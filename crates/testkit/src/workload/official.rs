//! Models of TiKV's official clients: `client-go` 2.0.8 and Rust's `tikv-client` 0.4.
//!
//! They send none of Kiva's own fields, and have only the retries of their originals:
//!
//! | | Go | Rust |
//! |---|---|---|
//! | request | deadline of 20 s | dropped after 2 s |
//! | retries | until 20 s of pauses | ten, within 1.5 s |
//! | `ServerIsBusy` | pauses for a second or more | fails |
//! | unknown outcome | taken for a region error | retried, and then an ordinary error |
//! | fallback to two phases | followed | not noticed |
//! | reader at a lock | pushes it, or reads through it | waits |
//! | expired async commit | decided by its secondaries | left to the stores |
//! | failed commit | rolled back, the primary first | rolled back by the program, all at once |
//!
//! Their pessimistic locks live for 3 instead of 20 seconds, so that they expire within a run.
//! Rust's loss of the keys whose region it cannot look up is left out: no store can prevent it.

mod commit;
mod requests;
mod resolver;
mod txn;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use kiva_api::store::{KvReply, KvRequest};
use kiva_base::clock::BoxFuture;
use kiva_base::{Clock, Key, KeyError, RegionError};
use kiva_client::rpc::{RegionInfo, SchedulerPort, Spawn};
use kiva_kv::{ClientCapabilities, CommandContext};

pub(crate) use self::commit::OfficialOutcome;
pub(crate) use self::txn::OfficialTxn;

/// Lifetime of all locks.
const LOCK_TTL: Duration = Duration::from_secs(3);

/// Client that is modelled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Dialect {
    /// `client-go`, on a batch stream.
    Go,
    /// `tikv-client`, with unary calls.
    Rust,
}

/// Connections of a model.
pub trait OfficialPorts: SchedulerPort + Spawn {
    /// Returns a key as requests have it.
    fn wire_key(&self, key: &Key) -> Key;

    /// Sends a command to the store of its context.
    fn call_as(
        &self,
        dialect: Dialect,
        target: CommandContext,
        request: KvRequest,
    ) -> BoxFuture<'static, Result<KvReply, StoreError>>;
}

/// Error of one request.
#[derive(Clone, Debug)]
pub enum StoreError {
    /// No answer.
    Transport,
    /// The store's answer that the outcome is unknown.
    Undetermined,
    /// Region error.
    Region(RegionError),
    /// Refusal, which a client gets as `abort`.
    Refused(String),
}

/// Error of a call of the program.
#[derive(Clone, Debug)]
pub(crate) enum OfficialError {
    /// The retries are used up, or the client has given way to a lock.
    GaveUp,
    /// `ServerIsBusy` with its reason, at which Rust fails.
    Busy(String),
    /// Error of the program's own transaction.
    Key(KeyError),
    /// Error of another transaction, whose lock the client has tried to resolve.
    Resolve(KeyError),
    /// Reply that the client neither expects nor retries.
    Unhandled(String),
}

/// Model of a client. Clones share its cache.
#[derive(Clone)]
pub(crate) struct OfficialClient {
    pub(crate) dialect: Dialect,
    /// False to make Go's readers commit a lock before they read its value.
    pub(crate) reads_through_locks: bool,
    ports: Arc<dyn OfficialPorts>,
    clock: Arc<dyn Clock>,
    regions: Arc<Mutex<Vec<RegionInfo>>>,
}

impl Dialect {
    /// Returns the time for which the client waits for an answer.
    pub fn timeout(self) -> Duration {
        Duration::from_secs(if self == Self::Go { 30 } else { 2 })
    }

    /// Returns the capabilities for which the service recognises it.
    pub fn capabilities(self) -> ClientCapabilities {
        if self == Self::Go { ClientCapabilities::STANDARD } else { ClientCapabilities::default() }
    }

    /// Returns the time that its requests grant a store.
    pub fn time_limit(self) -> Option<Duration> {
        (self == Self::Go).then_some(Duration::from_secs(20))
    }
}

impl OfficialClient {
    pub(crate) fn new(
        dialect: Dialect,
        ports: Arc<dyn OfficialPorts>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self { dialect, reads_through_locks: true, ports, clock, regions: Arc::default() }
    }

    fn is_go(&self) -> bool {
        self.dialect == Dialect::Go
    }
}
