//! Requests of clients and the scheduler to a peer.

use bytes::Bytes;
use futures_channel::oneshot;
use kiva_base::{Epoch, Region, RegionError, RegionId};
use kiva_raft::{Index, MembershipChange, ProposeError as RaftError, Proposed, ReadError};
use smallvec::smallvec;

use super::follower_read::{self, encode_read_context};
use super::{PeerFsm, PeerReads, ReadWaiter, UnconfirmedReads};
use crate::command::{ChangePeers, LogCommand, PeerChange, WriteEntryBuilder};
use crate::flaw::StoreFlaw;
use crate::knobs::BATCHED_WRITES_MAX;
use crate::limits::TRANSFER_WAIT_TICKS_MAX;
use crate::merge::{self, apply_merge_step, check_can_change_members};
use crate::message::{AdminCommand, AdminRequest, ReadIndexRequest};
use crate::proposal::{Completion, Completions, WriteProposal};

impl PeerFsm {
    /// Adds a write to this iteration.
    pub(crate) fn add_write(&mut self, write: WriteProposal) {
        let checked = self.check_write(&write);
        if let (Ok(()), Some(observer)) = (&checked, &self.hot.observer) {
            observer.on_write(self.region, &write.batch);
        }
        match checked {
            Ok(()) => self.hot.pending_writes.push(self.release_guard_by_flaw(write)),
            Err(refusal) => write.into_completion().complete(Err(refusal.into())),
        }
    }

    fn check_write(&self, write: &WriteProposal) -> Result<(), RegionError> {
        if self.is_follower() {
            return Err(self.not_leader());
        }
        // The write was decided on a snapshot of its term. Another leader may have written since,
        // unseen by our latches.
        if write.term.0 != self.node.term().0 && !self.flaws.has(StoreFlaw::TermUnchecked) {
            return Err(RegionError::StaleCommand);
        }
        if self.is_merge_source() {
            return Err(RegionError::Merging { region: self.region });
        }
        // After a split or merge its keys may belong to another region. Changes of members do not
        // matter for that.
        if write.version != self.members.epoch().version {
            let record = self.record.as_ref().expect("a leader has data");
            return Err(RegionError::EpochNotMatch {
                current: vec![Region::clone(&record.region)],
            });
        }
        Ok(())
    }

    /// Batches the pending writes into entries. During a leader transfer they wait: it is short,
    /// and afterwards the client can be told the new leader. Some clients give up when asked to
    /// retry later.
    pub(super) fn propose_pending_writes(&mut self) {
        if self.hot.pending_writes.is_empty() {
            return;
        }
        if self.node.is_handing_over()
            || (self.hot.buffering_since.is_some() && self.node.leader().is_none())
        {
            let since = *self.hot.buffering_since.get_or_insert(self.clock.ticks);
            if self.clock.ticks < since + TRANSFER_WAIT_TICKS_MAX {
                return;
            }
        }
        if self.hot.buffering_since.is_some() && self.flaws.has(StoreFlaw::BufferedWritesForgotten)
        {
            return;
        }
        if self.hot.buffering_since.take().is_some() {
            // The region may have another range or another leader by now.
            for write in std::mem::take(&mut self.hot.pending_writes) {
                self.add_write(write);
            }
        }
        self.refuse_below_read_ts();
        let mut pending_writes = std::mem::take(&mut self.hot.pending_writes);
        let mut writes = pending_writes.drain(..).peekable();
        while let Some(first) = writes.next() {
            let version = first.version;
            let mut has_async_commit = first.min_commit_ts.is_some();
            let (batch, completion) = first.into_parts();
            let mut entry = WriteEntryBuilder::new(version, batch);
            let mut completions = smallvec![completion];
            while let Some(next) = writes
                .next_if(|next| !BATCHED_WRITES_MAX.is_exceeded(entry.size() + next.batch.size()))
            {
                entry.push(next.batch.as_bytes());
                has_async_commit |= next.min_commit_ts.is_some();
                completions.push(next.into_completion());
            }
            let proposed = self.node.propose(entry.finish());
            if let (true, Ok(Proposed::Appended(entry))) = (has_async_commit, &proposed) {
                self.note_async_commit(entry.index);
            }
            self.track_proposal(proposed, completions);
        }
        drop(writes);
        // Put back, to reuse its memory.
        self.hot.pending_writes = pending_writes;
    }

    pub(super) fn track_proposal(
        &mut self,
        proposed: Result<Proposed, RaftError>,
        mut completions: Completions,
    ) {
        match proposed {
            Ok(Proposed::Appended(entry)) => {
                if self.hot.state.applied.index >= self.hot.last_range_change {
                    for completion in &mut completions {
                        completion.on_logged();
                    }
                }
                self.hot.proposals.push(entry, self.clock.ticks, completions);
            }
            Ok(Proposed::Forwarded { .. }) => unreachable!("forwarding is disabled"),
            Err(error) => {
                let refusal = self.to_region_error(error);
                for completion in completions {
                    completion.complete(Err(refusal.clone().into()));
                }
            }
        }
    }

