//! Request path of transactions with atomic operations, which are committed in batches.
//!
//! A write holds the latches of its keys until it is applied, so a hot counter would take one
//! commit per round of replication. Instead its transactions wait in a queue of their region, and
//! the first of them commits all that have arrived, as one log entry (group commit):
//!
//! ```text
//!  join the queue ─┬─ another caller has committed it ─────────────────────────▶ reply
//!                  └─ first at the gate ─▶ take the queue ─▶ decide ─▶ replicate ─▶ reply to all
//! ```
//!
//! Each transaction gets the reply that it would get alone: if a batch fails before its proposal,
//! they are tried one by one. If the first caller disconnects, the others get an unknown outcome,
//! and their clients repeat the request.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::BufMut;
use futures_channel::oneshot;
use futures_util::TryFutureExt;
use futures_util::future::{Either, ready, select};
use kiva_api::store::{AtomicCommit, KeyResult, MutationOp};
use kiva_base::api_version::{ApiVersion, KeyMode};
use kiva_base::{
    EncodedKey, Feature, IgnorePoison, Key, KeyError, LockInfo, RegionError, Timestamp,
};
use kiva_raftstore::load::Access;
use kiva_txn::flaw::{self, TxnFlaw};
use kiva_txn::{CommitBounds, Outcome, StoredTs};

use super::Executor;
use super::wait::{WriteWaiter, WrittenKeys};
use crate::admission::AdmissionClass;
use crate::capabilities::ClientCapabilities;
use crate::command::{
    CalculatedCommit, Command, CommandContext, KeyAccess, KeyVisitor, LatchKeys, RegionView,
    WriteCommand,
};
use crate::error::{Error, Refusal};
use crate::knobs::{
    ATOMIC_BATCH_KEYS_MAX, ATOMIC_BATCH_SIZE_MAX, ATOMIC_SHORT_AGE_MS, SHORT_BATCH_MAX,
};
use crate::latch::{LatchScope, Latches};
use crate::limits::check_value;
use crate::metrics::{CommandKind, CommandStage};
use crate::slow_query_log::CommandTimer;
use crate::txn::lock_of;
use crate::wait_policy::WaitPolicy;

type CommitReply = Result<KeyResult<Timestamp>, Error>;

/// Transactions of one store that wait for the next batch of their region.
pub(super) struct AtomicQueues {
    /// Queues by their [names](queue_name). Empty ones are removed.
    queues: Mutex<BTreeMap<EncodedKey, VecDeque<QueuedCommit>>>,
    /// Right to commit the next batch of a queue.
    gates: Latches,
}

struct QueuedCommit {
    request: AtomicCommit,
    reply: oneshot::Sender<CommitReply>,
}

/// Reply to a queued transaction. Dropping it early takes the transaction out of its queue.
struct PendingReply<'a> {
    queues: &'a AtomicQueues,
    name: EncodedKey,
    receiver: oneshot::Receiver<CommitReply>,
    is_received: bool,
}

/// Transactions that are decided on one snapshot, and written as one log entry.
struct AtomicBatch {
    requests: Arc<Vec<AtomicCommit>>,
    /// False if no commit timestamp can be calculated now.
    may_commit: bool,
}

impl Executor {
    /// Commits a transaction with atomic operations. Waits for locks like a pessimistic lock does.
    /// Returns zero if the client has to lock the keys and evaluate the operations itself.
    pub fn commit_atomic(
        &self,
        ctx: &CommandContext,
        request: AtomicCommit,
    ) -> impl Future<Output = CommitReply> {
        let on_error = self.error_handler(ctx, request.kind());
        self.execute_atomic(ctx, request).map_err(on_error)
    }

    async fn execute_atomic(&self, ctx: &CommandContext, request: AtomicCommit) -> CommitReply {
        if !self.cluster_version().allows(Feature::TxnExtensions) {
            return Ok(Ok(Timestamp::ZERO));
        }
        let shared = &*self.shared;
        let mut timer = shared.slow_log.time(ctx, &request, CommandStage::Latches);
        let mut waiter = WriteWaiter::new(shared, ctx, WaitPolicy::DEFAULT);
        if shared.concurrency.wait_table().has_reservations() {
            Box::pin(waiter.pass_claims(WrittenKeys::of(&request)?, &mut timer)).await?;
        }
        let size = size_of_request(&request);
        waiter.admit(Some(AdmissionClass::Write), size).await?;
        if let Some(delay) = shared.throttle(ctx, size)? {
            delay.await;
        }
        // Checked here as well, so that one bad request does not fail its whole batch.
        shared.check_access(ctx, Access::Write, false, &request)?;
        shared.concurrency.future_ts().check_stored(request.stored_ts()).await?;
        let until = waiter.deadline();
        loop {
            let reply = self.commit_in_batch(ctx, request.clone(), &mut timer).await?;
            shared.report_locks(&request, &reply);
            if let Err(KeyError::Locked(lock)) = &reply {
                let txn = request.start_ts;
                if Box::pin(self.wait_for_unlock(ctx, txn, &lock.key, until, &mut timer)).await? {
                    continue;
                }
            }
            let commit_ts = reply.as_ref().copied().unwrap_or_default();
            shared.with_commit_wait(ctx, commit_ts, ready(Ok(()))).await?;
            return Ok(reply);
        }
    }

