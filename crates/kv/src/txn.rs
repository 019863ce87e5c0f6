//! Transactional commands: implementations of the command traits for the requests of `kiva_txn`.
//!
//! The transaction rules are in `kiva_txn`. This module adds the keys, timestamps and functions
//! that the executor needs.

use std::ops::ControlFlow;

use kiva_api::store::{StampLocks, StatusAction};
use kiva_base::api_version::{ApiVersion, KeyMode};
use kiva_base::error::KeyError;
use kiva_base::{Feature, Key, KeyRange, LockInfo, Timestamp};
use kiva_txn::flaw::{self, TxnFlaw};
use kiva_txn::limits::{PAIR_MEMORY, lock_size};
use kiva_txn::outcome::KeyResult;
use kiva_txn::{
    BatchGet, BufferBatchGet, BufferedWrite, CheckSecondaries, CheckStatus, Cleanup, Commit,
    FindLocks, FoundLocks, Get, Heartbeat, KeyMvccInfo, LockedKey, Mutation, MutationOp, MvccByKey,
    MvccByStartTs, Outcome, Pair, PessimisticLock, PessimisticRollback, Prewrite, PrewriteReply,
    PrewriteRules, ReadRules, Requirements, Resolve, Rollback, RollbackBounds, Scan, ScanLock,
    Secondaries, StoredTs, TxnDecision, TxnStatus,
};

use crate::admission::AdmissionClass;
use crate::command::{
    CalculatedCommit, Command, CommandContext, KeyAccess, KeyVisitor, LatchKeys, LockRequest,
    PairVisitor, ReadCommand, ReadStats, RegionView, WriteCommand,
};
use crate::error::{Error, Refusal};
use crate::executor::Executor;
use crate::knobs::SHORT_BATCH_MAX;
use crate::limits::{PRIMARY_RETRY_DELAY, PRIMARY_WAIT_MAX, check_value};
use crate::metrics::CommandKind;

macro_rules! command {
    (
        $command:ident => $reply:ty,
        $($ts:ident,)?
        |$this:ident, $check:ident| $visit_keys:expr
        $(, locks: $visit_locks:expr)?
        $(, checks_status: $checks_status:expr)?
        $(, feature: $feature:expr)?
    ) => {
        impl Command for $command {
            type Reply = $reply;
            const MODE: KeyMode = KeyMode::Txn;

            fn kind(&self) -> CommandKind {
                CommandKind::$command
            }

            fn visit_keys(&self, $check: KeyVisitor<'_>) -> Result<(), Error> {
                let $this = self;
                $visit_keys
            }

            fn max_ts(&self) -> Option<Timestamp> {
                Requirements::max_ts(self)
            }

            fn stored_ts(&self) -> StoredTs {
                Requirements::stored_ts(self)
            }

            $(fn start_ts(&self) -> Timestamp {
                self.$ts
            })?

            $(fn visit_locks(reply: &Self::Reply, visit: &mut dyn FnMut(&LockInfo)) {
                $visit_locks(reply, visit);
            })?

            $(fn checks_status(&self) -> bool {
                $checks_status
            })?

            $(fn feature(&self) -> Option<Feature> {
                $feature(self)
            })?
        }
    };
}

// All of these end a transaction or check its status.
macro_rules! write_command {
    ($command:ty, rolls_back: $decide:path) => {
        write_command!($command, |view, this| {
            let RegionView { gc_watermark, cluster_version: version, .. } = *view;
            $decide(view.snapshot, this, RollbackBounds { gc_watermark, version })?
        });
    };
    ($command:ty, $decide:path) => {
        write_command!($command, |view, this| $decide(view.snapshot, this)?);
    };
    (
        $command:ty,
        |$view:ident, $decided:ident| $decide:expr
        $(, acknowledges: $acknowledged_ts:expr)?
    ) => {
        impl WriteCommand for $command {
            fn latches(&self, _api: ApiVersion) -> LatchKeys {
                self.keys().into()
            }

            fn class(&self) -> Option<AdmissionClass> {
                Some(AdmissionClass::TxnControl)
            }

            fn frees_space(&self) -> bool {
                true
            }

            fn decide(&self, $view: &RegionView<'_>) -> Result<Outcome<Self::Reply>, Error> {
                let $decided = self;
                Ok($decide)
            }

            $(fn acknowledged_ts(reply: &Self::Reply) -> Timestamp {
                $acknowledged_ts(reply)
            })?
        }
    };
}

