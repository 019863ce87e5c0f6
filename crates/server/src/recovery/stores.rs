//! Recovery of regions, from outside of the cluster: survey, fence, rebuild.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use kiva_api::placement::{StoreInfo, StoreStatus};
use kiva_base::{KeyRange, PeerId, RegionId, StoreId};
use kiva_client::{Client, SchedulerError};
use kiva_net::Dialer;
use kiva_raftstore::recovery::{Plan, PlannedStep, Unsettled, plan};
use kiva_scheduler::limits::STORE_DISCONNECTED;
use tokio::time::sleep;
use tonic::{Code, Status};

use super::grpc::RecoveryCalls;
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
    #[error("{what}: {}", status.message())]
    Call {
        /// Purpose of the call.
        what: String,
        /// Error of the call.
        status: Status,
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

/// Recovery of the regions of one cluster.
pub struct StoreRecovery {
    client: Client,
    calls: RecoveryCalls,
}

impl StoreRecovery {
    /// Prepares the recovery of the client's cluster. `timeout` limits all calls but rebuilds.
    pub async fn new(
        client: Client,
        dialer: Dialer,
        timeout: Duration,
    ) -> Result<Self, StoreRecoveryError> {
        let mut list = client.scheduler().members().await?;
        list.members.sort_by_key(|member| Some(member.id) != list.leader);
        let schedulers = list.members.into_iter().flat_map(|member| member.client_urls).collect();
        let calls = RecoveryCalls { dialer, cluster: list.cluster, schedulers, timeout };
        Ok(Self { client, calls })
    }

    /// Asks all stores for their replicas until two plans in a row agree. Changes nothing.
    ///
    /// Every store has to answer or to be in `lost`: one that is merely stopped may have the best
    /// replica.
    pub async fn survey(&self, lost: &BTreeSet<StoreId>) -> Result<Survey, StoreRecoveryError> {
        let mut before = self.survey_once(lost).await?;
        for _ in 1..RECOVERY_SURVEYS_MAX {
            sleep(RECOVERY_SETTLE_TIME).await;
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
                Ok(found) => {
                    replicas.extend(found);
                    survivors.insert(store.id, store);
                }
                Err(status) if is_refusal(&status) => {
                    return Err(failed(format!("store {}", store.id))(status));
                }
                Err(status) => {
                    absent.insert(store.id, format!("{}: {}", store.address, status.message()));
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

    /// Bans the lost stores, and the later directories of stores that run on older copies. This
    /// precedes all steps: after an interruption the next plan may not name these stores.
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
        Ok(())
    }

    /// Bans a store for good. The scheduler agrees once it has missed the store's heartbeats, which
    /// this waits for.
    async fn fence_store(&self, store: StoreId) -> Result<(), StoreRecoveryError> {
        let pause = Duration::from_secs(1);
        let mut waited = Duration::ZERO;
        loop {
            match self.calls.fence(store).await {
                Err(status)
                    if status.code() == Code::FailedPrecondition
                        && waited <= STORE_DISCONNECTED => {}
                done => return done.map_err(failed(format!("cannot fence store {store}"))),
            }
            sleep(pause).await;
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
        let rebuilt = self.calls.rebuild(store, &step.to_rebuild(ids)).await;
        rebuilt.map_err(failed(format!("store {}", store.id)))
    }

    async fn allocate_ids(&self) -> Result<(RegionId, PeerId), Status> {
        let region = RegionId::new(self.calls.allocate_id().await?);
        let peer = PeerId::new(self.calls.allocate_id().await?);
        region.zip(peer).ok_or_else(|| Status::internal("an id is 0"))
    }
}

/// Returns true for the answer of a running store, which must not count as lost.
fn is_refusal(status: &Status) -> bool {
    use Code::*;
    matches!(
        status.code(),
        Unimplemented | PermissionDenied | Unauthenticated | ResourceExhausted | DataLoss
    )
}

fn failed(what: String) -> impl FnOnce(Status) -> StoreRecoveryError {
    move |status| StoreRecoveryError::Call { what, status }
}

fn describe_silent(stores: &BTreeMap<StoreId, String>) -> String {
    let each = stores.iter().map(|(id, reason)| format!("store {id} does not answer ({reason})"));
    Vec::from_iter(each).join("; ")
}
