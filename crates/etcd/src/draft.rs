//! Transactions, decided on a snapshot and on the earlier writes of their batch.

mod entries;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use kiva_engine::WriteBatch;

use crate::error::{EtcdError, EtcdResult};
use crate::flaw::{EtcdFlaw, EtcdFlaws};
use crate::keys::{bounds, span};
use crate::limits::{ENTRY_SIZE, RESPONSE_SIZE_MAX, TXN_REREAD_SIZE_MAX};
use crate::pb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::pb::*;
use crate::range::{collect, header};
use crate::records::size_of;
use crate::validate::{check_version, operations, refuse_if};
use crate::view::{MvccView, VersionVisitor};

pub(crate) use entries::roll_back_entry;

/// Batch that is being decided.
///
/// Invariants:
/// - `changes` ascend by revision, and a revision changes a key at most once.
/// - `overlay` has the position of the last change of each key.
pub(crate) struct Draft {
    pub(crate) view: MvccView,
    /// State after the batch.
    pub(crate) state: GroupState,
    /// Writes of other records than keys.
    pub(crate) records: WriteBatch,
    /// Most bytes that a deleted range may move to the history.
    pub(crate) room: usize,
    changes: Vec<KeyChange>,
    overlay: BTreeMap<Bytes, usize>,
    /// Bytes of the versions in `changes`.
    size: usize,
    pub(crate) flaws: EtcdFlaws,
}

/// Change of a key.
struct KeyChange {
    key: Bytes,
    revision: i64,
    /// New version; `None` for a delete.
    version: Option<KeyValue>,
    previous: PreviousVersion,
}

/// Version that a change replaces.
enum PreviousVersion {
    Known(Option<KeyValue>),
    /// The one in the snapshot, read again when it is written: a deleted range may exceed memory.
    Stored,
}

/// Progress of one transaction.
struct TxnRun<'a> {
    /// Results of the compares on the chosen path, in the order of execution.
    path: VecDeque<bool>,
    has_lease: &'a dyn Fn(i64) -> bool,
    /// Bytes of the versions that it has read.
    response_size: i64,
}

impl TxnRun<'_> {
    fn count(&mut self, version: &KeyValue) -> EtcdResult<()> {
        self.response_size += size_of(version);
        refuse_if(self.response_size > RESPONSE_SIZE_MAX as i64, EtcdError::RESPONSE_TOO_LARGE)
    }
}

impl Draft {
    pub(crate) fn new(view: MvccView, flaws: EtcdFlaws) -> Self {
        Self {
            state: view.state.clone(),
            view,
            records: WriteBatch::new(),
            room: usize::MAX,
            changes: Vec::new(),
            overlay: BTreeMap::new(),
            size: 0,
            flaws,
        }
    }

    /// Returns the approximate size of the batch in bytes.
    pub(crate) fn size(&self) -> usize {
        self.size + self.records.size()
    }

    /// Returns true if the batch has anything to write.
    pub(crate) fn has_writes(&self) -> bool {
        !self.records.is_empty() || self.state != self.view.state
    }

    /// Executes a valid operation, completely or not at all. Its changes take one revision.
    ///
    /// NB: a range at a given revision sees the snapshot only, so it has to be the first of a
    /// batch.
    pub(crate) fn execute(
        &mut self,
        operation: &Operation,
        has_lease: &dyn Fn(i64) -> bool,
    ) -> EtcdResult<OperationResult> {
        let mut run = TxnRun { path: VecDeque::new(), has_lease, response_size: 0 };
        // All compares come first, as in etcd: a nested one must not see the writes of its own
        // transaction.
        self.choose_path(operation, &mut run.path)?;
        self.atomically(|draft| draft.run(operation, &mut run))
    }

    /// Deletes keys in one revision.
    pub(crate) fn delete_keys(&mut self, keys: &BTreeSet<Bytes>) -> EtcdResult<()> {
        self.atomically(|draft| {
            for key in keys {
                if let Some(previous) = draft.get(key)? {
                    let change = draft.deletion(previous, draft.size);
                    draft.push(change);
                }
            }
            Ok(())
        })
    }

    /// Adds a change of a backup, with its own revision. It replaces an earlier change of the key
    /// in that revision: etcd lets a transaction put a key and delete an open range over it.
    pub(crate) fn replay(&mut self, version: KeyValue, is_delete: bool) -> EtcdResult<()> {
        let key = version.key.clone();
        let revision = version.mod_revision;
        // `etcdutl --bump-revision` leaves a version without a key.
        if !key.is_empty() {
            let version = (!is_delete).then_some(version);
            self.state.size += version.as_ref().map_or(0, size_of);
            let last = self.overlay.get(&key).map(|at| &mut self.changes[*at]);
            if let Some(earlier) = last.filter(|it| it.revision == revision) {
                self.size += version.as_ref().map_or(0, size_of) as usize;
                self.state.size -= earlier.version.as_ref().map_or(0, size_of);
                earlier.version = version;
            } else {
                let previous = PreviousVersion::Known(self.get(&key)?);
                self.push(KeyChange { key, revision, version, previous });
            }
        }
        self.state.revision = revision;
        Ok(())
    }

