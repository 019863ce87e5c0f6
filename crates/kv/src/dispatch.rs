//! Dispatch of transactional commands: the executor's entry point for each of them.
//!
//! The gRPC service and the simulator both execute them through [`Dispatch`].

use kiva_api::store::{
    AtomicCommit, BatchGet, BufferBatchGet, CheckSecondaries, CheckStatus, Cleanup, Commit, Get,
    Heartbeat, KeyResult, LockScan, LockedPage, PessimisticRollback, Prewrite, Reserve,
    ResolveLocks, Rollback, Scan, ScanLock, SerializablePrewrite, StampLocks,
};
use kiva_base::KeyRange;
use kiva_txn::{FindLocks, Resolve};

use crate::command::{Command, CommandContext};
use crate::error::Error;
use crate::executor::Executor;

/// Transactional command of a client.
pub trait Dispatch {
    /// Reply to the client.
    type Reply;

    /// Executes the command. Each kind has a future of its own, because most of them are small.
    fn dispatch(
        self,
        executor: &Executor,
        target: &CommandContext,
    ) -> impl Future<Output = Result<Self::Reply, Error>>;
}

/// Implements the commands that are a single call of the executor.
macro_rules! direct {
    ($entry:ident: $($command:ty),*) => {
        $(impl Dispatch for $command {
            type Reply = <Self as Command>::Reply;

            fn dispatch(
                self,
                executor: &Executor,
                target: &CommandContext,
            ) -> impl Future<Output = Result<<Self as Command>::Reply, Error>> {
                executor.$entry(target, self)
            }
        })*
    };
}

direct!(read: Get, BatchGet, BufferBatchGet);
direct!(write: Prewrite, Commit, Rollback, Heartbeat, Cleanup, CheckSecondaries);
direct!(write: SerializablePrewrite, StampLocks);
direct!(commit_atomic: AtomicCommit);
direct!(check_status: CheckStatus);

impl Dispatch for Scan {
    type Reply = <Self as Command>::Reply;

    async fn dispatch(
        self,
        executor: &Executor,
        target: &CommandContext,
    ) -> Result<<Self as Command>::Reply, Error> {
        if executor.txn_range(&self.start, &self.end).is_none() {
            return Ok(Ok(Vec::new()));
        }
        executor.read(target, self).await
    }
}

impl Dispatch for ScanLock {
    type Reply = <Self as Command>::Reply;

    async fn dispatch(
        self,
        executor: &Executor,
        target: &CommandContext,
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

    async fn dispatch(
        self,
        executor: &Executor,
        target: &CommandContext,
    ) -> Result<KeyResult<()>, Error> {
        let Self { decisions, keys } = self;
        match decisions.first_key_value() {
            Some((start_ts, decision)) if !keys.is_empty() => {
                executor.write(target, Resolve::for_txn(*start_ts, *decision, keys)).await
            }
            _ => {
                executor.resolve_region(target, FindLocks { decisions, range: KeyRange::ALL }).await
            }
        }
    }
}

/// Without keys it releases all pessimistic locks of its transaction in the region.
impl Dispatch for PessimisticRollback {
    type Reply = KeyResult<()>;

    async fn dispatch(
        self,
        executor: &Executor,
        target: &CommandContext,
    ) -> Result<KeyResult<()>, Error> {
        if self.keys.is_empty() {
            executor.roll_back_pessimistic_locks(target, self.start_ts, self.for_update_ts).await
        } else {
            executor.write(target, self).await
        }
    }
}

impl Dispatch for Reserve {
    type Reply = KeyResult<usize>;

    async fn dispatch(
        self,
        executor: &Executor,
        target: &CommandContext,
    ) -> Result<KeyResult<usize>, Error> {
        executor.reserve(target, self).await.map(Ok)
    }
}

impl Dispatch for LockScan {
    type Reply = KeyResult<LockedPage>;

    fn dispatch(
        self,
        executor: &Executor,
        target: &CommandContext,
    ) -> impl Future<Output = Result<KeyResult<LockedPage>, Error>> {
        executor.lock_scan(target, self)
    }
}
