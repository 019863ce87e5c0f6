//! All users and roles of a cluster, and their changes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::grant::Grant;
use crate::limits::{ENTRY_OVERHEAD, NAME_SIZE_MAX, POLICY_SIZE_MAX, USER_GRANTS_MAX};
use crate::rights::UserRights;

/// Role that always exists, and may make every call of a client or an administrator.
pub const ADMIN: &str = "admin";

/// Users and roles.
///
/// Invariants: every role of a user exists; while the policy is enabled, a user has [`ADMIN`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct AuthPolicy {
    /// Number of changes so far.
    pub version: u64,
    /// True if servers enforce the policy.
    pub is_enabled: bool,
    /// Roles by user.
    pub users: BTreeMap<String, BTreeSet<String>>,
    /// Grants by role, without [`ADMIN`].
    pub roles: BTreeMap<String, BTreeSet<Grant>>,
}

/// Change of a policy. Adding what exists changes nothing, so such a change can be repeated.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "snake_case", deny_unknown_fields)]
#[expect(missing_docs, reason = "the fields are names of users and roles")]
pub enum AuthChange {
    /// Begins to enforce the policy.
    Enable,
    /// Stops to enforce it; users and roles stay.
    Disable,
    /// Adds a user without roles.
    AddUser { user: String },
    /// Removes a user.
    RemoveUser { user: String },
    /// Gives a role to a user.
    GrantRole { user: String, role: String },
    /// Takes a role from a user.
    RevokeRole { user: String, role: String },
    /// Adds a role without grants.
    AddRole { role: String },
    /// Removes a role, also from its users.
    RemoveRole { role: String },
    /// Adds grants to a role.
    Grant { role: String, grants: Vec<Grant> },
    /// Removes those of these grants that a role has.
    Revoke { role: String, grants: Vec<Grant> },
}

/// Reasons why a change is refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AuthChangeError {
    /// The name is empty, too long, or has control characters.
    #[error("a name has 1 to {NAME_SIZE_MAX} bytes, and no control characters")]
    InvalidName,
    /// The user does not exist.
    #[error("there is no user {0:?}: see `kiva ctl user list`")]
    UserNotFound(String),
    /// The role does not exist.
    #[error("there is no role {0:?}: see `kiva ctl role list`")]
    RoleNotFound(String),
    /// The user or the role lacks what is to be revoked.
    #[error("{0:?} has no such role or grant: name it exactly as it is listed")]
    NotGranted(String),
    /// The change is of the built-in role.
    #[error("the role {ADMIN:?} may do everything, and cannot be changed")]
    BuiltInRole,
    /// A grant has no key.
    #[error("the range of a grant is empty: its end must be above its start")]
    EmptyRange,
    /// The enabled policy would have no administrator.
    #[error("a user must have the role {ADMIN:?}: run `kiva ctl user grant NAME {ADMIN}` first")]
    NoAdministrator,
    /// The policy would exceed a limit.
    #[error("there would be too many users, roles and grants: remove or merge some")]
    TooLarge,
}

impl AuthPolicy {
    /// Returns the policy after a change. Its version is higher unless nothing has changed.
    pub fn changed(&self, change: AuthChange) -> Result<Self, AuthChangeError> {
        let mut next = self.clone();
        next.apply(change)?;
        if next.is_enabled && !next.users.values().any(|roles| roles.contains(ADMIN)) {
            return Err(AuthChangeError::NoAdministrator);
        }
        let user_grants = next.users.keys().map(|user| next.grants_of(user).count()).sum::<usize>();
        if next.size() > POLICY_SIZE_MAX || user_grants > USER_GRANTS_MAX {
            return Err(AuthChangeError::TooLarge);
        }
        next.version += u64::from(next != *self);
        Ok(next)
    }

    /// Returns the rights of a user; `None` if there is no such user.
    pub fn rights_of(&self, user: &str) -> Option<UserRights> {
        let is_admin = self.users.get(user)?.contains(ADMIN);
        Some(if is_admin { UserRights::admin() } else { UserRights::of(self.grants_of(user)) })
    }

