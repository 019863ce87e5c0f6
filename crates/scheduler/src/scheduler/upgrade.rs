//! Rolling upgrades: admission of nodes by their binaries, and the finish.
//!
//! Admission and finish both hold the writer. So a node that starts with an old binary either keeps
//! the upgrade from finishing, or is refused.

use std::time::Duration;

use kiva_base::{ClusterVersion, Feature, StoreId, Timestamp};
use tracing::info;

use super::{Scheduler, StateWriter};
use crate::cluster::StoreHealth;
use crate::error::{Error, RequestError};
use crate::limits::{VERSION_1_TICK_MS, VERSION_REPORT_TTL};
use crate::state::StateCommand;
use crate::store::{StoreState, StoreView};
use crate::tso::TimestampOracle;
use crate::upgrade::{ClusterNode, UpgradeStatus, VersionRecord, VersionReport};

impl Scheduler {
    /// Returns the version of the cluster.
    pub fn cluster_version(&self) -> ClusterVersion {
        self.shared.state().upgrade().record().version
    }

    /// Returns the versions of the cluster and of all nodes that may still run.
    pub fn upgrade_status(&self) -> UpgradeStatus {
        let state = self.shared.state();
        let members = state.members().present().filter(|it| !it.client_address.is_empty());
        let members = members.map(|it| (ClusterNode::Member(it.id), it.client_address.clone()));
        let stores = state.stores().values().map(|view| &view.store);
        let stores = stores.filter(|it| matches!(it.state, StoreState::Up | StoreState::Offline));
        let stores = stores.map(|it| (ClusterNode::Store(it.id), it.address.clone()));
        state.upgrade().status(members.chain(stores), &state.permits, self.shared.clock.now())
    }

    /// Refuses a node whose binary is older than the cluster version. `binary` is `None` if it is
    /// too old to tell, `node` for a member without an id.
    pub async fn admit_node(
        &self,
        node: Option<ClusterNode>,
        binary: Option<ClusterVersion>,
    ) -> Result<(), Error> {
        let binary = binary.unwrap_or(ClusterVersion::UNRECORDED);
        if binary >= ClusterVersion::CURRENT {
            return Ok(());
        }
        let _writer = self.writer().await?;
        let version = self.cluster_version();
        if binary < version {
            let node = node.map_or("the new member".to_owned(), |node| node.to_string());
            return Err(RequestError::BinaryTooOld { node, version }.into());
        }
        if let Some(node) = node {
            self.shared.state_mut().upgrade_mut().on_old_binary(node);
        }
        Ok(())
    }

    /// Refuses the sender of a log report if its binary does not fit the cluster. Every store sends
    /// one before its replicas start.
    pub async fn admit_store(
        &self,
        store: u64,
        binary: Option<ClusterVersion>,
        is_start: bool,
    ) -> Result<(), Error> {
        let Some(store) = StoreId::new(store) else { return Ok(()) };
        self.admit_node(Some(ClusterNode::Store(store)), binary).await?;
        // A store with a new directory does not call its first report a start.
        if is_start || self.describe_store(store.get()).is_ok_and(|it| it.log.position == 0) {
            self.on_store_start(store, binary)?;
        }
        Ok(())
    }

