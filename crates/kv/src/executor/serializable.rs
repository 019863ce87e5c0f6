//! One-phase commit of serializable transactions.
//!
//! ```text
//!  raise max-ts to commit_ts - 1 ─▶ register own writes ─▶ check in-flight writes ─▶ check data
//! ```
//!
//! A write to a read key is either found by one of the two checks, or gets its timestamp after
//! them, and so not below this commit. At an equal timestamp it is ordered behind this transaction:
//! if it validates its own reads, it finds the writes registered here.
//!
//! That holds for a two-phase write only if the scheduler has reached the commit timestamp before
//! the checks. So if another client's read has raised it, the store asks the scheduler first.
//!
//! A transaction that finds a newer write is refused and locks nothing. One that finds a write in
//! flight waits for it. Only in doubt it falls back to two phases, whose locks obstruct its rivals.

use futures_channel::oneshot;
use kiva_api::store::{Prewrite, SerializablePrewrite};
use kiva_base::api_version::{ApiVersion, KeyMode};
use kiva_base::error::ConflictReason;
use kiva_base::{Feature, Key, KeyError, KeyRange, LockInfo, Timestamp};
use kiva_engine::without_disk_reads;
use kiva_raftstore::router::ReadView;
use kiva_txn::flaw::{self, TxnFlaw};
use kiva_txn::validate::{NewerWrite, ReadCheck, check_reads, records_of};
use kiva_txn::{Outcome, StoredTs};

use super::{Shared, covers_range};
use crate::command::{CalculatedCommit, Command, KeyVisitor, LatchKeys, RegionView, WriteCommand};
use crate::error::{Error, Refusal};
use crate::metrics::CommandKind;

/// Result of the validation of a transaction's reads.
pub(super) enum Validation {
    /// They are all in the region, and certainly as they were at the start.
    Unchanged,
    /// One of them has changed.
    Changed(NewerWrite),
    /// One of them is being written, until this completes.
    Wait(oneshot::Receiver<()>),
    /// Only the client can tell.
    Uncertain,
}

impl Shared {
    /// Compares these ranges with their state at `start_ts`.
    pub(super) fn validate(
        &self,
        reads: &[KeyRange],
        view: &ReadView,
        start_ts: Timestamp,
    ) -> Validation {
        if reads.is_empty() {
            return Validation::Unchanged;
        }
        if reads.len() > SerializablePrewrite::READS_MAX {
            return Validation::Uncertain;
        }
        let stored = |range: &KeyRange| {
            let [start, end] = [range.start(), range.end()].map(|it| Key(it.clone()));
            let range = self.api.stored_range(KeyMode::Txn, &start, &end)?;
            // Bloom filters apply only to a range whose bounds have the same key.
            let is_single = end.0.strip_suffix(&[0]) == Some(&start.0);
            let range = if is_single { records_of(range.start())? } else { range };
            covers_range(&view.region, &range).then_some(range)
        };
        let ranges = Vec::from_iter(reads.iter().filter_map(stored));
        let in_flight = self.concurrency.in_flight();
        let rival = ranges.iter().find_map(|range| in_flight.other_write(range, start_ts));
        let rival = rival.filter(|_| !flaw::has(TxnFlaw::ValidationIgnoresInFlight));
        // NB: the command's own snapshot may lack a write that has just ceased to be in flight.
        let snapshot = self.router.engine().snapshot();
        let checked = without_disk_reads(|| check_reads(&*snapshot, &ranges, start_ts));
        match (checked, rival) {
            (Some(Ok(ReadCheck::Changed(write))), _) => Validation::Changed(write),
            (_, Some(applied)) => Validation::Wait(applied),
            (Some(Ok(ReadCheck::Unchanged)), None)
                if ranges.len() == reads.len()
                    && !self.may_have_import(&ranges, view, start_ts) =>
            {
                Validation::Unchanged
            }
            _ => Validation::Uncertain,
        }
    }

