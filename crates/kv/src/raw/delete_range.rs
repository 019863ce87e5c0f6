//! Range deletion of raw keys, in batches.

use bytes::Bytes;
use kiva_api::store::RawDeleteRange;
use kiva_base::api_version::{ApiVersion, KeyMode};
use kiva_base::key::prefix_end;
use kiva_base::{Key, KeyRange, codec};
use kiva_engine::{Cf, EngineSnapshot, Order, WriteBatch};
use kiva_txn::classify::PairClassifier;
use kiva_txn::flaw::{self, TxnFlaw};

use super::family::family;
use super::layout::raw_family;
use crate::command::{Command, KeyAccess, KeyVisitor, MultiEntryWrite, RegionView};
use crate::error::Error;
use crate::knobs::{DELETE_RANGE_BYTES_MAX, DELETE_RANGE_KEYS_MAX};
use crate::metrics::CommandKind;

impl Command for RawDeleteRange {
    type Reply = ();
    const MODE: KeyMode = KeyMode::Raw;

    fn kind(&self) -> CommandKind {
        CommandKind::RawDeleteRange
    }

    fn column_family(&self) -> &str {
        &self.cf
    }

    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        check(KeyAccess::Range(&self.start, &self.end))
    }
}

impl MultiEntryWrite for RawDeleteRange {
    type Progress = Vec<(Cf, KeyRange)>;

    fn next_batch(
        &self,
        progress: &mut Option<Self::Progress>,
        view: &RegionView<'_>,
    ) -> Result<Option<WriteBatch>, Error> {
        let named = family(view.api, &self.cf)?;
        let progress = progress.get_or_insert_with(|| ranges_by_family(self, named, view));
        let Some((cf, range)) = progress.pop() else { return Ok(None) };
        let mut batch = WriteBatch::new();
        let mut classifier = (view.api == ApiVersion::V1 && cf == named)
            .then(|| PairClassifier::new(view.snapshot, Order::Forward));
        let is_all_raw = classifier.is_none();
        let chunk =
            delete_chunk(
                view.snapshot,
                cf,
                &range,
                &mut batch,
                |key, value| match &mut classifier {
                    Some(classifier) => Ok(!classifier.is_txn_pair(cf, key, value)?),
                    None => Ok(true),
                },
            );
        let remaining = match chunk {
            // The keys were read only to limit the batch, and to spare those of transactions.
            Err(error)
                if error.is_unreadable() && (is_all_raw || lacks_txns(view, cf, &range)?) =>
            {
                batch.delete_range(cf, &range);
                None
            }
            chunk => chunk?,
        };
        progress.extend(remaining.map(|remaining| (cf, remaining)));
        Ok(Some(batch))
    }
}

/// Returns true if a range of a shared family is known to have no long value of a transaction:
/// no record that could refer to one has such a key.
fn lacks_txns(view: &RegionView<'_>, cf: Cf, range: &KeyRange) -> Result<bool, Error> {
    if cf != Cf::Default {
        return Ok(false);
    }
    // The record of a value precedes it, and so may lie before a start within its key's versions.
    let key_len = codec::encoded_prefix_len(range.start()).unwrap_or(range.start().len());
    let records = KeyRange::new(range.start().slice(..key_len), range.end().clone())
        .expect("a prefix of the start precedes the end");
    let first = |cf| view.snapshot.iter(cf, &records, Order::Forward).next_key();
    Ok(first(Cf::Lock)?.is_none() && first(Cf::Write)?.is_none())
}

/// Returns the ranges to delete by column family, in reverse order.
fn ranges_by_family(
    request: &RawDeleteRange,
    cf: Cf,
    view: &RegionView<'_>,
) -> Vec<(Cf, KeyRange)> {
    let overreaches = flaw::has(TxnFlaw::DeletionEntersNextKeyspace) && view.api == ApiVersion::V2;
    let end = if overreaches { &Key(prefix_end(request.end.as_bytes())) } else { &request.end };
    let Some(range) = view.api.stored_range(KeyMode::Raw, &request.start, end) else {
        return Vec::new();
    };
    let range = range.intersect(view.range);
    let mut ranges = Vec::new();
    if !range.is_empty() {
        let separate = raw_family(cf);
        // Values in the separate family hide older ones in the client's family, which must be
        // deleted first.
        if view.api == ApiVersion::V1 && view.snapshot.may_contain(separate) {
            ranges.push((separate, range.clone()));
        }
        ranges.push((cf, range));
    }
    ranges
}

/// Adds deletes for the first pairs of a range that `deletes` accepts to `batch`. Returns the part
/// of the range that was not read; `None` at the end. The caller must exclude writers.
/// Only locks and write records come with their values; others may lie in blob files.
pub(crate) fn delete_chunk(
    view: &dyn EngineSnapshot,
    cf: Cf,
    range: &KeyRange,
    batch: &mut WriteBatch,
    mut deletes: impl FnMut(&[u8], &Bytes) -> Result<bool, Error>,
) -> Result<Option<KeyRange>, Error> {
    let mut pairs = view.iter(cf, range, Order::Forward);
    // First key of the current run of deleted keys.
    let mut first: Option<Bytes> = None;
    let mut delete = |first: Option<Bytes>, end: &Bytes| {
        let run = first.and_then(|first| KeyRange::new(first, end.clone()));
        if let Some(run) = &run {
            batch.delete_range(cf, run);
        }
        batch.size()
    };
    let mut count = 0;
    let mut size = 0;
    let mut next = || match cf {
        Cf::Lock | Cf::Write => pairs.next(),
        _ => Ok(pairs.next_key()?.map(|(key, _)| (key, Bytes::new()))),
    };
    while let Some((key, value)) = next()? {
        if DELETE_RANGE_KEYS_MAX.is_reached(count) || DELETE_RANGE_BYTES_MAX.is_exceeded(size) {
            delete(first, &key);
            return Ok(KeyRange::new(key, range.end().clone()));
        }
        count += 1;
        if !deletes(&key, &value)? {
            size = delete(first.take(), &key);
        } else if first.is_none() {
            first = Some(key);
        }
    }
    delete(first, range.end());
    Ok(None)
}
