//! Seeded bugs, to check that the simulator finds them.
//!
//! Without the feature `seeded-bugs` there are none: [`SchedulerFlaws::has`] is a constant `false`.
//! The feature exists only for the tests that look for these bugs.

/// Bug that a scheduler could plausibly have.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum SchedulerFlaw {
    /// Timestamps are allocated from a window before it is saved.
    UnsavedTimestampWindow,
    /// Ids are allocated from a range before it is saved.
    UnsavedIdRange,
    /// Timestamps are returned without a check of the lease.
    UncheckedLease,
    /// The safe point advances in memory only.
    UnsavedSafePoint,
    /// The range journal lacks imports.
    UnjournaledImport,
    /// The range journal lacks deletions.
    UnjournaledDeletion,
    /// A range journal that has lost entries counts as complete.
    UnrecordedJournalGap,
    /// Outdated region heartbeats are accepted.
    AcceptedStaleReport,
    /// A silent store is banned for good when another one starts at its address.
    AddressBansStore,
    /// A starting member says that it has no cluster until it has loaded its identity.
    DiscoveryBeforeIdentity,
    /// A member becomes a voter although it has never acknowledged an entry.
    UnstartedLearnerPromoted,
    /// A new leader takes its own clock for the cluster time.
    NewLeaderTrustsItsClock,
    /// A peer is removed before its replacement is added.
    RemovalBeforeAddition,
    /// Data moves to any store that has less, however small the difference.
    NoBalanceTolerance,
    /// Operators run without the check of isolation.
    IsolationUnchecked,
    /// A merge is prepared by moving any peer to any store of the neighbour, without that check.
    MergeIgnoresIsolation,
}

/// Set of seeded bugs: none or one.
pub type SchedulerFlaws = kiva_base::flaw::SeededFlaws<SchedulerFlaw>;

#[cfg(feature = "seeded-bugs")]
impl SchedulerFlaw {
    /// All bugs.
    pub const ALL: [Self; 16] = [
        Self::UnsavedTimestampWindow,
        Self::UnsavedIdRange,
        Self::UncheckedLease,
        Self::UnsavedSafePoint,
        Self::UnjournaledImport,
        Self::UnjournaledDeletion,
        Self::UnrecordedJournalGap,
        Self::AcceptedStaleReport,
        Self::AddressBansStore,
        Self::DiscoveryBeforeIdentity,
        Self::UnstartedLearnerPromoted,
        Self::NewLeaderTrustsItsClock,
        Self::RemovalBeforeAddition,
        Self::NoBalanceTolerance,
        Self::IsolationUnchecked,
        Self::MergeIgnoresIsolation,
    ];
}
