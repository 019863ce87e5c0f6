//! Users, roles and their permissions on key ranges.

mod change;
mod token;

use bytes::Bytes;

use crate::error::{EtcdError, EtcdResult};
use crate::keys::span;
use crate::pb::permission::Type;
use crate::pb::{AuthState, Caller, Operation, User};
use crate::validate::{any, refuse_if};

pub(crate) use change::changed;
pub(crate) use token::TokenUse;

/// Name of the administrator, and of the role with all permissions.
pub const ROOT: &str = "root";

/// Caller of the server's own requests, with all permissions.
pub static INTERNAL: Caller = Caller { user: String::new(), credentials: 0, is_internal: true };

/// Permissions of a caller.
pub struct Rights<'a> {
    auth: &'a AuthState,
    /// `None` without any restriction.
    user: Option<&'a User>,
}

impl<'a> Rights<'a> {
    /// Looks a caller up. Fails for an anonymous one while authentication is enabled, and for a
    /// token from before a change of the password.
    pub fn of(auth: &'a AuthState, caller: &Caller) -> EtcdResult<Self> {
        if !auth.is_enabled || caller.is_internal {
            return Ok(Self { auth, user: None });
        }
        refuse_if(caller.user.is_empty(), EtcdError::USER_EMPTY)?;
        let user = auth
            .users
            .get(&caller.user)
            .filter(|user| token::credentials(user) == caller.credentials);
        let user = user.ok_or(EtcdError::INVALID_TOKEN)?;
        Ok(Self { auth, user: Some(user).filter(|user| !has_role(user, ROOT)) })
    }

    /// Returns true if the caller may do everything.
    pub fn is_root(&self) -> bool {
        self.user.is_none()
    }

    /// Fails unless the caller may do everything, or its user satisfies `exception`.
    pub fn check_root_or(&self, exception: impl FnOnce(&User) -> bool) -> EtcdResult<()> {
        refuse_if(!self.user.is_none_or(exception), EtcdError::DENIED)
    }

    /// Fails unless the permissions of all roles together cover the keys of a request.
    pub(crate) fn check(&self, access: Type, key: &Bytes, end: &Bytes) -> EtcdResult<()> {
        let Some(user) = self.user else { return Ok(()) };
        let roles = user.roles.iter().filter_map(|role| self.auth.roles.get(role));
        let granted = roles
            .flat_map(|role| &role.key_permission)
            .filter(|it| [access, Type::Readwrite].contains(&it.perm_type()));
        let granted: Vec<_> = granted.map(|it| span(&it.key, &it.range_end)).collect();
        let wanted = span(key, end);
        let mut from = key;
        loop {
            from =
                granted.iter().find(|range| range.contains(from)).ok_or(EtcdError::DENIED)?.end();
            if from.is_empty() || !wanted.contains(from) {
                return Ok(());
            }
        }
    }

    /// Checks all keys of an operation, in both branches of every nested transaction.
    pub(crate) fn check_operation(&self, operation: &Operation) -> EtcdResult<()> {
        let reads = |key: &Bytes, end: &Bytes| self.check(Type::Read, key, end).is_ok();
        let writes = |key: &Bytes, end: &Bytes, prev_kv: bool| {
            self.check(Type::Write, key, end).is_ok() && (!prev_kv || reads(key, end))
        };
        let is_allowed = |it: &Operation| match it {
            Operation::RequestRange(it) => reads(&it.key, &it.range_end),
            Operation::RequestPut(it) => writes(&it.key, &Bytes::new(), it.prev_kv),
            Operation::RequestDeleteRange(it) => writes(&it.key, &it.range_end, it.prev_kv),
            Operation::RequestTxn(it) => it.compare.iter().all(|it| reads(&it.key, &it.range_end)),
        };
        refuse_if(!self.is_root() && any(operation, &mut |it| !is_allowed(it)), EtcdError::DENIED)
    }
}

fn has_role(user: &User, role: &str) -> bool {
    user.roles.iter().any(|it| it == role)
}