    /// Returns the part of the policy that concerns one user.
    #[must_use]
    pub fn part_of(&self, user: &str) -> Self {
        let mut part = self.clone();
        part.users.retain(|name, _| name == user);
        part.roles.retain(|role, _| part.users.values().any(|roles| roles.contains(role)));
        part
    }

    fn grants_of(&self, user: &str) -> impl Iterator<Item = &Grant> + Clone {
        let roles = self.users.get(user).into_iter().flatten();
        roles.filter_map(|role| self.roles.get(role)).flatten()
    }

    fn apply(&mut self, change: AuthChange) -> Result<(), AuthChangeError> {
        match change {
            AuthChange::Enable => self.is_enabled = true,
            AuthChange::Disable => self.is_enabled = false,
            AuthChange::AddUser { user } => _ = self.users.entry(valid(user)?).or_default(),
            AuthChange::RemoveUser { user } => {
                self.roles_mut(&user)?;
                self.users.remove(&user);
            }
            AuthChange::GrantRole { user, role } => {
                if role != ADMIN {
                    self.grants_mut(&role)?;
                }
                self.roles_mut(&user)?.insert(role);
            }
            AuthChange::RevokeRole { user, role } => {
                if !self.roles_mut(&user)?.remove(&role) {
                    return Err(AuthChangeError::NotGranted(user));
                }
            }
            AuthChange::AddRole { role } if role == ADMIN => {}
            AuthChange::AddRole { role } => _ = self.roles.entry(valid(role)?).or_default(),
            AuthChange::RemoveRole { role } => {
                self.grants_mut(&role)?;
                self.roles.remove(&role);
                for roles in self.users.values_mut() {
                    roles.remove(&role);
                }
            }
            AuthChange::Grant { role, grants } => {
                if grants.iter().any(|grant| grant.range().is_none()) {
                    return Err(AuthChangeError::EmptyRange);
                }
                self.grants_mut(&role)?.extend(grants);
            }
            AuthChange::Revoke { role, grants } => {
                let granted = self.grants_mut(&role)?;
                if grants.iter().filter(|grant| granted.remove(grant)).count() == 0 {
                    return Err(AuthChangeError::NotGranted(role));
                }
            }
        }
        Ok(())
    }

    fn roles_mut(&mut self, user: &str) -> Result<&mut BTreeSet<String>, AuthChangeError> {
        let user = valid(user)?;
        self.users.get_mut(user).ok_or_else(|| AuthChangeError::UserNotFound(user.to_owned()))
    }

    fn grants_mut(&mut self, role: &str) -> Result<&mut BTreeSet<Grant>, AuthChangeError> {
        if valid(role)? == ADMIN {
            return Err(AuthChangeError::BuiltInRole);
        }
        self.roles.get_mut(role).ok_or_else(|| AuthChangeError::RoleNotFound(role.to_owned()))
    }

    fn size(&self) -> usize {
        let names = self.users.keys().chain(self.users.values().flatten()).chain(self.roles.keys());
        let grants = self.roles.values().flatten().map(|it| it.start.len() + it.end.len());
        names.map(String::len).chain(grants).map(|size| size + ENTRY_OVERHEAD).sum()
    }
}

fn valid<T: AsRef<str>>(name: T) -> Result<T, AuthChangeError> {
    let text = name.as_ref();
    let is_valid = (1..=NAME_SIZE_MAX).contains(&text.len()) && !text.contains(char::is_control);
    if is_valid { Ok(name) } else { Err(AuthChangeError::InvalidName) }
}

#[cfg(test)]
mod tests {
    use kiva_base::api_version::KeyMode;
    use serde_json::{Value, json};

    use super::AuthChangeError::*;
    use super::*;
    use crate::Permission;

