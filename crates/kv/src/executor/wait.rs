//! Waits of a write before and between its attempts.

use futures_channel::oneshot;
use kiva_base::error::Deadlock;
use kiva_base::{Key, KeyError, LockInfo, Moment, RegionError, Timestamp};
use kiva_raftstore::router::ReadView;
use kiva_txn::flaw::{self, TxnFlaw};
use kiva_txn::reader::MvccReader;

use super::Shared;
use crate::admission::{AdmissionClass, AdmissionPermit};
use crate::command::{Command, CommandContext, KeyAccess, LockRequest, WriteCommand};
use crate::error::Error;
use crate::limits::COMMIT_WAIT_MAX;
use crate::metrics::CommandStage;
use crate::slow_query_log::CommandTimer;
use crate::wait_policy::WaitPolicy;
use crate::wait_table::{LockWaitRequest, OlderWaiter, WaitHandle};

/// Reason why an attempt of a write has not ended it.
pub(super) enum Blocker {
    /// Lock of another transaction, or a free key that an older one gets first.
    Lock { lock: Option<Box<LockInfo>>, until: Moment },
    /// The same, if the wait would never end.
    Deadlock(Box<Deadlock>),
    /// In-flight write of keys that the transaction has read.
    Rival(oneshot::Receiver<()>),
    /// Sync of max-ts after an election.
    MaxTsSync(oneshot::Receiver<()>),
    /// Timestamp that the scheduler has yet to confirm.
    Scheduler(Timestamp),
}

/// Keys of a write, with its transaction.
pub(super) struct WrittenKeys {
    txn: Timestamp,
    keys: Vec<Key>,
}

impl WrittenKeys {
    pub(super) fn of(command: &impl Command) -> Result<Self, Error> {
        let mut keys = Vec::new();
        command.visit_keys(&mut |accessed| {
            if let KeyAccess::Key(key) = accessed {
                keys.push(key.clone());
            }
            Ok(())
        })?;
        Ok(Self { txn: command.start_ts(), keys })
    }
}

/// State of a write that outlasts its attempts.
pub(super) struct WriteWaiter<'a> {
    shared: &'a Shared,
    ctx: &'a CommandContext,
    permit: Option<AdmissionPermit>,
    policy: WaitPolicy,
    /// End of the waits for locks and reservations, from the first of them on.
    deadline: Option<Moment>,
    /// End of the waits for rivals and for max-ts, from the first of them on.
    commit_deadline: Option<Moment>,
    /// Kept through the next attempt. Dropping it wakes the next waiter, so under a new lock the
    /// waiters would wake each other without end.
    place: Option<WaitHandle>,
    has_met_rival: bool,
}

impl<'a> WriteWaiter<'a> {
    pub(super) fn new(shared: &'a Shared, ctx: &'a CommandContext, policy: WaitPolicy) -> Self {
        Self {
            shared,
            ctx,
            permit: None,
            policy,
            deadline: None,
            commit_deadline: None,
            place: None,
            has_met_rival: false,
        }
    }

    /// Exchanges the permit of the write for one of this class.
    pub(super) async fn admit(
        &mut self,
        class: Option<AdmissionClass>,
        bytes: usize,
    ) -> Result<(), RegionError> {
        self.permit = None;
        if let Some(class) = class {
            self.permit = Some(self.shared.admit(self.ctx, class, bytes).await?);
        }
        Ok(())
    }

    pub(super) fn has_met_rival(&self) -> bool {
        self.has_met_rival
    }

    /// Returns the end of the waits for other transactions.
    pub(super) fn deadline(&mut self) -> Moment {
        *self
            .deadline
            .get_or_insert_with(|| self.shared.wait_deadline(self.ctx, self.policy.timeout()))
    }

    /// Waits until no claim holds the write back. Returns the refusal if its policy is to fail.
    pub(super) async fn pass_claims(
        &mut self,
        WrittenKeys { txn, keys }: WrittenKeys,
        timer: &mut CommandTimer<'_>,
    ) -> Result<Option<KeyError>, RegionError> {
        let clock = &*self.shared.clock;
        let table = self.shared.concurrency.wait_table();
        let must_pass =
            !self.ctx.client.retries_when_busy && !flaw::has(TxnFlaw::ReservationRefusesAll);
        while !flaw::has(TxnFlaw::ReservationsIgnored)
            && let Some((place, key)) = table.queue_for_claim(txn, &keys, clock.now())
        {
            let deadline = self.deadline();
            match self.policy {
                WaitPolicy::Wait(_) if clock.now() < deadline => {
                    timer.enter_stage(CommandStage::LockWait);
                    self.admit(Some(AdmissionClass::LockWait), 0).await?;
                    place.handle.woken_before(clock, place.rival.expires.min(deadline)).await;
                    timer.enter_stage(CommandStage::Latches);
                }
                WaitPolicy::Wait(_) if !must_pass => {
                    let reason = "the keys are reserved for an older transaction".into();
                    return Err(RegionError::ServerIsBusy { reason });
                }
                WaitPolicy::Wait(_) | WaitPolicy::Overtake => table.exempt(place.rival.age, txn),
                WaitPolicy::Fail => {
                    let reserved = LockInfo::of_reservation(key.clone(), place.rival.age);
                    return Ok(Some(KeyError::Locked(Box::new(reserved))));
                }
            }
        }
        Ok(None)
    }

