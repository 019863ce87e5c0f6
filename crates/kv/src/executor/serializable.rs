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

use kiva_api::store::{Prewrite, SerializablePrewrite};
use kiva_base::api_version::{ApiVersion, KeyMode};
use kiva_base::{Feature, Key, KeyRange, LockInfo, Region, Timestamp};
use kiva_engine::without_disk_reads;
use kiva_txn::flaw::{self, TxnFlaw};
use kiva_txn::validate::{are_unchanged, records_of};
use kiva_txn::{Outcome, StoredTs};

use super::{Shared, covers_range};
use crate::command::{Command, KeyVisitor, LatchKeys, RegionView, WriteCommand};
use crate::error::{Error, Refusal};
use crate::metrics::CommandKind;

impl Shared {
    /// Returns true if these ranges are in the region, and certainly as they were at `start_ts`.
    pub(super) fn are_unchanged(
        &self,
        reads: &[KeyRange],
        region: &Region,
        start_ts: Timestamp,
    ) -> bool {
        let stored = |range: &KeyRange| {
            let [start, end] = [range.start(), range.end()].map(|it| Key(it.clone()));
            let range = self.api.stored_range(KeyMode::Txn, &start, &end)?;
            // Bloom filters apply only to a range whose bounds have the same key.
            let is_single = end.0.strip_suffix(&[0]) == Some(&start.0);
            let range = if is_single { records_of(range.start())? } else { range };
            let is_written = self.concurrency.in_flight().has_others(&range, start_ts)
                && !flaw::has(TxnFlaw::ValidationIgnoresInFlight);
            (covers_range(region, &range) && !is_written).then_some(range)
        };
        let Some(ranges) = reads.iter().map(stored).collect::<Option<Vec<_>>>() else {
            return false;
        };
        // NB: the command's own snapshot may lack a write that has just ceased to be in flight.
        let snapshot = self.router.engine().snapshot();
        matches!(
            without_disk_reads(|| are_unchanged(&*snapshot, &ranges, start_ts)),
            Some(Ok(true))
        )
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

    fn calculates_commit_ts(&self) -> Option<Timestamp> {
        Some(self.prewrite.start_ts)
    }

    fn validates_ahead_of_client(&self, commit_ts: Timestamp) -> bool {
        // The lower bound is the last timestamp that the client has received.
        !self.reads.is_empty() && commit_ts.prev() > self.prewrite.min_commit_ts
    }

    fn validate_reads(&mut self, are_unchanged: &dyn Fn(&[KeyRange]) -> bool) {
        let Self { prewrite, reads } = self;
        // A pessimistic lock can raise the commit timestamp beyond max-ts.
        let is_eligible = prewrite.for_update_ts.is_zero() && reads.len() <= Self::READS_MAX;
        if !(is_eligible && are_unchanged(reads)) {
            self.fall_back_to_two_phases();
        }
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
        self.prewrite.decide(view)
    }
}
