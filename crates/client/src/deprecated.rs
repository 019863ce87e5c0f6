//! Former names of the public interface, so that programs written against them compile unmodified.
//! Enums are re-exported, because their variants cannot be imported through a type alias.

pub(crate) mod commands;

use kiva_base::{LockInfo, RegionId, StoreId, Timestamp};

use crate::consistency_check::Comparison;
use crate::error::{ConnectError, SchedulerError, TxnReadError};
use crate::rpc::{ConfigChange, DynamicConfig, FinishedOperator, StoreDetail, StoreSettings};
use crate::{Client, LargeTransaction, Options, Ports, ProbeResult, ReadFrom, SchedulerClient};

/// Former names in the root of the crate.
pub(crate) mod root {
    pub use super::error::*;
    pub use super::probe::*;
    pub use super::scheduler::*;

    /// Former name of [`consistency_check`](crate::consistency_check).
    #[deprecated(note = "renamed to `consistency_check`")]
    pub mod check {
        pub use crate::consistency_check::*;

        pub use crate::consistency_check::ReplicaAnswer as Answer;
        /// Former name of [`ColumnFamilyDigest`].
        #[deprecated(note = "renamed to `ColumnFamilyDigest`")]
        pub type FamilyDigest = ColumnFamilyDigest;
        pub use crate::consistency_check::ComparisonVerdict as Verdict;
    }

    /// Former name of [`large_txn`](crate::large_txn).
    #[deprecated(note = "renamed to `large_txn`")]
    pub mod large {
        pub use crate::large_txn::*;
    }
}

/// Former names in [`rpc`](crate::rpc).
pub(crate) mod placement {
    pub use kiva_api::placement::{
        ConfigChange as WaysChange, DynamicConfig as Ways, FinishedOperator as Outcome,
        KeyspaceInfo as Keyspace, MemberInfo as Member, MemberList as Members,
        OperatorInfo as Operator, RuleSpec as Rule, SettingInfo as Setting,
        SlowStoreCause as StoreLate, StoreInfo as Store, StoreSettings as StoreWays,
        StoreStatus as StoreState, TaskInfo as Task,
    };
}

/// Former names in [`error`](crate::error).
pub(crate) mod error {
    pub use crate::RetryCause as Obstacle;
    pub use crate::TxnReadError as ReadError;
}

/// Former names in [`scheduler`](crate::scheduler).
pub(crate) mod scheduler {
    /// Former name of [`SchedulerClient`](crate::SchedulerClient).
    #[deprecated(note = "renamed to `SchedulerClient`")]
    pub type Scheduler = crate::SchedulerClient;
}

/// Former names of what is at an address without a scheduler.
pub(crate) mod probe {
    use crate::ProbeResult;

    pub use crate::ProbeResult as Sight;

    /// Former name of [`probe_address`](crate::probe_address).
    #[deprecated(note = "renamed to `probe_address`")]
    pub async fn look(address: &str) -> ProbeResult {
        crate::probe_address(address).await
    }
}

/// Former names in [`limits`](crate::limits).
pub(crate) mod limits {
    use std::time::Duration;

    use crate::limits;

