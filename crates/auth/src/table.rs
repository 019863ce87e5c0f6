//! Policy that one server enforces.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, RwLock};

use kiva_base::IgnorePoison;

use crate::policy::AuthPolicy;
use crate::rights::UserRights;

/// Rights of all users on one server. It admits nobody before its first policy. Clones share it.
#[derive(Clone, Default)]
pub struct UserTable(Arc<Shared>);

#[derive(Default)]
struct Shared {
    policy: RwLock<Option<EnforcedPolicy>>,
    updates: AtomicU64,
}

struct EnforcedPolicy {
    version: u64,
    /// `None` while the policy is disabled.
    users: Option<BTreeMap<String, UserRights>>,
}

/// Reasons why a table refuses a user.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum UserRefusal {
    /// The server has no policy yet.
    UsersUnknown,
    /// The policy has no such user.
    NoUser,
    /// The user's roles do not allow this action.
    NoRight(String),
}

impl UserTable {
    /// Returns the version in force; `None` before the first policy.
    pub fn version(&self) -> Option<u64> {
        self.0.policy.read().ignore_poison().as_ref().map(|policy| policy.version)
    }

    /// Returns the number of updates so far, without a lock. A verdict holds until that changes.
    pub fn updates(&self) -> u64 {
        self.0.updates.load(Ordering::Acquire)
    }

    /// Puts a policy in force.
    pub fn update(&self, policy: &AuthPolicy) {
        let rights = |user: &String| Some((user.clone(), policy.rights_of(user)?));
        let users = policy.is_enabled.then(|| policy.users.keys().filter_map(rights).collect());
        let enforced = EnforcedPolicy { version: policy.version, users };
        *self.0.policy.write().ignore_poison() = Some(enforced);
        self.0.updates.fetch_add(1, Ordering::Release);
    }

    /// Checks an action against the current rights of a user. `allows` is not asked about
    /// administrators, nor while the policy is disabled. Its error names what the user may not do.
    pub fn check(
        &self,
        user: &str,
        allows: impl FnOnce(&UserRights) -> Result<(), String>,
    ) -> Result<(), UserRefusal> {
        let policy = self.0.policy.read().ignore_poison();
        let Some(users) = &policy.as_ref().ok_or(UserRefusal::UsersUnknown)?.users else {
            return Ok(());
        };
        match users.get(user).ok_or(UserRefusal::NoUser)? {
            rights if rights.is_admin() => Ok(()),
            rights => allows(rights).map_err(UserRefusal::NoRight),
        }
    }
}
