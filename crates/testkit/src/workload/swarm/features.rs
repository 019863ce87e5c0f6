//! Switches of a run, which its seed draws independently.

use std::collections::BTreeSet;
use std::fmt;

use clap::ValueEnum;

use crate::sim::{Probability, SimRng};

/// Number of keys with [`SwarmFeature::ManyKeys`]: more than two real pages of a scan.
const MANY_KEYS: usize = 2_500;

/// Operation, background job or fault that a run may have.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum)]
pub enum SwarmFeature {
    /// Reads of single keys, alone and in batches.
    Gets,
    /// Scans in both directions, with limits, and as streams.
    Scans,
    /// Puts.
    Puts,
    /// Deletes.
    Deletes,
    /// Puts if absent.
    Inserts,
    /// Checks for conflicts without a write.
    Locks,
    /// Add, min and max.
    Atomics,
    /// Additions that may overflow, and are then refused.
    Overflows,
    /// Values that hold the commit timestamp.
    CommitTsValues,
    /// Locking reads of keys: waiting, failing at once, or skipping.
    LockingGets,
    /// Locking scans, in the same ways.
    LockingScans,
    /// Values that are stored apart from their records.
    LongValues,
    /// Thousands of keys instead of a few, which transactions fill and empty by hundreds.
    ManyKeys,
    /// Transactions that put, delete or lock a run of adjacent keys.
    Sweeps,
    /// Transactions that delete the first or the last keys that they find, like a queue's workers.
    Queues,
    /// Serializable transactions.
    Serializable,
    /// One-phase commit.
    OnePhase,
    /// Async commit.
    AsyncCommit,
    /// Transactions that the client repeats, with reservations.
    Retries,
    /// Large transactions, which flush after one write or a few.
    LargeTxns,
    /// The same, driven request by request, with short TTLs and abandoned locks.
    ManualLargeTxns,
    /// A model of `client-go`.
    GoClient,
    /// A model of Rust's `tikv-client`.
    RustClient,
    /// The transaction service on two servers, which often get the same commit.
    Service,
    /// Settles of unknown outcomes, and of earlier transactions.
    Settles,
    /// Transactions that start at the timestamp of a commit, as happens under load.
    EqualTimestamps,
    /// Transactions whose start timestamps were taken at the beginning of the run.
    OldStarts,
    /// Several commits at once, some of which have been settled before they arrive.
    Bursts,
    /// Transactions that pause between their steps.
    SlowTxns,
    /// Callers that drop their commits, and whose requests are dropped.
    Disconnects,
    /// Reads from followers.
    FollowerReads,
    /// Stale reads.
    StaleReads,
    /// Reads at and just before earlier commits.
    OldSnapshots,
    /// Reads at timestamps from clocks that are ahead.
    ReadsAhead,
    /// Imports.
    Imports,
    /// Range deletions.
    RangeDeletions,
    /// Flashbacks of all keys.
    Flashbacks,
    /// Keys that are dropped like a table, and then removed by `UnsafeDestroyRange`.
    DestroyedRanges,
    /// A change feed.
    Feed,
    /// Backups with their log, and restores of random moments.
    Backups,
    /// Garbage collection, at a different pace on each store.
    Gc,
    /// Splits.
    Splits,
    /// Merges.
    Merges,
    /// Membership changes, also after lost disks.
    Moves,
    /// Three members of the scheduler instead of one.
    Members,
    /// A cluster version that rises during the run.
    Upgrade,
    /// Users whose rights are granted and revoked.
    Users,
    /// Restarts of nodes and zones as soon as the status allows them, behind slow links.
    Maintenance,
    /// Stops and restarts of stores.
    Crashes,
    /// Suspended stores.
    Pauses,
    /// Partitions, also in one direction.
    Partitions,
    /// Losses of single links, also to the scheduler and to clients.
    LinkLosses,
    /// Restarts of the scheduler, and faults of its leader.
    SchedulerOutages,
    /// Losses of a lone scheduler's range journal and latest users, as in a recovery.
    JournalLosses,
    /// Links that lose, delay and reorder messages.
    PoorLinks,
    /// Clocks that drift and jump.
    WrongClocks,
    /// Jumps of all clocks by up to six hours, as when every machine is suspended.
    TimeJumps,
    /// Slow, stalled, failing and full disks, and write stalls.
    DiskFaults,
    /// Requests and background tasks that are not scheduled for seconds.
    SlowThreads,
    /// Disks with only their reserve left, whose stores refuse writes and reclaim space.
    NearlyFullDisks,
    /// Flipped bits and bad sectors in the logs of all stores, which then crash together.
    DamagedLogs,
    /// Flipped bits in the files of all stores, on the tree.
    DamagedFiles,
    /// Sectors of these files whose reads fail for good.
    BadSectors,
    /// Reads of these files that fail for a while, on any set of stores.
    ReadErrors,
    /// Sectors of these files that read as zeros for a while, on all stores at once.
    WrongReads,
}

