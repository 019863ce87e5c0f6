//! Lines of the audit log about etcd's users and roles.

use kiva_etcd::EtcdError;
use kiva_server_rpc::limits::REFUSAL_LOG_INTERVAL;
use kiva_server_rpc::throttle::is_due;
use tracing::{info, warn};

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

/// Records a failed login to etcd's API, once in an interval for each user. An unknown user name
/// is left out, because it may be a password in the wrong field.
pub(crate) fn failed_login(user: Option<&str>) {
    if is_due(format!("login {user:?}"), REFUSAL_LOG_INTERVAL) {
        let reason = if user.is_some() { "wrong password" } else { "unknown user" };
        warn!(target: "audit", name = user, reason, "refused a login");
    }
}
