//! Range requests: limit, count, filters and order.

mod encoded;
mod stream;

use std::cmp::Ordering;

use bytes::Bytes;
use kiva_base::Order;

use crate::error::{EtcdError, EtcdResult};
use crate::keys::span;
use crate::limits::{ITEM_OVERHEAD, RESPONSE_SIZE_MAX, SHORT_LIST_SIZE};
use crate::pb::range_request::{SortOrder, SortTarget};
use crate::pb::{KeyValue, RangeRequest, RangeResponse, ResponseHeader};
use crate::records::{LATEST, encode_version, size_of};
use crate::validate::refuse_if;
use crate::view::{MvccView, VersionVisitor};
pub use encoded::EncodedList;
use encoded::StoredVersion;

impl MvccView {
    /// Executes a range request.
    pub fn range(&self, request: &RangeRequest) -> EtcdResult<RangeResponse> {
        let revision = self.readable(request.revision)?;
        let RangeRequest { key, range_end, .. } = request;
        let scan = |visit: VersionVisitor<'_>| {
            if range_end.is_empty() {
                self.get(key, revision)?.map(visit).transpose().map(drop)
            } else {
                self.scan(&span(key, range_end), revision, visit)
            }
        };
        let count_from = |first: &Bytes| match range_end[..] {
            [] => Ok(i64::from(self.get(key, revision)?.is_some())),
            _ => self.count(&span(first, range_end), revision),
        };
        collect(request, self.state.revision, scan, count_from)
    }

    /// Returns true for a range with so little data that it need not queue behind long lists.
    pub(crate) fn is_short(&self, request: &RangeRequest) -> EtcdResult<bool> {
        if !self.is_latest(self.readable(request.revision)?) {
            return Ok(false);
        }
        let keys = span(&request.key, &request.range_end);
        let mut stored = self.snapshot.iter(LATEST, &keys, Order::Forward);
        let mut size = 0;
        while size <= SHORT_LIST_SIZE
            && let Some((key, version)) = stored.next()?
        {
            size += key.len() + version.len() + ITEM_OVERHEAD;
        }
        Ok(size <= SHORT_LIST_SIZE)
    }

    /// Executes a range request, for an encoded response. Current versions are not decoded.
    pub(crate) fn range_encoded(
        &self,
        request: &RangeRequest,
        header: Option<ResponseHeader>,
    ) -> EtcdResult<EncodedList> {
        if !is_plain(request) {
            let mut response = self.range(request)?;
            let versions = response.kvs.drain(..).map(to_stored).collect();
            return Ok(EncodedList::new(versions, &RangeResponse { header, ..response }));
        }
        let revision = self.readable(request.revision)?;
        let keys = span(&request.key, &request.range_end);
        let limit = limit(request);
        let mut versions = Vec::new();
        let mut size = 0;
        let mut first_left_out = None;
        let mut add = |version: StoredVersion| {
            if versions.len() == limit {
                first_left_out = Some(version.0);
                return Ok(false);
            }
            size += encoded::size_of(&version);
            versions.push(version);
            refuse_if(size > RESPONSE_SIZE_MAX - ITEM_OVERHEAD, EtcdError::RESPONSE_TOO_LARGE)?;
            Ok(true)
        };
        if self.is_latest(revision) {
            let mut stored = self.snapshot.iter(LATEST, &keys, Order::Forward);
            while let Some(version) = stored.next()?
                && add(version)?
            {}
        } else {
            self.scan(&keys, revision, &mut |version| add(to_stored(version)))?;
        }
        let more = first_left_out.is_some();
        let mut count = versions.len() as i64;
        if let Some(first) = first_left_out {
            count += self.count(&span(&first, &request.range_end), revision)?;
        }
        Ok(EncodedList::new(versions, &RangeResponse { header, kvs: Vec::new(), more, count }))
    }
}

fn to_stored(version: KeyValue) -> StoredVersion {
    let stored = encode_version(&version).into();
    (version.key, stored)
}

/// Returns a header with a revision only, as within a transaction.
pub(crate) fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..Default::default() })
}