    /// Proposes an entry that may change the region's range. If it does, later writes in the log
    /// are refused, so pipelined writes are not acknowledged early until it is applied.
    pub(super) fn propose_range_change(&mut self, command: Bytes) -> Result<Proposed, RaftError> {
        let proposed = self.node.propose(command);
        if let Ok(Proposed::Appended(entry)) = &proposed {
            self.hot.last_range_change = entry.index;
        }
        proposed
    }

    fn to_region_error(&self, error: RaftError) -> RegionError {
        match error {
            RaftError::NotLeader { .. } => self.not_leader(),
            RaftError::TransferInProgress { .. } => {
                RegionError::ServerIsBusy { reason: "leader transfer in progress".into() }
            }
            RaftError::TooLarge { size, max } => RegionError::EntryTooLarge {
                region: self.region,
                size: size as u64,
                limit: max as u64,
            },
            RaftError::TooManyUncommitted { bytes, .. } => RegionError::ServerIsBusy {
                reason: format!("{bytes} bytes are not replicated yet"),
            },
            RaftError::ChangePending { .. } | RaftError::Membership(_) => {
                RegionError::Other(error.to_string())
            }
        }
    }

    /// Returns the error for a request that was sent to this peer as the leader.
    pub(super) fn not_leader(&self) -> RegionError {
        let leader = self.node.leader().filter(|id| *id != self.node.id());
        RegionError::NotLeader {
            region: self.region,
            leader: leader.and_then(|id| self.peer_by_node_id(id)),
        }
    }

    pub(super) fn refuse_pending_writes(&mut self, refusal: &RegionError) {
        for write in self.hot.pending_writes.drain(..) {
            write.into_completion().complete(Err(refusal.clone().into()));
        }
    }

    /// Proposes a membership change, a leader transfer or a merge, or refuses it.
    pub(super) fn execute_admin(&mut self, admin: AdminRequest) {
        let AdminRequest { epoch, command, waiter } = admin;
        let completion = Completion::new(waiter, Box::new(()));
        if self.is_follower() {
            completion.complete(Err(self.not_leader().into()));
            return;
        }
        let record = self.record.clone().expect("a leader has data");
        let region = &record.region;
        // The command was planned for another range or other members, and may do harm to these.
        if epoch != region.epoch {
            let current = vec![Region::clone(region)];
            completion.complete(Err(RegionError::EpochNotMatch { current }.into()));
            return;
        }
        match command {
            AdminCommand::TransferLeader(to) => {
                completion.complete(self.transfer_leader(to).map_err(Into::into))
            }
            AdminCommand::Merge(target) => {
                let step = merge::MergeStep::Prepare { epoch, target: *target };
                let is_possible =
                    apply_merge_step(&record, &step).and_then(|_| self.check_all_peers_active());
                match is_possible {
                    Ok(()) => {
                        self.propose_unlogged_writes();
                        let proposed = self.propose_range_change(LogCommand::merge(&step));
                        self.track_proposal(proposed, smallvec![completion]);
                    }
                    Err(refusal) => completion.complete(Err(refusal.into())),
                }
            }
            AdminCommand::Flashback(step) => {
                let proposed = self.propose_range_change(LogCommand::flashback(epoch, step));
                self.track_proposal(proposed, smallvec![completion]);
            }
            AdminCommand::ChangePeers(changes) => {
                if let Err(refusal) = check_can_change_members(&record)
                    .and_then(|()| self.check_keeps_copies(&changes))
                {
                    completion.complete(Err(refusal.into()));
                    return;
                }
                if self.removes_leader(&changes) {
                    completion.complete(Err(self.transfer_before_removal().into()));
                    return;
                }
                let request = ChangePeers { conf_ver: epoch.conf_ver, changes };
                let change = MembershipChange::new(request.to_raft(), request.encode());
                let proposed = self.node.propose_membership(change);
                self.track_proposal(proposed, smallvec![completion]);
                self.node.announce_commit();
            }
        }
    }

    /// Like [`Self::admin`], for callers that see the result in the region itself.
    pub(crate) fn admin_unanswered(&mut self, epoch: Epoch, command: AdminCommand) {
        let (waiter, _) = oneshot::channel();
        self.admin(AdminRequest { epoch, command, waiter });
    }

    /// Returns an error if a member is not active. A merge needs all members, and the region is
    /// unavailable until they have answered.
    fn check_all_peers_active(&self) -> Result<(), RegionError> {
        let status = self.node.status();
        let mut others = status.progress.iter().filter(|progress| progress.id != status.id);
        match others.find(|progress| !progress.is_active) {
            Some(silent) => {
                let region = self.region;
                let peer = silent.id;
                Err(RegionError::Other(format!("peer {peer} of region {region} is not active")))
            }
            None => Ok(()),
        }
    }

    pub(super) fn removes_leader(&self, changes: &[PeerChange]) -> bool {
        changes.iter().any(|change| match change {
            PeerChange::Remove(peer) => peer.id == self.peer.id,
            PeerChange::Add(peer) => {
                peer.id == self.peer.id && peer.role != kiva_base::PeerRole::Voter
            }
        })
    }

