//! Sequencer: the leader's loop, which decides commands and gives them their revisions.
//!
//! The next batch gathers while one is in flight (group commit). If that takes long, the next one
//! is decided on its writes, and follows it through the [pipeline].
//!
//! Invariants:
//!
//! - The snapshot of a batch is taken after its commands have arrived, under a lease or ReadIndex.
//!   So commands that write nothing are linearizable, too.
//! - Replies are sent after the whole batch is applied: each may depend on an earlier command.
//! - After a failed proposal the memory of the leader is loaded again, behind a barrier.

mod background;
mod commands;
mod follow;
mod overlay;
mod pipeline;

use std::collections::VecDeque;
use std::convert::Infallible;
use std::time::Duration;

use kiva_base::{Moment, RaftTerm};
use kiva_engine::WriteBatch;
use kiva_engine::flow_control::{RATE_MIN, WriteThrottle};

use self::pipeline::{BatchPipeline, PendingReplies, answer, to_etcd_error};
use crate::draft::{Draft, roll_back_entry};
use crate::error::{EtcdError, EtcdResult};
use crate::flaw::EtcdFlaw;
use crate::limits::{BATCH_SIZE, ENTRY_SIZE};
use crate::member::EtcdMember;
use crate::pb::{AuthState, GroupState, Reply};
use crate::queue::{QueuedCommand, fail_all};
use crate::records::META;
use crate::validate::refuse_if;
use crate::view::MvccView;

/// Bits of a lease id below the milliseconds at which its leader took over.
const LEASE_COUNTER_BITS: u32 = 20;

/// Memory of the leader during one term.
struct Sequencer<'a> {
    member: &'a EtcdMember,
    term: RaftTerm,
    auth: AuthState,
    last_lease: i64,
    /// Time from which compacted history is deleted again, after a failure.
    next_sweep: Moment,
    throttle: WriteThrottle,
    pipeline: BatchPipeline<'a>,
}

/// Executes the commands of a member's queue while it leads, and refuses them otherwise.
pub(crate) async fn run(member: &EtcdMember) {
    loop {
        let mut commands =
            member.local.next_batch(&*member.clock, member.options.gather_from).await;
        let error = match Sequencer::take_over(member).await {
            Ok(mut sequencer) => {
                let Err(error) = sequencer.lead(&mut commands).await;
                // Each batch has an outcome of its own.
                let _ = sequencer.pipeline.drain().await;
                error
            }
            Err(error) => error,
        };
        // These commands were not decided, so their callers may safely send them again.
        let error = if error == EtcdError::CORRUPT { error } else { EtcdError::NOT_LEADER };
        fail_all(commands.into_iter().map(|it| it.reply), &error);
    }
}

impl<'a> Sequencer<'a> {
    async fn take_over(member: &'a EtcdMember) -> EtcdResult<Self> {
        let term = member.replica(false)?.term();
        // Ids rise with the time, so that a late renewal meets no later lease.
        let last_lease = (member.clock.wall_ms() << LEASE_COUNTER_BITS) as i64 & i64::MAX;
        let mut sequencer = Self {
            member,
            term,
            auth: AuthState::default(),
            last_lease,
            next_sweep: Moment::default(),
            throttle: WriteThrottle::new(RATE_MIN),
            pipeline: BatchPipeline::new(member),
        };
        // The barrier follows all earlier proposals, also those with an unknown outcome.
        let mut barrier = WriteBatch::new();
        barrier.delete(META, b"barrier");
        sequencer.propose(barrier).await?;
        let mut view = sequencer.view().await?;
        // The former leader failed within a large batch. Its changes would become visible with the
        // next revision, as a part of another request.
        while view.state.is_partial && !member.options.flaws.has(EtcdFlaw::PartialRevisionKept) {
            sequencer.propose(roll_back_entry(&view)?).await?;
            view = sequencer.view().await?;
        }
        sequencer.auth = view.auth()?;
        let stored = view.leases()?;
        // The clock is read under the lock, so that no renewal is newer.
        member.leases().load(term, &stored, member.clock.now());
        Ok(sequencer)
    }