    /// Joins the queue of a key if the command has to wait instead of giving this reply. The caller
    /// still holds the latches, so the holder of the lock cannot release it unnoticed.
    pub(super) fn queue_for_lock<C: WriteCommand>(
        &mut self,
        command: &C,
        reply: &C::Reply,
        view: &ReadView,
    ) -> Option<Blocker> {
        let request = command.lock_request()?;
        let refusal = (request.refusal_of)(reply);
        let deadline = self.deadline();
        let now = self.shared.clock.now();
        let queues = self.shared.concurrency.wait_table();
        let deadline = Some(deadline).filter(|deadline| now < *deadline);
        let txn = command.start_ts();
        // Those who are ahead wait for a holder, which therefore must not wait for them.
        let is_wanted = |it: &OlderWaiter| {
            let own = MvccReader::new(&*view.snapshot).own_lock(&it.key.encode(), txn);
            !matches!(own, Ok(Some(_))) || flaw::has(TxnFlaw::HolderQueuesForItsKey)
        };
        let ahead = deadline.and_then(|_| match refusal {
            Some(KeyError::Locked(lock)) => {
                Some(OlderWaiter { key: lock.key.clone(), holders: lock.holders(), until: None })
            }
            _ => self.older_waiters(txn, &request, refusal, now).into_iter().find(is_wanted),
        });
        let Some((deadline, OlderWaiter { key, holders, until })) = deadline.zip(ahead) else {
            match (refusal, &self.place) {
                (None, _) => queues.end_turns(request.keys()),
                (Some(KeyError::Conflict { .. }), Some(place)) => place.keep_turn(now),
                _ => {}
            }
            return None;
        };
        let region = view.region.id;
        let tag = request.lock.map(|it| it.tag.clone()).unwrap_or_default();
        let is_shared = request.is_shared();
        let wait = LockWaitRequest { txn, is_shared, tag, region, key, holders, now };
        match queues.enqueue(self.place.take(), wait) {
            Ok(place) => self.place = Some(place),
            Err(deadlock) => return Some(Blocker::Deadlock(Box::new(deadlock))),
        }
        let lock = match refusal {
            Some(KeyError::Locked(lock)) => Some(lock.clone()),
            _ => None,
        };
        Some(Blocker::Lock { lock, until: until.map_or(deadline, |end| end.min(deadline)) })
    }

    /// Returns the keys of a request that no lock refuses, but that older transactions get first.
    fn older_waiters<Reply>(
        &self,
        txn: Timestamp,
        request: &LockRequest<'_, Reply>,
        refusal: Option<&KeyError>,
        now: Moment,
    ) -> Vec<OlderWaiter> {
        let queues = self.shared.concurrency.wait_table();
        let kept = || queues.kept_keys(txn, request.keys(), now);
        match refusal {
            None | Some(KeyError::Conflict { .. }) if self.place.is_some() => kept(),
            None => {
                let stored = || request.keys().map(|key| key.encode()).collect();
                let mut all = kept();
                all.extend(queues.blocking_waiters(txn, request.is_shared(), stored));
                all
            }
            Some(_) => Vec::new(),
        }
    }

    /// Waits until another attempt makes sense. Returns the reply if the command gives up. It is
    /// borrowed exclusively, so that its future can be sent to another thread.
    pub(super) async fn wait<C: WriteCommand>(
        &mut self,
        blocker: Blocker,
        command: &mut C,
        timer: &mut CommandTimer<'_>,
    ) -> Result<Option<C::Reply>, RegionError> {
        let is_lock = matches!(blocker, Blocker::Lock { .. } | Blocker::Deadlock(_));
        timer.enter_stage(if is_lock { CommandStage::LockWait } else { CommandStage::View });
        let mut refusal = None;
        match blocker {
            Blocker::Lock { lock, until } => {
                self.admit(command.class().map(|_| AdmissionClass::LockWait), 0).await?;
                refusal = self.wait_in_queue(lock, until).await;
                if refusal.is_none() {
                    self.admit(command.class(), command.size()).await?;
                }
            }
            Blocker::Deadlock(deadlock) => refusal = Some(KeyError::Deadlock(deadlock)),
            Blocker::Rival(applied) => {
                self.has_met_rival = true;
                self.wait_for(applied, "an in-flight write of the keys that were read").await?;
            }
            Blocker::MaxTsSync(synced) => {
                self.wait_for(synced, "the timestamp sync after the election").await?;
            }
            Blocker::Scheduler(ts) => self.shared.wait_for_scheduler(ts).await?,
        }
        Ok(refusal.zip(command.lock_request()).map(|(error, request)| (request.refuse)(error)))
    }

    async fn wait_for(
        &mut self,
        done: oneshot::Receiver<()>,
        what: &str,
    ) -> Result<(), RegionError> {
        let first = self.shared.wait_deadline(self.ctx, COMMIT_WAIT_MAX);
        self.shared.wait_for(self.ctx, done, *self.commit_deadline.get_or_insert(first), what).await
    }

    /// Returns the refusal after a deadlock, or if the lock is still there at the end.
    async fn wait_in_queue(&self, lock: Option<Box<LockInfo>>, until: Moment) -> Option<KeyError> {
        let place = self.place.as_ref().expect("the attempt has joined a queue");
        let clock = &*self.shared.clock;
        if place.woken_before(clock, until).await {
            return place.take_deadlock().map(|it| KeyError::Deadlock(Box::new(it)));
        }
        let mut lock = lock?;
        // If the lock has changed hands recently, the client need not check the new holder.
        if let Some(changed_at) = place.holder_changed_at() {
            let ms = clock.now().since(changed_at).as_millis();
            // Clients read zero as "unknown".
            let ago = u64::try_from(ms).unwrap_or(u64::MAX).max(1);
            lock.ms_since_last_update = ago;
            for lock in &mut lock.shared {
                lock.ms_since_last_update = ago;
            }
        }
        Some(KeyError::Locked(lock))
    }
}