    /// Returns true if an import may have added versions below `start_ts` since they were read. No
    /// record shows that, and a leader knows only the imports of its own term.
    fn may_have_import(&self, ranges: &[KeyRange], view: &ReadView, start_ts: Timestamp) -> bool {
        let imports = self.concurrency.late_imports();
        !self.concurrency.has_led_since(view.region.id, start_ts)
            || ranges.iter().any(|range| imports.missed(range, start_ts, start_ts).is_some())
    }
}

impl Command for SerializablePrewrite {
    type Reply = <Prewrite as Command>::Reply;
    const MODE: KeyMode = KeyMode::Txn;

    fn kind(&self) -> CommandKind {
        self.prewrite.kind()
    }

    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        self.prewrite.visit_keys(check)
    }

    fn max_ts(&self) -> Option<Timestamp> {
        Some(self.prewrite.min_commit_ts.max(self.prewrite.start_ts.next()).prev())
    }

    fn stored_ts(&self) -> StoredTs {
        self.prewrite.stored_ts()
    }

    fn start_ts(&self) -> Timestamp {
        self.prewrite.start_ts
    }

    fn visit_locks(reply: &Self::Reply, visit: &mut dyn FnMut(&LockInfo)) {
        Prewrite::visit_locks(reply, visit);
    }

    fn feature(&self) -> Option<Feature> {
        self.prewrite.feature()
    }

    fn check(&self, api: ApiVersion) -> Result<(), Refusal> {
        self.prewrite.check(api)
    }
}

impl WriteCommand for SerializablePrewrite {
    fn latches(&self, api: ApiVersion) -> LatchKeys {
        self.prewrite.latches(api)
    }

    fn size(&self) -> usize {
        self.prewrite.size()
    }

    fn frees_space(&self) -> bool {
        self.prewrite.frees_space()
    }

    fn waits_for_claims(&self) -> bool {
        true
    }

    fn calculated_commit(&self) -> Option<CalculatedCommit<'_>> {
        let received_ts = self.prewrite.min_commit_ts;
        Some(CalculatedCommit { reads: &self.reads, received_ts, implies_fallback: true })
    }

    fn refuse_changed(
        &self,
        write: NewerWrite,
        decided: Outcome<Self::Reply>,
    ) -> Outcome<Self::Reply> {
        // A repetition succeeds without a write. The newer record may be its own.
        let is_repetition = decided.reply.is_ok() && decided.batch.is_empty();
        // Clients take a conflict as proof that no earlier attempt has committed. Below the GC
        // watermark its record may be gone.
        let errors = decided.reply.as_ref().map_err(Vec::as_slice);
        if is_repetition || matches!(errors, Err([KeyError::TooOld { .. }])) {
            return decided;
        }
        Outcome::refused(vec![KeyError::Conflict {
            start_ts: self.prewrite.start_ts,
            conflict_start_ts: write.start_ts,
            conflict_commit_ts: write.commit_ts,
            key: write.key,
            primary: self.prewrite.primary.clone(),
            reason: ConflictReason::RcCheckTs,
        }])
    }

    fn fall_back_to_two_phases(&mut self) {
        // Readers wait for such locks instead of pushing them.
        self.prewrite.min_commit_ts = Timestamp::ZERO;
        self.prewrite.fall_back_to_two_phases();
    }

    fn acknowledged_ts(reply: &Self::Reply) -> Timestamp {
        Prewrite::acknowledged_ts(reply)
    }

    fn decide(&self, view: &RegionView<'_>) -> Result<Outcome<Self::Reply>, Error> {
        if self.prewrite.for_update_ts.is_zero() {
            return self.prewrite.decide(view);
        }
        // A pessimistic lock can raise the commit timestamp beyond that of the validation.
        let mut in_two_phases = self.clone();
        in_two_phases.fall_back_to_two_phases();
        in_two_phases.prewrite.decide(view)
    }
}
