//! Users and roles.

use std::sync::Arc;

use kiva_auth::{AuthChange, AuthPolicy};

use super::Scheduler;
use crate::error::{Error, RequestError};
use crate::state::StateCommand;

impl Scheduler {
    /// Returns the users and roles.
    pub fn auth_policy(&self) -> Arc<AuthPolicy> {
        self.shared.state().auth_policy().clone()
    }

    /// Changes the users or roles, and returns the version that has the change. Saves.
    pub async fn change_auth(&self, change: AuthChange) -> Result<u64, Error> {
        let mut writer = self.writer().await?;
        let before = self.auth_policy();
        let policy = before.changed(change).map_err(RequestError::from)?;
        let version = policy.version;
        if version != before.version {
            self.save(&mut writer, StateCommand::PutAuthPolicy(policy)).await?;
        }
        Ok(version)
    }
}
