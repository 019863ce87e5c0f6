//! Recovery of regions, from outside of the cluster: survey, fence, rebuild.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::join_all;
use kiva_api::placement::{StoreInfo, StoreStatus};
use kiva_base::{Clock, KeyRange, PeerId, RegionId, StoreId, Timestamp};
use kiva_client::{Client, SchedulerError};
use kiva_raftstore::recovery::{Plan, PlannedStep, Rebuild, ReplicaState, Unsettled, plan};
use kiva_scheduler::limits::STORE_DISCONNECTED;

use crate::limits::{RECOVERY_SETTLE_TIME, RECOVERY_SURVEYS_MAX};

/// Error of a recovery. Each step is atomic, so it can be run again.
#[derive(Debug, thiserror::Error)]
pub enum StoreRecoveryError {
    /// The scheduler has not answered.
    #[error(transparent)]
    Scheduler(#[from] SchedulerError),
    /// Stores neither answer nor are declared lost; each with the reason.
    #[error("{}", describe_silent(.0))]
    Silent(BTreeMap<StoreId, String>),
    /// A store that is declared lost answers.
    #[error("store {0} is running, so it is not lost")]
    Running(StoreId),
    /// A store that is declared lost is not of this cluster.
    #[error("the cluster has no store {0}")]
    Unknown(StoreId),
    /// All stores are lost.
    #[error("no store is left: start one with an empty directory, at a new address")]
    NoStore,
    /// Consecutive surveys differ.
    #[error("regions keep changing: wait until the remaining stores have caught up")]
    Changing,
    /// A region does not catch up.
    #[error("{0}: wait, and check that no store runs on a directory from before a recovery")]
    Unsettled(#[from] Unsettled),
    /// A call has failed.
    #[error("{what}: {error}")]
    Call {
        /// Purpose of the call.
        what: String,
        /// Error of the call.
        error: RecoveryCallError,
    },
}

/// State of a cluster, with the plan that follows from it.
#[derive(Debug)]
pub struct Survey {
    /// Stores to fence: those declared lost, and removed ones that still have peers.
    pub lost: BTreeSet<StoreId>,
    /// Stores that have answered.
    pub survivors: BTreeMap<StoreId, StoreInfo>,
    /// Steps to run once the lost stores are fenced.
    pub plan: Plan,
    /// True if the scheduler has never heard of some keys without a replica. A recovered scheduler
    /// knows only the stores that have started since.
    pub has_unknown_keys: bool,
}

/// Failure of a call during a recovery.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryCallError {
    /// The process is gone, or another one has its address.
    #[error("{0}")]
    Unanswered(String),
    /// The process runs, and cannot serve the call. It must not count as lost.
    #[error("{0}")]
    Refused(String),
    /// The state of the cluster does not allow the call at present.
    #[error("{0}")]
    Precondition(String),
}

/// Calls of a recovery that clients lack.
#[async_trait]
pub trait RecoveryPort: Send + Sync {
    /// Returns the replicas of a store.
    async fn list_replicas(
        &self,
        store: &StoreInfo,
    ) -> Result<Vec<ReplicaState>, RecoveryCallError>;
    /// Replaces a replica of a store by new regions.
    async fn rebuild(&self, store: &StoreInfo, rebuild: Rebuild) -> Result<(), RecoveryCallError>;
    /// Returns the latest timestamp up to which a store has reported all its replicas as complete;
    /// zero if the scheduler knows of none.
    async fn complete_ts(&self, store: StoreId) -> Result<Timestamp, RecoveryCallError>;
    /// Allocates an id.
    async fn allocate_id(&self) -> Result<u64, RecoveryCallError>;
    /// Makes a silent store a tombstone.
    async fn fence(&self, store: StoreId) -> Result<(), RecoveryCallError>;
    /// Keeps the peers of a store's displaced log excluded.
    async fn fence_log(&self, store: StoreId) -> Result<(), RecoveryCallError>;
    /// Makes the range journal incomplete up to now.
    async fn record_journal_gap(&self) -> Result<(), RecoveryCallError>;
}

/// Recovery of the regions of one cluster.
pub struct StoreRecovery {
    /// Client of the cluster.
    pub client: Client,
    /// Connection to its stores and its scheduler.
    pub calls: Box<dyn RecoveryPort>,
    /// Clock for pauses.
    pub clock: Arc<dyn Clock>,
}

impl StoreRecovery {
    /// Asks all stores for their replicas until two plans in a row agree. Changes nothing.
    ///
    /// Every store has to answer or to be in `lost`: one that is merely stopped may have the best
    /// replica.
    pub async fn survey(&self, lost: &BTreeSet<StoreId>) -> Result<Survey, StoreRecoveryError> {
        let mut before = self.survey_once(lost).await?;
        for _ in 1..RECOVERY_SURVEYS_MAX {
            self.clock.sleep(RECOVERY_SETTLE_TIME).await;
            match (self.survey_once(lost).await?, before) {
                (Ok(now), Ok(before)) if now.plan.has_same_steps(&before.plan) => return Ok(now),
                (now, _) => before = now,
            }
        }
        before?;
        Err(StoreRecoveryError::Changing)
    }

