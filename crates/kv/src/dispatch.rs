//! Dispatch of the commands of clients: the executor's entry point for each of them.
//!
//! The gRPC service and the simulator both execute them through [`Dispatch`]. Most writes box their
//! future here, so that the write loop is compiled in this crate, and not in each that calls it.

use futures_util::FutureExt;
use kiva_api::store::{
    AtomicCommit, BatchGet, BufferBatchGet, CheckSecondaries, CheckStatus, Cleanup, Commit, Get,
    Heartbeat, KeyResult, LockScan, LockedPage, PessimisticLock, PessimisticRollback, Prewrite,
    RawBatchDelete, RawBatchPut, RawCompareAndSwap, RawDeleteRange, Reserve, ResolveLocks,
    Rollback, Scan, ScanLock, SerializablePrewrite, StampLocks,
};
use kiva_base::KeyRange;
use kiva_txn::{FindLocks, Resolve};

use crate::command::{Command, CommandContext};
use crate::error::Error;
use crate::executor::Executor;
use crate::wait_policy::WaitPolicy;

/// Transactional command or raw write of a client.
pub trait Dispatch {
    /// Reply to the client.
    type Reply;

    /// Executes the command. Each kind has a future of its own, because most of them are small.
    fn dispatch<'a>(
        self,
        executor: &'a Executor,
        target: &'a CommandContext,
    ) -> impl Future<Output = Result<Self::Reply, Error>>;
}

/// Implements the commands that are a single call of the executor.
macro_rules! direct {
    ($entry:ident, $wrap:path: $($command:ty),*) => {
        $(impl Dispatch for $command {
            type Reply = <Self as Command>::Reply;

            fn dispatch<'a>(
                self,
                executor: &'a Executor,
                target: &'a CommandContext,
            ) -> impl Future<Output = Result<<Self as Command>::Reply, Error>> {
                $wrap(executor.$entry(target, self))
            }
        })*
    };
}

direct!(read, std::convert::identity: Get, BatchGet, BufferBatchGet);
direct!(write, FutureExt::boxed: Prewrite, Commit, Heartbeat, Cleanup, CheckSecondaries);
direct!(write, FutureExt::boxed: SerializablePrewrite, StampLocks);
// The cheapest write, which would feel another allocation.
direct!(write, std::convert::identity: RawBatchPut);
direct!(write, FutureExt::boxed: RawBatchDelete, RawCompareAndSwap);
direct!(delete_range, FutureExt::boxed: RawDeleteRange);
direct!(commit_atomic, FutureExt::boxed: AtomicCommit);
direct!(roll_back, FutureExt::boxed: Rollback);
direct!(check_status, FutureExt::boxed: CheckStatus);

impl Dispatch for (PessimisticLock, WaitPolicy) {
    type Reply = <PessimisticLock as Command>::Reply;

    fn dispatch<'a>(
        self,
        executor: &'a Executor,
        target: &'a CommandContext,
    ) -> impl Future<Output = Result<Self::Reply, Error>> {
        let (command, policy) = self;
        executor.lock(target, command, policy).boxed()
    }
}

impl Dispatch for Scan {
    type Reply = <Self as Command>::Reply;

    async fn dispatch<'a>(
        self,
        executor: &'a Executor,
        target: &'a CommandContext,
    ) -> Result<<Self as Command>::Reply, Error> {
        if executor.txn_range(&self.start, &self.end).is_none() {
            return Ok(Ok(Vec::new()));
        }
        executor.read(target, self).await
    }
}

impl Dispatch for ScanLock {
    type Reply = <Self as Command>::Reply;

    async fn dispatch<'a>(
        self,
        executor: &'a Executor,
        target: &'a CommandContext,
    ) -> Result<<Self as Command>::Reply, Error> {
        if executor.txn_range(&self.start, &self.end).is_none() {
            return Ok(Vec::new());
        }
        executor.read(target, self).await
    }
}

/// Without keys it resolves all locks of its transactions in the region.
impl Dispatch for ResolveLocks {
    type Reply = KeyResult<()>;

    fn dispatch<'a>(
        self,
        executor: &'a Executor,
        target: &'a CommandContext,
    ) -> impl Future<Output = Result<KeyResult<()>, Error>> {
        let Self { decisions, keys } = self;
        match decisions.first_key_value() {
            Some((start_ts, decision)) if !keys.is_empty() => {
                executor.write(target, Resolve::for_txn(*start_ts, *decision, keys)).boxed()
            }
            _ => executor
                .resolve_region(target, FindLocks { decisions, range: KeyRange::ALL })
                .boxed(),
        }
    }
}

/// Without keys it releases all pessimistic locks of its transaction in the region.
impl Dispatch for PessimisticRollback {
    type Reply = KeyResult<()>;

    fn dispatch<'a>(
        self,
        executor: &'a Executor,
        target: &'a CommandContext,
    ) -> impl Future<Output = Result<KeyResult<()>, Error>> {
        if self.keys.is_empty() {
            executor.roll_back_pessimistic_locks(target, self.start_ts, self.for_update_ts).boxed()
        } else {
            executor.write(target, self).boxed()
        }
    }
}

impl Dispatch for Reserve {
    type Reply = KeyResult<usize>;

    async fn dispatch<'a>(
        self,
        executor: &'a Executor,
        target: &'a CommandContext,
    ) -> Result<KeyResult<usize>, Error> {
        executor.reserve(target, self).await.map(Ok)
    }
}

impl Dispatch for LockScan {
    type Reply = KeyResult<LockedPage>;

    fn dispatch<'a>(
        self,
        executor: &'a Executor,
        target: &'a CommandContext,
    ) -> impl Future<Output = Result<KeyResult<LockedPage>, Error>> {
        executor.lock_scan(target, self).boxed()
    }
}
