//! Users, roles and their permissions on key ranges.

mod change;
mod reserved;
mod token;

use std::cell::OnceCell;
use std::collections::BTreeSet;

use bytes::Bytes;
use kiva_auth::RangeUnion;

use crate::error::{EtcdError, EtcdResult};
use crate::keys::span;
use crate::pb::permission::Type;
use crate::pb::{AuthState, Caller, Operation, User};
use crate::validate::{any, refuse_if};

pub(crate) use change::changed;
pub use reserved::SAFE_POINT_KEY;
pub use token::TokenExpiry;
pub(crate) use token::TokenUse;

/// Name of the administrator, and of the role with all permissions.
pub const ROOT: &str = "root";

/// Caller of the server's own requests, with all permissions.
pub static INTERNAL: Caller =
    Caller { user: String::new(), credentials: 0, is_internal: true, is_restricted: false };

/// Permissions of a caller.
pub struct Rights<'a> {
    auth: &'a AuthState,
    /// `None` if etcd's users do not restrict the caller.
    user: Option<&'a User>,
    /// True if the caller is kept from the [`reserved`] keys.
    is_restricted: bool,
    /// Keys of all roles of the user, merged at their first use.
    readable: OnceCell<RangeUnion>,
    writable: OnceCell<RangeUnion>,
}

impl<'a> Rights<'a> {
    /// Looks a caller up. Fails for an anonymous one while authentication is enabled, and for a
    /// token from before a change of the password.
    pub fn of(auth: &'a AuthState, caller: &Caller) -> EtcdResult<Self> {
        let all = Self {
            auth,
            user: None,
            is_restricted: caller.is_restricted,
            readable: OnceCell::new(),
            writable: OnceCell::new(),
        };
        if !auth.is_enabled || caller.is_internal {
            return Ok(all);
        }
        refuse_if(caller.user.is_empty(), EtcdError::USER_EMPTY)?;
        let user = auth
            .users
            .get(&caller.user)
            .filter(|user| token::credentials(user) == caller.credentials);
        let user = user.ok_or(EtcdError::INVALID_TOKEN)?;
        Ok(Self { user: Some(user).filter(|user| !has_role(user, ROOT)), ..all })
    }

    /// Returns true if the caller may make every call.
    pub fn is_root(&self) -> bool {
        self.user.is_none()
    }

    /// Returns true if the caller may read and write every key.
    pub(crate) fn has_all_keys(&self) -> bool {
        self.is_root() && !self.is_restricted
    }

    /// Fails unless the caller may do everything, or its user satisfies `exception`.
    pub fn check_root_or(&self, exception: impl FnOnce(&User) -> bool) -> EtcdResult<()> {
        refuse_if(!self.user.is_none_or(exception), EtcdError::DENIED)
    }

    /// Fails unless the permissions of all roles together cover the keys of a request.
    pub(crate) fn check(&self, access: Type, key: &Bytes, end: &Bytes) -> EtcdResult<()> {
        if self.has_all_keys() {
            return Ok(());
        }
        let wanted = span(key, end);
        if self.is_restricted {
            reserved::check(access, &wanted)?;
        }
        let Some(user) = self.user else { return Ok(()) };
        let granted = if access == Type::Read { &self.readable } else { &self.writable };
        let granted = granted.get_or_init(|| {
            let roles = user.roles.iter().filter_map(|role| self.auth.roles.get(role));
            let ranges = roles
                .flat_map(|role| &role.key_permission)
                .filter(|it| [access, Type::Readwrite].contains(&it.perm_type()))
                .map(|it| span(&it.key, &it.range_end))
                .filter(|range| !range.is_empty());
            RangeUnion::of(ranges.map(|range| (range.start().clone(), range.end().clone())))
        });
        let end = if wanted.is_empty() { key } else { wanted.end() };
        refuse_if(!granted.covers(key, end), EtcdError::DENIED)
    }

    /// Checks the keys of a lease, which gives power over them or reveals them. `keys` is called
    /// only if they matter.
    pub(crate) fn check_lease(
        &self,
        access: Type,
        keys: impl FnOnce() -> EtcdResult<BTreeSet<Bytes>>,
    ) -> EtcdResult<()> {
        if self.has_all_keys() {
            return Ok(());
        }
        keys()?.iter().try_for_each(|key| self.check(access, key, &Bytes::new()))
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
        refuse_if(
            !self.has_all_keys() && any(operation, &mut |it| !is_allowed(it)),
            EtcdError::DENIED,
        )
    }
}

fn has_role(user: &User, role: &str) -> bool {
    user.roles.iter().any(|it| it == role)
}
