//! Seeded bugs, to check that the simulator finds them; see [`kiva_base::flaw`].

kiva_base::seeded_flaws! {
    /// Bug of a kind that etcd or a replacement of it has had.
    pub enum EtcdFlaw {
        /// Progress is reported while a watch is catching up.
        ProgressOvertakesEvents,
        /// Compaction deletes the events of the compacted revision itself.
        DeleteAtCompactionSwept,
        /// A watch that is catching up ignores a compaction.
        CompactedWatchContinues,
        /// Watches continue after a snapshot without the events that it has replaced.
        SnapshotSkipsEvents,
        /// A watch that has caught up gets its last revision again.
        CatchUpRepeatsRevision,
        /// Catching up stops in the middle of a revision.
        RevisionSplitInCatchUp,
        /// A linearizable read is served without asking the leader.
        LocalLinearizableRead,
        /// A write with an unknown outcome is sent again.
        UnknownWriteRetried,
        /// A new leader keeps the beginning of an unfinished batch.
        PartialRevisionKept,
        /// A transaction misses earlier writes of its batch.
        CompareMissesBatch,
        /// A batch is proposed before the one that it rests on is in the log.
        BatchOvertakes,
        /// A restarted member serves serializable reads before it has replayed its log.
        ServedBeforeCatchUp,
        /// The leader ignores the renewal of a lease.
        RenewalIgnored,
    }
}

/// Set of seeded bugs: none or one.
pub type EtcdFlaws = kiva_base::flaw::SeededFlaws<EtcdFlaw>;
