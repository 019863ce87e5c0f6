//! Interface between commands and the executor: accessed keys, timestamps, and the decision.
//!
//! A command is plain data, decoded by a service. It either reads ([`ReadCommand`]) or decides on a
//! batch to write ([`WriteCommand`]). Both are functions of a [`RegionView`], which neither wait
//! nor have side effects.

use kiva_base::api_version::{ApiVersion, KeyMode};
use kiva_base::{
    ClusterVersion, EncodedKey, Epoch, Feature, Key, KeyError, KeyRange, LockInfo, Moment,
    RegionError, Timestamp,
};
use kiva_engine::{EngineSnapshot, WriteBatch};
use kiva_raftstore::proposal::Guard;
use kiva_raftstore::router::RequestContext;
use kiva_txn::limits::PAIR_MEMORY;
use kiva_txn::validate::NewerWrite;
use kiva_txn::{BatchGet, Outcome, PessimisticLock, ReadRules, StoredTs};

use crate::admission::AdmissionClass;
use crate::capabilities::ClientCapabilities;
use crate::concurrency_manager::ConcurrencyManager;
use crate::error::{Error, Refusal};
use crate::metrics::CommandKind;

/// Context of a request: region, peer, deadline and read options. Ids are unchecked, as sent by the
/// client.
#[derive(Clone, Debug, Default)]
pub struct CommandContext {
    /// Region id.
    pub region: u64,
    /// Epoch of the region as known to the client.
    pub epoch: Option<Epoch>,
    /// Id of the peer that the client addresses.
    pub peer: u64,
    /// Id of the store that the client addresses.
    pub store: u64,
    /// Term as known to the client; zero if unknown.
    pub term: u64,
    /// Deadline of the client.
    pub deadline: Option<Moment>,
    /// API version of the request.
    pub api: ApiVersion,
    /// Allows a follower to serve the read after a read index request to the leader.
    pub replica_read: bool,
    /// Allows any replica to serve the read, without the leader, up to its safe timestamp.
    pub stale_read: bool,
    /// Rules for the locks that a transactional read meets.
    pub rules: ReadRules,
    /// Start timestamp of the flashback that the command is part of; zero for commands of clients.
    pub flashback: Timestamp,
    /// Capabilities of the client.
    pub client: ClientCapabilities,
}

impl CommandContext {
    /// Creates the routing header for `raftstore`.
    pub(crate) fn request_context(&self, replica_read: bool) -> RequestContext {
        RequestContext {
            store: self.store,
            region: self.region,
            peer: self.peer,
            term: self.term,
            epoch: self.epoch,
            replica_read,
        }
    }
}

/// Data of one region at one moment, as input of a command.
pub struct RegionView<'a> {
    /// Snapshot of the data, all of it durable.
    pub snapshot: &'a dyn EngineSnapshot,
    /// Encoded range of the region.
    pub range: &'a KeyRange,
    /// API version of the cluster.
    pub api: ApiVersion,
    /// Version of the cluster, which limits the formats to write.
    pub cluster_version: ClusterVersion,
    /// Unix time in seconds, for TTLs.
    pub now_s: u64,
    /// Exclusive lower bound of a [calculated](WriteCommand::calculated_commit) commit
    /// timestamp. Zero for other commands.
    pub max_ts: Timestamp,
    /// Timestamp below which versions may be missing because of garbage collection.
    pub gc_watermark: Timestamp,
    /// Largest response in bytes.
    pub response_size_max: usize,
    /// Rules for the locks that a transactional read meets.
    pub rules: &'a ReadRules,
    /// Capabilities of the client of a write.
    pub client: ClientCapabilities,
}

impl RegionView<'_> {
    /// Fails if a response exceeds the limit, by its bytes or by the number of its pairs.
    pub fn check_response_size(&self, size: ReadStats) -> Result<(), RegionError> {
        let limit = self.response_size_max;
        if size.bytes > limit || size.pairs > limit / PAIR_MEMORY {
            return Err(RegionError::ResponseTooLarge { limit: limit as u64 });
        }
        Ok(())
    }
}

