//! History in the order of revisions: past events, its hash, and its deletion after a compaction.

use bytes::Bytes;
use kiva_base::{KeyRange, Order};
use prost::Message;

use crate::draft::Draft;
use crate::error::{EtcdError, EtcdResult};
use crate::limits::SWEEP_SIZE;
use crate::pb::{ChangeLog, Event, EventType, KeyValue, LoggedChange};
use crate::records::{HISTORY, META, change_logs, history_key};
use crate::view::MvccView;

impl MvccView {
    /// Visits the changes from a revision on, until `visit` returns false.
    pub(crate) fn changes(
        &self,
        from: i64,
        mut visit: impl FnMut(LoggedChange) -> EtcdResult<bool>,
    ) -> EtcdResult<()> {
        let mut logs =
            self.snapshot.iter(META, &change_logs(from, self.state.revision + 1), Order::Forward);
        while let Some((_, log)) = logs.next()? {
            for change in ChangeLog::decode(log)?.changes {
                if change.revision >= from && !visit(change)? {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Returns the version that a change has written; only key and revision for a delete.
    pub(crate) fn written_by(&self, change: &LoggedChange) -> EtcdResult<KeyValue> {
        match change.is_delete {
            true => Ok(tombstone(change.key.clone(), change.revision)),
            false => self.get(&change.key, change.revision)?.ok_or(EtcdError::CORRUPT),
        }
    }

    /// Returns the event of a change. The previous version is missing if it is compacted.
    pub(crate) fn event(&self, change: &LoggedChange, with_previous: bool) -> EtcdResult<Event> {
        let has_previous = change.previous_size > 0 && change.revision > self.state.compacted;
        Ok(Event {
            r#type: if change.is_delete { EventType::Delete } else { EventType::Put }.into(),
            kv: Some(self.written_by(change)?),
            prev_kv: match with_previous && has_previous {
                true => self.replaced_at(&change.key, change.revision)?,
                false => None,
            },
        })
    }

    /// Hashes all readable versions up to a revision. Returns that revision, too. Members with the
    /// same compacted revision have the same hash.
    pub fn hash(&self, revision: i64) -> EtcdResult<(u32, i64)> {
        let revision = self.readable(revision)?;
        let mut hasher = crc32fast::Hasher::new();
        let mut add = |version: KeyValue| {
            hasher.update(&version.encode_length_delimited_to_vec());
            Ok(true)
        };
        self.scan(&KeyRange::ALL, self.state.compacted, &mut add)?;
        self.changes(self.state.compacted + 1, |change| {
            Ok(change.revision <= revision && add(self.written_by(&change)?)?)
        })?;
        Ok((hasher.finalize(), revision))
    }
}

pub(crate) fn tombstone(key: Bytes, mod_revision: i64) -> KeyValue {
    KeyValue { key, mod_revision, ..Default::default() }
}

impl Draft {
    /// Deletes a part of the history below `end`. The engine frees the space in the background.
    pub(crate) fn sweep(&mut self, end: i64) -> EtcdResult<()> {
        // Under load the share grows with the batch, so that the sweep outruns the writers.
        let size_max =
            self.records.size() + SWEEP_SIZE + self.size().min(crate::limits::BATCH_SIZE) / 4;
        let mut logs =
            self.view.snapshot.iter(META, &change_logs(self.state.swept, end), Order::Forward);
        while self.records.size() < size_max {
            let Some((key, log)) = logs.next()? else {
                self.state.swept = self.view.state.compacted;
                break;
            };
            self.records.delete(META, &key);
            for change in ChangeLog::decode(log)?.changes {
                self.state.swept = change.revision;
                self.state.size -= change.previous_size;
                if change.previous_size > 0 {
                    self.records.delete(HISTORY, &history_key(&change.key, change.revision));
                }
            }
        }
        Ok(())
    }
}
