//! Execution of range deletes, which take several log entries.

use kiva_base::api_version::KeyMode;
use kiva_base::{KeyRange, Timestamp};
use kiva_engine::without_disk_reads;
use kiva_raftstore::load::Access;

use super::Executor;
use crate::admission::AdmissionClass;
use crate::command::{Command, CommandContext, MultiEntryWrite};
use crate::delete_versions::{DeleteLostFirst, DeleteVersions};
use crate::error::Error;
use crate::latch::LatchScope;
use crate::metrics::CommandStage;

impl Executor {
    /// Deletes transactional keys with their history, and tells feeds and backups about it.
    pub async fn delete_versions(
        &self,
        ctx: &CommandContext,
        command: DeleteVersions,
    ) -> Result<(), Error> {
        let access = self.shared.check_access(ctx, Access::Write, false, &command);
        access.map_err(self.error_handler(ctx, command.kind()))?;
        let range = KeyRange::new(command.start.0.clone(), command.end.0.clone());
        let range = range.filter(|_| !command.notify_only);
        let stored = self.api().stored_range(KeyMode::Txn, &command.start, &command.end);
        let lost = stored.filter(|_| !command.notify_only).map(|it| self.keys_beyond_repair(&it));
        let command = DeleteLostFirst { command, lost: lost.unwrap_or_default() };
        self.journaled(range, Timestamp::ZERO, self.delete_range(ctx, command)).await
    }

    /// Deletes a range in batches, each with exclusive latches and a log entry of its own. Batches
    /// applied before a failure stay, and the error then says that the result is unknown.
    pub async fn delete_range<C: MultiEntryWrite>(
        &self,
        ctx: &CommandContext,
        command: C,
    ) -> Result<(), Error> {
        let mut has_applied = false;
        let on_error = self.error_handler(ctx, command.kind());
        let deleted = match self.delete_batches(ctx, command, &mut has_applied).await {
            Err(Error::Region(_)) if has_applied => Err(Error::Unknown),
            Err(error) if has_applied && error.is_unreadable() => Err(Error::Unknown),
            deleted => deleted,
        };
        deleted.map_err(on_error)
    }

    async fn delete_batches<C: MultiEntryWrite>(
        &self,
        ctx: &CommandContext,
        mut command: C,
        has_applied: &mut bool,
    ) -> Result<(), Error> {
        let _admitted = self.shared.admit(ctx, AdmissionClass::Write, 0).await?;
        let mut timer = self.shared.slow_log.time(ctx, &command, CommandStage::Latches);
        let mut progress = None;
        let replica = self.shared.check_access(ctx, Access::Write, false, &command)?;
        loop {
            timer.enter_stage(CommandStage::Latches);
            let latches = self
                .shared
                .with_deadline(ctx, self.shared.latches.acquire(LatchScope::All))
                .await?;
            timer.enter_stage(CommandStage::View);
            let view = self.shared.with_deadline(ctx, replica.read_view()).await??;
            self.shared.check_deadline(ctx)?;
            timer.enter_stage(CommandStage::Execute);
            // Only a batch that needs the disk waits for the pool, because all writers wait too.
            let before = progress.clone();
            let cached = self.shared.region_view(&view, &ctx.rules);
            let mut next = without_disk_reads(|| command.next_batch(&mut progress, &cached));
            if next.is_none() {
                progress = before;
                let shared = self.shared.clone();
                let scanned = view.clone();
                let rules = ctx.rules.clone();
                let scanning = self.run_blocking(move || {
                    let next =
                        command.next_batch(&mut progress, &shared.region_view(&scanned, &rules));
                    (command, progress, Some(next))
                });
                (command, progress, next) = scanning.await?;
            }
            let Some(batch) = next.transpose()?.flatten() else { return Ok(()) };
            timer.enter_stage(CommandStage::Replication);
            let replicates = self.shared.replicates_locks(ctx, &view, None);
            if let Some(guard) = self.shared.prepare_proposal(replicates, &view, &batch, latches)? {
                replica.propose(view.term, batch, guard).await?;
                *has_applied = true;
            }
        }
    }
}