/// Keys accessed by a command, unencoded. They are checked against API version, size limits and
/// region.
#[derive(Debug, Clone, Copy)]
pub enum KeyAccess<'a> {
    /// Several keys, which must all lie in the region.
    Keys(&'a [Key]),
    /// Single key, which must lie in the region.
    Key(&'a Key),
    /// Part of this range inside the region; an empty bound is unbounded.
    Range(&'a Key, &'a Key),
    /// Complete range, which must lie in the region.
    WholeRange(&'a Key, &'a Key),
    /// Part of this encoded range inside the region.
    StoredRange(&'a KeyRange),
    /// Whole region, without a check of the API version.
    Region,
}

/// Size of a response, for statistics and limits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReadStats {
    /// Number of pairs in the response.
    pub pairs: usize,
    /// Number of pairs that a SQL plan has read. They take no memory, so no limit counts them.
    pub scanned: usize,
    /// Bytes of keys and values.
    pub bytes: usize,
    /// Set if a lock blocked the read.
    pub met_lock: bool,
}

impl ReadStats {
    /// Creates the statistics from the size of each pair.
    pub fn from_sizes(pairs: impl Iterator<Item = usize>) -> Self {
        pairs.fold(Self::default(), Self::with_pair)
    }

    /// Adds a pair with `size` bytes of key and value.
    #[must_use]
    pub fn with_pair(self, size: usize) -> Self {
        Self { pairs: self.pairs + 1, bytes: self.bytes + size, ..self }
    }
}

/// Callback for the keys that a command accesses.
pub type KeyVisitor<'a> = &'a mut dyn FnMut(KeyAccess<'_>) -> Result<(), Error>;

/// Callback for the key of a pair, and the bytes that the pair adds to a response.
pub type PairVisitor<'a> = &'a mut dyn FnMut(&Key, usize);

/// Properties of every command.
pub trait Command: Send + 'static {
    /// Type of the reply.
    type Reply: Send + 'static;

    /// Raw or transactional key space.
    const MODE: KeyMode;

    /// Returns the kind under which metrics count the command.
    fn kind(&self) -> CommandKind {
        CommandKind::Other
    }

    /// Calls `check` for all accessed keys, before the command is executed.
    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error>;

    /// Returns the timestamp to which max-ts must be raised before the snapshot is taken.
    fn max_ts(&self) -> Option<Timestamp> {
        None
    }

    /// Returns the timestamps that the command may store.
    fn stored_ts(&self) -> StoredTs {
        StoredTs::default()
    }

    /// Returns the start timestamp of the transaction, or the read timestamp. Zero without a
    /// timestamp.
    fn start_ts(&self) -> Timestamp {
        Timestamp::ZERO
    }

    /// Calls a function for each lock that blocked the command.
    fn visit_locks(_reply: &Self::Reply, _visit: &mut dyn FnMut(&LockInfo)) {}

    /// Returns true if the command asks for the status of a transaction. A region in flashback
    /// answers, because other regions cannot be prepared before their old locks are resolved.
    fn checks_status(&self) -> bool {
        false
    }

    /// Returns the column family that a raw command names; empty for the default one.
    fn column_family(&self) -> &str {
        ""
    }

    /// Returns the feature that the command needs, if older binaries cannot read what it writes.
    fn feature(&self) -> Option<Feature> {
        None
    }

    /// Rejects invalid parameters, without keys or data.
    fn check(&self, _api: ApiVersion) -> Result<(), Refusal> {
        Ok(())
    }
}

/// Command that only reads.
pub trait ReadCommand: Command {
    /// Returns true if the command may take long enough to delay others on the same thread.
    fn is_long(&self) -> bool {
        false
    }

    /// Returns the class for admission control.
    fn class(&self) -> AdmissionClass {
        if self.is_long() { AdmissionClass::LongRead } else { AdmissionClass::PointRead }
    }

    /// Returns the size of a response that may be large.
    fn stats(_reply: &Self::Reply) -> ReadStats {
        ReadStats::default()
    }

    /// Returns the timestamp of a stale read, if the command supports one. A stale read ignores
    /// locks, because their transactions commit later.
    fn stale_read_ts(&self) -> Option<Timestamp> {
        None
    }

    /// Returns the encoded range whose locks the command lists, if it does. Its snapshot then
    /// includes in-memory locks.
    fn listed_lock_range(&self) -> Option<KeyRange> {
        None
    }

    /// Executes the read.
    fn read(&self, view: &RegionView<'_>) -> Result<Self::Reply, Error>;

    /// Visits all pairs of an encoded range in ascending order, as the command reads them. They
    /// determine where the region is split if the response is too large.
    fn visit_pairs(
        &self,
        _view: &RegionView<'_>,
        _range: &KeyRange,
        _visit: PairVisitor<'_>,
    ) -> Result<(), Error> {
        Ok(())
    }
}

/// Command that decides on a batch to write.
pub trait WriteCommand: Command {
    /// Returns the encoded keys to latch from the snapshot until the batch is applied.
    fn latches(&self, api: ApiVersion) -> LatchKeys;

    /// Returns true if the decision takes too long for the thread of a connection.
    fn is_long(&self) -> bool {
        false
    }

    /// Returns the class for admission control; `None` for a step of admitted commands.
    fn class(&self) -> Option<AdmissionClass> {
        Some(AdmissionClass::Write)
    }

    /// Returns the bytes of the written keys and values.
    fn size(&self) -> usize {
        0
    }

    /// Returns true if the command frees space or ends a transaction. Such commands are accepted on
    /// a full disk.
    fn frees_space(&self) -> bool {
        false
    }

    /// Returns true if the command waits while another transaction has reserved one of its keys.
    fn waits_for_claims(&self) -> bool {
        false
    }

    /// Describes a command that queues for the locks of other transactions.
    fn lock_request(&self) -> Option<LockRequest<'_, Self::Reply>> {
        None
    }

    /// Describes a commit whose timestamp [`WriteCommand::decide`] calculates.
    fn calculated_commit(&self) -> Option<CalculatedCommit<'_>> {
        None
    }

    /// Returns the outcome of a command whose reads have changed, given that of its decision.
    fn refuse_changed(&self, _: NewerWrite, decided: Outcome<Self::Reply>) -> Outcome<Self::Reply> {
        decided
    }

    /// Makes such a command lock its keys for a two-phase commit instead.
    fn fall_back_to_two_phases(&mut self) {}

    /// Returns the timestamp of the commit that a reply acknowledges; zero if there is none.
    fn acknowledged_ts(_reply: &Self::Reply) -> Timestamp {
        Timestamp::ZERO
    }

    /// Returns a value that is dropped when the proposed batch is applied or has failed. That also
    /// happens if the caller has gone.
    fn until_applied(&self, _manager: &ConcurrencyManager) -> Option<Guard> {
        None
    }

    /// Returns the batch to write, and the reply to send once it is applied.
    fn decide(&self, view: &RegionView<'_>) -> Result<Outcome<Self::Reply>, Error>;
}

/// Commit whose timestamp the store calculates.
#[derive(Default)]
pub struct CalculatedCommit<'a> {
    /// Ranges that the transaction has read, and that must be unchanged at its commit.
    pub reads: &'a [KeyRange],
    /// Last timestamp that its client has received. The scheduler has to confirm a validation
    /// beyond it.
    pub received_ts: Timestamp,
    /// True if the request itself shows that its client can go on with a two-phase commit.
    pub implies_fallback: bool,
}