    fn changed(policy: &AuthPolicy, change: Value) -> Result<AuthPolicy, AuthChangeError> {
        policy.changed(serde_json::from_value(change).unwrap())
    }

    /// Returns a change of the grant on the raw keys from `a` to `end`.
    fn grant(change: &str, end: &str, permission: &str) -> Value {
        let grant = json!({ "keys": "raw", "start": "YQ==", "end": end, "permission": permission });
        json!({ "change": change, "role": "billing", "grants": [grant] })
    }

    fn enabled() -> AuthPolicy {
        let changes = [
            json!({ "change": "add_user", "user": "root" }),
            json!({ "change": "grant_role", "user": "root", "role": "admin" }),
            json!({ "change": "add_user", "user": "ann" }),
            json!({ "change": "add_role", "role": "billing" }),
            json!({ "change": "grant_role", "user": "ann", "role": "billing" }),
            grant("grant", "Yg==", "read"),
            json!({ "change": "enable" }),
        ];
        changes.into_iter().fold(AuthPolicy::default(), |it, change| changed(&it, change).unwrap())
    }

    #[test]
    fn an_enabled_policy_keeps_an_administrator() {
        assert_eq!(AuthPolicy::default().changed(AuthChange::Enable), Err(NoAdministrator));
        let revoke = json!({ "change": "revoke_role", "user": "root", "role": "admin" });
        for change in [revoke, json!({ "change": "remove_user", "user": "root" })] {
            assert_eq!(changed(&enabled(), change.clone()), Err(NoAdministrator));
            assert!(changed(&enabled().changed(AuthChange::Disable).unwrap(), change).is_ok());
        }
    }

    #[test]
    fn adding_a_user_again_keeps_roles_and_version() {
        assert_eq!(enabled().version, 7);
        assert_eq!(enabled().changed(AuthChange::AddUser { user: "ann".into() }), Ok(enabled()));
    }

    #[test]
    fn a_new_role_does_not_inherit_the_users_of_a_removed_one() {
        let reads = |it: &AuthPolicy| {
            it.rights_of("ann").unwrap().allows_key(KeyMode::Raw, Permission::Read, b"a")
        };
        assert!(reads(&enabled()));
        let policy = changed(&enabled(), json!({ "change": "remove_role", "role": "billing" }));
        let policy = changed(&policy.unwrap(), json!({ "change": "add_role", "role": "billing" }));
        assert!(!reads(&changed(&policy.unwrap(), grant("grant", "", "read")).unwrap()));
        assert!(!reads(&changed(&enabled(), grant("revoke", "Yg==", "read")).unwrap()));
    }

    #[test]
    fn mistakes_are_refused() {
        let refusals = [
            (json!({ "change": "add_user", "user": "" }), InvalidName),
            (json!({ "change": "add_role", "role": "a\nb" }), InvalidName),
            (json!({ "change": "remove_user", "user": "x".repeat(257) }), InvalidName),
            (json!({ "change": "remove_user", "user": "bob" }), UserNotFound("bob".into())),
            (
                json!({ "change": "grant_role", "user": "ann", "role": "x" }),
                RoleNotFound("x".into()),
            ),
            (json!({ "change": "remove_role", "role": "admin" }), BuiltInRole),
            (grant("grant", "YQ==", "read"), EmptyRange),
            (grant("revoke", "Yg==", "write"), NotGranted("billing".into())),
            (grant("grant", &"enp6".repeat(POLICY_SIZE_MAX / 3), "read"), TooLarge),
        ];
        for (change, refusal) in refusals {
            assert_eq!(changed(&enabled(), change), Err(refusal));
        }
    }

    #[test]
    fn the_part_of_a_user_names_nobody_else() {
        let ann = enabled().part_of("ann");
        let root = enabled().part_of("root");
        assert!(ann.users.keys().eq(["ann"]) && ann.roles.keys().eq(["billing"]));
        assert!(root.users.keys().eq(["root"]) && root.roles.is_empty());
    }
}
