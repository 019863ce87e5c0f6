//! Totals of commands since the start: durations by kind and stage, and refusals by reason.
//!
//! Every thread records into histograms of its own, without atomic additions and with the clock
//! readings of the slow query log. A reader adds the threads up.

use kiva_base::RegionError;
use kiva_base::error::DEADLINE_EXCEEDED;
use kiva_metrics::{AtomicHistogram, HistogramSnapshot, SingleWriterCounter};
use thread_local::ThreadLocal;

use crate::error::{Error, Refusal};

/// Defines an enum with the list of its variants, and their names as labels.
macro_rules! labels {
    ($(#[$doc:meta])* $name:ident { $($(#[$note:meta])* $variant:ident = $label:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum $name {
            $($(#[$note])* #[doc = concat!("`", $label, "`")] $variant,)*
        }

        impl $name {
            /// All variants, in the order of their numbers.
            pub const ALL: [Self; [$($label),*].len()] = [$(Self::$variant),*];

            /// Returns the name in metrics.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $label,)*
                }
            }
        }
    };
}

labels! {
    /// Kind of a command, named like its request in TiKV's metrics.
    CommandKind {
        Get = "kv_get",
        BatchGet = "kv_batch_get",
        Scan = "kv_scan",
        ScanLock = "kv_scan_lock",
        Prewrite = "kv_prewrite",
        Commit = "kv_commit",
        /// Batch of transactions with atomic operations:
        AtomicCommit = "kv_atomic_commit",
        StampLocks = "kv_stamp_locks",
        PessimisticLock = "kv_pessimistic_lock",
        PessimisticRollback = "kv_pessimistic_rollback",
        Rollback = "kv_batch_rollback",
        Resolve = "kv_resolve_lock",
        CheckStatus = "kv_check_txn_status",
        CheckSecondaries = "kv_check_secondary_locks",
        Heartbeat = "kv_txn_heart_beat",
        Cleanup = "kv_cleanup",
        Coprocess = "coprocessor",
        RawGet = "raw_get",
        RawBatchGet = "raw_batch_get",
        RawScan = "raw_scan",
        /// Put of one pair, also by a batch request:
        RawPut = "raw_put",
        RawBatchPut = "raw_batch_put",
        /// Delete of one key, also by a batch request:
        RawDelete = "raw_delete",
        RawBatchDelete = "raw_batch_delete",
        RawDeleteRange = "raw_delete_range",
        RawCompareAndSwap = "raw_compare_and_swap",
        /// Rare and internal commands:
        Other = "other",
    }
}

labels! {
    /// Stage of a command.
    CommandStage {
        /// Waits for latches:
        Latches = "latches",
        /// Waits for the lock or the reservation of another transaction:
        LockWait = "lock_wait",
        /// Waits for its snapshot, that is for in-flight commits or the leader's confirmation:
        View = "view",
        /// Waits for a thread for long reads:
        Thread = "thread",
        /// Reads and decides:
        Execute = "execute",
        /// Waits until its batch is replicated and applied:
        Replication = "replication",
    }
}

labels! {
    /// Reason for not executing a command.
    RefusalReason {
        NotLeader = "not_leader",
        /// The region or the addressed peer is not on this store:
        RegionNotFound = "region_not_found",
        /// The region has been split or merged, or is being merged:
        EpochNotMatch = "epoch_not_match",
        ServerIsBusy = "server_is_busy",
        DeadlineExceeded = "deadline_exceeded",
        StaleCommand = "stale_command",
        DataIsNotReady = "data_is_not_ready",
        DiskFull = "disk_full",
        /// A key, a value or the request exceeds a limit:
        TooLarge = "too_large",
        /// The response exceeds its limit, and the region was not split for it:
        ResponseTooLarge = "response_too_large",
        /// The request breaks another rule, such as the API version:
        Invalid = "invalid",
        Other = "other",
    }
}

const KINDS: usize = CommandKind::ALL.len();
pub(crate) const STAGES: usize = CommandStage::ALL.len();
const REASONS: usize = RefusalReason::ALL.len();

impl RefusalReason {
    /// Returns the reason of a refusal; `None` for a failure or an unknown outcome.
    fn of(error: &Error) -> Option<Self> {
        use Refusal::{CommandTooLarge, KeyTooLarge, ValueNotReadable, ValueTooLarge};
        match error {
            Error::Region(error) => Some(Self::of_region_error(error)),
            Error::Refused(
                KeyTooLarge { .. }
                | CommandTooLarge { .. }
                | ValueTooLarge { .. }
                | ValueNotReadable { .. },
            ) => Some(Self::TooLarge),
            Error::Refused(Refusal::ResponseTooLarge { .. }) => Some(Self::ResponseTooLarge),
            Error::Refused(_) => Some(Self::Invalid),
            Error::Unknown | Error::Failed(_) => None,
        }
    }

    fn of_region_error(error: &RegionError) -> Self {
        use RegionError::*;
        match error {
            NotLeader { .. } => Self::NotLeader,
            RegionNotFound { .. } | StoreNotMatch { .. } | MismatchPeerId { .. } => {
                Self::RegionNotFound
            }
            EpochNotMatch { .. } | KeyNotInRegion { .. } | Merging { .. } => Self::EpochNotMatch,
            ServerIsBusy { reason } if reason == DEADLINE_EXCEEDED => Self::DeadlineExceeded,
            ServerIsBusy { .. } => Self::ServerIsBusy,
            StaleCommand => Self::StaleCommand,
            DataIsNotReady { .. } => Self::DataIsNotReady,
            DiskFull { .. } => Self::DiskFull,
            EntryTooLarge { .. } => Self::TooLarge,
            ResponseTooLarge { .. } => Self::ResponseTooLarge,
            FlashbackInProgress { .. } | FlashbackNotPrepared { .. } | Other(_) => Self::Other,
        }
    }
}

