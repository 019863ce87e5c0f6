//! Errors of the scheduler.

use kiva_base::{ClusterVersion, FeatureDisabled, StoreId, Timestamp};
use kiva_engine::EngineError;

use crate::config::{InvalidSetting, Task};
use crate::limits::{
    CHANGE_SIZE_MAX, IDS_MAX, SERVICE_NAME_MAX, STORE_DISCONNECTED, TIMESTAMPS_MAX,
};
use crate::operator::InvalidOperator;
use crate::regions::StaleHeartbeat;
use crate::settings::SettingsMismatch;
use crate::storage::LeadershipLost;
use crate::upgrade::ClusterNode;
use crate::wire::WireError;

/// Rejected request. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// No store has created the first region yet.
    #[error("the cluster is not bootstrapped: no store has joined yet")]
    NotBootstrapped,
    /// Another store has created the first region. The rejected store should join instead.
    #[error("the cluster is already bootstrapped")]
    AlreadyBootstrapped,
    /// The first region must cover all keys and be on the first store.
    #[error("the first region {0}")]
    InvalidFirstRegion(&'static str),
    /// No store has this id. Clients match this text.
    #[error("invalid store ID {0}, not found")]
    StoreNotFound(u64),
    /// The store was removed permanently and must not return under its id.
    #[error("store {0} is a tombstone: begin with an empty directory to join again")]
    StoreTombstone(StoreId),
    /// Another store has taken the address of this one, which has to register again.
    #[error(
        "store {0} is being replaced, because another store has taken its address: start it again \
         with its directory to keep it"
    )]
    StoreReplaced(StoreId),
    /// Regions have no majority without a store that is disconnected.
    #[error(
        "store {store} is disconnected, and {regions} of its regions have no majority without it: \
         start it, or their other stores. If the data of these stores is lost for good, see \
         `kiva ctl recover`"
    )]
    StoreNeeded {
        /// Store to remove.
        store: StoreId,
        /// Number of regions that need it.
        regions: usize,
    },
    /// A store that is declared lost is in contact with the scheduler.
    #[error("store {0} still sends heartbeats, so it is not lost")]
    StoreNotSilent(StoreId),
    /// The remaining stores could not hold all replicas.
    #[error(
        "without store {store} there are {remaining} stores, and every region has {replicas} \
         replicas: add a store first"
    )]
    TooFewStores {
        /// Store to remove.
        store: StoreId,
        /// Number of remaining stores.
        remaining: usize,
        /// Number of replicas per region.
        replicas: u32,
    },
    /// No other store may take a voter of the store.
    #[error("region {region} could not leave store {store}, because {obstacle}: add a store first")]
    NoReplacement {
        /// Store to remove.
        store: StoreId,
        /// One such region.
        region: kiva_base::RegionId,
        /// The reason.
        obstacle: crate::cluster::PlacementObstacle,
    },
    /// A store without data has the address of one that regions cannot do without.
    #[error(
        "address {address} is already used by store {other}, but this directory does not have \
         its data, without which {regions} of its regions have no majority. Is the disk mounted, \
         and is --data-dir right? Start store {other} with its own directory, or the other stores \
         of its regions first. If the data of these stores is lost for good, see `kiva ctl \
         recover`"
    )]
    AddressOfNeededStore {
        /// Requested address.
        address: String,
        /// Store with this address.
        other: StoreId,
        /// Number of regions that need it.
        regions: usize,
    },
    /// A connected store already has this address.
    #[error(
        "address {address} is already used by store {other}, which was running in the last {} \
         seconds. If this is meant to be store {other}, check that its disk is mounted and \
         --data-dir is right. Otherwise choose another address, or try again when store {other} \
         is disconnected",
        STORE_DISCONNECTED.as_secs()
    )]
    AddressTaken {
        /// Requested address.
        address: String,
        /// Store with this address.
        other: StoreId,
    },
    /// The id was not allocated by the scheduler, and could be allocated to another store, region
    /// or peer later.
    #[error("{kind} id {id} was never allocated: request ids first")]
    IdNotAllocated {
        /// "store", "region" or "peer".
        kind: &'static str,
        /// Rejected id.
        id: u64,
    },
    /// The heartbeat is older than the known state of the region.
    #[error(transparent)]
    Stale(#[from] StaleHeartbeat),
    /// The number of timestamps is zero or above the limit.
    #[error("{count} timestamps requested: a request can have 1 to {TIMESTAMPS_MAX}")]
    TimestampCount {
        /// Requested number.
        count: u32,
    },
    /// Requests need more timestamps than the clock provides.
    #[error("timestamp oracle exhausted: request smaller batches")]
    TimestampsExhausted,
    /// A change of users or roles is invalid.
    #[error(transparent)]
    Auth(#[from] kiva_auth::AuthChangeError),
    /// A restore would make protected keys readable by every client.
    #[error(
        "the users of the backup would be NOT ENFORCED, because {reason}, or add --no-metadata to \
         restore the keys without users"
    )]
    UsersNotEnforced {
        /// Cause, with its remedy.
        reason: &'static str,
    },
    /// The timestamp is too far in the future to advance the oracle to it.
    #[error(
        "timestamp {ts} is more than a day ahead of the cluster's time: check the clocks of the \
         scheduler's machines"
    )]
    TimestampTooFar {
        /// Requested timestamp.
        ts: Timestamp,
    },
    /// The number of ids is above the limit.
    #[error("{count} ids requested: a request can have at most {IDS_MAX}")]
    IdCount {
        /// Requested number.
        count: u32,
    },
    /// The barrier of the collector cannot expire, because it stores the transaction safe point.
    #[error("the barrier of the service gc_worker never expires: its TTL must be {}", i64::MAX)]
    GcWorkerIsPermanent,
    /// The versions that the barrier should protect may already be collected.
    #[error(
        "[PD:gc:ErrGCBarrierTSBehindTxnSafePoint] a GC barrier at {at} is below the transaction \
         safe point {safe_point}"
    )]
    BarrierBehindSafePoint {
        /// Requested timestamp.
        at: Timestamp,
        /// Transaction safe point.
        safe_point: Timestamp,
    },
    /// A safe point would pass the transactions that begin now.
    #[error(
        "the safe point {target} is in the future: the scheduler is at {now}; check the client's \
         clock"
    )]
    FutureSafePoint {
        /// Requested safe point.
        target: Timestamp,
        /// Time of the scheduler.
        now: Timestamp,
    },
    /// The transaction safe point never decreases. Clients match the first word.
    #[error(
        "[PD:gc:ErrDecreasingTxnSafePoint] the transaction safe point cannot decrease from {at} to \
         {target}"
    )]
    DecreasingTxnSafePoint {
        /// Requested safe point.
        target: Timestamp,
        /// Current safe point.
        at: Timestamp,
    },
    /// The safe point never decreases.
    #[error(
        "[PD:gc:ErrDecreasingGCSafePoint] the GC safe point cannot decrease from {at} to {target}"
    )]
    DecreasingSafePoint {
        /// Requested safe point.
        target: Timestamp,
        /// Current safe point.
        at: Timestamp,
    },
    /// Transactions may still read below the requested safe point.
    #[error(
        "[PD:gc:ErrGCSafePointExceedsTxnSafePoint] the GC safe point {target} would exceed the \
         transaction safe point {at}"
    )]
    SafePointExceedsTxnSafePoint {
        /// Requested safe point.
        target: Timestamp,
        /// Transaction safe point.
        at: Timestamp,
    },
    /// The TTL of a barrier must be positive.
    #[error("the TTL of a GC barrier is {0} seconds, and must be at least 1")]
    BarrierTtl(i64),
    /// The service name is empty or too long.
    #[error("a service name of {size} bytes: it must have 1 to {SERVICE_NAME_MAX}")]
    ServiceName {
        /// Size of the name in bytes.
        size: usize,
    },
    /// No member has this id, or it was removed.
    #[error(
        "the scheduler has no member {0}: a member that was removed can join again with an empty \
         directory"
    )]
    MemberNotFound(u64),
    /// The member has registered a later generation than its directory has.
    #[error(
        "the directory is an older copy of that of member {0}, and lacks votes and writes: start \
         on the latest directory, or replace the member with an empty one. If no majority is \
         left, see `kiva ctl recover member`"
    )]
    OlderCopy(StoreId),
    /// An active member already has this name.
    #[error("member {other} is called {name} and is active: stop it first, or choose another name")]
    MemberNameTaken {
        /// Requested name.
        name: String,
        /// Member with this name.
        other: StoreId,
    },
    /// Member of `kiva etcd` that the list lacks.
    #[error("{0:?} is no member of the running cluster: run `etcdctl member add` for its peer URL")]
    MemberNotAdded(String),
    /// Member of `kiva etcd` that is meant for another cluster.
    #[error("the other members run a cluster with another --initial-cluster-token")]
    OtherClusterToken,
    /// A further voter would raise the majority of a group that has already lost one.
    #[error("member {id} ({name}) is down: start it or remove it before adding another member")]
    VoterDown {
        /// Voter that is down.
        id: StoreId,
        /// Name of the voter.
        name: String,
    },
    /// The remaining voters would have no majority.
    #[error(
        "without member {id} only {active} of {others} members are active, which is no majority: \
         learners do not count. Add or promote a member first, or start those that are down"
    )]
    MemberRequired {
        /// Member to remove.
        id: StoreId,
        /// Number of active voters among the others.
        active: usize,
        /// Number of other voters.
        others: usize,
    },
    /// The requested operator is not possible.
    #[error(transparent)]
    InvalidOperator(#[from] InvalidOperator),
    /// The setting does not exist or cannot have this value.
    #[error(transparent)]
    InvalidSetting(#[from] InvalidSetting),
    /// No task has this name.
    #[error("no task is called `{name}`: there are {}", tasks())]
    TaskNotFound {
        /// Requested name.
        name: String,
    },
    /// The placement rule is invalid.
    #[error("invalid rule `{name}`: {reason}")]
    InvalidRule {
        /// Name of the rule.
        name: String,
        /// Requirement that it violates.
        reason: String,
    },
    /// The records of the changed rules do not fit into one write.
    #[error("the changed rules take {size} bytes: change at most {CHANGE_SIZE_MAX} at a time")]
    ChangeTooLarge {
        /// Size of the records in bytes.
        size: usize,
    },
    /// No placement rule has this name.
    #[error("no rule is called `{0}`")]
    RuleNotFound(String),
    /// The settings of a store are invalid.
    #[error("invalid {what} of a store: {reason}")]
    InvalidStoreSettings {
        /// Invalid setting.
        what: &'static str,
        /// Requirement that it violates.
        reason: String,
    },
    /// No keyspace has this name or id.
    #[error("keyspace {0} does not exist")]
    KeyspaceNotFound(String),
    /// The external timestamp must increase, and must have been allocated already.
    #[error("invalid external timestamp {ts}: it must be above {last} and at most {now}")]
    ExternalTimestamp {
        /// Requested timestamp.
        ts: Timestamp,
        /// Current external timestamp.
        last: Timestamp,
        /// Last allocated timestamp.
        now: Timestamp,
    },
    /// Safe points apply to all keyspaces.
    #[error(
        "[PD:gc:ErrGCOnInvalidKeyspace] keyspace {0} has no garbage collection of its own: safe \
         points apply to all keyspaces"
    )]
    KeyspaceWithoutGc(u32),
    /// The keyspace cannot be created or changed like this.
    #[error("invalid keyspace `{name}`: {reason}")]
    InvalidKeyspace {
        /// Name of the keyspace.
        name: String,
        /// Requirement that it violates.
        reason: String,
    },
    /// The regions of a split must be adjacent and in key order.
    #[error("the regions of a split must be adjacent and in key order")]
    InvalidSplitReport,
    /// No operator is running for the region.
    #[error("region {0} has no operator")]
    NoOperator(u64),
    /// The cluster version is too low for the change.
    #[error(transparent)]
    Disabled(#[from] FeatureDisabled),
    /// The binary of a node could not read what the cluster writes.
    #[error(
        "{node} runs a binary that is too old for cluster version {version}: install the binary of \
         the other nodes"
    )]
    BinaryTooOld {
        /// Description of the node.
        node: String,
        /// Version of the cluster.
        version: ClusterVersion,
    },
    /// Stores with different ticks would run side by side.
    #[error(
        "store {other} runs another binary, and those of cluster version 1 ignore tick-ms = \
         {tick_ms}: stop all stores, wait until they are disconnected, and start them with one \
         binary"
    )]
    MixedTicks {
        /// Tick of the cluster in milliseconds.
        tick_ms: u32,
        /// Running store with the other binary.
        other: StoreId,
    },
    /// An upgrade cannot finish yet.
    #[error(
        "the upgrade cannot finish without {}: start each with the new binary, or remove it",
        nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    )]
    NodesNotUpgraded {
        /// Nodes that are down or have an older binary.
        nodes: Vec<ClusterNode>,
    },
    /// A request for permits names no node of the cluster.
    #[error("the cluster does not know {0}: `kiva ctl status` shows its nodes")]
    NoSuchNodes(String),
    /// Several stores have the address, and not exactly one of them runs.
    #[error(
        "that is the address of {}: give an id",
        nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and ")
    )]
    SharedAddress {
        /// The stores.
        nodes: Vec<ClusterNode>,
    },
    /// The cluster cannot spare a node now.
    #[error("{node} cannot stop: {obstacle}")]
    CannotStop {
        /// The node.
        node: ClusterNode,
        /// The reason.
        obstacle: String,
    },
    /// The message is invalid.
    #[error(transparent)]
    Malformed(#[from] WireError),
}