command!(Get => KeyResult<Option<bytes::Bytes>>, version, |this, check| {
    check(KeyAccess::Key(&this.key))
}, locks: |reply: &Self::Reply, visit| lock_of(reply.as_ref().err(), visit));
command!(BatchGet => KeyResult<Vec<Pair>>, version, |this, check| {
    check(KeyAccess::Keys(&this.keys))
}, locks: locked_pairs);
command!(Scan => KeyResult<Vec<Pair>>, version, |this, check| {
    check(KeyAccess::Range(&this.start, &this.end))
}, locks: locked_pairs);
command!(ScanLock => Vec<LockInfo>, max_version, |_this, check| check(KeyAccess::Region));
command!(Commit => KeyResult<Timestamp>, start_ts, |this, check| {
    check(KeyAccess::Keys(&this.keys))
});
command!(StampLocks => KeyResult<()>, start_ts, |this, check| {
    check(KeyAccess::Keys(&this.keys))
}, feature: |_| Some(Feature::TxnExtensions));
command!(PessimisticLock => KeyResult<Vec<LockedKey>>, start_ts, |this, check| {
    this.keys.iter().try_for_each(|(key, _)| check(KeyAccess::Key(key)))
}, locks: |reply: &Self::Reply, visit| lock_of(reply.as_ref().err(), visit),
feature: |this: &Self| this.is_shared.then_some(Feature::SharedLocks));
command!(PessimisticRollback => KeyResult<()>, start_ts, |this, check| {
    check(KeyAccess::Keys(&this.keys))
});
command!(Rollback => KeyResult<()>, start_ts, |this, check| check(KeyAccess::Keys(&this.keys)));
command!(Resolve => KeyResult<()>, |this, check| {
    this.locks.iter().try_for_each(|lock| check(KeyAccess::Key(&lock.key)))
});
command!(CheckStatus => KeyResult<TxnStatus>, lock_ts, |this, check| {
    check(KeyAccess::Key(&this.primary))
}, checks_status: true);
command!(CheckSecondaries => KeyResult<Secondaries>, start_ts, |this, check| {
    check(KeyAccess::Keys(&this.keys))
}, checks_status: true);
command!(Heartbeat => KeyResult<u64>, start_ts, |this, check| check(KeyAccess::Key(&this.primary)));
command!(Cleanup => KeyResult<Option<Timestamp>>, start_ts, |this, check| {
    check(KeyAccess::Key(&this.key))
});

write_command!(PessimisticRollback, kiva_txn::pessimistic_rollback);
write_command!(Rollback, rolls_back: kiva_txn::rollback);
write_command!(Resolve, rolls_back: kiva_txn::resolve);
write_command!(CheckStatus, rolls_back: kiva_txn::check_status);
write_command!(CheckSecondaries, rolls_back: kiva_txn::check_secondaries);
write_command!(Heartbeat, kiva_txn::heartbeat);
write_command!(Cleanup, rolls_back: kiva_txn::cleanup);
write_command!(StampLocks, kiva_txn::stamp_locks);
write_command!(Commit, |view, this| {
    let outcome = kiva_txn::commit_for_version(view.snapshot, this, view.cluster_version)?;
    match (&outcome.reply, check_start_ts(this.start_ts, view)) {
        // The transaction may be committed, and its records removed by garbage collection.
        (Err(KeyError::TxnLockNotFound { .. }), Err(error)) => Outcome::refused(error),
        _ => outcome,
    }
}, acknowledges: |reply: &Self::Reply| reply.as_ref().copied().unwrap_or_default());

