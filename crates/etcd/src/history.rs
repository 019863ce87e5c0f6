//! History in the order of revisions: past events, its hash, and its deletion after a compaction.

use bytes::Bytes;
use kiva_base::{KeyRange, Order, successor};
use prost::Message;

use crate::draft::Draft;
use crate::error::{EtcdError, EtcdResult};
use crate::flaw::EtcdFlaw;
use crate::limits::{BATCH_SIZE, SWEEP_SIZE};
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
        if change.is_delete {
            Ok(tombstone(change.key.clone(), change.revision))
        } else {
            self.get(&change.key, change.revision)?.ok_or(EtcdError::CORRUPT)
        }
    }

    /// Returns the event of a change. The previous version is missing if it is compacted.
    pub(crate) fn event(&self, change: &LoggedChange, with_previous: bool) -> EtcdResult<Event> {
        let has_previous = change.previous_size > 0 && change.revision > self.state.compacted;
        Ok(Event {
            r#type: if change.is_delete { EventType::Delete } else { EventType::Put }.into(),
            kv: Some(self.written_by(change)?),
            prev_kv: if with_previous && has_previous {
                self.replaced_at(&change.key, change.revision)?
            } else {
                None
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
        // The state at the compacted revision and the changes since, because members differ in how
        // much of the rest they have swept.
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
    /// Deletes a part of the compacted history. The engine frees the space in the background.
    ///
    /// Versions that the compacted revision has replaced go too. Its events stay, because a watch
    /// may start there.
    pub(crate) fn sweep(&mut self) -> EtcdResult<()> {
        // Under load the share grows with the batch, so that the sweep outruns the writers.
        let size_max = self.records.size() + SWEEP_SIZE + self.size().min(BATCH_SIZE) / 4;
        let compacted = self.state.compacted;
        let all = change_logs(self.state.swept, i64::MAX);
        let start = all.start().clone().max(successor(&self.state.sweep_cursor));
        let rest = KeyRange::new(start, all.end().clone()).unwrap_or(KeyRange::EMPTY);
        let mut logs = self.view.snapshot.iter(META, &rest, Order::Forward);
        while self.records.size() < size_max {
            let next = logs.next()?.map(|(key, log)| ChangeLog::decode(log).map(|it| (key, it)));
            let is_due = |log: &ChangeLog| log.changes.iter().any(|it| it.revision <= compacted);
            let Some((key, mut log)) = next.transpose()?.filter(|(_, log)| is_due(log)) else {
                self.state.swept = compacted;
                self.state.sweep_cursor = Bytes::new();
                break;
            };
            for change in &mut log.changes {
                if change.revision <= compacted && change.previous_size > 0 {
                    // Zeroed, so that a log which stays is not subtracted again by the next sweep.
                    self.state.size -= std::mem::take(&mut change.previous_size);
                    self.records.delete(HISTORY, &history_key(&change.key, change.revision));
                }
            }
            let last = log.changes.last().map_or(0, |it| it.revision);
            // A log with an event at the compacted revision or later is still needed by watches.
            if last < compacted + i64::from(self.flaws.has(EtcdFlaw::DeleteAtCompactionSwept)) {
                self.records.delete(META, &key);
                self.state.swept = last;
            } else {
                self.records.put(META, &key, &log.encode_to_vec());
            }
            self.state.sweep_cursor = key;
        }
        Ok(())
    }
}