/// Features of one run.
#[derive(Clone, Debug)]
pub struct SwarmFeatures {
    /// Features that are on.
    pub enabled: BTreeSet<SwarmFeature>,
    /// Features that clients use several times as often as the others, if they are on.
    pub frequent: BTreeSet<SwarmFeature>,
    /// Number of keys, unless they are many.
    pub few_keys: usize,
    /// Number of consumers of the feed, if it is on.
    pub feeds: u64,
    /// True if these consumers share their rounds, like the watches of a server.
    pub shares_feeds: bool,
    /// Longest pause of a client between two transactions, in milliseconds.
    pub pause_ms_max: u64,
    /// Share of the transactions that only read. Each write hides what was before.
    pub reads: Probability,
}

impl SwarmFeatures {
    /// Draws the features of a seed.
    pub fn of_seed(seed: u64) -> Self {
        use SwarmFeature::*;
        let rng = SimRng::from_seed(seed);
        let fault_percent = [10, 30, 45][rng.stream("fault share").index(3)];
        let usual_percent = [30, 60, 60][rng.stream("feature share").index(3)];
        let is_on = |feature: &SwarmFeature| {
            let percent = match feature {
                // Most faults need them.
                Gets | Scans | Puts | Deletes | Gc => 80,
                // They void the guarantees of the transactions beside them.
                Imports | RangeDeletions | DestroyedRanges => 30,
                Flashbacks => 15,
                // Such a run takes as long as twenty others.
                ManyKeys => 4,
                Sweeps | Queues | OldStarts | Bursts => 30,
                // A full counter refuses half of all additions.
                Overflows => 30,
                // They are slow, or keep garbage collection away.
                Members | Upgrade | Users | Maintenance | Backups | JournalLosses => 20,
                // Under most faults at once, few transactions would commit.
                _ if *feature >= Crashes => fault_percent,
                _ => usual_percent,
            };
            // Each has its own stream, so that a new one changes no other.
            rng.stream(&feature.to_string()).happens(Probability::percent(percent))
        };
        let mut sizes = rng.stream("swarm");
        Self {
            enabled: SwarmFeature::value_variants().iter().copied().filter(is_on).collect(),
            few_keys: [2, 4, 8, 24][sizes.index(4)],
            feeds: 1,
            shares_feeds: rng.stream("feed group").index(2) == 0,
            pause_ms_max: [20, 100, 400][sizes.index(3)],
            reads: Probability::percent([25, 25, 85][sizes.index(3)]),
            frequent: SwarmFeature::value_variants()
                .iter()
                .copied()
                .filter(|_| sizes.index(4) == 0)
                .collect(),
        }
    }

    /// Returns the preset `commits`: every way to read and to commit, with garbage collection, on
    /// regions that split and move.
    pub fn commits(seed: u64) -> Self {
        use SwarmFeature::*;
        let mut features = Self::of_seed(seed);
        let others = [
            Inserts,
            Locks,
            LongValues,
            LargeTxns,
            ManualLargeTxns,
            GoClient,
            RustClient,
            SlowTxns,
            ReadsAhead,
            Merges,
        ];
        features.enabled.retain(|it| others.contains(it) || *it >= Crashes);
        features.enabled.extend([Gets, Scans, Puts, Deletes, LockingGets, OnePhase, AsyncCommit]);
        features.enabled.extend([FollowerReads, StaleReads, OldSnapshots]);
        features.enabled.extend([Disconnects, Gc, Splits, Moves]);
        Self { few_keys: 8, pause_ms_max: 60, reads: Probability::percent(25), ..features }
    }