    async fn survey_once(
        &self,
        declared: &BTreeSet<StoreId>,
    ) -> Result<Result<Survey, Unsettled>, StoreRecoveryError> {
        let scheduler = self.client.scheduler();
        let present = scheduler.stores().await?;
        let answers = join_all(present.iter().map(|store| self.calls.list_replicas(store))).await;
        let mut replicas = Vec::new();
        let mut survivors = BTreeMap::new();
        let mut absent = BTreeMap::new();
        for (store, answer) in present.into_iter().zip(answers) {
            match answer {
                Ok(_) if declared.contains(&store.id) => {
                    return Err(StoreRecoveryError::Running(store.id));
                }
                Ok(mut found) => {
                    // A replica forgets its safe timestamp in a restart. Those that do not vote, or
                    // cannot read their log, may be older than what the store had then.
                    let reported = self.calls.complete_ts(store.id).await;
                    let reported = reported.map_err(failed(format!("store {}", store.id)))?;
                    for replica in found.iter_mut().filter(|it| it.can_vote && !it.has_lost_entries)
                    {
                        replica.safe_ts = replica.safe_ts.max(reported);
                    }
                    // Keys of any age may be missing.
                    for replica in found.iter_mut().filter(|it| it.has_lost_keys) {
                        replica.safe_ts = Timestamp::ZERO;
                    }
                    replicas.extend(found);
                    survivors.insert(store.id, store);
                }
                Err(error @ RecoveryCallError::Refused(_)) => {
                    return Err(failed(format!("store {}", store.id))(error));
                }
                Err(error) => {
                    absent.insert(store.id, format!("{}: {error}", store.address));
                }
            }
        }

        let known = scheduler.regions(KeyRange::ALL, usize::MAX).await?;
        let known: Vec<_> = known.into_iter().map(|info| info.region).collect();
        let regions = known.iter().chain(replicas.iter().map(|it| &it.record.region));
        let hosts = BTreeSet::from_iter(regions.flat_map(|it| &it.peers).map(|peer| peer.store));
        let mut lost = declared.clone();
        for &id in hosts.union(declared) {
            if survivors.contains_key(&id) || absent.contains_key(&id) {
                continue;
            }
            // Tombstones are not listed.
            let described = scheduler.describe_store(id).await?;
            if described.is_some_and(|it| it.store.state == StoreStatus::Tombstone) {
                lost.insert(id);
            } else if hosts.contains(&id) {
                absent.insert(id, "not known to the scheduler".into());
            } else {
                return Err(StoreRecoveryError::Unknown(id));
            }
        }
        absent.retain(|store, _| !declared.contains(store));
        if !absent.is_empty() {
            return Err(StoreRecoveryError::Silent(absent));
        }
        if survivors.is_empty() {
            return Err(StoreRecoveryError::NoStore);
        }

        let required = scheduler.api_version().await?.required_split_keys();
        let stores: Vec<_> = survivors.keys().copied().collect();
        let plan = plan(&replicas, &known, &required, &stores);
        Ok(plan.map(|plan| {
            let empty = plan.steps.iter().filter(|step| step.source.is_none());
            let has_unknown_keys = empty.flat_map(|step| &step.ranges).any(|planned| {
                !known.iter().any(|it| it.range.intersect(&planned.range) == planned.range)
            });
            Survey { lost, survivors, plan, has_unknown_keys }
        }))
    }

    /// Bans the lost stores, and the later directories of stores that run on older copies, and
    /// tells backups and feeds that writes may be gone. This precedes all steps: after an
    /// interruption the next plan may not name these stores.
    pub async fn fence(&self, survey: &Survey) -> Result<(), StoreRecoveryError> {
        for store in &survey.lost {
            self.fence_store(*store).await?;
        }
        let sources = survey.plan.steps.iter().filter_map(|step| step.source.as_ref());
        let copies = sources.filter(|source| !source.can_vote).map(|source| source.peer.store);
        for store in BTreeSet::from_iter(copies) {
            let fenced = self.calls.fence_log(store).await;
            fenced.map_err(failed(format!("cannot fence the log of store {store}")))?;
        }
        // No read after the gap can succeed before its region is rebuilt, so the gap need not last.
        if survey.plan.steps.iter().any(|step| !step.ranges.is_empty()) {
            let recorded = self.calls.record_journal_gap().await;
            recorded.map_err(failed("cannot write the range journal".into()))?;
        }
        Ok(())
    }

    /// Bans a store for good. The scheduler agrees once it has missed the store's heartbeats, which
    /// this waits for.
    async fn fence_store(&self, store: StoreId) -> Result<(), StoreRecoveryError> {
        let pause = Duration::from_secs(1);
        let mut waited = Duration::ZERO;
        loop {
            match self.calls.fence(store).await {
                Err(RecoveryCallError::Precondition(_)) if waited <= STORE_DISCONNECTED => {}
                done => return done.map_err(failed(format!("cannot fence store {store}"))),
            }
            self.clock.sleep(pause).await;
            waited += pause;
        }
    }

    /// Runs a step of the survey's plan.
    pub async fn run(&self, survey: &Survey, step: &PlannedStep) -> Result<(), StoreRecoveryError> {
        let mut ids = Vec::new();
        for _ in &step.ranges {
            ids.push(self.allocate_ids().await.map_err(failed("cannot allocate ids".into()))?);
        }
        let store = &survey.survivors[&step.store];
        let rebuilt = self.calls.rebuild(store, step.to_rebuild(ids)).await;
        rebuilt.map_err(failed(format!("store {}", store.id)))
    }

    async fn allocate_ids(&self) -> Result<(RegionId, PeerId), RecoveryCallError> {
        let region = RegionId::new(self.calls.allocate_id().await?);
        let peer = PeerId::new(self.calls.allocate_id().await?);
        region.zip(peer).ok_or_else(|| RecoveryCallError::Refused("an id is 0".into()))
    }
}

fn failed(what: String) -> impl FnOnce(RecoveryCallError) -> StoreRecoveryError {
    move |error| StoreRecoveryError::Call { what, error }
}

fn describe_silent(stores: &BTreeMap<StoreId, String>) -> String {
    let each = stores.iter().map(|(id, reason)| format!("store {id} does not answer ({reason})"));
    Vec::from_iter(each).join("; ")
}
