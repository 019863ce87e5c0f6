//! Seeded bugs, which show that the simulation finds violations of the transaction rules.
//!
//! The transaction rules are functions without options, so a bug is set per thread; a simulation
//! runs on one thread. See also [`kiva_base::flaw`].

use std::cell::Cell;

use kiva_base::flaw::SeededFlaws;

kiva_base::seeded_flaws! {
    /// Bug in the transaction rules, the executor or the client. Each variant breaks one rule.
    pub enum TxnFlaw {
        /// A late prewrite succeeds although its transaction was rolled back.
        PrewriteAfterRollback,
        /// A prewrite ignores writes committed after its start.
        PrewriteIgnoresConflict,
        /// A read ignores locks that may commit below its timestamp.
        ReadIgnoresLock,
        /// A commit succeeds below `min_commit_ts`, under readers that ignored its lock.
        CommitBelowMinCommitTs,
        /// A status check pushes `min_commit_ts` without saving it.
        PushedMinCommitTsNotSaved,
        /// Check secondaries reports a missing lock without writing a rollback record.
        CheckedSecondaryNotRolledBack,
        /// An expired async commit is rolled back by its primary alone.
        AsyncCommitExpiresOnPrimary,
        /// A calculated commit timestamp is above the start timestamp only, not above max-ts.
        CommitTsIgnoresMaxTs,
        /// A repeated commit returns its own timestamp instead of the earlier one.
        RepeatedCommitReturnsNewTs,
        /// A pessimistic lock succeeds although a newer value was committed.
        PessimisticLockIgnoresConflict,
        /// A prewrite succeeds although its pessimistic lock is lost.
        PrewriteIgnoresLostLock,
        /// A read does not wait for in-flight commits at or below its timestamp.
        ReadIgnoresInFlight,
        /// A read waits for in-flight commits below its timestamp but not for one at exactly that
        /// timestamp.
        ReadMissesEqualCommitTs,
        /// A read does not raise max-ts.
        ReadKeepsMaxTs,
        /// A new leader calculates commit timestamps before its max-ts covers the reads of the
        /// previous leader.
        CommitTsBeforeMaxTsSync,
        /// Transactions below the GC watermark are served.
        ReadBelowGcWatermark,
        /// Garbage collection removes the version that is visible at the safe point if a newer one
        /// exists above it.
        GcDropsVisibleVersion,
        /// The safe point moves past transactions that still hold locks.
        SafePointIgnoresLocks,
        /// A new leader takes its recent commits for all commits of the region.
        FeedIgnoresElection,
        /// A leader takes its recent commits for complete after it has evicted some.
        FeedIgnoresEviction,
        /// A store takes its part of a raw snapshot without a pause of its writes.
        RawSnapshotWithoutPause,
        /// The reads of a serializable 1PC count as valid despite locks.
        ValidationIgnoresLocks,
        /// They count as valid despite commits that are not applied yet.
        ValidationIgnoresInFlight,
        /// They are validated before the scheduler has reached the commit timestamp.
        ValidationInTheFuture,
        /// A store acknowledges a commit before the scheduler has reached its timestamp.
        NoCommitWait,
        /// A store accepts a timestamp that is far ahead of the scheduler's answer.
        FutureTsAccepted,
        /// A deletion of raw keys up to the end of a keyspace also empties the next keyspace.
        DeletionEntersNextKeyspace,
        /// A repeated atomic commit is applied again.
        AtomicRepeatsCommit,
        /// A late atomic commit succeeds although its transaction was settled as rolled back.
        AtomicIgnoresRollback,
        /// An atomic operation misses the earlier transactions of its batch.
        AtomicIgnoresEarlierOfBatch,
        /// Writers do not wait for reservations.
        ReservationsIgnored,
        /// A scan skips keys that were deleted after its timestamp.
        ScanSkipsLaterDeletes,
        /// A prewrite accepts a lock that was lost, and taken again over a newer write.
        RenewedLockUnchecked,
        /// A key that was written before its lock is not checked against the snapshot.
        LockExcusesConflict,
        /// An atomic operation conflicts with nothing although its key was read.
        AtomicIgnoresRead,
        /// A client that cannot fall back to two phases is told to.
        FallbackForEveryClient,
        /// A rollback rewrites or replaces the record at its start timestamp.
        RollbackReplacesRecord,
        /// A store notes a late import only if its caller waits for the reply.
        ImportNotedByCaller,
        /// A store reports a written commit as unknown after seconds without the scheduler.
        CommitWaitGivesUp,
        /// A reservation fails the write of a client that does not retry.
        ReservationRefusesAll,
        /// After a fallback a client commits below the timestamps that stores have calculated.
        FallbackIgnoresAsyncLocks,
        /// An atomic commit misses its first execution if that had a lower `min_commit_ts`.
        RepetitionSoughtTooLate,
        /// A resumed transaction fails, and is rolled back, whatever other processes do with it.
        ResumedCommitFailsAlone,
        /// A lock that is newer than the commit of its transaction can never be resolved.
        LateLockStays,
        /// A batch of atomic commits ignores the rollbacks that are out of reach of its oldest one.
        OldestOfBatchHidesRollbacks,
        /// A scan for free keys lists each key of a reserved range, and tries to lock it.
        ReservedKeysTriedOneByOne,
        /// An atomic commit that meets a damaged record fails the others of its batch.
        OneFailsItsBatch,
        /// A waiter that its timer has woken leaves without waking the next.
        TimerPassesNoWakeupOn,
        /// A transaction that locks its key again queues behind those who wait for it.
        HolderQueuesForItsKey,
        /// Each skip ends a scan's stretch of deleted keys, so that none is long enough to report.
        SkipEndsDeletedKeys,
        /// A settle denies a commit whose record a range deletion has removed.
        SettleIgnoresJournal,
        /// A lock-only commit that is decided beside an import makes reads skip its version.
        ImportHiddenByLockCommit,
        /// A cleanup rolls back the expired primary of an async commit, which may be committed.
        CleanupEndsAsyncCommit,
        /// A feed forgets the request for a region after an error.
        FeedForgetsFailedRequest,
    }
}

thread_local! {
    static PLANTED: Cell<SeededFlaws<TxnFlaw>> = const { Cell::new(SeededFlaws::NONE) };
}

/// Returns true if this bug is set on the current thread.
#[inline]
pub fn has(flaw: TxnFlaw) -> bool {
    cfg!(debug_assertions) && PLANTED.get().has(flaw)
}

/// Sets the bugs of the current thread.
pub fn plant(flaws: SeededFlaws<TxnFlaw>) {
    PLANTED.set(flaws);
}
