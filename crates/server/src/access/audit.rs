//! Lines of the audit log about users and roles. They have no keys.

use kiva_auth::AuthChange;
use kiva_etcd::EtcdError;
use kiva_net::Identity;
use tracing::{info, warn};

use super::AccessDenied;
use crate::limits::REFUSAL_LOG_INTERVAL;
use crate::runtime::is_due;

/// Records a call that is of class operate because of its arguments.
pub(super) fn admitted_operation(sender: &Identity, call: &str) {
    info!(target: "audit", name = &*sender.name, call, "admitted a call of class operate");
}

/// Records a command that a service has refused. Equal ones are logged once in an interval.
pub(crate) fn refused_command(call: &str, denied: &AccessDenied) {
    let reason = denied.to_string();
    if is_due(format!("{call} {reason}"), REFUSAL_LOG_INTERVAL) {
        warn!(target: "audit", call, reason, "refused a command");
    }
}

/// Records an attempt to change users or roles, with the new version or the error.
pub(crate) fn policy_change(
    sender: Option<&Identity>,
    change: &AuthChange,
    outcome: &Result<u64, kiva_scheduler::Error>,
) {
    let name = sender.map(|sender| &*sender.name);
    // Names are cut, because those of a refused change may have any length.
    let change = format!("{:.1000}", format!("{change:?}"));
    match outcome {
        Ok(version) => info!(target: "audit", name, change, version, "changed users and roles"),
        Err(error) => {
            warn!(target: "audit", name, change, %error, "failed to change users and roles")
        }
    }
}

/// Records an attempt to change the users or roles of etcd's API. `name` is empty while
/// authentication is disabled. Equal failures are logged once in an interval.
pub(crate) fn etcd_change(name: &str, change: &str, error: Option<&EtcdError>) {
    let Some(error) = error else {
        info!(target: "audit", name, change, "changed users and roles");
        return;
    };
    if is_due(format!("etcd {name} {error}"), REFUSAL_LOG_INTERVAL) {
        warn!(target: "audit", name, change, %error, "failed to change users and roles");
    }
}

/// Records a failed login to etcd's API, once in an interval for each user. A name that is no user
/// is left out, because it may be a password in the wrong field.
pub(crate) fn failed_login(user: Option<&str>) {
    if is_due(format!("login {user:?}"), REFUSAL_LOG_INTERVAL) {
        let reason = if user.is_some() { "wrong password" } else { "unknown user" };
        warn!(target: "audit", name = user, reason, "refused a login");
    }
}
