//! Quotas of resource groups. The groups themselves are keys of etcd's API, where clients watch
//! them; `group` is that key.

use std::collections::BTreeMap;
use std::sync::MutexGuard;

use super::{POISONED, Scheduler};
use crate::quota::{Consumption, Quota, TokenGrant, TokenRequest};

impl Scheduler {
    /// Grants a client its part of a group's rate, in tokens per second.
    pub fn grant_tokens(&self, group: &str, rate: f64, request: TokenRequest) -> TokenGrant {
        let now = self.shared.clock.now();
        self.quotas().entry(group.to_owned()).or_default().grant(rate, request, now)
    }

    /// Adds to the consumption of a group.
    pub fn on_consumption(&self, group: &str, consumed: Consumption) {
        self.quotas().entry(group.to_owned()).or_default().consume(consumed);
    }

    /// Returns the consumption of a group since this member leads.
    pub fn consumption(&self, group: &str) -> Consumption {
        self.quotas().get(group).map(Quota::consumed).unwrap_or_default()
    }

    /// Forgets the clients and the consumption of a deleted group.
    pub fn remove_quota(&self, group: &str) {
        self.quotas().remove(group);
    }

    fn quotas(&self) -> MutexGuard<'_, BTreeMap<String, Quota>> {
        self.shared.quotas.lock().expect(POISONED)
    }
}
