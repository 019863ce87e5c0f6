//! `KvDeleteRange`: deletes all transactional data in a range of one region.
//!
//! This includes old versions and locks, so concurrent reads and transactions in the range lose
//! their data. In contrast to [destroying a range](crate::Executor::destroy_range) the deletion is
//! replicated: every replica applies it, even if its store was down.
//!
//! The range is deleted in batches, each with exclusive latches and a log entry of its own. A batch
//! has complete keys in all families, so no write record outlives its value.

use bytes::Bytes;
use kiva_base::api_version::KeyMode;
use kiva_base::{Key, KeyRange, RangeSet, codec};
use kiva_engine::{Cf, Order, WriteBatch};

use crate::command::{Command, KeyAccess, KeyVisitor, MultiEntryWrite, RegionView};
use crate::destroy::{client_families, delete_family_chunk, delete_keys};
use crate::error::Error;
use crate::knobs::DELETE_RANGE_KEYS_MAX;

/// Request to delete all versions and locks of `start..end`; an empty bound is unbounded. The range
/// must lie in the region.
#[derive(Debug)]
pub struct DeleteVersions {
    /// First key of the range.
    pub start: Key,
    /// End of the range, exclusive.
    pub end: Key,
    /// Checks the request without deleting data.
    pub notify_only: bool,
}

impl Command for DeleteVersions {
    type Reply = ();
    const MODE: KeyMode = KeyMode::Txn;

    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        check(KeyAccess::WholeRange(&self.start, &self.end))
    }
}

impl MultiEntryWrite for DeleteVersions {
    type Progress = KeyRange;

    fn next_batch(
        &self,
        progress: &mut Option<KeyRange>,
        view: &RegionView<'_>,
    ) -> Result<Option<WriteBatch>, Error> {
        let whole = || {
            let range = view.api.stored_range(KeyMode::Txn, &self.start, &self.end)?;
            Some(range.intersect(view.range))
        };
        let Some(range) = progress.take().or_else(whole) else { return Ok(None) };
        if self.notify_only || range.is_empty() {
            return Ok(None);
        }
        let (batch_range, remaining) = match batch_end(view, &range)? {
            Some(end) => range.split_at(&end).expect("a batch ends within its range"),
            None => (range, KeyRange::EMPTY),
        };
        let mut batch = WriteBatch::new();
        for cf in client_families(view.api) {
            let mut chunk = Some(batch_range.clone());
            while let Some(range) = chunk {
                chunk = delete_family_chunk(view.api, view.snapshot, *cf, &range, &mut batch)?;
            }
        }
        *progress = Some(remaining);
        Ok(Some(batch))
    }
}

/// The same deletion, which begins with the keys that no replica can read.
pub(crate) struct DeleteLostFirst {
    pub(crate) command: DeleteVersions,
    pub(crate) lost: RangeSet,
}

impl Command for DeleteLostFirst {
    type Reply = ();
    const MODE: KeyMode = KeyMode::Txn;

    fn visit_keys(&self, check: KeyVisitor<'_>) -> Result<(), Error> {
        self.command.visit_keys(check)
    }
}

impl MultiEntryWrite for DeleteLostFirst {
    type Progress = Option<KeyRange>;

    fn next_batch(
        &self,
        progress: &mut Option<Self::Progress>,
        view: &RegionView<'_>,
    ) -> Result<Option<WriteBatch>, Error> {
        if progress.is_none() && !self.lost.is_empty() {
            *progress = Some(None);
            return Ok(Some(delete_keys(view.api, &self.lost.within(view.range))));
        }
        self.command.next_batch(progress.get_or_insert(None), view)
    }
}

/// Returns the end of the first batch, or `None` if it covers the whole range. The batch has at
/// most a little more than its limit in each family, is not empty, and never splits the records of
/// a key.
fn batch_end(view: &RegionView<'_>, range: &KeyRange) -> Result<Option<Bytes>, Error> {
    let mut ends = Vec::new();
    for &cf in client_families(view.api) {
        let mut stored = view.snapshot.iter(cf, range, Order::Forward);
        let Some((first, _)) = stored.next_key()? else { continue };
        let mut count = 1;
        while let Some((key, _)) = stored.next_key()? {
            count += 1;
            if DELETE_RANGE_KEYS_MAX.is_exceeded(count) {
                let encoded_key = encoded_key_of(cf, &key);
                let mut end = encoded_key.to_vec();
                if encoded_key == encoded_key_of(cf, &first) {
                    // A single key may exceed the limit. The batch then ends after all its
                    // versions.
                    end.extend([0xff; codec::TIMESTAMP_SIZE + 1]);
                }
                ends.push(Bytes::from(end));
                break;
            }
        }
    }
    Ok(ends.into_iter().min().filter(|end| range.split_at(end).is_some()))
}

/// Returns the encoded user key of a stored key.
fn encoded_key_of(cf: Cf, stored: &[u8]) -> &[u8] {
    match codec::split_timestamp_desc(stored) {
        Ok((encoded_key, _)) if cf != Cf::Lock => encoded_key,
        // Raw keys have no version.
        _ => stored,
    }
}