impl WriteCommand for PessimisticLock {
    fn latches(&self, _api: ApiVersion) -> LatchKeys {
        self.keys().into()
    }

    /// A delete may need the lock first.
    fn frees_space(&self) -> bool {
        true
    }

    fn waits_for_claims(&self) -> bool {
        true
    }

    fn lock_request(&self) -> Option<LockRequest<'_, Self::Reply>> {
        Some(LockRequest::new(Some(self)))
    }

    fn decide(&self, view: &RegionView<'_>) -> Result<Outcome<Self::Reply>, Error> {
        Ok(match check_start_ts(self.start_ts, view) {
            Ok(()) => kiva_txn::pessimistic_lock(view.snapshot, self, view.response_size_max)?,
            Err(error) => Outcome::refused(error),
        })
    }
}

/// Rejects a transaction that started so early that conflicting records may be missing. This
/// includes the GC watermark itself, where its rollback record may have been.
fn check_start_ts(start_ts: Timestamp, view: &RegionView<'_>) -> Result<(), KeyError> {
    check_read_ts(start_ts.prev(), view).map_err(|_| KeyError::TooOld { as_of: start_ts })
}

/// Rejects a read of versions that may have been removed by garbage collection.
pub(crate) fn check_read_ts(as_of: Timestamp, view: &RegionView<'_>) -> Result<(), KeyError> {
    if as_of < view.gc_watermark && !flaw::has(TxnFlaw::ReadBelowGcWatermark) {
        Err(KeyError::TooOld { as_of })
    } else {
        Ok(())
    }
}

impl Command for Prewrite {
    type Reply = Result<PrewriteReply, Vec<KeyError>>;
    const MODE: KeyMode = KeyMode::Txn;

    fn kind(&self) -> CommandKind {
        CommandKind::Prewrite
    }

    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        self.mutations.iter().try_for_each(|mutation| check(KeyAccess::Key(&mutation.key)))
    }

    fn max_ts(&self) -> Option<Timestamp> {
        Requirements::max_ts(self)
    }

    fn stored_ts(&self) -> StoredTs {
        Requirements::stored_ts(self)
    }

    fn start_ts(&self) -> Timestamp {
        self.start_ts
    }

    fn visit_locks(reply: &Self::Reply, visit: &mut dyn FnMut(&LockInfo)) {
        let refusals = reply.as_ref().err();
        for refusal in refusals.into_iter().flatten() {
            lock_of(Some(refusal), visit);
        }
    }

    fn feature(&self) -> Option<Feature> {
        let is_shared = |mutation: &Mutation| matches!(mutation.op, MutationOp::SharedLock);
        self.mutations.iter().any(is_shared).then_some(Feature::SharedLocks)
    }

    fn check(&self, _api: ApiVersion) -> Result<(), Refusal> {
        self.mutations.iter().try_for_each(|mutation| match &mutation.op {
            MutationOp::Put(value) | MutationOp::Insert(value) => check_value(value),
            MutationOp::Delete
            | MutationOp::Lock
            | MutationOp::SharedLock
            | MutationOp::CheckNotExists => Ok(()),
        })
    }
}

impl WriteCommand for Prewrite {
    fn latches(&self, _api: ApiVersion) -> LatchKeys {
        self.keys().into()
    }

    fn size(&self) -> usize {
        let size = |mutation: &Mutation| match &mutation.op {
            MutationOp::Put(value) | MutationOp::Insert(value) => {
                mutation.key.as_bytes().len() + value.len()
            }
            MutationOp::Delete
            | MutationOp::Lock
            | MutationOp::SharedLock
            | MutationOp::CheckNotExists => mutation.key.as_bytes().len(),
        };
        self.mutations.iter().map(size).sum()
    }

    fn frees_space(&self) -> bool {
        let brings = |op: &MutationOp| matches!(op, MutationOp::Put(_) | MutationOp::Insert(_));
        !self.mutations.iter().any(|mutation| brings(&mutation.op))
    }