    /// Executes these commands and all later ones. An error leaves those that were not decided.
    async fn lead(&mut self, commands: &mut VecDeque<QueuedCommand>) -> EtcdResult<Infallible> {
        loop {
            self.execute_batch(commands).await?;
            if commands.is_empty() {
                *commands = self.pipeline.next_commands().await?;
            }
        }
    }

    /// Decides and proposes the first commands, with due background work.
    async fn execute_batch(&mut self, commands: &mut VecDeque<QueuedCommand>) -> EtcdResult<()> {
        self.pipeline.wait_for_room().await?;
        let mut draft = Draft::new(self.view().await?, self.member.options.flaws);
        draft.room = self.member.room_for_deletes();
        let mut replies = Vec::with_capacity(commands.len());
        while draft.size() < BATCH_SIZE
            && let Some(next) = commands
                .pop_front_if(|it| !draft.has_writes() || !commands::must_be_first(&it.command))
        {
            let outcome = self.decide(&mut draft, next.command);
            let GroupState { revision, sequence, .. } = draft.state;
            replies
                .push((next.reply, outcome.map(|outcome| Reply { revision, sequence, outcome })));
        }
        match self.prepare(draft, &mut replies).await {
            Ok(Some(entry)) => self.pipeline.push(self.term, entry, replies),
            Ok(None) => self.pipeline.push_replies(replies),
            Err(error) => {
                answer(self.member, replies, &Err(error.clone()));
                return Err(error);
            }
        }
        Ok(())
    }

    /// Completes a batch, and returns its last entry unless that is large. Replicates the others.
    async fn prepare(
        &mut self,
        mut draft: Draft,
        replies: &mut PendingReplies,
    ) -> EtcdResult<Option<WriteBatch>> {
        self.add_background_work(&mut draft);
        if !draft.has_writes() {
            return Ok(None);
        }
        // The replies name the batch that their member must have applied before it serves a
        // serializable read, and that is this one.
        for reply in replies.iter_mut().flat_map(|(_, reply)| reply) {
            reply.sequence += 1;
        }
        let mut entries = draft.into_entries(self.member.options.entry_size).peekable();
        while let Some(entry) = entries.next() {
            let entry = entry?;
            // Backpressure: many short delays instead of a write stall of seconds.
            let clock = &self.member.clock;
            let pressure = self.member.router.engine().write_pressure();
            let delay = self.throttle.admit(entry.size(), pressure, clock.now(), Duration::MAX);
            if let Some(delay) = delay.filter(|delay| !delay.is_zero()) {
                self.pipeline.answer_during(clock.sleep(delay)).await?;
            }
            if entry.size() <= ENTRY_SIZE && entries.peek().is_none() {
                return Ok(Some(entry));
            }
            self.pipeline.drain().await?;
            self.propose(entry).await?;
            self.pipeline.is_unannounced = true;
        }
        Ok(None)
    }

    async fn view(&mut self) -> EtcdResult<MvccView> {
        // The writes in flight are listed before the snapshot is taken. A batch that is applied in
        // between is then in both, and otherwise could be in neither.
        let replica = self.member.replica(false)?;
        let in_flight = self.pipeline.writes();
        let view = self.pipeline.answer_during(replica.read_view()).await?;
        let snapshot = view.map_err(|_| EtcdError::NOT_LEADER)?.snapshot;
        // Checked after the read: another member may have led in between.
        refuse_if(self.member.replica(false)?.term() != self.term, EtcdError::NOT_LEADER)?;
        MvccView::open(in_flight.into_iter().fold(snapshot, |below, writes| writes.over(below)))
    }

    async fn propose(&mut self, batch: WriteBatch) -> EtcdResult<()> {
        let proposed = self.member.replica(false)?.propose(self.term, batch, Box::new(())).await;
        proposed.map_err(to_etcd_error)
    }
}