    /// Adds the keys of another store that are missing here, at their own revisions where these are
    /// still free.
    pub(crate) fn import(&mut self, mut import: Import) -> EtcdResult<()> {
        import.kvs.iter().try_for_each(check_version)?;
        if self.state.revision == 1 {
            // The other store's history is not imported, so no watch may start within it.
            self.state.compacted = import.revision;
        }
        import.kvs.sort_by_key(|version| version.mod_revision);
        for version in import.kvs {
            if self.get(&version.key)?.is_none() {
                let mod_revision = version.mod_revision.max(self.state.revision + 1);
                self.replay(KeyValue { mod_revision, ..version }, false)?;
            }
        }
        self.state.revision = self.state.revision.max(import.revision);
        Ok(())
    }

    /// Returns the keys that are attached to a lease.
    pub(crate) fn lease_keys(&self, lease: i64) -> EtcdResult<BTreeSet<Bytes>> {
        let mut keys = self.view.lease_keys(lease)?;
        // The batch may have deleted a key or moved it to another lease, so for the keys that it
        // has written only its own version counts.
        keys.retain(|key| !self.overlay.contains_key(key));
        let written = self.overlay.values().filter_map(|at| self.changes[*at].version.as_ref());
        keys.extend(written.filter(|it| it.lease == lease).map(|it| it.key.clone()));
        Ok(keys)
    }

    fn atomically<T>(&mut self, write: impl FnOnce(&mut Self) -> EtcdResult<T>) -> EtcdResult<T> {
        let before = self.changes.len();
        let result = write(self);
        if result.is_err() && self.changes.len() > before {
            // The batch goes on without this operation. The overlay is rebuilt, because the undone
            // changes may have hidden earlier ones of their keys.
            self.changes.truncate(before);
            self.overlay = self.changes.iter().map(|change| change.key.clone()).zip(0..).collect();
        }
        // Only now, so that all changes of the operation have had the same revision, and one
        // without changes takes none.
        self.state.revision = self.revision();
        self.state.size +=
            self.changes[before..].iter().flat_map(|it| &it.version).map(size_of).sum::<i64>();
        result
    }

    /// Returns the revision including the changes of the running transaction.
    fn revision(&self) -> i64 {
        self.changes.last().map_or(0, |change| change.revision).max(self.state.revision)
    }

    /// Evaluates all compares, also nested ones, on the state before the transaction.
    fn choose_path(&self, operation: &Operation, path: &mut VecDeque<bool>) -> EtcdResult<()> {
        let Operation::RequestTxn(txn) = operation else { return Ok(()) };
        let mut holds = true;
        for compare in &txn.compare {
            holds = holds && self.holds(compare)?;
        }
        path.push_back(holds);
        operations(if holds { &txn.success } else { &txn.failure })
            .try_for_each(|it| self.choose_path(it, path))
    }

    /// Returns true if all keys of the range satisfy a compare. A missing key has zeros, and no
    /// value.
    fn holds(&self, compare: &Compare) -> EtcdResult<bool> {
        let mut result = None;
        self.scan(&compare.key, &compare.range_end, &mut |version| {
            Ok(*result.insert(satisfies(&version, compare)))
        })?;
        Ok(result.unwrap_or_else(|| {
            compare.target() != CompareTarget::Value && satisfies(&KeyValue::default(), compare)
        }))
    }

    fn run(&mut self, operation: &Operation, run: &mut TxnRun<'_>) -> EtcdResult<OperationResult> {
        Ok(match operation {
            Operation::RequestRange(range) => {
                refuse_if(
                    run.response_size > self.state.size + TXN_REREAD_SIZE_MAX,
                    EtcdError::TXN_RESPONSE_TOO_LARGE,
                )?;
                let response = self.range(range)?;
                response.kvs.iter().try_for_each(|version| run.count(version))?;
                OperationResult::ResponseRange(response)
            }
            Operation::RequestPut(put) => OperationResult::ResponsePut(self.put(put, run)?),
            Operation::RequestDeleteRange(delete) => {
                OperationResult::ResponseDeleteRange(self.delete_range(delete, run)?)
            }
            Operation::RequestTxn(txn) => {
                let succeeded = run.path.pop_front().unwrap_or_default();
                let mut responses = Vec::new();
                for nested in operations(if succeeded { &txn.success } else { &txn.failure }) {
                    responses.push(ResponseOp { response: Some(self.run(nested, run)?) });
                }
                OperationResult::ResponseTxn(TxnResponse {
                    header: header(0),
                    succeeded,
                    responses,
                })
            }
        })
    }

