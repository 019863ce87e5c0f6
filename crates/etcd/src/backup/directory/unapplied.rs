//! Check that etcd's database has the effect of every request in its log.
//!
//! etcd commits the database every 100 ms, so after a crash the last writes are in the log only.
//! The applied index in the database does not settle the question: 3.4 stores it only with a change
//! of keys or users, even at a clean stop. So each later request is tried on the database, where it
//! must change nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Seek, SeekFrom};

use bytes::Bytes;
use kiva_base::KeyRange;
use prost::Message;

use super::request::DataRequest;
use super::{DirectoryResult, EtcdDirectoryError, EtcdLog};
use crate::backup::bolt::BoltReader;
use crate::backup::{BackupResult, is_tombstone, read_auth};
use crate::draft::satisfies;
use crate::keys::{bounds, span};
use crate::pb::compare::CompareTarget;
use crate::pb::{Compare, KeyValue, LeaseRecord, Operation};
use crate::validate::{any, operations};

impl EtcdLog {
    /// Checks that the database belongs to this log, and lacks none of its writes.
    pub fn check_database(&self, mut file: impl Read + Seek) -> DirectoryResult<()> {
        if self.ids.member == 0 {
            return Err(EtcdDirectoryError::Damaged("log names no member"));
        }
        let snapshot = self.snapshot().map_or(0, |it| it.index);
        let first = snapshot.max(self.complete_after);
        if !(first..=snapshot.max(self.last_index)).contains(&self.applied_index) {
            return Err(EtcdDirectoryError::Mismatch(self.applied_index));
        }
        let size = file.seek(SeekFrom::End(0))?;
        match self.first_effect(&mut BoltReader::open(file, size)?)? {
            Some(index) => Err(EtcdDirectoryError::Unapplied(index)),
            None => Ok(()),
        }
    }

    /// Returns the index of the first request that would change the database.
    fn first_effect(&self, bolt: &mut BoltReader<impl Read + Seek>) -> BackupResult<Option<u64>> {
        let mut keys = NamedKeys::default();
        let mut revoked_at = BTreeMap::new();
        for (index, request) in &self.unapplied {
            match request {
                DataRequest::Conditional(operation) => keys.name(operation),
                DataRequest::Revoke(id) => _ = revoked_at.insert(*id, *index),
                _ => {}
            }
        }
        keys.load(bolt)?;
        let mut leases = BTreeSet::new();
        bolt.bucket("lease", |_, value| {
            leases.insert(LeaseRecord::decode(value)?.id);
            Ok(())
        })?;
        let has_auth = read_auth(bolt)?.is_enabled;
        let first = self.unapplied.iter().find(|(index, request)| match request {
            DataRequest::Conditional(operation) => keys.are_changed_by(operation),
            DataRequest::Grant(id) => {
                !leases.contains(id) && revoked_at.get(id).is_none_or(|at| at < index)
            }
            DataRequest::Revoke(id) => leases.contains(id),
            DataRequest::EnableAuth => !has_auth,
            DataRequest::Write => true,
        });
        Ok(first.map(|(index, _)| *index))
    }
}

/// Current versions of the keys that some operations compare or delete.
#[derive(Default)]
struct NamedKeys {
    single: BTreeSet<Bytes>,
    ranges: Vec<KeyRange>,
    versions: BTreeMap<Bytes, KeyValue>,
}

impl NamedKeys {
    fn name(&mut self, operation: &Operation) {
        any(operation, &mut |nested| {
            match nested {
                Operation::RequestDeleteRange(delete) => self.add(&delete.key, &delete.range_end),
                Operation::RequestTxn(txn) => {
                    for compare in &txn.compare {
                        self.add(&compare.key, &compare.range_end);
                    }
                }
                _ => {}
            }
            false
        });
    }

    fn add(&mut self, key: &Bytes, end: &Bytes) {
        if end.is_empty() {
            self.single.insert(key.clone());
        } else if !self.ranges.contains(&span(key, end)) {
            self.ranges.push(span(key, end));
        }
    }

    /// Reads the whole history, which is in the order of revisions.
    fn load(&mut self, bolt: &mut BoltReader<impl Read + Seek>) -> BackupResult<()> {
        if self.single.is_empty() && self.ranges.is_empty() {
            return Ok(());
        }
        bolt.bucket("key", |revision, value| {
            let version = KeyValue::decode(value)?;
            let key = &version.key;
            if is_tombstone(&revision) {
                self.versions.remove(key);
            } else if self.single.contains(key) || self.ranges.iter().any(|it| it.contains(key)) {
                self.versions.insert(key.clone(), version);
            }
            Ok(())
        })
    }

    fn are_changed_by(&self, operation: &Operation) -> bool {
        match operation {
            Operation::RequestRange(_) => false,
            Operation::RequestPut(_) => true,
            Operation::RequestDeleteRange(delete) => {
                self.within(&delete.key, &delete.range_end).next().is_some()
            }
            Operation::RequestTxn(txn) => {
                let holds = txn.compare.iter().all(|compare| self.holds(compare));
                operations(if holds { &txn.success } else { &txn.failure })
                    .any(|nested| self.are_changed_by(nested))
            }
        }
    }

    /// Evaluates a compare. A missing key has zeros, and no value.
    fn holds(&self, compare: &Compare) -> bool {
        let mut versions = self.within(&compare.key, &compare.range_end).peekable();
        if versions.peek().is_none() {
            return compare.target() != CompareTarget::Value
                && satisfies(&KeyValue::default(), compare);
        }
        versions.all(|version| satisfies(version, compare))
    }

    fn within(&self, key: &Bytes, end: &Bytes) -> impl Iterator<Item = &KeyValue> {
        self.versions.range::<[u8], _>(bounds(&span(key, end))).map(|(_, version)| version)
    }
}