    fn waits_for_claims(&self) -> bool {
        true
    }

    fn calculated_commit(&self) -> Option<CalculatedCommit<'_>> {
        self.mode.calculates_commit_ts().then(CalculatedCommit::default)
    }

    fn fall_back_to_two_phases(&mut self) {
        // No timestamp fits now, so the keys are locked, unless this repeats a commit.
        self.max_commit_ts = self.start_ts;
    }

    fn acknowledged_ts(reply: &Self::Reply) -> Timestamp {
        reply.as_ref().map_or(Timestamp::ZERO, |reply| reply.commit_ts())
    }

    fn decide(&self, view: &RegionView<'_>) -> Result<Outcome<Self::Reply>, Error> {
        let RegionView { snapshot, max_ts, cluster_version: version, client, .. } = *view;
        let rules = PrewriteRules { max_ts, version, accepts_fallback: client.may_fall_back() };
        let outcome = kiva_txn::prewrite_with(snapshot, self, rules)?;
        // A late repetition succeeds because of the records of the first request, whatever its age.
        let is_written = |mutation: &Mutation| mutation.op != MutationOp::CheckNotExists;
        let is_repetition = outcome.reply.is_ok()
            && outcome.batch.is_empty()
            && self.mutations.iter().any(is_written);
        match check_start_ts(self.start_ts, view) {
            Err(error) if !is_repetition => Ok(Outcome::refused(vec![error])),
            _ => Ok(outcome),
        }
    }
}

/// Adds the largest response to the rules of a read that returns several values.
fn rules_with_limit(view: &RegionView<'_>) -> ReadRules {
    ReadRules { response_size_max: Some(view.response_size_max), ..view.rules.clone() }
}

/// Returns the size of the pairs. Locks are small and count zero.
fn pair_stats(answer: &KeyResult<Vec<Pair>>) -> ReadStats {
    let mut met_lock = answer.is_err();
    let size = |pair: &Pair| match pair {
        Pair::Value { key, value, .. } => key.as_bytes().len() + value.len(),
        Pair::Locked(lock) => {
            met_lock = true;
            lock_size(lock)
        }
    };
    let found = ReadStats::from_sizes(answer.iter().flatten().map(size));
    ReadStats { met_lock, ..found }
}

/// Visits the locks among the pairs.
fn locked_pairs(answer: &KeyResult<Vec<Pair>>, visit: &mut dyn FnMut(&LockInfo)) {
    for pair in answer.iter().flatten() {
        if let Pair::Locked(lock) = pair {
            visit(lock);
        }
    }
    lock_of(answer.as_ref().err(), visit);
}

/// Visits the lock in an error.
pub(crate) fn lock_of(refusal: Option<&KeyError>, visit: &mut dyn FnMut(&LockInfo)) {
    if let Some(KeyError::Locked(lock)) = refusal {
        visit(lock);
    }
}

impl ReadCommand for Get {
    fn stats(answer: &Self::Reply) -> ReadStats {
        let found = ReadStats::from_sizes(answer.iter().flatten().map(bytes::Bytes::len));
        ReadStats { met_lock: answer.is_err(), ..found }
    }

    fn stale_read_ts(&self) -> Option<Timestamp> {
        Some(self.version)
    }

    fn read(&self, view: &RegionView<'_>) -> Result<Self::Reply, Error> {
        match check_read_ts(self.version, view) {
            Ok(()) => Ok(kiva_txn::get(view.snapshot, self, view.rules)?),
            Err(error) => Ok(Err(error)),
        }
    }
}

impl Command for MvccByKey {
    type Reply = KeyResult<KeyMvccInfo>;
    const MODE: KeyMode = KeyMode::Txn;

    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        check(KeyAccess::Key(&self.key))
    }
}

