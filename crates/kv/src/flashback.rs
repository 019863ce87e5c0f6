//! Flashback: resets a range of one region to its state at an earlier timestamp.
//!
//! The client prepares all regions, takes a commit timestamp, and then flashes back each of them.
//! In between a region refuses commands ([`check_access`]), so no read at or above the commit
//! timestamp sees a half-restored state. [`kiva_raftstore::flashback`] keeps that state durable.
//!
//! Both requests may be repeated. After an error the region stays prepared, with a part of its keys
//! restored, and the repetition does the rest.

use bytes::Bytes;
use kiva_base::api_version::{ApiVersion, KeyMode};
use kiva_base::error::{KeyError, LockKind};
use kiva_base::{Feature, Key, KeyRange, LockInfo, Region, RegionError, Timestamp};
use kiva_raftstore::flashback::FlashbackStep;
use kiva_raftstore::message::AdminCommand;
use kiva_raftstore::router::Replica;
use kiva_txn::limits::PAGE_BYTES_MAX;
use kiva_txn::limits::RESOLVE_LOCKS_MAX;
use kiva_txn::{
    FindOldValues, LockToResolve, OldValues, Resolve, ScanLock, TxnDecision, WriteVersions,
};

use crate::command::{Command, CommandContext, KeyAccess, KeyVisitor, ReadCommand, RegionView};
use crate::error::{Error, Refusal};
use crate::executor::Executor;

/// Flashback of `start..end`, which must lie in the region; an empty bound is unbounded.
#[derive(Clone, Debug)]
pub struct Flashback {
    /// First key of the range.
    pub start: Key,
    /// End of the range, exclusive.
    pub end: Key,
    /// Timestamp of the state to restore.
    pub version: Timestamp,
    /// Start timestamp of the flashback, which identifies it.
    pub start_ts: Timestamp,
}

/// Refuses a command if its region is prepared for the flashback of another client. Reads below the
/// start of the flashback are served: TiDB loads its schema that way.
pub(crate) fn check_access(
    ctx: &CommandContext,
    replica: &Replica,
    read_ts: Option<Timestamp>,
) -> Result<(), RegionError> {
    match replica.flashback() {
        Some(start_ts) if ctx.flashback < start_ts && read_ts.is_none_or(|ts| ts >= start_ts) => {
            Err(RegionError::FlashbackInProgress { region: replica.region().id, start_ts })
        }
        _ => Ok(()),
    }
}

impl Executor {
    /// Makes the region refuse commands until [`Executor::flashback`] has finished.
    pub async fn prepare_flashback(
        &self,
        ctx: &CommandContext,
        request: &Flashback,
    ) -> Result<(), Error> {
        let ctx = &CommandContext { flashback: request.start_ts, ..ctx.clone() };
        let replica = self.check_write(ctx, request)?;
        if replica.flashback() == Some(request.start_ts) {
            return Ok(());
        }
        check_version(request.version, self.router().gc_watermark().get())?;
        self.concurrency_manager().future_ts().check(request.start_ts).await?;
        self.check_no_old_locks(ctx, request).await?;
        self.flashback_step(replica.region(), FlashbackStep::Prepare(request.start_ts)).await
    }

    /// Rolls back all locks of the range, commits its old values at `commit_ts`, and makes the
    /// region serve commands again.
    pub async fn flashback(
        &self,
        ctx: &CommandContext,
        request: &Flashback,
        commit_ts: Timestamp,
    ) -> Result<(), Error> {
        let ctx = &CommandContext { flashback: request.start_ts, ..ctx.clone() };
        let replica = self.check_write(ctx, request)?;
        if commit_ts <= request.start_ts {
            return Err(Refusal::Flashback("its commit timestamp must be above its start".into()))?;
        }
        self.concurrency_manager().future_ts().check_past(commit_ts).await?;
        // A later commit of an unchanged key meets no conflict, and must not lie below this one.
        self.concurrency_manager().max_ts().raise(commit_ts);
        if replica.flashback() == Some(request.start_ts) {
            // The locks may belong to committed transactions, which a settle must not deny.
            let locks = self.read(ctx, request.scan_lock(request.start.clone(), Timestamp::MAX));
            let first = locks.await?.into_iter().next();
            let locked = first.and_then(|lock| KeyRange::new(lock.key.0, request.end.0.clone()));
            self.journaled(locked, Timestamp::MAX, self.roll_back_locks(ctx, request)).await?;
            self.restore_values(ctx, request, commit_ts).await?;
        }
        // TiDB takes "not prepared" for "finished", so a deposed leader must not say it. The log
        // decides.
        self.flashback_step(replica.region(), FlashbackStep::Finish(request.start_ts)).await
    }

