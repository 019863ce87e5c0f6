//! Wait until changed users and roles are in effect.

use std::collections::BTreeMap;

use kiva_base::StoreId;
use kiva_scheduler::StoreState;
use kiva_scheduler::cluster::StoreHealth;
use tokio::time::{sleep, timeout};

use super::SchedulerService;
use crate::limits::{MEMBER_POLICY_INTERVAL, POLICY_WAIT_MAX};

impl SchedulerService {
    /// Waits until the stores enforce a version of the policy. Returns those that do not yet.
    pub(crate) async fn await_policy(&self, version: u64) -> Vec<u64> {
        let scheduler = self.scheduler();
        let mut versions = self.policy_versions.subscribe();
        let stores = scheduler.stores().into_iter();
        let stores =
            stores.filter(|it| matches!(it.store.state, StoreState::Up | StoreState::Offline));
        let stores = Vec::from_iter(stores);
        let is_behind =
            |all: &BTreeMap<StoreId, u64>, id| all.get(&id).is_none_or(|it| *it < version);
        // A policy that is not enforced can take its time.
        if !scheduler.auth_policy().is_enabled && versions.borrow().is_empty() {
            return Vec::new();
        }
        // The members find the record by themselves.
        sleep(2 * MEMBER_POLICY_INTERVAL).await;
        let connected = stores.iter().filter(|it| scheduler.store_health(it) == StoreHealth::Up);
        let connected = Vec::from_iter(connected.map(|it| it.store.id));
        let all_have_it = versions.wait_for(|all| !connected.iter().any(|id| is_behind(all, *id)));
        let _ = timeout(POLICY_WAIT_MAX, async { all_have_it.await.map(drop) }).await;
        let behind =
            stores.iter().map(|it| it.store.id).filter(|id| is_behind(&versions.borrow(), *id));
        behind.map(StoreId::get).collect()
    }
}
