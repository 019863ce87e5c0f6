//! Users and roles: their changes, and the versions that the nodes enforce.
//!
//! Each node asks for the policy at intervals, and names the version that it has. That confirms a
//! change. A version stands for one policy: a [recovery](crate::recovery) skips those that the lost
//! members may have used.

use std::sync::Arc;
use std::time::Duration;

use kiva_api::placement::ClusterNode;
use kiva_auth::{AuthChange, AuthPolicy};
use kiva_base::IgnorePoison;
use tracing::{info, warn};

use super::{Scheduler, StateWriter};
use crate::cluster::StoreHealth;
use crate::error::{Error, RequestError};
use crate::flaw::SchedulerFlaw;
use crate::limits::{POLICY_CHECK_INTERVAL, POLICY_WAIT_SHORT};
use crate::state::StateCommand;
use crate::storage::LeadershipLost;
use crate::store::StoreState;

impl Scheduler {
    /// Returns the users and roles. They may be outdated without a lease.
    pub fn auth_policy(&self) -> Arc<AuthPolicy> {
        self.shared.state().auth_policy().clone()
    }

    /// Notes the version that a node enforces, and returns the policy unless it has that version.
    pub async fn policy_for(
        &self,
        enforced: Option<(ClusterNode, u64)>,
    ) -> Result<Option<Arc<AuthPolicy>>, LeadershipLost> {
        self.shared.policy_versions.lock().ignore_poison().extend(enforced);
        let policy = self.auth_policy();
        // A deposed leader would give a revoked right back.
        if !self.shared.flaws.has(SchedulerFlaw::PolicyWithoutLease) {
            self.confirm_leadership().await?;
        }
        Ok(enforced.is_none_or(|(_, version)| version != policy.version).then_some(policy))
    }

    /// Changes the users or roles, and returns the version that has the change. Saves. `sender` is
    /// the name in the caller's certificate.
    pub async fn change_auth(
        &self,
        change: AuthChange,
        sender: Option<&str>,
    ) -> Result<u64, Error> {
        // Names are cut, because those of a refused change may have any length.
        let description = format!("{:.1000}", format!("{change:?}"));
        let mut writer = self.writer().await?;
        let policy = self.auth_policy().changed(change).map_err(RequestError::from);
        self.put_policy(&mut writer, policy, sender, &description).await
    }

    /// Saves a policy if it is new, and records the attempt in the audit log.
    pub(super) async fn put_policy(
        &self,
        writer: &mut StateWriter,
        policy: Result<AuthPolicy, RequestError>,
        name: Option<&str>,
        change: &str,
    ) -> Result<u64, Error> {
        let saving = async {
            // A deposed leader would refuse a change, or find nothing to change, by old records.
            self.confirm_leadership().await?;
            let policy = policy?;
            let version = policy.version;
            if version != self.auth_policy().version {
                self.save(writer, StateCommand::PutAuthPolicy(policy)).await?;
            }
            Ok::<_, Error>(version)
        };
        let outcome = saving.await;
        match &outcome {
            Ok(version) => info!(target: "audit", name, change, version, "changed users and roles"),
            Err(error) => {
                warn!(target: "audit", name, change, %error, "failed to change users and roles");
            }
        }
        outcome
    }

    /// Waits until the nodes enforce a version of the policy, or a later one. Returns those that
    /// have not confirmed that. A node that joins meanwhile begins with such a version. Nodes
    /// without TLS have no users, and never confirm.
    pub async fn await_policy(&self, version: u64, patience: Duration) -> Vec<ClusterNode> {
        let versions = || self.shared.policy_versions.lock().ignore_poison();
        let mut stores = self.stores();
        stores.retain(|it| it.store.state != StoreState::Tombstone);
        let mut behind = Vec::from_iter(stores.iter().map(|it| ClusterNode::Store(it.store.id)));
        if !self.shared.flaws.has(SchedulerFlaw::MembersUnasked) {
            behind.extend(self.members().iter().map(|it| ClusterNode::Member(it.id)));
        }
        let clock = &self.shared.clock;
        let began = clock.now();
        loop {
            let wanted = version..=self.auth_policy().version;
            behind.retain(|node| versions().get(node).is_none_or(|it| !wanted.contains(it)));
            let waited = clock.now().since(began);
            let are_down = || behind.iter().all(|node| self.seems_down(*node));
            if behind.is_empty() || waited >= patience || waited >= POLICY_WAIT_SHORT && are_down()
            {
                return behind;
            }
            clock.sleep(POLICY_CHECK_INTERVAL).await;
        }
    }

    fn seems_down(&self, node: ClusterNode) -> bool {
        match node {
            ClusterNode::Member(id) => !self.is_active_member(id),
            ClusterNode::Store(id) => {
                !self.store(id.get()).is_ok_and(|it| self.store_health(&it) == StoreHealth::Up)
            }
        }
    }
}
