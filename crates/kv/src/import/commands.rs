//! Commands of imports: implementations of the command traits for the requests of `kiva_txn`.

use kiva_base::api_version::{ApiVersion, KeyMode};
use kiva_base::{Feature, Key, Timestamp};
use kiva_txn::{Duplicate, FindDuplicates, FoundDuplicates, Outcome, WriteVersions};

use crate::command::{
    Command, KeyAccess, KeyVisitor, LatchKeys, ReadCommand, ReadStats, RegionView, WriteCommand,
};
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

impl WriteCommand for WriteVersions {
    /// Takes none: no version depends on what is stored, and all writers would wait for so many.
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

    fn decide(&self, view: &RegionView<'_>) -> Result<Outcome<()>, Error> {
        let batch = kiva_txn::write_versions(view.snapshot, self, view.cluster_version)?;
        Ok(Outcome { batch, reply: () })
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