    /// Sends the commit index to the followers that lack it.
    pub(crate) fn announce_commit(&mut self) {
        self.node.announce_commit();
    }

    /// Confirms that this peer, or its leader, still leads, and answers the read's waiter.
    pub(crate) fn read_index(&mut self, read: ReadIndexRequest) {
        if self.is_follower() && !read.replica_read {
            let _ = read.waiter.send(Err(self.not_leader()));
            return;
        }
        self.reads.next_batch.push(read.waiter);
        self.reads.next_read_ts = self.reads.next_read_ts.max(read.read_ts);
    }

    /// Sends one ReadIndex request for all reads of this iteration.
    pub(super) fn request_read_index(&mut self) {
        if self.reads.next_batch.is_empty() || self.confirms_reads_by_flaw() {
            return;
        }
        // Reads never join a request in flight: its index may be older than a write that was
        // acknowledged before they began.
        let waiters = std::mem::take(&mut self.reads.next_batch);
        self.reads.last_id += 1;
        let number = self.reads.last_id;
        let read_ts = std::mem::take(&mut self.reads.next_read_ts);
        match self.node.read_index(encode_read_context(number, read_ts)) {
            Ok(()) => {
                let reads = UnconfirmedReads { requested_at: self.clock.ticks, read_ts, waiters };
                self.reads.in_flight.insert(number, reads);
            }
            Err(ReadError::NoLeader) => refuse(waiters, &self.not_leader()),
            Err(error @ ReadError::TooManyWaiting { .. }) => {
                refuse(waiters, &RegionError::ServerIsBusy { reason: error.to_string() });
            }
        }
    }

    /// Asks a new leader, which may be this peer, to confirm the reads that its predecessor left
    /// unanswered. Any request that is sent after a read has begun can confirm it.
    ///
    /// NB: To be called after the outcomes of Raft are handled. They refuse the reads of a deposed
    /// leader, which must not become follower reads.
    pub(super) fn repeat_reads_for_new_leader(&mut self) {
        let leader = self.node.leader().map(|id| (id, self.node.term()));
        let before = std::mem::replace(&mut self.reads.leader, leader);
        if leader == before || leader.is_none() {
            return;
        }
        for reads in std::mem::take(&mut self.reads.in_flight).into_values() {
            self.reads.next_batch.extend(reads.waiters.into_iter().filter(|it| !it.is_canceled()));
            self.reads.next_read_ts = self.reads.next_read_ts.max(reads.read_ts);
        }
        self.request_read_index();
    }

    /// Answers the reads whose index is applied.
    pub(super) fn complete_reads(&mut self) {
        let applied = if self.flaws.has(StoreFlaw::ReadBeforeApplied) {
            Index::MAX
        } else {
            self.hot.state.applied.index
        };
        for (_, waiter) in
            self.reads.waiting_for_apply.extract_if(.., |(index, _)| *index <= applied)
        {
            let _ = waiter.send(Ok(()));
        }
    }
}

impl PeerReads {
    /// Returns no reads. `seed` differs at each start of the store.
    pub(super) fn new(seed: u64) -> Self {
        // Half of all ids is left for counting upwards.
        Self { last_id: seed >> 1, ..Self::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.next_batch.is_empty() && self.in_flight.is_empty() && self.waiting_for_apply.is_empty()
    }

    /// Returns true if a confirmed read waits for an index to be applied.
    pub(super) fn has_confirmed(&self) -> bool {
        !self.waiting_for_apply.is_empty()
    }

    pub(super) fn on_answer(
        &mut self,
        context: &[u8],
        index: Option<Index>,
        refusal: &RegionError,
    ) {
        let number = follower_read::decode_read_context(context).map(|(number, _)| number);
        let reads = number.and_then(|number| self.in_flight.remove(&number));
        let Some(UnconfirmedReads { waiters, .. }) = reads else { return };
        match index {
            Some(index) => {
                self.waiting_for_apply.extend(waiters.into_iter().map(|waiter| (index, waiter)));
            }
            None => refuse(waiters, refusal),
        }
    }

    /// Refuses reads without an answer: ReadIndex requests of followers may be lost, and so may the
    /// replies.
    pub(super) fn time_out(&mut self, requested_before: u64, region: RegionId) {
        while let Some(first) = self.in_flight.first_entry()
            && first.get().requested_at < requested_before
        {
            refuse(first.remove().waiters, &RegionError::NotLeader { region, leader: None });
        }
        // While the disk hangs nothing is applied, and abandoned reads would pile up.
        self.waiting_for_apply.retain(|(_, waiter)| !waiter.is_canceled());
    }

    pub(super) fn refuse_all(&mut self, refusal: &RegionError) {
        refuse(self.next_batch.drain(..), refusal);
        refuse(self.waiting_for_apply.drain(..).map(|(_, waiter)| waiter), refusal);
        while let Some((_, reads)) = self.in_flight.pop_first() {
            refuse(reads.waiters, refusal);
        }
    }
}

fn refuse(waiters: impl IntoIterator<Item = ReadWaiter>, refusal: &RegionError) {
    for waiter in waiters {
        let _ = waiter.send(Err(refusal.clone()));
    }
}