impl ReadCommand for MvccByKey {
    fn listed_lock_range(&self) -> Option<KeyRange> {
        let key = self.key.encode().0;
        KeyRange::new(key.clone(), kiva_base::successor(&key))
    }

    fn is_long(&self) -> bool {
        true
    }

    fn read(&self, view: &RegionView<'_>) -> Result<Self::Reply, Error> {
        Ok(kiva_txn::mvcc_by_key(view.snapshot, self, view.response_size_max)?)
    }
}

impl Command for MvccByStartTs {
    type Reply = Option<(Key, KeyMvccInfo)>;
    const MODE: KeyMode = KeyMode::Txn;

    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        check(KeyAccess::Region)
    }
}

impl ReadCommand for MvccByStartTs {
    fn listed_lock_range(&self) -> Option<KeyRange> {
        Some(self.range.clone())
    }

    fn is_long(&self) -> bool {
        true
    }

    fn read(&self, view: &RegionView<'_>) -> Result<Self::Reply, Error> {
        let clamped = MvccByStartTs { range: self.range.intersect(view.range), ..self.clone() };
        let Some(key) = kiva_txn::find_key_by_start_ts(view.snapshot, &clamped)? else {
            return Ok(None);
        };
        let found = kiva_txn::mvcc_by_key(
            view.snapshot,
            &MvccByKey { key: key.clone() },
            view.response_size_max,
        )?;
        // A stored key cannot exceed the limit.
        Ok(found.ok().map(|found| (key, found)))
    }
}

impl Command for BufferBatchGet {
    type Reply = KeyResult<Vec<BufferedWrite>>;
    const MODE: KeyMode = KeyMode::Txn;

    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        check(KeyAccess::Keys(&self.keys))
    }
}

impl ReadCommand for BufferBatchGet {
    fn stats(answer: &Self::Reply) -> ReadStats {
        let size = |(key, value): &BufferedWrite| {
            key.as_bytes().len() + value.as_ref().map_or(0, bytes::Bytes::len)
        };
        ReadStats::from_sizes(answer.iter().flatten().map(size))
    }

    fn is_long(&self) -> bool {
        SHORT_BATCH_MAX.is_exceeded(self.keys.len())
    }

    fn read(&self, view: &RegionView<'_>) -> Result<Self::Reply, Error> {
        Ok(kiva_txn::buffer_batch_get(view.snapshot, self, view.response_size_max)?)
    }

    fn visit_pairs(
        &self,
        view: &RegionView<'_>,
        range: &KeyRange,
        visit: PairVisitor<'_>,
    ) -> Result<(), Error> {
        // The buffered values are read as if the transaction had committed.
        let rules = ReadRules { committed_locks: [self.start_ts].into(), ..ReadRules::default() };
        let scan = Scan { version: self.start_ts, ..Scan::default() };
        Ok(kiva_txn::visit_sizes(view.snapshot, &scan, range, &rules, visit)?)
    }
}

impl ReadCommand for BatchGet {
    fn stats(answer: &Self::Reply) -> ReadStats {
        pair_stats(answer)
    }

    fn stale_read_ts(&self) -> Option<Timestamp> {
        Some(self.version)
    }

    fn is_long(&self) -> bool {
        SHORT_BATCH_MAX.is_exceeded(self.keys.len())
    }

    fn read(&self, view: &RegionView<'_>) -> Result<Self::Reply, Error> {
        match check_read_ts(self.version, view) {
            Ok(()) => Ok(kiva_txn::batch_get(view.snapshot, self, &rules_with_limit(view))?),
            Err(error) => Ok(Err(error)),
        }
    }

    fn visit_pairs(
        &self,
        view: &RegionView<'_>,
        range: &KeyRange,
        visit: PairVisitor<'_>,
    ) -> Result<(), Error> {
        let scan = Scan { version: self.version, ..Scan::default() };
        scan.visit_pairs(view, range, visit)
    }
}

impl ReadCommand for Scan {
    fn stats(answer: &Self::Reply) -> ReadStats {
        pair_stats(answer)
    }

