//! Commands of imports: implementations of the command traits for the requests of `kiva_txn`.

use kiva_base::api_version::{ApiVersion, KeyMode};
use kiva_base::{Feature, Key, KeyRange, Timestamp};
use kiva_raftstore::proposal::Guard;
use kiva_txn::{
    Duplicate, FindDuplicates, FoundDuplicates, Outcome, RepairLastChanges, WriteVersions,
};

use crate::command::{
    Command, KeyAccess, KeyVisitor, LatchKeys, ReadCommand, ReadStats, RegionView, WriteCommand,
};
use crate::concurrency_manager::ConcurrencyManager;
use crate::error::Error;

impl Command for WriteVersions {
    type Reply = ();
    const MODE: KeyMode = KeyMode::Txn;

    /// Names a range instead of the keys, which would count as load and split the region.
    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        let (Some((first, _)), Some((last, _))) = (self.pairs.first(), self.pairs.last()) else {
            return Ok(());
        };
        check(KeyAccess::WholeRange(first, &Key(kiva_base::successor(last.as_bytes()))))
    }

    fn start_ts(&self) -> Timestamp {
        self.start_ts
    }

    fn feature(&self) -> Option<Feature> {
        Some(Feature::BulkImport)
    }
}

/// Import in the log. Reads may miss its versions until it is dropped, whatever their timestamp.
struct ProposedImport {
    manager: ConcurrencyManager,
    /// Encoded range of its keys.
    range: KeyRange,
    commit_ts: Timestamp,
}

impl Drop for ProposedImport {
    fn drop(&mut self) {
        let max_ts = self.manager.max_ts().get();
        self.manager.late_imports().on_written(self.range.clone(), self.commit_ts, max_ts);
    }
}

impl WriteCommand for WriteVersions {
    /// Takes none: no version depends on what is stored, and all writers would wait for so many.
    /// [`RepairLastChanges`] follows for the few keys that need them.
    fn latches(&self, _api: ApiVersion) -> LatchKeys {
        LatchKeys::new()
    }

    fn is_long(&self) -> bool {
        true
    }

    fn size(&self) -> usize {
        let sizes = self
            .pairs
            .iter()
            .map(|(key, value)| key.as_bytes().len() + value.as_ref().map_or(0, bytes::Bytes::len));
        sizes.sum()
    }

    fn until_applied(&self, manager: &ConcurrencyManager) -> Option<Guard> {
        // A flashback has a start of its own, and keeps reads out until it has committed.
        let (first, _) = self.pairs.first().filter(|_| self.start_ts == self.commit_ts)?;
        let (last, _) = self.pairs.last()?;
        let end = Key(kiva_base::successor(last.as_bytes()));
        let range = KeyRange::new(first.encode().0, end.encode().0)?;
        Some(Box::new(ProposedImport {
            manager: manager.clone(),
            range,
            commit_ts: self.commit_ts,
        }))
    }

    fn decide(&self, view: &RegionView<'_>) -> Result<Outcome<()>, Error> {
        let batch = kiva_txn::write_versions(view.snapshot, self, view.cluster_version)?;
        Ok(Outcome { batch, reply: () })
    }
}

impl Command for RepairLastChanges {
    type Reply = ();
    const MODE: KeyMode = KeyMode::Txn;

    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        check(KeyAccess::Keys(&self.keys))
    }
}

impl WriteCommand for RepairLastChanges {
    fn latches(&self, _api: ApiVersion) -> LatchKeys {
        self.keys.iter().map(Key::encode).collect()
    }

    fn is_long(&self) -> bool {
        true
    }

    fn decide(&self, view: &RegionView<'_>) -> Result<Outcome<()>, Error> {
        Ok(Outcome { batch: kiva_txn::repair_last_changes(view.snapshot, self)?, reply: () })
    }
}

impl Command for FindDuplicates {
    type Reply = FoundDuplicates;
    const MODE: KeyMode = KeyMode::Txn;

    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        check(KeyAccess::Region)
    }
}

impl ReadCommand for FindDuplicates {
    fn is_long(&self) -> bool {
        true
    }

    fn stats(found: &FoundDuplicates) -> ReadStats {
        ReadStats::from_sizes(found.versions.iter().map(Duplicate::size))
    }

    fn read(&self, view: &RegionView<'_>) -> Result<FoundDuplicates, Error> {
        let clamped = FindDuplicates { range: self.range.intersect(view.range), ..*self };
        Ok(kiva_txn::find_duplicates(view.snapshot, &clamped, view.response_size_max)?)
    }
}