    fn range(&self, range: &RangeRequest) -> EtcdResult<RangeResponse> {
        let keys = span(&range.key, &range.range_end);
        let is_unchanged = self.overlay.range::<[u8], _>(bounds(&keys)).next().is_none();
        // The view is faster, since it counts keys by its index. It is right unless the batch has
        // written within the range.
        if range.revision > 0 || is_unchanged {
            return Ok(RangeResponse {
                header: header(self.revision()),
                ..self.view.range(range)?
            });
        }
        let scan = |visit: VersionVisitor<'_>| self.scan(&range.key, &range.range_end, visit);
        let count_from = |first: &Bytes| {
            let mut count = 0;
            self.scan(first, &range.range_end, &mut |_| {
                count += 1;
                Ok(true)
            })?;
            Ok(count)
        };
        collect(range, self.revision(), scan, count_from)
    }

    fn put(&mut self, put: &PutRequest, run: &TxnRun<'_>) -> EtcdResult<PutResponse> {
        let previous = self.get(&put.key)?;
        let existing = || previous.as_ref().ok_or(EtcdError::KEY_NOT_FOUND);
        let revision = self.state.revision + 1;
        let version = KeyValue {
            key: put.key.clone(),
            create_revision: previous.as_ref().map_or(revision, |it| it.create_revision),
            mod_revision: revision,
            version: previous.as_ref().map_or(0, |it| it.version) + 1,
            value: if put.ignore_value { existing()?.value.clone() } else { put.value.clone() },
            lease: if put.ignore_lease { existing()?.lease } else { put.lease },
        };
        refuse_if(put.lease != 0 && !(run.has_lease)(put.lease), EtcdError::LEASE_NOT_FOUND)?;
        let prev_kv = previous.as_ref().filter(|_| put.prev_kv).cloned();
        self.push(KeyChange {
            key: put.key.clone(),
            revision,
            version: Some(version),
            previous: PreviousVersion::Known(previous),
        });
        Ok(PutResponse { header: header(revision), prev_kv })
    }

    fn delete_range(
        &mut self,
        delete: &DeleteRangeRequest,
        run: &mut TxnRun<'_>,
    ) -> EtcdResult<DeleteRangeResponse> {
        let mut changes = Vec::new();
        let mut prev_kvs = Vec::new();
        let mut size = self.size;
        self.scan(&delete.key, &delete.range_end, &mut |previous| {
            if delete.prev_kv {
                run.count(&previous)?;
                prev_kvs.push(previous.clone());
            }
            let before = size;
            size += size_of(&previous) as usize;
            refuse_if(size - self.size > self.room, EtcdError::NO_SPACE)?;
            changes.push(self.deletion(previous, before));
            Ok(true)
        })?;
        let deleted = changes.len() as i64;
        // Only after the scan, which may still refuse the whole range.
        for change in changes {
            self.push(change);
        }
        Ok(DeleteRangeResponse { header: header(self.revision()), deleted, prev_kvs })
    }

    /// Returns the change that deletes a version, for a batch that has `size` bytes so far.
    fn deletion(&self, previous: KeyValue, size: usize) -> KeyChange {
        // A version of this batch is in no snapshot, and cannot be read again.
        let is_stored = previous.mod_revision <= self.view.state.revision;
        KeyChange {
            // A slice would keep the block with the value in memory.
            key: Bytes::copy_from_slice(&previous.key),
            revision: self.state.revision + 1,
            version: None,
            previous: if is_stored && size > ENTRY_SIZE {
                PreviousVersion::Stored
            } else {
                PreviousVersion::Known(Some(previous))
            },
        }
    }

    fn push(&mut self, change: KeyChange) {
        if let PreviousVersion::Known(previous) = &change.previous {
            self.size += previous.iter().chain(&change.version).map(size_of).sum::<i64>() as usize;
        }
        self.overlay.insert(change.key.clone(), self.changes.len());
        self.changes.push(change);
    }

    fn get(&self, key: &Bytes) -> EtcdResult<Option<KeyValue>> {
        match self.overlay.get(key).filter(|_| !self.flaws.has(EtcdFlaw::CompareMissesBatch)) {
            Some(position) => Ok(self.changes[*position].version.clone()),
            None => self.view.get(key, self.view.state.revision),
        }
    }