/// Builds a response from the versions that `scan` visits. `count_from` returns the number of the
/// request's keys from one of them on, so that the scan can end at the limit.
pub(crate) fn collect(
    request: &RangeRequest,
    revision: i64,
    scan: impl FnOnce(VersionVisitor<'_>) -> EtcdResult<()>,
    count_from: impl FnOnce(&Bytes) -> EtcdResult<i64>,
) -> EtcdResult<RangeResponse> {
    if request.count_only {
        let count = count_from(&request.key)?;
        return Ok(RangeResponse { header: header(revision), count, ..Default::default() });
    }
    let limit = limit(request);
    let is_sorted = is_in_key_order(request);
    let needs_values = !request.keys_only || request.sort_target() == SortTarget::Value;
    let keep_first = |kvs: &mut Vec<KeyValue>| {
        if !is_sorted {
            kvs.sort_by(|one, other| compare(request, one, other));
        }
        kvs.truncate(limit);
    };
    let mut kvs = Vec::new();
    let mut seen = 0;
    let mut matching = 0;
    let mut size = 0;
    let mut first_left_out = None;
    scan(&mut |mut version| {
        let is_match = passes_filters(request, &version);
        matching += usize::from(is_match);
        // In key order the scan can end at the limit. In any other, the last key may sort first.
        if is_match && is_sorted && kvs.len() == limit {
            first_left_out = Some(version.key);
            return Ok(false);
        }
        // As in etcd, the count has all keys of the range, whatever the filters and the limit.
        seen += 1;
        if !is_match {
            return Ok(true);
        }
        if !needs_values {
            // A slice of the key would keep the block with the value in memory.
            version.key = Bytes::copy_from_slice(&version.key);
            version.value = Bytes::new();
        }
        size += size_of(&version);
        kvs.push(version);
        // Sorting whenever twice the limit has gathered bounds the memory by the limit, and not by
        // the range.
        if kvs.len() / 2 > limit {
            keep_first(&mut kvs);
            size = kvs.iter().map(size_of).sum();
        }
        if size > RESPONSE_SIZE_MAX as i64 { Err(EtcdError::RESPONSE_TOO_LARGE) } else { Ok(true) }
    })?;
    if let Some(first) = first_left_out {
        seen += count_from(&first)?;
    }
    keep_first(&mut kvs);
    // The values were still needed if they were the sort key.
    if request.keys_only {
        for version in &mut kvs {
            version.value = Bytes::new();
        }
    }
    Ok(RangeResponse { header: header(revision), more: matching > kvs.len(), count: seen, kvs })
}

fn limit(request: &RangeRequest) -> usize {
    usize::try_from(request.limit).ok().filter(|it| *it > 0).unwrap_or(usize::MAX)
}

fn is_in_key_order(request: &RangeRequest) -> bool {
    request.sort_target() == SortTarget::Key && request.sort_order() != SortOrder::Descend
}

/// Returns true for a request for whole versions, without filters, in key order.
fn is_plain(it: &RangeRequest) -> bool {
    is_in_key_order(it)
        && !(it.keys_only || it.count_only)
        && [
            it.min_mod_revision,
            it.max_mod_revision,
            it.min_create_revision,
            it.max_create_revision,
        ] == [0; 4]
}

fn passes_filters(request: &RangeRequest, version: &KeyValue) -> bool {
    let within = |min, revision, max| min <= revision && (max == 0 || revision <= max);
    within(request.min_mod_revision, version.mod_revision, request.max_mod_revision)
        && within(request.min_create_revision, version.create_revision, request.max_create_revision)
}

fn compare(request: &RangeRequest, one: &KeyValue, other: &KeyValue) -> Ordering {
    let ascending = match request.sort_target() {
        SortTarget::Key => one.key.cmp(&other.key),
        SortTarget::Version => one.version.cmp(&other.version),
        SortTarget::Create => one.create_revision.cmp(&other.create_revision),
        SortTarget::Mod => one.mod_revision.cmp(&other.mod_revision),
        SortTarget::Value => one.value.cmp(&other.value),
    };
    if request.sort_order() == SortOrder::Descend { ascending.reverse() } else { ascending }
}
