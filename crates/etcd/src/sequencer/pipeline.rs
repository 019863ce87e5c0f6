//! Batches in flight: decided and proposed, and not yet answered.
//!
//! A batch is decided only when all earlier ones are in the leader's log, and is proposed in the
//! same term. Raft commits a prefix of that log, so no batch outlives one that it rests on.

use std::collections::VecDeque;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_channel::oneshot;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, MaybeDone, maybe_done};
use kiva_base::{Moment, RaftTerm};
use kiva_engine::WriteBatch;
use kiva_raftstore::proposal::ProposalError;

use super::overlay::EntryWrites;
use crate::error::{EtcdError, EtcdResult};
use crate::flaw::EtcdFlaw;
use crate::limits::{ANNOUNCE_DELAY, BATCHES_IN_FLIGHT_MAX, LATENCY_WINDOW};
use crate::member::{EtcdMember, REGION};
use crate::pb::Reply;
use crate::queue::{QueuedCommand, ReplySender};

/// Replies that hold if their batch is applied.
pub(super) type PendingReplies = Vec<(ReplySender, EtcdResult<Reply>)>;

/// Batches of one term, the oldest first.
pub(super) struct BatchPipeline<'a> {
    member: &'a EtcdMember,
    batches: VecDeque<BatchInFlight>,
    /// Tells when the newest batch is in the log; `None` once it is.
    logged: Option<oneshot::Receiver<Result<(), ProposalError>>>,
    /// Shortest time in flight of recent batches. It tells slow disks and links from busy cores.
    latency: Duration,
    /// True once a batch has failed. No other may be added.
    has_failed: bool,
    /// True if followers have yet to hear of the last commit.
    pub(super) is_unannounced: bool,
}

struct BatchInFlight {
    writes: Arc<EntryWrites>,
    applied: MaybeDone<BoxFuture<'static, Result<(), ProposalError>>>,
    proposed_at: Moment,
    replies: PendingReplies,
    /// Replies of later batches that have written nothing.
    reads: PendingReplies,
}

impl<'a> BatchPipeline<'a> {
    pub(super) fn new(member: &'a EtcdMember) -> Self {
        let (batches, logged, latency) = Default::default();
        Self { member, batches, logged, latency, has_failed: false, is_unannounced: false }
    }

    /// Returns the writes that a snapshot may lack if it is taken from now on, the oldest first.
    pub(super) fn writes(&self) -> Vec<Arc<EntryWrites>> {
        self.batches.iter().map(|batch| batch.writes.clone()).collect()
    }

    /// Waits for something else, and answers batches meanwhile. Fails if one of them has.
    pub(super) async fn answer_during<T>(
        &mut self,
        wait: impl Future<Output = T>,
    ) -> EtcdResult<T> {
        let mut wait = pin!(wait);
        let output = poll_fn(|context| {
            self.answer_applied(context);
            wait.poll_unpin(context).map(|output| self.check().map(|()| output))
        });
        output.await
    }

    /// Proposes the last entry of a batch. [`Self::wait_for_room`] must precede its decisions.
    pub(super) fn push(&mut self, term: RaftTerm, entry: WriteBatch, replies: PendingReplies) {
        let writes = EntryWrites::new(&entry);
        let replica = self.member.replica(false);
        let (on_logged, logged) = oneshot::channel();
        let applied = async move {
            let replica = replica.map_err(|_| kiva_base::RegionError::StaleCommand)?;
            replica.propose_observed(term, entry, on_logged).await
        };
        let applied = maybe_done(applied.boxed());
        let proposed_at = self.member.clock.now();
        self.batches.push_back(BatchInFlight {
            writes,
            applied,
            proposed_at,
            replies,
            reads: Vec::new(),
        });
        self.logged =
            Some(logged).filter(|_| !self.member.options.flaws.has(EtcdFlaw::BatchOvertakes));
        // A write takes the last commit to the followers.
        self.is_unannounced = false;
    }

    /// Answers a batch with nothing left to write, once those that it has seen are applied.
    pub(super) fn push_replies(&mut self, replies: PendingReplies) {
        self.announce();
        match self.batches.back_mut() {
            Some(last) => last.reads.extend(replies),
            None => answer(self.member, replies, &Ok(())),
        }
    }

    /// Sends the last commit to the followers, unless they have it.
    fn announce(&mut self) {
        if std::mem::take(&mut self.is_unannounced) {
            self.member.router.announce_commit(REGION);
        }
    }

