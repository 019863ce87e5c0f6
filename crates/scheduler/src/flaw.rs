//! Seeded bugs, to check that the simulator finds them; see [`kiva_base::flaw`].

kiva_base::seeded_flaws! {
    /// Bug that a scheduler could plausibly have.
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
        /// A merge is prepared by moving any peer to any store of the neighbour, without that
        /// check.
        MergeIgnoresIsolation,
        /// A region that waits for its third voter is excused like one that is meant to have two.
        PresentVotersExcuse,
        /// Followers that cannot reach each other count as a majority.
        IdleLinksIgnored,
        /// A permit to stop is saved although another one was granted since its decision.
        PermitsDecidedApart,
        /// An address names the newest store that has it, also if that one is away.
        NewestStoreOwnsAddress,
        /// A change of the users returns without the confirmations of the members.
        MembersUnasked,
        /// A node gets the users from a leader that may be deposed.
        PolicyWithoutLease,
        /// A recovery leaves the version of the users as the survivor has it.
        RecoveryKeepsPolicyVersion,
        /// An import of users returns before the nodes enforce them.
        ImportUnconfirmed,
    }
}

/// Set of seeded bugs: none or one.
pub type SchedulerFlaws = kiva_base::flaw::SeededFlaws<SchedulerFlaw>;