fn tasks() -> String {
    Task::ALL.map(Task::name).join(", ")
}

/// Error of a request.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The request was rejected; nothing was changed.
    #[error(transparent)]
    Rejected(#[from] RequestError),
    /// Leadership was lost. The change may or may not have been saved.
    #[error(transparent)]
    LeadershipLost(#[from] LeadershipLost),
}

impl From<StaleHeartbeat> for Error {
    fn from(stale: StaleHeartbeat) -> Self {
        Self::Rejected(stale.into())
    }
}

/// Error while opening a scheduler.
#[derive(Debug, thiserror::Error)]
pub enum SchedulerOpenError {
    /// The storage engine failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The storage contains no cluster.
    #[error("the storage contains no cluster")]
    NoCluster,
    /// The requested settings differ from those of the cluster.
    #[error(transparent)]
    Settings(#[from] SettingsMismatch),
    /// The cluster was upgraded beyond this binary.
    #[error(
        "the cluster is at version {0}, this binary supports up to {current}: install the binary \
         of the other nodes", current = ClusterVersion::CURRENT
    )]
    NewerCluster(ClusterVersion),
    /// A record cannot be decoded.
    #[error("the scheduler's record `{key}` is damaged: {reason}")]
    Damaged {
        /// Printable key of the record.
        key: String,
        /// Cause of the error.
        reason: String,
    },
}