    fn stale_read_ts(&self) -> Option<Timestamp> {
        Some(self.version)
    }

    fn is_long(&self) -> bool {
        SHORT_BATCH_MAX.is_exceeded(self.limit)
    }

    fn class(&self) -> AdmissionClass {
        AdmissionClass::LongRead
    }

    fn read(&self, view: &RegionView<'_>) -> Result<Self::Reply, Error> {
        if let Err(error) = check_read_ts(self.version, view) {
            return Ok(Err(error));
        }
        Ok(kiva_txn::scan(view.snapshot, self, view.range, &rules_with_limit(view))?)
    }

    fn visit_pairs(
        &self,
        view: &RegionView<'_>,
        range: &KeyRange,
        visit: PairVisitor<'_>,
    ) -> Result<(), Error> {
        Ok(kiva_txn::visit_sizes(view.snapshot, self, range, view.rules, visit)?)
    }
}

impl ReadCommand for ScanLock {
    fn listed_lock_range(&self) -> Option<KeyRange> {
        ApiVersion::default().stored_range(Self::MODE, &self.start, &self.end)
    }

    fn is_long(&self) -> bool {
        true
    }

    fn class(&self) -> AdmissionClass {
        AdmissionClass::TxnControl
    }

    fn read(&self, view: &RegionView<'_>) -> Result<Self::Reply, Error> {
        // One lock more than fits is enough to refuse the response.
        let limit = self.limit.min(view.response_size_max / PAIR_MEMORY + 1);
        let locks =
            kiva_txn::scan_lock(view.snapshot, &ScanLock { limit, ..self.clone() }, view.range)?;
        view.check_response_size(ReadStats::from_sizes(locks.iter().map(lock_size)))?;
        Ok(locks)
    }

    fn visit_pairs(
        &self,
        view: &RegionView<'_>,
        range: &KeyRange,
        visit: PairVisitor<'_>,
    ) -> Result<(), Error> {
        let visit = |lock: LockInfo| {
            visit(&lock.key, lock_size(&lock));
            ControlFlow::Continue(())
        };
        Ok(kiva_txn::visit_locks(view.snapshot, self, range, visit)?)
    }
}

impl Command for FindLocks {
    type Reply = KeyResult<FoundLocks>;
    const MODE: KeyMode = KeyMode::Txn;

    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        check(KeyAccess::Region)
    }
}

impl ReadCommand for FindLocks {
    fn listed_lock_range(&self) -> Option<KeyRange> {
        Some(self.range.clone())
    }

    fn is_long(&self) -> bool {
        true
    }

    fn class(&self) -> AdmissionClass {
        AdmissionClass::TxnControl
    }

    fn read(&self, view: &RegionView<'_>) -> Result<Self::Reply, Error> {
        let clamped = FindLocks { range: self.range.intersect(view.range), ..self.clone() };
        Ok(kiva_txn::find_locks(view.snapshot, &clamped)?)
    }
}

impl Executor {
    /// Rolls back keys of a transaction.
    pub async fn roll_back(
        &self,
        ctx: &CommandContext,
        command: Rollback,
    ) -> Result<KeyResult<()>, Error> {
        let start_ts = command.start_ts;
        let reply = self.write(ctx, command).await?;
        Ok(reply.inspect(|()| self.concurrency_manager().orphans().on_rollback(start_ts)))
    }

    /// Checks the status of a transaction.
    pub async fn check_status(
        &self,
        ctx: &CommandContext,
        mut command: CheckStatus,
    ) -> Result<KeyResult<TxnStatus>, Error> {
        use StatusAction::{LockNotExistDoNothing, TtlExpirePessimisticRollback};
        match self.check_primary(ctx, &command).await? {
            // The transaction can still commit, but this client rolls back all its locks.
            Ok(TxnStatus::RolledBack {
                action: TtlExpirePessimisticRollback | LockNotExistDoNothing,
            }) if !ctx.client.reads_status_action => {
                command.resolving_pessimistic_lock = false;
                command.rollback_if_not_exist = true;
                Box::pin(self.write(ctx, command)).await
            }
            status => Ok(status),
        }
    }

