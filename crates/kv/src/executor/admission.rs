//! Admission of commands, which wait for memory for as long as others get theirs.

use kiva_base::RegionError;

use super::Shared;
use crate::admission::{AdmissionClass, AdmissionPermit};
use crate::command::CommandContext;

impl Shared {
    /// Admits a command with this many bytes.
    pub(super) async fn admit(
        &self,
        ctx: &CommandContext,
        class: AdmissionClass,
        bytes: usize,
    ) -> Result<AdmissionPermit, RegionError> {
        let mut permit = self.admission.admit(class)?;
        if permit.is_class_full() {
            Box::pin(self.wait_for_memory(ctx, &mut permit, bytes)).await?;
        } else {
            permit.add(bytes);
        }
        Ok(permit)
    }

    /// Waits until the class of a command has memory, and adds `bytes` to its permit.
    pub(super) async fn wait_for_memory(
        &self,
        ctx: &CommandContext,
        permit: &mut AdmissionPermit,
        bytes: usize,
    ) -> Result<(), RegionError> {
        self.with_deadline(ctx, permit.wait_for_memory(bytes, &*self.clock)).await?
    }
}