    /// Former name of [`limits::BACKOFF_MIN`].
    #[deprecated(note = "renamed to `BACKOFF_MIN`")]
    pub const SLEEP_FIRST: Duration = limits::BACKOFF_MIN;
    /// Former name of [`limits::BACKOFF_MAX`].
    #[deprecated(note = "renamed to `BACKOFF_MAX`")]
    pub const SLEEP_MAX: Duration = limits::BACKOFF_MAX;
    /// Former name of [`limits::BUSY_BACKOFF_MIN`].
    #[deprecated(note = "renamed to `BUSY_BACKOFF_MIN`")]
    pub const SLEEP_BUSY: Duration = limits::BUSY_BACKOFF_MIN;
    /// Former name of [`limits::BUSY_BACKOFF_MAX`].
    #[deprecated(note = "renamed to `BUSY_BACKOFF_MAX`")]
    pub const SLEEP_BUSY_MAX: Duration = limits::BUSY_BACKOFF_MAX;
    /// Former name of [`limits::HINTS_MAX`].
    #[deprecated(note = "renamed to `HINTS_MAX`")]
    pub const HINTS_IN_A_ROW: u32 = limits::HINTS_MAX;
    /// Former name of [`limits::UNREACHABLE_FOR`].
    #[deprecated(note = "renamed to `UNREACHABLE_FOR`")]
    pub const SUSPECT_FOR: Duration = limits::UNREACHABLE_FOR;
    /// Former name of [`limits::REGION_CONCURRENCY`].
    #[deprecated(note = "renamed to `REGION_CONCURRENCY`")]
    pub const REGIONS_AT_ONCE: usize = limits::REGION_CONCURRENCY;
    /// Former name of [`limits::FLUSH_SIZE`].
    #[deprecated(note = "renamed to `FLUSH_SIZE`")]
    pub const PART_SIZE: usize = limits::FLUSH_SIZE;
    /// Former name of [`limits::FLUSH_KEY_OVERHEAD`].
    #[deprecated(note = "renamed to `FLUSH_KEY_OVERHEAD`")]
    pub const PART_KEY_COST: usize = limits::FLUSH_KEY_OVERHEAD;
    /// Former name of [`limits::RESOLVED_TXNS_MAX`].
    #[deprecated(note = "renamed to `RESOLVED_TXNS_MAX`")]
    pub const SETTLED_MAX: usize = limits::RESOLVED_TXNS_MAX;
}

impl Client {
    /// Former name of [`Client::with_ports`].
    #[deprecated(note = "renamed to `with_ports`")]
    pub async fn over(ports: Ports, options: Options) -> Result<Self, ConnectError> {
        Self::with_ports(ports, options).await
    }

    /// Former name of [`Client::compare_replicas`].
    #[deprecated(note = "renamed to `compare_replicas`")]
    pub async fn compare(&self, id: RegionId) -> Result<Option<Comparison>, SchedulerError> {
        self.compare_replicas(id).await
    }

    /// Former name of [`Client::resolve_locks`].
    #[deprecated(note = "renamed to `resolve_locks`")]
    pub async fn settle_locks(&self, limit: Timestamp) -> Result<Timestamp, TxnReadError> {
        self.resolve_locks(limit).await
    }

    /// Former name of [`Client::resolve_orphans`].
    #[deprecated(note = "renamed to `resolve_orphans`")]
    pub async fn settle_orphans(&self, locks: Vec<LockInfo>) -> Result<bool, TxnReadError> {
        self.resolve_orphans(locks).await
    }
}

impl LargeTransaction {
    /// Former name of [`LargeTransaction::with_flush_size`].
    #[deprecated(note = "renamed to `with_flush_size`")]
    pub fn with_part_size(self, bytes: usize) -> Self {
        self.with_flush_size(bytes)
    }
}

impl SchedulerClient {
    /// Former name of [`SchedulerClient::operator_history`].
    #[deprecated(note = "renamed to `operator_history`")]
    pub async fn outcomes(&self, limit: usize) -> Result<Vec<FinishedOperator>, SchedulerError> {
        self.operator_history(limit).await
    }

    /// Former name of [`SchedulerClient::config`].
    #[deprecated(note = "renamed to `config`")]
    pub async fn ways(&self) -> Result<DynamicConfig, SchedulerError> {
        self.config().await
    }

    /// Former name of [`SchedulerClient::change_config`].
    #[deprecated(note = "renamed to `change_config`")]
    pub async fn change_ways(&self, change: ConfigChange) -> Result<DynamicConfig, SchedulerError> {
        self.change_config(change).await
    }

    /// Former name of [`SchedulerClient::set_store_settings`].
    #[deprecated(note = "renamed to `set_store_settings`")]
    pub async fn treat_store(
        &self,
        id: StoreId,
        settings: StoreSettings,
    ) -> Result<StoreDetail, SchedulerError> {
        self.set_store_settings(id, settings).await
    }
}

impl ProbeResult {
    /// Former name of [`ProbeResult::description`].
    #[deprecated(note = "renamed to `description`")]
    pub fn words(&self) -> &str {
        self.description()
    }
}

#[allow(non_upper_case_globals, reason = "former enum variant")]
impl ReadFrom {
    /// Former name of [`ReadFrom::StaleReplica`].
    #[deprecated(note = "renamed to `StaleReplica`")]
    pub const Past: Self = Self::StaleReplica;
}