    /// Checks a primary. If it has neither lock nor record yet, waits a moment for one.
    async fn check_primary(
        &self,
        ctx: &CommandContext,
        command: &CheckStatus,
    ) -> Result<KeyResult<TxnStatus>, Error> {
        let until = self.clock().now() + PRIMARY_WAIT_MAX;
        // Doubled each time, since many clients may check the same primary.
        let mut pause = PRIMARY_RETRY_DELAY;
        let orphans = self.concurrency_manager().orphans();
        loop {
            let status = self.write(ctx, command.clone()).await?;
            let expired = StatusAction::TtlExpirePessimisticRollback;
            if matches!(status, Ok(TxnStatus::RolledBack { action }) if action == expired) {
                orphans.on_primary_expired(command);
            }
            let is_missing = matches!(status, Err(KeyError::TxnNotFound { .. }));
            if is_missing && command.resolving_pessimistic_lock && orphans.has_expired(command) {
                return Ok(Ok(TxnStatus::RolledBack {
                    action: StatusAction::LockNotExistDoNothing,
                }));
            }
            // Its record has been collapsed. TiKV's Go client would ask until the TTL has passed.
            if is_missing && orphans.is_rolled_back(command.lock_ts) {
                let for_good = CheckStatus { rollback_if_not_exist: true, ..command.clone() };
                return Box::pin(self.write(ctx, for_good)).await;
            }
            if !is_missing || self.clock().now() >= until {
                return Ok(status);
            }
            self.clock().sleep(pause).await;
            pause *= 2;
        }
    }

    /// Resolves all locks of these transactions in the region, in bounded batches. Each batch finds
    /// locks without latches and then resolves them under latches with a new snapshot, which shows
    /// locks changed in between. Batches before a failure stay resolved.
    pub async fn resolve_region(
        &self,
        ctx: &CommandContext,
        mut find: FindLocks,
    ) -> Result<KeyResult<()>, Error> {
        loop {
            let FoundLocks { resolve, remaining: rest } = match self.read(ctx, find.clone()).await?
            {
                Ok(found) => found,
                Err(refusal) => return Ok(Err(refusal)),
            };
            if !resolve.locks.is_empty()
                && let Err(refusal) = self.write(ctx, resolve).await?
            {
                return Ok(Err(refusal));
            }
            match rest {
                Some(rest) => find.range = rest,
                None => return Ok(Ok(())),
            }
        }
    }

    /// Removes all pessimistic locks of a transaction in the region, in bounded batches.
    pub async fn roll_back_pessimistic_locks(
        &self,
        ctx: &CommandContext,
        start_ts: Timestamp,
        for_update_ts: Timestamp,
    ) -> Result<KeyResult<()>, Error> {
        let fates = [(start_ts, TxnDecision::RolledBack)].into();
        let mut find = FindLocks { decisions: fates, range: KeyRange::ALL };
        loop {
            let FoundLocks { resolve, remaining: rest } = match self.read(ctx, find.clone()).await?
            {
                Ok(found) => found,
                Err(refusal) => return Ok(Err(refusal)),
            };
            // The list includes locks of other kinds, which the command ignores.
            let keys: Vec<_> = resolve.locks.into_iter().map(|lock| lock.key).collect();
            let request = PessimisticRollback { keys, start_ts, for_update_ts };
            if !request.keys.is_empty()
                && let Err(refusal) = self.write(ctx, request).await?
            {
                return Ok(Err(refusal));
            }
            match rest {
                Some(rest) => find.range = rest,
                None => return Ok(Ok(())),
            }
        }
    }

    /// Encodes a transactional range; `None` if it is reversed.
    pub fn txn_range(&self, start: &Key, end: &Key) -> Option<KeyRange> {
        self.api().stored_range(KeyMode::Txn, start, end)
    }
}
