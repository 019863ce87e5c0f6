//! Sequencer: the leader's loop, which decides commands and gives them their revisions.
//!
//! One batch is in flight at a time, and the next one gathers meanwhile (group commit). So a batch
//! is always decided on applied data, and no revision can rest on one that is lost.
//!
//! Invariants:
//!
//! - The snapshot of a batch is taken after its commands have arrived, under a lease or ReadIndex.
//!   So commands that write nothing are linearizable, too.
//! - Replies are sent after the whole batch is applied: each may depend on an earlier command.
//! - After a failed proposal the memory of the leader is loaded again, behind a barrier.

mod commands;
mod follow;

use std::collections::VecDeque;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use kiva_base::{Moment, RaftTerm};
use kiva_engine::WriteBatch;
use kiva_engine::flow_control::{RATE_MIN, WriteThrottle};
use kiva_raftstore::proposal::ProposalError;

use crate::draft::{Draft, roll_back_entry};
use crate::error::{EtcdError, EtcdResult};
use crate::flaw::EtcdFlaw;
use crate::follow::check_serving;
use crate::limits::{ANNOUNCE_DELAY, BATCH_SIZE};
use crate::member::{EtcdMember, REGION};
use crate::pb::{AlarmType, AuthState, Reply};
use crate::queue::{QueuedCommand, fail_all};
use crate::records::META;
use crate::validate::refuse_if;
use crate::view::{MvccView, has_alarm};

/// Memory of the leader during one term.
struct Sequencer<'a> {
    member: &'a EtcdMember,
    term: RaftTerm,
    auth: AuthState,
    last_lease: i64,
    throttle: WriteThrottle,
}

/// Executes the commands of a member's queue while it leads, and refuses them otherwise.
pub(crate) async fn run(member: &EtcdMember) {
    let (mut leading, mut is_unannounced) = (None, false);
    loop {
        let next = member.local.next_batch(&*member.clock, member.options.gather_from);
        let mut commands = if is_unannounced {
            match select(pin!(next), member.clock.sleep(ANNOUNCE_DELAY)).await {
                Either::Left((commands, _)) => commands,
                Either::Right(((), next)) => {
                    member.router.announce_commit(REGION);
                    is_unannounced = false;
                    next.await
                }
            }
        } else {
            next.await
        };
        let count = commands.len();
        let executed = async {
            let mut sequencer = match leading.take() {
                Some(sequencer) => sequencer,
                None => Sequencer::take_over(member).await?,
            };
            loop {
                let has_written = sequencer.execute_batch(&mut commands).await?;
                // A write takes the commit of the one before to the followers.
                if std::mem::replace(&mut is_unannounced, has_written) && !has_written {
                    member.router.announce_commit(REGION);
                }
                if commands.is_empty() {
                    return Ok(sequencer);
                }
            }
        };
        match executed.await {
            Ok(sequencer) => {
                leading = Some(sequencer);
                member.local.expect_again(count);
            }
            Err(error) => {
                let error = if error == EtcdError::CORRUPT { error } else { EtcdError::NOT_LEADER };
                fail_all(commands.into_iter().map(|it| it.reply), &error);
            }
        }
    }
}