    /// Replicates a step, and waits until the checks of commands know it.
    async fn flashback_step(&self, region: &Region, step: FlashbackStep) -> Result<(), Error> {
        let router = self.router();
        router.admin(region.id, region.epoch, AdminCommand::Flashback(step)).await?;
        // The store loop publishes the step in one of its next iterations.
        let is_old = || {
            router.read_delegate(region.id).is_some_and(|it| it.info().region.epoch == region.epoch)
        };
        while is_old() && router.inspect(region.id).await.is_some() {}
        Ok(())
    }

    /// Fails while a lock may belong to a transaction that is committed at or below the version.
    /// Rolling it back would lose that write. The lock is reported, to be resolved.
    async fn check_no_old_locks(
        &self,
        ctx: &CommandContext,
        request: &Flashback,
    ) -> Result<(), Error> {
        let mut start = request.start.clone();
        loop {
            let locks = self.read(ctx, request.scan_lock(start, request.version)).await?;
            let Some(last) = locks.last() else { return Ok(()) };
            start = Key(kiva_base::successor(last.key.as_bytes()));
            // Every lock of an async commit is part of the proof that it is committed.
            let is_needed = |lock: &&LockInfo| {
                lock.use_async_commit || matches!(lock.kind, LockKind::Put | LockKind::Delete)
            };
            let old: Vec<_> = locks.iter().filter(is_needed).collect();
            for lock in &old {
                self.concurrency_manager().on_lock_met(lock);
            }
            if let Some(lock) = old.first() {
                let reason = format!("transaction {} is not resolved yet", lock.start_ts);
                return Err(RegionError::ServerIsBusy { reason })?;
            }
        }
    }

    async fn roll_back_locks(
        &self,
        ctx: &CommandContext,
        request: &Flashback,
    ) -> Result<(), Error> {
        let mut start = request.start.clone();
        loop {
            let locks = self.read(ctx, request.scan_lock(start, Timestamp::MAX)).await?;
            // The next scan has the same keys again, because a shared lock loses one holder only.
            let Some(first) = locks.first() else { return Ok(()) };
            start = first.key.clone();
            let decision = TxnDecision::RolledBack;
            let locks = locks.into_iter().map(|LockInfo { key, start_ts, .. }| LockToResolve {
                key,
                start_ts,
                decision,
            });
            let resolve = Resolve { locks: locks.collect(), skip_missing: true };
            self.write(ctx, resolve).await?.map_err(refusal)?;
        }
    }

    async fn restore_values(
        &self,
        ctx: &CommandContext,
        request: &Flashback,
        commit_ts: Timestamp,
    ) -> Result<(), Error> {
        let Flashback { version, start_ts, .. } = *request;
        let mut remaining = self.txn_range(&request.start, &request.end);
        while let Some(range) = remaining {
            let found = self.read(ctx, FindOldValues { range, version, start_ts }).await?;
            // The value that ends a page may need a whole log entry.
            let is_small = |it: &Option<Bytes>| it.as_ref().map_or(0, Bytes::len) < PAGE_BYTES_MAX;
            for pairs in found.pairs.chunk_by(|_, (_, value)| is_small(value)) {
                let pairs = pairs.to_vec();
                self.write(ctx, WriteVersions { start_ts, commit_ts, pairs }).await?;
            }
            remaining = found.remaining;
        }
        Ok(())
    }
}

impl Flashback {
    fn scan_lock(&self, start: Key, max_version: Timestamp) -> ScanLock {
        ScanLock { start, end: self.end.clone(), max_version, limit: RESOLVE_LOCKS_MAX }
    }
}

fn check_version(version: Timestamp, gc_watermark: Timestamp) -> Result<(), Refusal> {
    if version < gc_watermark { Err(refusal(KeyError::TooOld { as_of: version })) } else { Ok(()) }
}

fn refusal(error: KeyError) -> Refusal {
    Refusal::Flashback(error.to_string())
}

impl Command for Flashback {
    type Reply = ();
    const MODE: KeyMode = KeyMode::Txn;

    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        check(KeyAccess::WholeRange(&self.start, &self.end))
    }

    fn feature(&self) -> Option<Feature> {
        Some(Feature::Flashback)
    }

    fn check(&self, _api: ApiVersion) -> Result<(), Refusal> {
        if self.version < self.start_ts {
            Ok(())
        } else {
            Err(Refusal::Flashback("its version must be below its start".into()))
        }
    }
}

impl Command for FindOldValues {
    type Reply = OldValues;
    const MODE: KeyMode = KeyMode::Txn;

    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        check(KeyAccess::Region)
    }
}

impl ReadCommand for FindOldValues {
    fn is_long(&self) -> bool {
        true
    }

    fn read(&self, view: &RegionView<'_>) -> Result<OldValues, Error> {
        check_version(self.version, view.gc_watermark)?;
        let range = self.range.intersect(view.range);
        Ok(kiva_txn::find_old_values(view.snapshot, &FindOldValues { range, ..*self })?)
    }
}