/// Totals of the commands of one kind, or of several.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct KindTotals {
    /// Durations of the admitted commands, from admission to their end, however they ended.
    pub took: HistogramSnapshot,
    /// Time in each stage, of the commands that reached it.
    pub stages: [HistogramSnapshot; STAGES],
    /// Bytes of the keys and values that reads have returned.
    pub found_bytes: u64,
    /// Commands whose storage failed, or whose outcome is unknown.
    pub failed: u64,
}

impl KindTotals {
    /// Returns the times in one stage.
    pub fn stage(&self, stage: CommandStage) -> &HistogramSnapshot {
        &self.stages[stage as usize]
    }

    fn add(&mut self, other: &Self) {
        self.took += other.took;
        for (stage, more) in self.stages.iter_mut().zip(other.stages) {
            *stage += more;
        }
        self.found_bytes += other.found_bytes;
        self.failed += other.failed;
    }

    /// Returns the difference to earlier totals.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        Self {
            took: self.took.since(&earlier.took),
            stages: std::array::from_fn(|n| self.stages[n].since(&earlier.stages[n])),
            found_bytes: self.found_bytes.saturating_sub(earlier.found_bytes),
            failed: self.failed.saturating_sub(earlier.failed),
        }
    }
}

/// Totals of all commands of a store.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CommandTotals {
    kinds: Box<[KindTotals; KINDS]>,
    refused: [u64; REASONS],
}

impl CommandTotals {
    /// Returns the totals of one kind.
    pub fn of(&self, kind: CommandKind) -> &KindTotals {
        &self.kinds[kind as usize]
    }

    /// Iterates over the kinds that have occurred.
    pub fn kinds(&self) -> impl Iterator<Item = (CommandKind, &KindTotals)> {
        CommandKind::ALL.into_iter().zip(&*self.kinds).filter(|(_, it)| it.took.count() > 0)
    }

    /// Returns the sum over all kinds.
    pub fn all(&self) -> KindTotals {
        let mut all = KindTotals::default();
        for totals in self.kinds.iter() {
            all.add(totals);
        }
        all
    }

    /// Returns the number of commands that were refused for a reason.
    pub fn refused(&self, reason: RefusalReason) -> u64 {
        self.refused[reason as usize]
    }

    /// Returns the difference to earlier totals.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        Self {
            kinds: Box::new(std::array::from_fn(|n| self.kinds[n].since(&earlier.kinds[n]))),
            refused: std::array::from_fn(|n| self.refused[n].saturating_sub(earlier.refused[n])),
        }
    }
}

/// Recorder of the commands of one store.
#[derive(Default)]
pub(crate) struct CommandMetrics {
    /// The entry of a thread that has ended stays, and a later thread continues it.
    threads: ThreadLocal<Box<ThreadMetrics>>,
}

/// Values that one thread has recorded, in cache lines of their own.
#[derive(Default)]
#[repr(align(128))]
struct ThreadMetrics {
    kinds: [KindMetrics; KINDS],
    refused: [SingleWriterCounter; REASONS],
}

#[derive(Default)]
struct KindMetrics {
    failed: SingleWriterCounter,
    found_bytes: SingleWriterCounter,
    took: AtomicHistogram,
    stages: [AtomicHistogram; STAGES],
}

/// Time of one command by stage. Compact, since hundreds of commands are in flight.
#[derive(Default)]
pub(crate) struct StageTimes {
    pub(crate) spent_us: [u32; STAGES],
    /// One bit for each stage that the command has been in.
    visited: u8,
}

impl StageTimes {
    #[inline]
    pub(crate) fn add(&mut self, stage: CommandStage, us: u64) {
        let spent = &mut self.spent_us[stage as usize];
        *spent = spent.saturating_add(u32::try_from(us).unwrap_or(u32::MAX));
        self.visited |= 1 << stage as u8;
    }
}

impl CommandMetrics {
    /// Records a command that has ended.
    pub(crate) fn record(&self, kind: CommandKind, took_us: u64, times: &StageTimes, bytes: usize) {
        let metrics = &self.threads.get_or_default().kinds[kind as usize];
        metrics.took.record_unshared(took_us);
        metrics.found_bytes.add(bytes as u64);
        for (n, (stage, spent_us)) in metrics.stages.iter().zip(times.spent_us).enumerate() {
            if times.visited & (1 << n) != 0 {
                stage.record_unshared(spent_us.into());
            }
        }
    }

    /// Counts the error of a command.
    #[cold]
    pub(crate) fn count_error(&self, kind: CommandKind, error: &Error) {
        let metrics = self.threads.get_or_default();
        match RefusalReason::of(error) {
            Some(reason) => metrics.refused[reason as usize].add(1),
            None => metrics.kinds[kind as usize].failed.add(1),
        }
    }

    /// Counts a request that was refused before it became a command.
    #[cold]
    pub(crate) fn count_refusal(&self, error: &RegionError) {
        self.threads.get_or_default().refused[RefusalReason::of_region_error(error) as usize]
            .add(1);
    }

    pub(crate) fn totals(&self) -> CommandTotals {
        let mut all = CommandTotals::default();
        for thread in &self.threads {
            for (totals, metrics) in all.kinds.iter_mut().zip(&thread.kinds) {
                totals.add(&KindTotals {
                    took: metrics.took.snapshot(),
                    stages: metrics.stages.each_ref().map(AtomicHistogram::snapshot),
                    found_bytes: metrics.found_bytes.get(),
                    failed: metrics.failed.get(),
                });
            }
            for (sum, it) in all.refused.iter_mut().zip(&thread.refused) {
                *sum += it.get();
            }
        }
        all
    }
}
