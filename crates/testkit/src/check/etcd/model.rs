//! Reference model of etcd's keys: a map for each revision. It shares no code with the product.

use std::collections::BTreeMap;

use bytes::Bytes;
use kiva_etcd::pb::compare::{CompareResult, TargetUnion};
use kiva_etcd::pb::range_request::{SortOrder, SortTarget};
use kiva_etcd::pb::*;

/// Current version of each key.
pub(super) type Versions = BTreeMap<Bytes, KeyValue>;

/// Operation that is executed on one revision.
pub(super) struct ModelTxn<'a> {
    /// Versions by revision, up to the one before the operation.
    history: &'a [Versions],
    versions: Versions,
    events: Vec<Event>,
}

/// Returns true if a key is among those of a request.
pub(super) fn covers(start: &Bytes, end: &Bytes, key: &Bytes) -> bool {
    match &end[..] {
        [] => key == start,
        [0] => key >= start,
        _ => start <= key && key < end,
    }
}

/// Executes an operation on the last revision of `history`. Returns its result and its events.
pub(super) fn execute(
    history: &[Versions],
    operation: &Operation,
) -> (OperationResult, Vec<Event>) {
    let versions = history.last().cloned().unwrap_or_default();
    let mut txn = ModelTxn { history, versions, events: Vec::new() };
    (txn.run(operation), txn.events)
}

/// Returns the event that deletes a version.
pub(super) fn deletion(previous: &KeyValue, mod_revision: i64) -> Event {
    let kv = Some(KeyValue { key: previous.key.clone(), mod_revision, ..Default::default() });
    Event { r#type: EventType::Delete.into(), kv, prev_kv: Some(previous.clone()) }
}

/// Applies an event.
pub(super) fn apply(versions: &mut Versions, event: &Event) {
    let version = event.kv.clone().unwrap_or_default();
    match event.r#type() {
        EventType::Put => versions.insert(version.key.clone(), version),
        EventType::Delete => versions.remove(&version.key),
    };
}

/// Removes all headers, which the model does not produce.
pub(super) fn strip_headers(result: &mut OperationResult) {
    match result {
        OperationResult::ResponseRange(it) => it.header = None,
        OperationResult::ResponsePut(it) => it.header = None,
        OperationResult::ResponseDeleteRange(it) => it.header = None,
        OperationResult::ResponseTxn(it) => {
            it.header = None;
            for response in it.responses.iter_mut().flat_map(|it| &mut it.response) {
                strip_headers(response);
            }
        }
    }
}

fn select(versions: &Versions, start: &Bytes, end: &Bytes) -> Vec<KeyValue> {
    versions.values().filter(|it| covers(start, end, &it.key)).cloned().collect()
}

impl ModelTxn<'_> {
    fn run(&mut self, operation: &Operation) -> OperationResult {
        let revision = self.history.len() as i64;
        match operation {
            Operation::RequestRange(range) => OperationResult::ResponseRange(self.range(range)),
            Operation::RequestPut(put) => {
                let previous = self.versions.get(&put.key).cloned();
                let version = KeyValue {
                    key: put.key.clone(),
                    create_revision: previous.as_ref().map_or(revision, |it| it.create_revision),
                    mod_revision: revision,
                    version: previous.as_ref().map_or(1, |it| it.version + 1),
                    value: put.value.clone(),
                    lease: put.lease,
                };
                self.change(Event { r#type: 0, kv: Some(version), prev_kv: previous.clone() });
                let prev_kv = previous.filter(|_| put.prev_kv);
                OperationResult::ResponsePut(PutResponse { header: None, prev_kv })
            }
            Operation::RequestDeleteRange(delete) => {
                let found = select(&self.versions, &delete.key, &delete.range_end);
                for previous in found.iter() {
                    self.change(deletion(previous, revision));
                }
                OperationResult::ResponseDeleteRange(DeleteRangeResponse {
                    header: None,
                    deleted: found.len() as i64,
                    prev_kvs: if delete.prev_kv { found } else { Vec::new() },
                })
            }
            Operation::RequestTxn(txn) => {
                let succeeded = txn.compare.iter().all(|it| self.holds(it));
                let branch = if succeeded { &txn.success } else { &txn.failure };
                let responses = branch.iter().flat_map(|it| &it.request);
                let responses = responses.map(|it| ResponseOp { response: Some(self.run(it)) });
                let responses = responses.collect();
                OperationResult::ResponseTxn(TxnResponse { header: None, succeeded, responses })
            }
        }
    }

    fn change(&mut self, event: Event) {
        apply(&mut self.versions, &event);
        self.events.push(event);
    }

    fn range(&self, range: &RangeRequest) -> RangeResponse {
        let old = self.history.get(range.revision as usize).filter(|_| range.revision > 0);
        let mut kvs = select(old.unwrap_or(&self.versions), &range.key, &range.range_end);
        let count = kvs.len() as i64;
        if (range.sort_target(), range.sort_order()) == (SortTarget::Mod, SortOrder::Descend) {
            kvs.sort_by_key(|it| -it.mod_revision);
        }
        kvs.retain(|it| !range.count_only && it.mod_revision >= range.min_mod_revision);
        let more = range.limit > 0 && kvs.len() as i64 > range.limit;
        kvs.truncate(if more { range.limit as usize } else { usize::MAX });
        for it in kvs.iter_mut().filter(|_| range.keys_only) {
            it.value.clear();
        }
        RangeResponse { header: None, kvs, more, count }
    }

    /// Evaluates a compare of one key, on the state before the operation.
    fn holds(&self, compare: &Compare) -> bool {
        let found = self.history.last().and_then(|before| before.get(&compare.key));
        let version = found.cloned().unwrap_or_default();
        let order = match &compare.target_union {
            Some(TargetUnion::Version(it)) => version.version.cmp(it),
            Some(TargetUnion::CreateRevision(it)) => version.create_revision.cmp(it),
            Some(TargetUnion::ModRevision(it)) => version.mod_revision.cmp(it),
            Some(TargetUnion::Lease(it)) => version.lease.cmp(it),
            Some(TargetUnion::Value(it)) if found.is_some() => version.value.cmp(it),
            _ => return false,
        };
        match compare.result() {
            CompareResult::Equal => order.is_eq(),
            CompareResult::Greater => order.is_gt(),
            CompareResult::Less => order.is_lt(),
            CompareResult::NotEqual => order.is_ne(),
        }
    }
}