    /// Returns the preset `feed`: the same with several feeds, and with merges.
    pub fn feed(seed: u64) -> Self {
        Self { feeds: 4, ..Self::commits(seed) }.with(&[SwarmFeature::Feed, SwarmFeature::Merges])
    }

    /// Returns true if the range journal may get entries, after which an outcome can be unknown.
    pub(super) fn may_erase_records(&self) -> bool {
        use SwarmFeature::*;
        let causes =
            [Imports, RangeDeletions, Flashbacks, DestroyedRanges, Backups, JournalLosses, Upgrade];
        causes.into_iter().any(|cause| self.has(cause))
    }

    /// Returns the preset `atomics`: operations that meet on two keys, with settled outcomes.
    pub fn atomics(seed: u64) -> Self {
        use SwarmFeature::*;
        let mut features = Self::of_seed(seed);
        // Each lock of a key keeps the operations on it from forming a batch.
        let others = [
            Gets,
            Puts,
            Overflows,
            CommitTsValues,
            AsyncCommit,
            OldStarts,
            Bursts,
            FollowerReads,
            Merges,
            Moves,
        ];
        features.enabled.retain(|it| others.contains(it) || *it >= Crashes);
        features.frequent.clear();
        Self { few_keys: 2, pause_ms_max: 20, reads: Probability::percent(15), ..features }.with(&[
            Atomics,
            OnePhase,
            Retries,
            Settles,
            Disconnects,
            PoorLinks,
        ])
    }

    /// Returns the preset `backup`: backups and a feed, beside imports and range deletions. Writes
    /// are few, because they would hide a missed change.
    pub fn backup(seed: u64) -> Self {
        use SwarmFeature::*;
        let mut on = vec![Backups, Feed, Imports, RangeDeletions, Puts];
        on.extend((seed % 2 == 1).then_some(JournalLosses));
        Self { few_keys: 24, pause_ms_max: 1_000, ..Self::of_seed(seed) }
            .with(&on)
            .without(&[Members, ManyKeys])
    }

    /// Switches features on, and makes them frequent.
    pub fn with(mut self, features: &[SwarmFeature]) -> Self {
        self.frequent.extend(features);
        self.enabled.extend(features);
        self
    }

    /// Switches these features on, and all others off.
    pub fn only(self, features: &[SwarmFeature]) -> Self {
        Self { enabled: BTreeSet::new(), ..self }.with(features)
    }

    /// Switches features off.
    pub fn without(mut self, features: &[SwarmFeature]) -> Self {
        self.enabled.retain(|feature| !features.contains(feature));
        self
    }

    /// Returns the relative frequency of a feature; zero if it is off.
    pub(super) fn weight(&self, feature: SwarmFeature) -> usize {
        usize::from(self.has(feature)) * if self.frequent.contains(&feature) { 5 } else { 1 }
    }

    /// Returns the number of keys.
    pub fn keys(&self) -> usize {
        if self.has(SwarmFeature::ManyKeys) { MANY_KEYS } else { self.few_keys }
    }

    /// Returns the faults that are on.
    pub fn faults(&self) -> impl Iterator<Item = SwarmFeature> {
        self.enabled.range(SwarmFeature::Crashes..).copied()
    }

    /// Returns true if keys may change past transactions.
    pub(super) fn has_bulk_changes(&self) -> bool {
        use SwarmFeature::*;
        [Imports, RangeDeletions, DestroyedRanges, Flashbacks].into_iter().any(|it| self.has(it))
    }

    /// Returns true if the feature is on.
    pub fn has(&self, feature: SwarmFeature) -> bool {
        self.enabled.contains(&feature)
    }
}

impl fmt::Display for SwarmFeature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no feature is hidden").get_name())
    }
}

impl fmt::Display for SwarmFeatures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} keys", self.keys())?;
        self.enabled.iter().try_for_each(|feature| write!(f, " {feature}"))
    }
}
