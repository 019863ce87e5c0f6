//! Commands that wait for the locks of other transactions.

use futures_util::TryFutureExt;
use kiva_api::store::KeyResult;
use kiva_base::api_version::{ApiVersion, KeyMode};
use kiva_base::{EncodedKey, Key, KeyError, Moment, Timestamp};
use kiva_engine::{Cf, WriteBatch};
use kiva_txn::reader::MvccReader;
use kiva_txn::{Outcome, PessimisticLock};

use super::Executor;
use crate::admission::AdmissionClass;
use crate::command::{
    Command, CommandContext, KeyAccess, KeyVisitor, LatchKeys, LockRequest, RegionView,
    WriteCommand,
};
use crate::error::Error;
use crate::metrics::CommandStage;
use crate::slow_query_log::CommandTimer;
use crate::wait_policy::WaitPolicy;

/// Wait of an atomic commit for the release of a lock. It writes nothing.
struct AwaitUnlock {
    key: Key,
    txn: Timestamp,
}

impl Executor {
    /// Acquires pessimistic locks. Those that wait for other transactions do so in order of age.
    pub fn lock(
        &self,
        ctx: &CommandContext,
        command: PessimisticLock,
        policy: WaitPolicy,
    ) -> impl Future<Output = Result<<PessimisticLock as Command>::Reply, Error>> {
        let on_error = self.error_handler(ctx, command.kind());
        let timer = self.shared.slow_log.time(ctx, &command, CommandStage::Latches);
        self.execute_write(ctx, command, policy, timer).map_err(on_error)
    }

    /// Returns a transaction that sleeps although its key is free, with nobody left to wake it.
    /// That is a bug, which the simulator looks for.
    pub fn forgotten_waiter(&self) -> Option<Timestamp> {
        let manager = &self.shared.concurrency;
        let is_free = |key: &EncodedKey| {
            manager.memory_lock(key).is_none()
                && matches!(self.router().engine().snapshot().get(Cf::Lock, &key.0), Ok(None))
        };
        let mut sleepers = manager.wait_table().sleepers(self.clock().now()).into_iter();
        sleepers.find(|(_, key)| key.as_ref().is_none_or(is_free)).map(|(txn, _)| txn)
    }

    /// Waits in the queue of a key until its lock is released, without taking it. Returns false if
    /// that has not happened by `until`.
    pub(super) async fn wait_for_unlock(
        &self,
        ctx: &CommandContext,
        txn: Timestamp,
        key: &Key,
        until: Moment,
        timer: &mut CommandTimer<'_>,
    ) -> Result<bool, Error> {
        let command = AwaitUnlock { key: key.clone(), txn };
        let left = until.since(self.clock().now());
        Ok(!left.is_zero()
            && self.execute_write(ctx, command, WaitPolicy::Wait(left), timer).await? == Ok(true))
    }
}

impl Command for AwaitUnlock {
    /// True if the key is free; false if the transaction itself has the lock.
    type Reply = KeyResult<bool>;
    const MODE: KeyMode = KeyMode::Txn;

    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        check(KeyAccess::Key(&self.key))
    }

    fn start_ts(&self) -> Timestamp {
        self.txn
    }
}

impl WriteCommand for AwaitUnlock {
    fn latches(&self, _api: ApiVersion) -> LatchKeys {
        [self.key.encode()].into()
    }

    fn class(&self) -> Option<AdmissionClass> {
        None
    }

    fn frees_space(&self) -> bool {
        true
    }

    fn lock_request(&self) -> Option<LockRequest<'_, Self::Reply>> {
        Some(LockRequest::new(None))
    }

    fn decide(&self, view: &RegionView<'_>) -> Result<Outcome<Self::Reply>, Error> {
        let reply =
            match MvccReader::new(view.snapshot).lock_for_txn(&self.key.encode(), self.txn)? {
                Some(lock) if lock.start_ts != self.txn => {
                    Err(KeyError::Locked(Box::new(lock.info(&self.key))))
                }
                own => Ok(own.is_none()),
            };
        Ok(Outcome { batch: WriteBatch::new(), reply })
    }
}
