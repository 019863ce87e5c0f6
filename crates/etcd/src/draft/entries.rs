//! Log entries of a batch.
//!
//! A revision may exceed any entry: one request can delete a million keys. Such a batch takes
//! several entries, and only the last one raises the revision. Until then readers see the former
//! revision, through the history like any other old one. If the leader fails in between, the next
//! one undoes the entries before it decides anything.

use kiva_base::Order;
use kiva_engine::WriteBatch;
use prost::Message;

use super::{Draft, KeyChange, PreviousVersion};
use crate::error::EtcdResult;
use crate::pb::{ChangeLog, GroupState, LoggedChange};
use crate::records::{self, HISTORY, META, history_key};
use crate::view::MvccView;

impl Draft {
    /// Encodes the batch as entries of about `entry_size` bytes, to be applied in this order.
    pub(crate) fn into_entries(
        self,
        entry_size: usize,
    ) -> impl Iterator<Item = EtcdResult<WriteBatch>> + Send {
        let Self { view, state, records, changes, .. } = self;
        let mut changes = changes.into_iter();
        let mut last = Some((state, records));
        (0..).map_while(move |entry| {
            let other_size = last.as_ref()?.1.size();
            let mut batch = match encode_changes(&view, &mut changes, entry, entry_size) {
                Ok(batch) => batch,
                Err(error) => return Some(Err(error)),
            };
            // Other records become visible at once, so they go with the last entry. If it is too
            // full for them, they get one of their own.
            let has_room =
                batch.is_empty() || batch.size() + other_size <= 2 * entry_size || other_size == 0;
            let state = match last.take_if(|_| changes.len() == 0 && has_room) {
                Some((state, records)) => {
                    batch.append(&records);
                    GroupState { sequence: state.sequence + 1, is_whole_batch: entry == 0, ..state }
                }
                None => {
                    GroupState { is_partial: true, is_whole_batch: false, ..view.state.clone() }
                }
            };
            records::set_state(&mut batch, &state);
            Some(Ok(batch))
        })
    }
}

/// Encodes the next changes. The replaced version of a key directly precedes the new one, which is
/// how watches find it.
fn encode_changes(
    view: &MvccView,
    changes: &mut impl Iterator<Item = KeyChange>,
    entry: u64,
    entry_size: usize,
) -> EtcdResult<WriteBatch> {
    let mut batch = WriteBatch::new();
    let mut log = ChangeLog::default();
    let mut log_size = 0;
    while batch.size() + log_size < entry_size
        && let Some(KeyChange { key, revision, version, previous }) = changes.next()
    {
        let previous = match previous {
            PreviousVersion::Known(previous) => previous,
            PreviousVersion::Stored => view.latest(&key)?,
        };
        if let Some(previous) = &previous {
            batch.put(HISTORY, &history_key(&key, revision), &records::encode_version(previous));
        }
        records::set_latest(
            &mut batch,
            &key,
            previous.as_ref().map_or(0, |it| it.lease),
            version.as_ref(),
        );
        let change = LoggedChange {
            revision,
            key,
            is_delete: version.is_none(),
            previous_size: previous.as_ref().map_or(0, records::size_of),
        };
        log_size += change.encoded_len();
        log.changes.push(change);
    }
    if let Some(last) = log.changes.last() {
        batch.put(META, &records::change_log_key(last.revision, entry), &log.encode_to_vec());
    }
    Ok(batch)
}

/// Returns the write that undoes the last entry of an unfinished batch, or ends its rollback.
pub(crate) fn roll_back_entry(view: &MvccView) -> EtcdResult<WriteBatch> {
    let mut batch = WriteBatch::new();
    let unfinished = records::change_logs(view.state.revision + 1, i64::MAX);
    let last = view.snapshot.iter(META, &unfinished, Order::Reverse).next()?;
    records::set_state(
        &mut batch,
        &GroupState { is_partial: last.is_some(), ..view.state.clone() },
    );
    let Some((log_key, log)) = last else { return Ok(batch) };
    batch.delete(META, &log_key);
    // Backwards, so that a key with several changes ends at the version before the first.
    for LoggedChange { revision, key, .. } in ChangeLog::decode(log)?.changes.into_iter().rev() {
        let lease = view.get(&key, revision)?.map_or(0, |written| written.lease);
        records::set_latest(&mut batch, &key, lease, view.replaced_at(&key, revision)?.as_ref());
        batch.delete(HISTORY, &history_key(&key, revision));
    }
    Ok(batch)
}
