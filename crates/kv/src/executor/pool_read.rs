//! Request path of reads that would block the thread of their connection.

use std::sync::Arc;

use kiva_raftstore::router::{ReadView, Replica};
use kiva_txn::ReadRules;
use kiva_txn::limits::PAIR_MEMORY;

use super::{Executor, Shared, deadline_exceeded, read_within_limit};
use crate::admission::AdmissionPermit;
use crate::cancellation::{CancellableSnapshot, CancellationToken};
use crate::command::{CommandContext, ReadCommand, ReadStats, RegionView};
use crate::error::Error;
use crate::metrics::CommandStage;
use crate::slow_query_log::CommandTimer;

/// Read with all that it takes to a thread of the pool.
struct PoolRead<C> {
    view: PoolView,
    command: C,
    token: CancellationToken,
    admitted: AdmissionPermit,
}

/// Owned parts of a [`RegionView`].
pub(super) struct PoolView {
    pub(super) view: ReadView,
    pub(super) rules: ReadRules,
}

impl Executor {
    /// Executes a read that is long, large or needs the disk on the pool, until it ends, its
    /// deadline passes, or the client disconnects.
    pub(super) async fn read_blocking<C: ReadCommand>(
        &self,
        ctx: &CommandContext,
        replica: &Replica,
        view: PoolView,
        command: C,
        admitted: AdmissionPermit,
        timer: &mut CommandTimer<'_>,
    ) -> Result<C::Reply, Error> {
        timer.enter_stage(CommandStage::Thread);
        let caller = Arc::new(());
        let token = CancellationToken::new(self.shared.clock.clone(), ctx.deadline, &caller);
        let mut read = PoolRead { view, command, token, admitted };
        let (started, result) = loop {
            let shared = self.shared.clone();
            let reading = self.run_blocking(move || {
                // Earlier reads may have taken the memory while this one was queued.
                let has_memory = !read.admitted.is_class_full();
                let executed = has_memory.then(|| (shared.clock.now(), read.execute(&shared)));
                // The result counts until the response is sent.
                (executed, read)
            });
            let executed;
            (executed, read) = reading.await?;
            match executed {
                Some(executed) => break executed,
                None => self.shared.wait_for_memory(ctx, &mut read.admitted, 0).await?,
            }
        };
        drop(caller);
        timer.enter_stage_at(CommandStage::Execute, started);
        if result.as_ref().is_err_and(Error::is_large_response) {
            return Err(self.on_large_response(ctx, read.view.view, read.command).await);
        }
        let (reply, stats) = result?;
        if stats.met_lock {
            self.shared.report_locks(&read.command, &reply);
        }
        replica.count_read_bytes(stats.bytes);
        timer.set_stats(stats);
        Ok(reply)
    }
}

impl<C: ReadCommand> PoolRead<C> {
    /// Executes the read unless it was cancelled, and adds its result to the permit.
    fn execute(&mut self, shared: &Shared) -> Result<(C::Reply, ReadStats), Error> {
        if self.token.check() {
            return Err(deadline_exceeded())?;
        }
        let PoolView { view, rules } = &self.view;
        let snapshot =
            CancellableSnapshot { snapshot: view.snapshot.clone(), token: self.token.clone() };
        let view = RegionView { snapshot: &snapshot, ..shared.region_view(view, rules) };
        let result = read_within_limit(&self.command, &view);
        if self.token.is_cancelled() {
            return Err(deadline_exceeded())?;
        }
        let (reply, stats) = result?;
        self.admitted.add(stats.bytes.max(stats.pairs * PAIR_MEMORY));
        Ok((reply, stats))
    }
}