    /// Visits the current versions of the keys of a request.
    fn scan(&self, key: &Bytes, end: &Bytes, visit: VersionVisitor<'_>) -> EtcdResult<()> {
        if end.is_empty() {
            return self.get(key)?.map(visit).transpose().map(drop);
        }
        let keys = span(key, end);
        let written = self.overlay.range::<[u8], _>(bounds(&keys));
        let mut written =
            written.filter_map(|(_, at)| self.changes[*at].version.clone()).peekable();
        // Merges two ascending sequences. A stored version is left out if the batch has replaced or
        // deleted its key.
        let mut goes_on = true;
        self.view.scan(&keys, self.view.state.revision, &mut |stored| {
            while goes_on && let Some(version) = written.next_if(|it| it.key < stored.key) {
                goes_on = visit(version)?;
            }
            goes_on = goes_on && (self.overlay.contains_key(&stored.key) || visit(stored)?);
            Ok(goes_on)
        })?;
        while goes_on && let Some(version) = written.next() {
            goes_on = visit(version)?;
        }
        Ok(())
    }
}

/// Evaluates a compare. An operand of another kind than the target counts as zero or empty.
pub(crate) fn satisfies(version: &KeyValue, compare: &Compare) -> bool {
    use {CompareTarget as Target, TargetUnion as Operand};
    let target = compare.target();
    let (number, bytes) = match (target, &compare.target_union) {
        (Target::Version, Some(Operand::Version(it)))
        | (Target::Create, Some(Operand::CreateRevision(it)))
        | (Target::Mod, Some(Operand::ModRevision(it)))
        | (Target::Lease, Some(Operand::Lease(it))) => (*it, &[][..]),
        (Target::Value, Some(Operand::Value(it))) => (0, &it[..]),
        _ => (0, &[][..]),
    };
    let order = match target {
        Target::Version => version.version.cmp(&number),
        Target::Create => version.create_revision.cmp(&number),
        Target::Mod => version.mod_revision.cmp(&number),
        Target::Lease => version.lease.cmp(&number),
        Target::Value => version.value[..].cmp(bytes),
    };
    match compare.result() {
        CompareResult::Equal => order.is_eq(),
        CompareResult::Greater => order.is_gt(),
        CompareResult::Less => order.is_lt(),
        CompareResult::NotEqual => order.is_ne(),
    }
}

#[cfg(test)]
mod tests {
    use kiva_engine::Engine;
    use kiva_engine::memory::MemoryEngine;

    use super::*;

    #[test]
    fn a_transaction_cannot_multiply_its_response_without_end() {
        let view = MvccView::open(MemoryEngine::new().snapshot()).unwrap();
        let mut draft = Draft::new(view, EtcdFlaws::NONE);
        let value = vec![0; 1 << 20].into();
        let put = PutRequest { key: "a".into(), value, ..Default::default() };
        draft.execute(&Operation::RequestPut(put), &|_| false).unwrap();
        let mut read = |count| {
            let get = RangeRequest { key: "a".into(), ..Default::default() };
            let success = vec![RequestOp { request: Some(Operation::RequestRange(get)) }; count];
            let txn = TxnRequest { success, ..Default::default() };
            draft.execute(&Operation::RequestTxn(txn), &|_| false).map(drop)
        };
        assert_eq!([read(65), read(66)], [Ok(()), Err(EtcdError::TXN_RESPONSE_TOO_LARGE)]);
    }

    #[test]
    fn each_operation_of_a_transaction_may_read_another_large_value() {
        let view = MvccView::open(MemoryEngine::new().snapshot()).unwrap();
        let mut draft = Draft::new(view, EtcdFlaws::NONE);
        let value = Bytes::from(vec![0; 1_500_000]);
        let mut gets = Vec::new();
        for number in 0..128 {
            let key = Bytes::from(vec![number]);
            let put = PutRequest { key: key.clone(), value: value.clone(), ..Default::default() };
            draft.execute(&Operation::RequestPut(put), &|_| false).unwrap();
            gets.push(Operation::RequestRange(RangeRequest { key, ..Default::default() }));
        }
        let txn = TxnRequest { success: crate::keys::branch(gets), ..Default::default() };
        assert_eq!(draft.execute(&Operation::RequestTxn(txn), &|_| false).err(), None);
    }

    #[test]
    fn a_range_is_deleted_only_if_the_history_has_room_for_it() {
        let view = MvccView::open(MemoryEngine::new().snapshot()).unwrap();
        let mut draft = Draft { room: 1_500, ..Draft::new(view, EtcdFlaws::NONE) };
        for key in ["a", "b"] {
            let put =
                PutRequest { key: key.into(), value: vec![0; 1_000].into(), ..Default::default() };
            draft.execute(&Operation::RequestPut(put), &|_| false).unwrap();
        }
        let mut delete_until = |end: &'static str| {
            let delete =
                DeleteRangeRequest { key: "a".into(), range_end: end.into(), prev_kv: false };
            draft
                .execute(&Operation::RequestDeleteRange(delete), &|_| false)
                .map(|_| draft.revision())
        };
        assert_eq!(delete_until("c"), Err(EtcdError::NO_SPACE));
        assert_eq!([delete_until("b"), delete_until("c")], [Ok(4), Ok(5)]);
    }
}
