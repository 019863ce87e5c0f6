//! Enforcement of users and roles, after per-call authorization. It only ever takes rights away.
//!
//! This module checks the call, and again each later part of its request and of its stream. The
//! keys in a request are checked by its service, with the [`Caller`] from the request's extensions.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use axum::http::Request;
use kiva_auth::{ADMIN_CALL, UserRefusal, UserRights, UserTable};
use kiva_net::{Identity, IdentityKind};
use tonic::Status;

use super::{AccessDenied, CallClass, audit, classes};

/// Client, as opposed to a cluster node.
#[derive(Clone)]
pub struct Caller {
    identity: Identity,
    table: UserTable,
}

/// Grounds on which a call was admitted, and which it needs to its end.
pub(crate) struct Admission {
    caller: Caller,
    needs_admin: AtomicBool,
    /// True for etcd's API, which decides once whether a call may use the reserved keys.
    is_etcd: bool,
    /// Updates of the table at the last check.
    checked: AtomicU64,
}

/// Checks that the sender may make this call, and adds the [`Caller`] to the request. Returns
/// `None` if users do not apply to it.
pub(crate) fn admit_user<B>(
    table: &UserTable,
    request: &mut Request<B>,
    class: CallClass,
) -> Result<Option<Admission>, AccessDenied> {
    let identity = request.extensions().get::<Identity>();
    let identity = identity.filter(|it| it.kind != IdentityKind::Node && class != CallClass::Open);
    let Some(identity) = identity else { return Ok(None) };
    let caller = Caller { identity: identity.clone(), table: table.clone() };
    let path = request.uri().path();
    // Before the check: an update after it must lead to another one.
    let checked = AtomicU64::new(table.updates());
    let is_for_admins = !classes::is_for_all_users(class, path);
    let admission = Admission {
        caller: caller.clone(),
        needs_admin: AtomicBool::new(is_for_admins),
        is_etcd: classes::is_etcd(path),
        checked,
    };
    admission.check()?;
    if is_for_admins && class == CallClass::Client {
        caller.record(path);
    }
    request.extensions_mut().insert(caller);
    Ok(Some(admission))
}

impl Admission {
    fn check(&self) -> Result<(), AccessDenied> {
        let is_unrestricted = self.is_etcd && self.caller.restricted_name().is_none();
        let needs_admin = self.needs_admin.fetch_or(is_unrestricted, Ordering::Relaxed);
        self.caller.check(|_| if needs_admin { Err(ADMIN_CALL.to_owned()) } else { Ok(()) })
    }

    /// Fails once the caller has lost these grounds. It may have other rights, so the status asks
    /// for a new call, which is judged on its own.
    pub(crate) fn renew<'a>(&self, call: impl FnOnce() -> &'a str) -> Result<(), Status> {
        let updates = self.caller.table.updates();
        if updates != self.checked.load(Ordering::Relaxed) {
            self.check().map_err(|denied| {
                audit::refused_command(call(), &denied);
                Status::unavailable("the caller's rights have changed during this call: call again")
            })?;
            self.checked.store(updates, Ordering::Relaxed);
        }
        Ok(())
    }
}

impl Caller {
    /// Checks an action of a call, like [`Self::check`], and records a refusal in the audit log.
    pub fn authorize(
        &self,
        call: &str,
        allows: impl FnOnce(&UserRights) -> Result<(), String>,
    ) -> Result<(), AccessDenied> {
        self.check(allows).inspect_err(|denied| audit::refused_command(call, denied))
    }

    /// Asks whether the current rights [allow](UserTable::check) an action.
    pub fn check(
        &self,
        allows: impl FnOnce(&UserRights) -> Result<(), String>,
    ) -> Result<(), AccessDenied> {
        self.table.check(&self.identity.name, allows).map_err(|refusal| match refusal {
            UserRefusal::UsersUnknown => AccessDenied::UsersUnknown,
            UserRefusal::NoUser => AccessDenied::NoUser(self.identity.clone()),
            UserRefusal::NoRight(action) => AccessDenied::NoRight(self.identity.clone(), action),
        })
    }

    /// Records an admitted call that needs the role `admin` in the audit log.
    pub fn record(&self, call: &str) {
        audit::admitted_admin_call(&self.identity, call);
    }

    /// Records that a service has refused an action by rules of its own.
    pub fn record_refusal(&self, call: &str, action: &str) {
        audit::refused_command(call, &AccessDenied::NoRight(self.identity.clone(), action.into()));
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
