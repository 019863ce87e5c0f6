//! Request path of pessimistic locks, which may wait for other transactions.

use std::pin::pin;
use std::time::Duration;

use futures_util::TryFutureExt;
use futures_util::future::{Either, select};
use kiva_base::error::KeyError;
use kiva_base::{Key, Moment, Timestamp};
use kiva_txn::{BatchGet, Outcome, PessimisticLock};

use super::{Executor, LatchedView};
use crate::admission::AdmissionClass;
use crate::command::{Command, CommandContext, WriteCommand};
use crate::error::Error;
use crate::lock_wait::{LockWaitHandle, LockWaitRequest, OlderWaiter};
use crate::metrics::CommandStage;

impl Executor {
    /// Acquires pessimistic locks. Waits for locks of other transactions in order of age, up to
    /// `timeout`; then returns the blocking lock.
    pub fn lock(
        &self,
        ctx: &CommandContext,
        command: PessimisticLock,
        timeout: Duration,
    ) -> impl Future<Output = Result<<PessimisticLock as Command>::Reply, Error>> {
        let on_error = self.error_handler(ctx, command.kind());
        self.execute_lock(ctx, command, timeout).map_err(on_error)
    }

    async fn execute_lock(
        &self,
        ctx: &CommandContext,
        mut command: PessimisticLock,
        timeout: Duration,
    ) -> Result<<PessimisticLock as Command>::Reply, Error> {
        let until = self.shared.wait_deadline(ctx, timeout);
        if !self.shared.reservations.is_empty() {
            Box::pin(self.shared.wait_for_claims(ctx, &mut command)).await?;
        }
        let mut handle: Option<LockWaitHandle> = None;
        let mut timer = self.shared.slow_log.time(ctx, &command, CommandStage::Latches);
        loop {
            let admitted = self.shared.admit(ctx, AdmissionClass::Write, 0).await?;
            let latched = self.shared.latch_and_view(ctx, &command, &mut timer).await?;
            let LatchedView { replica, view, latches } = latched;
            let outcome;
            (command, outcome) = match self.try_decide(ctx, &command, &view, Timestamp::ZERO) {
                Some(outcome) => (command, outcome),
                None => self.decide_blocking(ctx, command, &view, Timestamp::ZERO).await?,
            };
            if outcome.as_ref().is_err_and(Error::is_large_response) {
                drop(latches);
                let keys = command.keys.into_iter().map(|(key, _)| key).collect();
                let values = BatchGet { keys, version: Timestamp::MAX };
                return Err(Box::pin(self.on_large_response(ctx, view, values)).await);
            }
            let Outcome { batch, reply } = outcome?;
            PessimisticLock::visit_locks(&reply, &mut |lock| {
                self.shared.concurrency.on_lock_met(lock)
            });
            let now = self.clock().now();
            let queues = self.shared.concurrency.lock_waits();
            let keys = || command.keys.iter().map(|(key, _)| key);
            let is_outdated = matches!(reply, Err(KeyError::Conflict { .. }));
            let blocked_by = match &reply {
                _ if now >= until => None,
                Err(KeyError::Locked(lock)) => Some(OlderWaiter {
                    key: lock.key.clone(),
                    holders: lock.holders(),
                    until: None,
                }),
                Err(_) if !is_outdated => None,
                _ if handle.is_some() => queues.kept_key(command.start_ts, keys(), now),
                Err(_) => None,
                Ok(_) => queues.kept_key(command.start_ts, keys(), now).or_else(|| {
                    let stored = || command.latches(self.api()).into_vec();
                    queues.blocking_waiter(command.start_ts, command.is_shared, stored)
                }),
            };
            let Some(OlderWaiter { key, holders, until: turn_end }) = blocked_by else {
                match &handle {
                    _ if reply.is_ok() => queues.end_turns(keys()),
                    Some(handle) if is_outdated => handle.keep_turn(now),
                    _ => {}
                }
                timer.enter_stage(CommandStage::Replication);
                match self.shared.prepare_proposal(ctx, &view, &batch, latches)? {
                    None => {}
                    Some(guard) if self.shared.replicates_locks(ctx, &view) => {
                        replica.propose(view.term, batch, guard).await?;
                    }
                    // The prewrite of the transaction detects a lost lock, so the reply need not
                    // wait for the apply.
                    Some(guard) => replica.propose_pipelined(view.term, batch, guard).await?,
                }
                return Ok(reply);
            };
            let request = LockWaitRequest {
                txn: command.start_ts,
                is_shared: command.is_shared,
                tag: command.tag.clone(),
                region: view.region.id,
                key,
                holders,
                now,
            };
            let queued = queues.enqueue(handle.take(), request);
            // The latches are released only now: after the waiter is queued, and before the holder
            // needs them to unlock.
            drop((view, latches, admitted));
            let waiting = match queued {
                Ok(waiting) => handle.insert(waiting),
                Err(deadlock) => return Ok(Err(KeyError::Deadlock(Box::new(deadlock)))),
            };
            let _admitted = self.shared.admission.admit(AdmissionClass::LockWait)?;
            timer.enter_stage(CommandStage::LockWait);
            let left = turn_end.map_or(until, |end| end.min(until)).since(now);
            match select(pin!(waiting.woken()), self.clock().sleep(left)).await {
                // It waited for an older waiter, and now tries again.
                Either::Right(_) if reply.is_ok() || is_outdated => continue,
                Either::Right(_) => return Ok(self.lock_wait_timeout(waiting, reply)),
                Either::Left(_) => {}
            }
            if let Some(deadlock) = waiting.take_deadlock() {
                return Ok(Err(KeyError::Deadlock(Box::new(deadlock))));
            }
        }
    }

