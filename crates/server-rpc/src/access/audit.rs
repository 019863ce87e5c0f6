//! Lines of the audit log about users, roles and permits. They have no keys.

use kiva_api::placement::ClusterNode;
use kiva_auth::AuthChange;
use kiva_net::Identity;
use tracing::{info, warn};

use super::AccessDenied;
use crate::limits::REFUSAL_LOG_INTERVAL;
use crate::throttle::is_due;

/// Records a call that is of class operate because of its arguments.
pub(super) fn admitted_operation(sender: &Identity, call: &str) {
    info!(target: "audit", name = &*sender.name, call, "admitted a call of class operate");
}

/// Records a command that a service has refused. Equal ones are logged once in an interval.
pub fn refused_command(call: &str, denied: &AccessDenied) {
    let reason = denied.to_string();
    if is_due(format!("{call} {reason}"), REFUSAL_LOG_INTERVAL) {
        warn!(target: "audit", call, reason, "refused a command");
    }
}

/// Records the nodes that have got a permit to stop, or have returned theirs.
pub fn permit_change(sender: Option<&Identity>, nodes: &[ClusterNode], is_granted: bool) {
    let name = sender.map(|sender| &*sender.name);
    for node in nodes {
        info!(target: "audit", name, %node, is_granted, "changed a permit to stop");
    }
}

/// Records an attempt to change users or roles, with the new version or the error.
pub fn policy_change(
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
