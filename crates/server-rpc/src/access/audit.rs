//! Lines of the audit log about calls and permits. They have no keys.

use kiva_api::placement::ClusterNode;
use kiva_net::Identity;
use tracing::{info, warn};

use super::AccessDenied;
use crate::limits::{ADMIN_CALL_LOG_INTERVAL, REFUSAL_LOG_INTERVAL};
use crate::throttle::is_due;

/// Records a call that is of class operate because of its arguments.
pub(super) fn admitted_operation(sender: &Identity, call: &str) {
    info!(target: "audit", name = &*sender.name, call, "admitted a call of class operate");
}

/// Records a call that needs the role `admin`. Equal ones are logged once in an interval.
pub(super) fn admitted_admin_call(sender: &Identity, call: &str) {
    let name = &*sender.name;
    if is_due(format!("{call} {name}"), ADMIN_CALL_LOG_INTERVAL) {
        info!(target: "audit", name, call, "admitted a call for administrators");
    }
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