    /// Waits in the queue of a key until its lock is released, without taking it. Returns false if
    /// that has not happened by `until`.
    pub(super) async fn wait_for_unlock(
        &self,
        ctx: &CommandContext,
        txn: Timestamp,
        key: &Key,
        until: Moment,
    ) -> Result<bool, Error> {
        // Kept until the key is seen to be free. Dropping it wakes the next waiter, so under a new
        // lock the waiters would wake each other without end.
        let mut handle = None;
        while self.clock().now() < until {
            // Decided but never proposed: it only shows the lock, under the latch.
            let probe = PessimisticLock {
                keys: vec![(key.clone(), Default::default())],
                start_ts: txn,
                for_update_ts: txn,
                ..PessimisticLock::default()
            };
            let mut timer = self.shared.slow_log.time(ctx, &probe, CommandStage::Latches);
            let LatchedView { view, latches, .. } =
                self.shared.latch_and_view(ctx, &probe, &mut timer).await?;
            let outcome = match self.try_decide(ctx, &probe, &view, Timestamp::ZERO) {
                Some(outcome) => outcome?,
                None => self.decide_blocking(ctx, probe, &view, Timestamp::ZERO).await?.1?,
            };
            let lock = match outcome.reply {
                Err(KeyError::Locked(lock)) => lock,
                // The transaction has ended, or has locks of its own: no release changes that.
                Err(KeyError::Abort(_)) => return Ok(false),
                Ok(_) if outcome.batch.is_empty() => return Ok(false),
                _ => return Ok(true),
            };
            let now = self.clock().now();
            let request = LockWaitRequest {
                txn,
                is_shared: false,
                tag: Default::default(),
                region: view.region.id,
                key: key.clone(),
                holders: lock.holders(),
                now,
            };
            let queued = self.shared.concurrency.lock_waits().enqueue(handle.take(), request);
            drop((view, latches));
            let Ok(waiting) = queued else { return Ok(false) };
            timer.enter_stage(CommandStage::LockWait);
            let woken = pin!(handle.insert(waiting).woken());
            select(woken, self.clock().sleep(until.since(now))).await;
        }
        Ok(false)
    }

    /// Returns the reply after a lock wait timed out. If the lock changed hands recently the reply
    /// says so, and the client need not check the new holder.
    fn lock_wait_timeout(
        &self,
        handle: &LockWaitHandle,
        reply: <PessimisticLock as Command>::Reply,
    ) -> <PessimisticLock as Command>::Reply {
        reply.map_err(|refusal| match (refusal, handle.holder_changed_at()) {
            (KeyError::Locked(mut lock), Some(changed_at)) => {
                let ms = self.clock().now().since(changed_at).as_millis();
                // Clients read zero as "unknown".
                lock.ms_since_last_update = u64::try_from(ms).unwrap_or(u64::MAX).max(1);
                let ago = lock.ms_since_last_update;
                for lock in &mut lock.shared {
                    lock.ms_since_last_update = ago;
                }
                KeyError::Locked(lock)
            }
            (refusal, _) => refusal,
        })
    }
}