    async fn commit_in_batch(
        &self,
        ctx: &CommandContext,
        request: AtomicCommit,
        timer: &mut CommandTimer<'_>,
    ) -> CommitReply {
        // A batch that another caller runs spends most of its time there.
        timer.enter_stage(CommandStage::Replication);
        let queues = &self.shared.atomic_queues;
        let mut pending = queues.join(queue_name(ctx), request);
        let gate = queues.gates.acquire(LatchScope::Keys(std::slice::from_ref(&pending.name)));
        let received = match select(&mut pending.receiver, gate).await {
            Either::Left((received, _)) => received,
            Either::Right((_gate, _)) => loop {
                if let Some(received) = pending.receiver.try_recv().transpose() {
                    break received;
                }
                let batch = queues.take(&pending.name);
                if batch.is_empty() {
                    // The caller that has taken this request is being dropped.
                    break (&mut pending.receiver).await;
                }
                Box::pin(self.commit_batch(ctx, batch, timer)).await;
            },
        };
        pending.is_received = true;
        received.unwrap_or(Err(Error::Unknown))
    }

    async fn commit_batch(
        &self,
        ctx: &CommandContext,
        queued: Vec<QueuedCommit>,
        timer: &mut CommandTimer<'_>,
    ) {
        let (requests, callers): (Vec<_>, Vec<_>) =
            queued.into_iter().map(|it| (it.request, it.reply)).unzip();
        // The deadline of one caller must not fail the others, and each does its own commit wait.
        let client = ClientCapabilities { awaits_commit_ts: true, ..ctx.client };
        let ctx = CommandContext { deadline: None, client, ..ctx.clone() };
        let requests = Arc::new(requests);
        // A caller may have disconnected, so sending may fail.
        match self.write_batch(&ctx, requests.clone(), timer).await {
            Ok(replies) => {
                for (caller, reply) in callers.into_iter().zip(replies) {
                    let _ = caller.send(Ok(reply));
                }
            }
            Err(error) if may_concern_one_request(&error) => {
                for (caller, request) in callers.into_iter().zip(requests.iter()) {
                    let alone = self.write_batch(&ctx, Arc::new(vec![request.clone()]), timer);
                    let _ = caller.send(alone.await.map(|mut replies| replies.remove(0)));
                }
            }
            Err(error) => {
                for caller in callers {
                    let _ = caller.send(Err(error.for_other_caller()));
                }
            }
        }
    }

    async fn write_batch(
        &self,
        ctx: &CommandContext,
        requests: Arc<Vec<AtomicCommit>>,
        timer: &mut CommandTimer<'_>,
    ) -> Result<Vec<KeyResult<Timestamp>>, Error> {
        let batch = AtomicBatch { requests, may_commit: true };
        self.execute_write(ctx, batch, WaitPolicy::DEFAULT, timer).await
    }
}

/// Returns true for an error before the proposal, which the other requests might not get alone.
fn may_concern_one_request(error: &Error) -> bool {
    !flaw::has(TxnFlaw::OneFailsItsBatch)
        && matches!(
            error,
            Error::Refused(_) | Error::Failed(_) | Error::Region(RegionError::EntryTooLarge { .. })
        )
}

/// Returns the name of a request's queue. Requests with the same name pass or fail the checks of
/// their contexts together.
fn queue_name(ctx: &CommandContext) -> EncodedKey {
    let mut name = Vec::with_capacity(17);
    name.put_u64(ctx.region);
    name.put_u64(ctx.epoch.map_or(0, |epoch| epoch.version));
    name.put_u8(u8::from(ctx.api == ApiVersion::V2));
    EncodedKey(name.into())
}

fn size_of_request(request: &AtomicCommit) -> usize {
    let values = request.mutations.iter().map(|mutation| mutation.op.size());
    values.chain(request.keys().map(|key| key.as_bytes().len())).sum()
}

impl AtomicQueues {
    pub(super) fn new(seed: u64) -> Self {
        Self { queues: Mutex::default(), gates: Latches::new(seed) }
    }