    /// Waits for the commands of the next batch, and answers earlier ones meanwhile.
    pub(super) async fn next_commands(&mut self) -> EtcdResult<VecDeque<QueuedCommand>> {
        loop {
            let mut gathered = pin!(self.gather());
            let mut idle = self.is_unannounced.then(|| self.member.clock.sleep(ANNOUNCE_DELAY));
            let next = poll_fn(|context| {
                if self.answer_applied(context) {
                    return Poll::Ready(None);
                }
                let commands = gathered.poll_unpin(context);
                if commands.is_pending()
                    && idle.take_if(|it| it.poll_unpin(context).is_ready()).is_some()
                {
                    self.announce();
                }
                commands.map(Some)
            });
            match next.await {
                Some(commands) => return Ok(commands),
                None => self.check()?,
            }
        }
    }

    /// Takes the next commands when their batch is due. Batches are spread over the latency of
    /// one, and only if that is long: each costs as much CPU time as ten commands.
    fn gather(&self) -> impl Future<Output = VecDeque<QueuedCommand>> + use<'a> {
        let EtcdMember { local, clock, options, .. } = self.member;
        let delay = (self.latency / BATCHES_IN_FLIGHT_MAX as u32).max(options.pipeline_delay);
        let due = self.batches.back().map(|last| last.proposed_at + delay);
        let is_held = self.is_full() || (due.is_some() && self.latency < options.pipeline_delay);
        async move {
            if is_held {
                pending::<()>().await;
            }
            let Some(due) = due else {
                return local.next_batch(&**clock, options.gather_from).await;
            };
            // A lone client needs no timer.
            local.wait_for(1).await;
            if due > clock.now() {
                clock.sleep(due.since(clock.now())).await;
            }
            local.next_batch(&**clock, usize::MAX).await
        }
    }

    /// Waits until another batch may be decided.
    pub(super) async fn wait_for_room(&mut self) -> EtcdResult<()> {
        let room = poll_fn(|context| {
            self.answer_applied(context);
            if let Some(Poll::Ready(logged)) = self.logged.as_mut().map(|it| it.poll_unpin(context))
            {
                self.logged = None;
                self.has_failed |= logged != Ok(Ok(()));
            }
            if self.logged.is_some() || self.is_full() {
                Poll::Pending
            } else {
                Poll::Ready(self.check())
            }
        });
        room.await
    }

    /// Waits until all batches are answered.
    pub(super) async fn drain(&mut self) -> EtcdResult<()> {
        let drained = poll_fn(|context| {
            self.answer_applied(context);
            if self.batches.is_empty() { Poll::Ready(self.check()) } else { Poll::Pending }
        });
        drained.await
    }

    /// Returns true if no batch may follow now. None follows waiting reads, which bounds them.
    fn is_full(&self) -> bool {
        self.batches.len() >= BATCHES_IN_FLIGHT_MAX
            || self.batches.back().is_some_and(|last| !last.reads.is_empty())
    }

    /// Drives the proposals, and answers finished batches in order. Returns true if there were any.
    fn answer_applied(&mut self, context: &mut Context<'_>) -> bool {
        let count = self.batches.len();
        for batch in &mut self.batches {
            _ = batch.applied.poll_unpin(context);
        }
        let is_done = |batch: &mut BatchInFlight| matches!(batch.applied, MaybeDone::Done(_));
        while let Some(batch) = self.batches.pop_front_if(is_done)
            && let MaybeDone::Done(result) = batch.applied
        {
            let latency = self.member.clock.now().since(batch.proposed_at);
            // Falls at once and rises slowly, so that one slow batch does not count as a slow disk.
            self.latency = latency.min(self.latency + latency / LATENCY_WINDOW);
            self.has_failed |= result.is_err();
            self.is_unannounced = true;
            answer(self.member, batch.replies, &result.map_err(to_etcd_error));
            // They may have read the writes of any earlier batch, so they fail if one has.
            answer(self.member, batch.reads, &self.check());
        }
        self.batches.len() < count
    }

    fn check(&self) -> EtcdResult<()> {
        crate::validate::refuse_if(self.has_failed, EtcdError::NOT_LEADER)
    }
}

/// Sends replies, or the error of their batch.
pub(super) fn answer(member: &EtcdMember, replies: PendingReplies, result: &EtcdResult<()>) {
    if !replies.is_empty() {
        member.local.expect_again(replies.len());
    }
    for (sender, reply) in replies {
        // The caller may be gone.
        let _ = sender.send(result.clone().and(reply));
    }
}

pub(super) fn to_etcd_error(error: ProposalError) -> EtcdError {
    match error {
        ProposalError::Unknown => EtcdError::LEADER_FAILED,
        ProposalError::Refused(_) | ProposalError::CommitTsTooSmall { .. } => EtcdError::NOT_LEADER,
    }
}
