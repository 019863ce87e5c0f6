//! Enforcement of users and roles, after per-call authorization. It only ever takes rights away.
//!
//! This module checks the call. The keys in a request to a store are checked by its service, with
//! the [`Caller`] from the request's extensions, so that each command of a long stream meets the
//! current policy.

use std::collections::BTreeMap;
use std::sync::{Arc, RwLock, RwLockReadGuard};

use axum::http::Request;
use kiva_auth::{AuthPolicy, UserRights};
use kiva_base::IgnorePoison;
use kiva_net::{Identity, IdentityKind};
use tracing::info;

use super::{AccessDenied, CallClass, classes};

/// Policy that one server enforces. Clones share it.
#[derive(Clone, Default)]
pub struct UserTable(Arc<RwLock<Option<EnforcedPolicy>>>);

struct EnforcedPolicy {
    version: u64,
    /// `None` while the policy is disabled.
    users: Option<BTreeMap<String, UserRights>>,
}

/// Client, as opposed to a cluster node.
#[derive(Clone)]
pub struct Caller {
    identity: Identity,
    table: UserTable,
}

impl UserTable {
    /// Returns the version in force; `None` before the first policy.
    pub fn version(&self) -> Option<u64> {
        self.read().as_ref().map(|policy| policy.version)
    }

    /// Puts a policy in force, unless a later one is.
    pub fn update(&self, policy: &AuthPolicy) {
        if self.version() >= Some(policy.version) {
            return;
        }
        let rights = |user: &String| Some((user.clone(), policy.rights_of(user)?));
        let users = policy.is_enabled.then(|| policy.users.keys().filter_map(rights).collect());
        let enforced = EnforcedPolicy { version: policy.version, users };
        *self.0.write().ignore_poison() = Some(enforced);
        if policy.version > 0 {
            info!(version = policy.version, enabled = policy.is_enabled, "loaded users and roles");
        }
    }

    /// Checks that the sender may make this call, and adds the [`Caller`] to the request.
    pub(crate) fn admit<B>(&self, request: &mut Request<B>) -> Result<(), AccessDenied> {
        let identity = request.extensions().get::<Identity>();
        let Some(identity) = identity.filter(|it| it.kind != IdentityKind::Node) else {
            return Ok(());
        };
        let path = request.uri().path();
        let table = self.clone();
        let class = classes::class_of(request.method(), path);
        if class == Some(CallClass::Open) {
            return Ok(());
        }
        let caller = Caller { identity: identity.clone(), table };
        caller.check(|_| {
            if class.is_some_and(|class| classes::is_for_all_users(class, path)) {
                Ok(())
            } else {
                Err(ADMIN_CALL.to_owned())
            }
        })?;
        request.extensions_mut().insert(caller);
        Ok(())
    }

    fn read(&self) -> RwLockReadGuard<'_, Option<EnforcedPolicy>> {
        self.0.read().ignore_poison()
    }
}

/// Action of a call that only administrators may make.
pub const ADMIN_CALL: &str = "make this call, which needs the role \"admin\"";

impl Caller {
    /// Checks an action against the current rights. `allows` is not asked about administrators, nor
    /// while the policy is disabled. Its error names what the user may not do.
    pub fn check(
        &self,
        allows: impl FnOnce(&UserRights) -> Result<(), String>,
    ) -> Result<(), AccessDenied> {
        let policy = self.table.read();
        let Some(users) = &policy.as_ref().ok_or(AccessDenied::UsersUnknown)?.users else {
            return Ok(());
        };
        match users.get(&*self.identity.name) {
            None => Err(AccessDenied::NoUser(self.identity.clone())),
            Some(rights) if rights.is_admin() => Ok(()),
            Some(rights) => allows(rights)
                .map_err(|action| AccessDenied::NoRight(self.identity.clone(), action)),
        }
    }

    /// Returns the start of the stored names of its GC barriers. A user who is no administrator has
    /// one, and so cannot move or remove any other barrier.
    pub fn barrier_prefix(&self) -> Option<String> {
        self.restricted_name().map(|user| format!("{user:?}/"))
    }

    /// Returns the name of the user, if the policy restricts what it may do.
    pub fn restricted_name(&self) -> Option<&str> {
        self.check(|_| Err(String::new())).err().map(|_| &*self.identity.name)
    }
}
