//! Seeded bugs, to verify that the simulated cluster detects them.
//!
//! `Options::flaws` selects one; see [`kiva_base::flaw`].
//!
//! The rules of the product stay readable: a function has one seeded bug at most, as a condition.
//! Code that only exists for a bug is here, or in the `flaw` modules of the loops, in functions
//! named `..._by_flaw`.

use kiva_raftlog::Tombstone;

kiva_base::seeded_flaws! {
    /// Seeded bug, of a kind found in real stores. Each violates one rule.
    pub enum StoreFlaw {
        /// A new leader serves reads before it has applied an entry of its own term.
        ReadBeforeTermStart,
        /// A leader keeps its lease after it has transferred leadership.
        LeaseAcrossTransfer,
        /// Ticks missed during a pause are not made up for, so a lease outlives it.
        LeaseAfterPause,
        /// The applied index is written separately from the data, and first.
        AppliedIndexWrittenFirst,
        /// A waiting caller is notified by any entry applied at its index, regardless of the term.
        ProposalMatchedByIndex,
        /// A patch for lost keys is written without the entries that were applied after it.
        PatchWithoutReplay,
        /// A leader removes a replica without reading its own.
        RemovalWithoutRead,
        /// A follower counts as caught up unless it needs a snapshot.
        LagUnreported,
        /// A removed peer leaves no tombstone.
        NoTombstone,
        /// A peer that lost its log returns and votes.
        VoteAfterLogLoss,
        /// The log drops entries before the engine has flushed them.
        CompactBeforeFlush,
        /// A log write is acknowledged before it is synced.
        AcknowledgeBeforeSync,
        /// Latches are released when the write is proposed.
        LatchReleasedEarly,
        /// The log is reset to a snapshot that the engine has not flushed.
        SnapshotNotFlushed,
        /// A write based on a view of an earlier term is proposed.
        TermUnchecked,
        /// A follower applies entries, and serves them, before its leader does.
        FollowerAppliesAhead,
        /// A removed peer is destroyed at once, even if no other member knows of the removal.
        RemovedPeerDestroyedEarly,
        /// A removal is announced before the commit index is saved.
        RemovalSentBeforeCommitSaved,
        /// A peer removed during the installation of a snapshot leaves its data behind.
        RemovedPeerLeavesSnapshot,
        /// A proposal of an earlier term waits until its index is committed.
        StaleTermProposalsWait,
        /// A proposal that times out is reported as rejected, although the outcome is unknown.
        TimeoutReportedAsRefusal,
        /// A read does not wait until the confirmed read index is applied.
        ReadBeforeApplied,
        /// A read does not wait for the confirmation of its read index.
        ReadUnconfirmed,
        /// A write is applied although the region was split after the proposal.
        EpochUnchecked,
        /// A split creates the peer of a new region before its data is durable.
        SplitNotDurable,
        /// A merged region leaves no tombstone.
        MergedWithoutTombstone,
        /// A merge is committed before all replicas have all entries of the source region.
        MergeUnprepared,
        /// A replica reports that it is prepared for a merge, and loses entries in a crash.
        PrepareMergeNotDurable,
        /// A merged region leaves its tombstone before the target region has its keys durably.
        CommitMergeNotDurable,
        /// A merging region serves reads while the target region may already write to its keys.
        ReadWhileMerging,
        /// A merge that times out is rolled back without asking the target region.
        RollbackMergeUnchecked,
        /// A region is split again while peers of a region merged into it remain.
        SplitBeforeMergeCleanup,
        /// A merged peer is removed before the target region on this store has its data.
        MergeSourceRemovedEarly,
        /// A peer that is about to be created by a split receives a snapshot.
        SnapshotDuringSplit,
        /// Progress of one merge counts for a later merge of the same region.
        MergeStateReused,
        /// A snapshot with a smaller range leaves the old data of the region outside of it.
        SnapshotKeepsOldRange,
        /// A member that does not know a new one yet tells it that it was removed.
        NewMemberToldRemoved,
        /// A region keeps its claim on all keys after a split.
        SplitKeepsRange,
        /// Hibernating regions do not wake up when the store of their leader dies.
        DeadStoreIgnored,
        /// The regions of a split are reported only when the next report is due.
        SplitReportedLate,
        /// Writes buffered for the next leader are dropped without a result.
        BufferedWritesForgotten,
        /// The apply state of a region without recent writes is lost.
        ApplyStateForgotten,
        /// The consistency check compares the current data instead of the data at one entry.
        DigestOfLaterState,
        /// A snapshot is installed without its GC watermark.
        SnapshotWithoutGcWatermark,
        /// State in the memory of a leader is not persisted before the region changes its leader or
        /// range.
        LeaderMemoryLost,
        /// A leader is not told the timestamps of follower reads.
        FollowerReadTsLost,
        /// A confirmed read takes its snapshot after the replica was deleted.
        ReadOfDeletedReplica,
        /// A store that starts from an older copy deletes its replicas at once.
        ExcludedReplicaDeleted,
        /// A voter is removed without an answer from a majority of the remaining ones.
        VotersUnchecked,
        /// The heartbeat stream stays with a scheduler member that other calls have left.
        StreamStaysOnOldMember,
        /// A peer without a leader is removed for having missed a change, although it is still
        /// listed.
        LaggingPeerRemoved,
        /// A store that has lost the scheduler keeps its leaders.
        NoHandover,
        /// Only a leader's snapshot repairs a damaged entry, so damage on all replicas is final.
        EntriesOnlyBySnapshot,
    }
}

/// Set of seeded bugs of a store.
pub type StoreFlaws = kiva_base::flaw::SeededFlaws<StoreFlaw>;

/// Returns true if a destroyed peer leaves no tombstone.
pub(crate) fn has_no_tombstone(flaws: StoreFlaws, tombstone: &Tombstone) -> bool {
    flaws.has(StoreFlaw::NoTombstone)
        || (tombstone.is_merged() && flaws.has(StoreFlaw::MergedWithoutTombstone))
}