    /// Handles the start of a store, which ends its drain.
    ///
    /// Stores of version 1 ignore the tick of their cluster, so their leases would not agree with
    /// those of later binaries. If that matters, a store is refused beside one of the other kind.
    pub fn on_store_start(
        &self,
        store: StoreId,
        binary: Option<ClusterVersion>,
    ) -> Result<(), RequestError> {
        let now = self.shared.clock.now();
        let tick_ms = self.settings().tick_ms;
        let mut state = self.shared.state_mut();
        state.permits.on_start(ClusterNode::Store(store));
        if state.upgrade().record().version > ClusterVersion::OLDEST || tick_ms == VERSION_1_TICK_MS
        {
            return Ok(());
        }
        let runs_other_binary = |view: &&StoreView| {
            let id = view.store.id;
            let config = state.config();
            id != store
                && view.stream_ended.is_none()
                && view.health(self.shared.started, now, config) == StoreHealth::Up
                && state.upgrade().report(ClusterNode::Store(id), now).is_some() != binary.is_some()
        };
        if let Some(other) = state.stores().values().find(runs_other_binary) {
            return Err(RequestError::MixedTicks { tick_ms, other: other.store.id });
        }
        // The next store may start before the first report of this one.
        if let Some(binary) = binary.filter(|_| state.stores().contains_key(&store)) {
            let report = VersionReport { binary, in_use: ClusterVersion::OLDEST };
            state.upgrade_mut().on_report(ClusterNode::Store(store), report, now);
        }
        Ok(())
    }

    /// Handles the periodic report of a node.
    pub fn on_version_report(
        &self,
        node: ClusterNode,
        report: VersionReport,
    ) -> Result<(), RequestError> {
        match node {
            ClusterNode::Member(id) => drop(self.member(id.get())?),
            ClusterNode::Store(id) => drop(self.store(id.get())?),
        }
        self.shared.state_mut().upgrade_mut().on_report(node, report, self.shared.clock.now());
        Ok(())
    }

    /// Raises the cluster version to that of this binary. Saves. Refused unless all nodes run it.
    pub async fn finish_upgrade(&self) -> Result<(), Error> {
        self.wait_for_time().await?;
        self.raise_version(&mut *self.writer().await?).await
    }

    /// Finishes the upgrade if it is not held, and all nodes have had the new binary for `delay` in
    /// this term. Called periodically.
    pub async fn finish_upgrade_after(&self, delay: Duration) -> Result<(), Error> {
        if self.cluster_version() == ClusterVersion::CURRENT || !self.is_time_settled() {
            return Ok(());
        }
        let mut writer = self.writer().await?;
        let is_complete = self.upgrade_status().outdated().next().is_none();
        let now = self.shared.clock.now();
        if is_complete && self.shared.state_mut().upgrade_mut().plan_finish(delay, now) {
            self.raise_version(&mut writer).await?;
        }
        Ok(())
    }

    /// Raises the version. The time must be settled, because the range journal may begin here.
    async fn raise_version(&self, writer: &mut StateWriter) -> Result<(), Error> {
        let status = self.upgrade_status();
        let from = status.cluster_version;
        let version = status.target_version;
        if from == version {
            return Ok(());
        }
        let nodes: Vec<_> = status.outdated().map(|it| it.node).collect();
        if !nodes.is_empty() {
            return Err(RequestError::NodesNotUpgraded { nodes }.into());
        }
        if !from.allows(Feature::RangeJournal) {
            // Stores record their changes only once they have heard of the version. The gap is
            // saved first: without the version it has no effect.
            let now_ms = self.with_oracle(TimestampOracle::now_ms);
            let end_ts = Timestamp::new(now_ms + VERSION_REPORT_TTL.as_millis() as u64, 0);
            let patch = self.shared.state().range_journal().record_gap(end_ts);
            self.write(writer, StateCommand::PatchRangeJournal(patch)).await?;
        }
        let record = VersionRecord { version, is_held: status.is_held };
        self.save(writer, StateCommand::PutVersion(record)).await?;
        info!(%from, to = %version, "finished the upgrade: older binaries are refused from now on");
        Ok(())
    }

    /// Keeps upgrades from finishing by themselves, or allows that again. Saves.
    pub async fn hold_upgrade(&self, is_held: bool) -> Result<(), Error> {
        let mut writer = self.writer().await?;
        let known = self.shared.state().upgrade().record();
        if known.is_held == is_held {
            return Ok(());
        }
        self.save(&mut writer, StateCommand::PutVersion(VersionRecord { is_held, ..known })).await
    }
}