    fn join(&self, name: EncodedKey, request: AtomicCommit) -> PendingReply<'_> {
        let (reply, receiver) = oneshot::channel();
        self.queues().entry(name.clone()).or_default().push_back(QueuedCommit { request, reply });
        PendingReply { queues: self, name, receiver, is_received: false }
    }

    /// Takes the first transactions of a queue: as many as fit into a batch, and at least one.
    fn take(&self, name: &EncodedKey) -> Vec<QueuedCommit> {
        let mut queues = self.queues();
        let Some(queue) = queues.get_mut(name) else { return Vec::new() };
        let mut keys = 0;
        let mut size = 0;
        let fitting = queue.iter().take_while(|queued| {
            keys += queued.request.keys().count();
            size += size_of_request(&queued.request);
            !ATOMIC_BATCH_KEYS_MAX.is_exceeded(keys) && !ATOMIC_BATCH_SIZE_MAX.is_exceeded(size)
        });
        let count = fitting.count().max(1);
        let batch = queue.drain(..count).collect();
        if queue.is_empty() {
            queues.remove(name);
        }
        batch
    }

    fn queues(&self) -> MutexGuard<'_, BTreeMap<EncodedKey, VecDeque<QueuedCommit>>> {
        self.queues.lock().ignore_poison()
    }
}

impl Drop for PendingReply<'_> {
    fn drop(&mut self) {
        if self.is_received {
            return;
        }
        self.receiver.close();
        let mut queues = self.queues.queues();
        let Some(queue) = queues.get_mut(&self.name) else { return };
        queue.retain(|queued| !queued.reply.is_canceled());
        if queue.is_empty() {
            queues.remove(&self.name);
        }
    }
}

impl Command for AtomicCommit {
    type Reply = KeyResult<Timestamp>;
    const MODE: KeyMode = KeyMode::Txn;

    fn kind(&self) -> CommandKind {
        CommandKind::AtomicCommit
    }

    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        self.keys().try_for_each(|key| check(KeyAccess::Key(key)))
    }

    fn stored_ts(&self) -> StoredTs {
        StoredTs::of([self.start_ts, self.min_commit_ts])
    }

    fn start_ts(&self) -> Timestamp {
        self.start_ts
    }

    fn visit_locks(reply: &Self::Reply, visit: &mut dyn FnMut(&LockInfo)) {
        lock_of(reply.as_ref().err(), visit);
    }

    fn check(&self, _api: ApiVersion) -> Result<(), Refusal> {
        self.mutations.iter().try_for_each(|mutation| match &mutation.op {
            MutationOp::Put(value) | MutationOp::Insert(value) => check_value(value),
            _ => Ok(()),
        })
    }
}

impl Command for AtomicBatch {
    type Reply = Vec<KeyResult<Timestamp>>;
    const MODE: KeyMode = KeyMode::Txn;

    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        self.requests.iter().try_for_each(|request| request.visit_keys(check))
    }

    /// A check for absence is a read, as in a prewrite.
    fn max_ts(&self) -> Option<Timestamp> {
        self.requests.iter().map(|request| request.start_ts).max()
    }

    fn stored_ts(&self) -> StoredTs {
        StoredTs::of(self.requests.iter().map(|request| request.stored_ts().largest))
    }

    fn start_ts(&self) -> Timestamp {
        self.requests.iter().map(|request| request.start_ts).min().unwrap_or_default()
    }
}

impl WriteCommand for AtomicBatch {
    fn latches(&self, _api: ApiVersion) -> LatchKeys {
        let mut keys = Vec::from_iter(self.requests.iter().flat_map(AtomicCommit::keys));
        keys.sort_unstable();
        keys.dedup();
        keys.into_iter().map(Key::encode).collect()
    }

    fn is_long(&self) -> bool {
        let is_old = |it: &AtomicCommit| {
            ATOMIC_SHORT_AGE_MS.is_exceeded(
                it.min_commit_ts.physical_ms().saturating_sub(it.start_ts.physical_ms()),
            )
        };
        self.requests.len() > SHORT_BATCH_MAX.get() || self.requests.iter().any(is_old)
    }

    fn class(&self) -> Option<AdmissionClass> {
        None
    }

    fn calculated_commit(&self) -> Option<CalculatedCommit<'_>> {
        Some(CalculatedCommit { implies_fallback: true, ..CalculatedCommit::default() })
    }

    fn fall_back_to_two_phases(&mut self) {
        self.may_commit = false;
    }

    fn decide(&self, view: &RegionView<'_>) -> Result<Outcome<Self::Reply>, Error> {
        let bounds = CommitBounds {
            max_ts: self.may_commit.then_some(view.max_ts),
            gc_watermark: view.gc_watermark,
        };
        Ok(kiva_txn::atomic_commit(view.snapshot, &self.requests, bounds)?)
    }
}
