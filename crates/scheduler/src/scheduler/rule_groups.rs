//! Rule groups and region labels, which clients set for their key ranges.

use std::sync::Arc;

use super::{Scheduler, StateWriter};
use crate::error::{Error, RequestError};
use crate::limits::CHANGE_SIZE_MAX;
use crate::region_labels::{LabelPatch, RegionLabels};
use crate::rules::GroupChange;
use crate::state::StateCommand;
use crate::storage::LeadershipLost;

impl Scheduler {
    /// Changes the named rule groups, all or none of them. Saves if there is a difference.
    pub async fn change_rule_groups(
        &self,
        changes: Vec<(String, GroupChange)>,
    ) -> Result<(), Error> {
        let mut writer = self.writer().await?;
        let groups = self.rules().groups().decide(changes)?;
        if groups.is_empty() {
            return Ok(());
        }
        self.save_bounded(&mut writer, StateCommand::PutRuleGroups(groups)).await
    }

    /// Returns the region labels.
    pub fn region_labels(&self) -> Arc<RegionLabels> {
        self.shared.state().region_labels().clone()
    }

    /// Changes label rules, all or none of them. Saves.
    pub async fn patch_region_labels(&self, patch: LabelPatch) -> Result<(), Error> {
        let mut writer = self.writer().await?;
        let patch = self.region_labels().decide(patch, self.time_ms())?;
        if patch.is_empty() {
            return Ok(());
        }
        self.save_bounded(&mut writer, StateCommand::PatchRegionLabels(patch)).await
    }

    /// Removes expired labels, those of one rule per call: the writer also extends the window of
    /// timestamps.
    pub(super) async fn expire_region_labels(
        &self,
        writer: &mut StateWriter,
    ) -> Result<(), LeadershipLost> {
        if !self.is_time_settled() {
            return Ok(());
        }
        match self.region_labels().next_expiry(self.time_ms()) {
            Some(patch) => self.write(writer, StateCommand::PatchRegionLabels(patch)).await,
            None => Ok(()),
        }
    }

    /// Saves a change whose size a client determines. A write that the log refuses would close the
    /// scheduler.
    async fn save_bounded(
        &self,
        writer: &mut StateWriter,
        command: StateCommand,
    ) -> Result<(), Error> {
        match command.records().size() {
            size if size > CHANGE_SIZE_MAX => Err(RequestError::ChangeTooLarge { size }.into()),
            _ => self.save(writer, command).await,
        }
    }
}
