//! Users and roles that a member enforces: those of the records that it has applied.

use std::sync::Arc;

use kiva_engine::Engine;
use kiva_scheduler::state::load_auth_policy;
use kiva_server_rpc::access::UserTable;
use tokio::time::sleep;

use crate::limits::MEMBER_POLICY_INTERVAL;

/// Loader of the policy. Clones share the table.
#[derive(Clone)]
pub(super) struct MemberUsers {
    pub(super) table: UserTable,
    engine: Arc<dyn Engine>,
}

impl MemberUsers {
    /// Loads the policy for the first time.
    pub(super) fn load(engine: Arc<dyn Engine>) -> Self {
        let users = Self { table: UserTable::default(), engine };
        users.refresh();
        users
    }

    /// Puts the policy of the records in force, if it has changed.
    pub(super) fn refresh(&self) {
        match load_auth_policy(&*self.engine.snapshot(), self.table.version()) {
            Ok(policy) => {
                if let Some(policy) = &policy {
                    self.table.update(policy);
                }
            }
            // The member resigns for the same error when it leads.
            Err(error) => tracing::debug!(%error, "cannot read users and roles"),
        }
    }

    /// Refreshes the policy at intervals. Never returns.
    pub(super) async fn run(&self) {
        loop {
            sleep(MEMBER_POLICY_INTERVAL).await;
            self.refresh();
        }
    }
}