/// Request that queues for locks, with the way to read and make its refusals.
pub struct LockRequest<'a, Reply> {
    /// `None` if it only waits, and takes no lock.
    pub(crate) lock: Option<&'a PessimisticLock>,
    pub(crate) refusal_of: fn(&Reply) -> Option<&KeyError>,
    pub(crate) refuse: fn(KeyError) -> Reply,
}

impl<'a, T> LockRequest<'a, Result<T, KeyError>> {
    pub(crate) fn new(lock: Option<&'a PessimisticLock>) -> Self {
        Self { lock, refusal_of: |reply| reply.as_ref().err(), refuse: Err }
    }
}

impl<Reply> LockRequest<'_, Reply> {
    /// Returns the keys that it locks.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.lock.iter().flat_map(|it| &it.keys).map(|(key, _)| key)
    }

    pub(crate) fn is_shared(&self) -> bool {
        self.lock.is_some_and(|it| it.is_shared)
    }

    /// Returns a read of the values in its reply.
    pub(crate) fn values(&self) -> BatchGet {
        BatchGet { keys: self.keys().cloned().collect(), version: Timestamp::MAX }
    }
}

/// Write command that is too large for one log entry.
pub trait MultiEntryWrite: Command<Reply = ()> {
    /// State between two batches.
    type Progress: Clone + Send;

    /// Returns the next batch, which may be empty; `None` at the end. `progress` is `None` before
    /// the first batch.
    fn next_batch(
        &self,
        progress: &mut Option<Self::Progress>,
        view: &RegionView<'_>,
    ) -> Result<Option<WriteBatch>, Error>;
}

/// Keys that a write latches. A single one needs no allocation.
pub type LatchKeys = smallvec::SmallVec<[EncodedKey; 1]>;