impl<'a> Sequencer<'a> {
    async fn take_over(member: &'a EtcdMember) -> EtcdResult<Self> {
        let term = member.replica(false)?.term();
        // Ids rise with the time, so that a late renewal meets no later lease.
        let last_lease = (member.clock.wall_ms() << 20) as i64 & i64::MAX;
        let mut sequencer = Self {
            member,
            term,
            auth: AuthState::default(),
            last_lease,
            throttle: WriteThrottle::new(RATE_MIN),
        };
        // The barrier follows all earlier proposals, also those with an unknown outcome.
        let mut barrier = WriteBatch::new();
        barrier.delete(META, b"barrier");
        sequencer.propose(barrier).await?;
        let mut view = sequencer.view().await?;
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

    /// Executes and answers the first commands, with due background work. Returns true if they
    /// have written anything.
    async fn execute_batch(&mut self, commands: &mut VecDeque<QueuedCommand>) -> EtcdResult<bool> {
        let mut draft = Draft::new(self.view().await?, self.member.options.flaws);
        draft.room = self.member.room_for_deletes();
        let mut replies = Vec::with_capacity(commands.len());
        while draft.size() < BATCH_SIZE
            && let Some(next) = commands
                .pop_front_if(|it| !draft.has_writes() || !commands::must_be_first(&it.command))
        {
            let outcome = self.decide(&mut draft, next.command);
            replies.push((next.reply, draft.state.revision, outcome));
        }
        let before = draft.state.sequence;
        match self.commit(draft).await {
            Ok(sequence) => {
                for (sender, revision, outcome) in replies {
                    let _ =
                        sender.send(outcome.map(|outcome| Reply { revision, sequence, outcome }));
                }
                Ok(sequence > before)
            }
            Err(error) => {
                fail_all(replies.into_iter().map(|(sender, ..)| sender), &error);
                Err(error)
            }
        }
    }

    /// Replicates a batch, and returns its number.
    async fn commit(&mut self, mut draft: Draft) -> EtcdResult<u64> {
        self.add_background_work(&mut draft)?;
        let sequence = draft.state.sequence;
        if !draft.has_writes() {
            return Ok(sequence);
        }
        for entry in draft.into_entries(self.member.options.entry_size) {
            let entry = entry?;
            // Backpressure: many short delays instead of a write stall of seconds.
            let (clock, pressure) =
                (&self.member.clock, self.member.router.engine().write_pressure());
            let delay = self.throttle.admit(entry.size(), pressure, clock.now(), Duration::MAX);
            if let Some(delay) = delay.filter(|delay| !delay.is_zero()) {
                clock.sleep(delay).await;
            }
            self.propose(entry).await?;
        }
        Ok(sequence + 1)
    }

    /// Revokes expired leases and deletes compacted history, a part at a time.
    fn add_background_work(&self, draft: &mut Draft) -> EtcdResult<()> {
        let member = self.member;
        let at = member.leases().expiry_time(member.clock.now());
        // Before a takeover, and after one by another cluster, revisions are created elsewhere.
        let is_frozen =
            check_serving(&draft.state).is_err() || has_alarm(&draft.state, AlarmType::Corrupt);
        let at = if is_frozen { Moment::default() } else { at };
        let size_max = draft.size() + BATCH_SIZE / 8;
        let take_expired = || {
            // Under one lock, because a renewal may arrive at any time.
            let mut leases = member.leases();
            leases.first_expired(at).inspect(|lease| leases.remove(*lease))
        };
        while draft.size() < size_max
            && let Some(lease) = take_expired()
        {
            commands::delete_lease(draft, lease)?;
        }
        // A compaction of this batch may include changes that the snapshot lacks.
        let compacted = draft.state.compacted;
        if draft.state.swept < compacted && compacted == draft.view.state.compacted {
            draft.sweep()?;
        }
        if draft.state.swept < draft.state.compacted || member.leases().first_expired(at).is_some()
        {
            self.member.local.tick();
        }
        Ok(())
    }

    async fn view(&self) -> EtcdResult<MvccView> {
        let view =
            self.member.replica(false)?.read_view().await.map_err(|_| EtcdError::NOT_LEADER)?;
        // Checked after the read: another member may have led in between.
        refuse_if(self.member.replica(false)?.term() != self.term, EtcdError::NOT_LEADER)?;
        MvccView::open(view.snapshot)
    }

    async fn propose(&self, batch: WriteBatch) -> EtcdResult<()> {
        let proposed = self.member.replica(false)?.propose(self.term, batch, Box::new(())).await;
        proposed.map_err(|error| match error {
            ProposalError::Unknown => EtcdError::LEADER_FAILED,
            ProposalError::Refused(_) | ProposalError::CommitTsTooSmall { .. } => {
                EtcdError::NOT_LEADER
            }
        })
    }
}
