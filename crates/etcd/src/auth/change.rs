//! Changes of users and roles.

use prost::Message;

use super::{ROOT, has_role};
use crate::error::{EtcdError, EtcdResult};
use crate::keys::span;
use crate::limits::AUTH_SIZE_MAX;
use crate::pb::auth_change::Change;
use crate::pb::{AuthChange, AuthState, Role, User};
use crate::validate::refuse_if;

/// Returns the state after a change. While authentication is enabled, `root` keeps its role.
pub(crate) fn changed(before: &AuthState, change: AuthChange) -> EtcdResult<AuthState> {
    let mut auth = before.clone();
    apply(&mut auth, change.change.ok_or(EtcdError::NOT_CAPABLE)?)?;
    let has_root = auth.users.get(ROOT).is_some_and(|root| has_role(root, ROOT));
    refuse_if(auth.is_enabled && !has_root, EtcdError::INVALID_AUTH_CHANGE)?;
    refuse_if(auth.encoded_len() > AUTH_SIZE_MAX, EtcdError::TOO_LARGE)?;
    let enables = auth.is_enabled && !before.is_enabled;
    auth.revision = auth.revision.saturating_add(u64::from(auth != *before && !enables));
    Ok(auth)
}

fn apply(auth: &mut AuthState, change: Change) -> EtcdResult<()> {
    match change {
        Change::Enable(_) if auth.is_enabled => {}
        Change::Enable(token_key) => {
            let root = auth.users.get(ROOT).ok_or(EtcdError::NO_ROOT_USER)?;
            refuse_if(!has_role(root, ROOT), EtcdError::NO_ROOT_ROLE)?;
            auth.is_enabled = true;
            auth.token_key = token_key;
        }
        Change::Replace(new) => *auth = new,
        Change::Disable(_) => auth.is_enabled = false,
        Change::UserAdd(new) => {
            refuse_if(new.name.is_empty(), EtcdError::USER_EMPTY)?;
            refuse_if(auth.users.insert(new.name.clone(), new).is_some(), EtcdError::USER_EXISTS)?;
        }
        Change::UserChangePassword(new) => {
            let user = user(auth, &new.name)?;
            if !user.options.is_some_and(|options| options.no_password) {
                user.password = new.password;
            }
        }
        Change::UserDelete(it) => {
            drop(auth.users.remove(&it.name).ok_or(EtcdError::USER_NOT_FOUND)?)
        }
        Change::UserGrantRole(it) => {
            let exists = it.role == ROOT || auth.roles.contains_key(&it.role);
            let roles = &mut user(auth, &it.user)?.roles;
            refuse_if(!exists, EtcdError::ROLE_NOT_FOUND)?;
            if let Err(position) = roles.binary_search(&it.role) {
                roles.insert(position, it.role);
            }
        }
        Change::UserRevokeRole(it) => {
            let user = user(auth, &it.name)?;
            refuse_if(!has_role(user, &it.role), EtcdError::ROLE_NOT_GRANTED)?;
            user.roles.retain(|role| *role != it.role);
        }
        Change::RoleAdd(it) => {
            refuse_if(it.name.is_empty(), EtcdError::ROLE_EMPTY)?;
            let role = Role { name: it.name.clone(), key_permission: Vec::new() };
            refuse_if(auth.roles.insert(it.name, role).is_some(), EtcdError::ROLE_EXISTS)?;
        }
        Change::RoleDelete(it) => {
            refuse_if(auth.is_enabled && it.role == ROOT, EtcdError::INVALID_AUTH_CHANGE)?;
            auth.roles.remove(&it.role).ok_or(EtcdError::ROLE_NOT_FOUND)?;
            for user in auth.users.values_mut() {
                user.roles.retain(|role| *role != it.role);
            }
        }
        Change::RoleGrantPermission(it) => {
            let new = it.perm.ok_or(EtcdError::NO_PERMISSION_GIVEN)?;
            refuse_if(
                new.key.is_empty() || span(&new.key, &new.range_end).is_empty(),
                EtcdError::INVALID_AUTH_CHANGE,
            )?;
            let granted = &mut role(auth, &it.name)?.key_permission;
            granted.retain(|old| old.key != new.key || old.range_end != new.range_end);
            granted.insert(granted.partition_point(|old| old.key <= new.key), new);
        }
        Change::RoleRevokePermission(it) => {
            let granted = &mut role(auth, &it.role)?.key_permission;
            let position =
                granted.iter().position(|old| old.key == it.key && old.range_end == it.range_end);
            granted.remove(position.ok_or(EtcdError::PERMISSION_NOT_GRANTED)?);
        }
    }
    Ok(())
}

fn user<'a>(auth: &'a mut AuthState, name: &str) -> EtcdResult<&'a mut User> {
    auth.users.get_mut(name).ok_or(EtcdError::USER_NOT_FOUND)
}

fn role<'a>(auth: &'a mut AuthState, name: &str) -> EtcdResult<&'a mut Role> {
    auth.roles.get_mut(name).ok_or(EtcdError::ROLE_NOT_FOUND)
}
