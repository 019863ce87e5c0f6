//! State of an unfinished restore, which the scheduler keeps as a global setting.

use std::fmt;

use kiva_base::Timestamp;
use kiva_client::Client;
use serde::{Deserialize, Serialize};

use super::plan::{RestorePlan, RestoreRequest};
use crate::error::BackupError;
use crate::job::BackupJob;
use crate::manifest::to_json;
use crate::record::PairSum;
use crate::storage::BackupLocation;
use crate::time::format_time;

const PATH: &str = "/kiva/restore";
const NAME: &str = "state";

/// Restore that is running or was interrupted. `Display` describes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreState {
    /// Location of the backup, without credentials.
    pub location: String,
    /// Name of the last backup that is used.
    pub backup: String,
    /// Moment that is restored.
    pub timestamp: u64,
    /// Number of files to write.
    pub files: usize,
    /// Number of files at the beginning of the plan that are written.
    pub files_done: usize,
    /// Hash of the request.
    pub(super) request: String,
    /// Hash of the files.
    pub(super) plan: String,
    /// Checksums that the targets have after the written files.
    pub(super) sums: Vec<PairSum>,
}

/// Returns the restore that a cluster has not finished, if there is one.
pub async fn unfinished_restore(client: &Client) -> Result<Option<RestoreState>, BackupError> {
    let stored = client.scheduler().global_config(PATH, NAME).await?;
    stored.map(|stored| serde_json::from_slice(&stored)).transpose().map_err(|_| {
        BackupError::Unfinished("one that this version of Kiva cannot continue".to_owned())
    })
}

impl RestoreState {
    pub(super) fn new(
        request: &RestoreRequest,
        plan: &RestorePlan,
        location: &BackupLocation,
    ) -> Self {
        Self {
            location: location.to_string(),
            backup: plan.backup.clone(),
            timestamp: plan.timestamp.0,
            files: plan.files.len(),
            files_done: 0,
            request: request.fingerprint(),
            plan: plan.fingerprint(),
            sums: vec![PairSum::default(); plan.targets.len()],
        }
    }

    /// Forgets the unfinished restore of a cluster. The keys that it has written stay.
    pub async fn abandon(client: &Client) -> Result<(), BackupError> {
        Ok(client.scheduler().set_global_config(PATH, NAME, None).await?)
    }

    /// Counts the next file as written.
    pub(super) fn add_file(&mut self, target: usize, sum: PairSum) {
        self.files_done += 1;
        if let Some(total) = self.sums.get_mut(target) {
            *total += sum;
        }
    }

    /// Counts no file as written.
    pub(super) fn restart(&mut self) {
        self.files_done = 0;
        self.sums.fill(PairSum::default());
    }
}

impl BackupJob<'_> {
    /// Saves the state; `None` marks the restore as finished.
    pub(super) async fn save_state(&self, state: Option<&RestoreState>) -> Result<(), BackupError> {
        let scheduler = self.client().scheduler();
        let value = || state.map(|state| to_json(state).into());
        self.retry(|| scheduler.set_global_config(PATH, NAME, value())).await
    }
}

impl fmt::Display for RestoreState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let location = self.location.escape_debug();
        let time = format_time(Timestamp(self.timestamp));
        write!(f, "{location} as of {time}, {} of {} files written", self.files_done, self.files)
    }
}
