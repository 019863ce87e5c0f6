//! Layout of the data in the engine.
//!
//! | family | key | value |
//! |---|---|---|
//! | [`LATEST`] | key | its current version |
//! | [`HISTORY`] | encoded key, revision | the version that this revision has replaced or deleted |
//! | [`META`] | `c`, last revision, entry | `ChangeLog`: keys that a batch has changed |
//! | | `l`, lease | `LeaseRecord` |
//! | | `k`, lease, key | empty: the key is attached |
//! | | `m`, member | `Member`: name and URLs |
//! | | `a` | `AuthState` |
//! | [`STATE`] | `s` | `GroupState` |
//!
//! A version is a `KeyValue` without its key. Numbers have eight bytes, big-endian. Old versions
//! are kept apart, so a list of current keys is one scan that passes none of them.

use bytes::Bytes;
use kiva_base::KeyRange;
use kiva_base::codec::{self, DecodeError};
use kiva_engine::{Cf, WriteBatch};
use prost::Message;

use crate::error::EtcdResult;
use crate::pb::{GroupState, KeyValue};

pub(crate) const LATEST: Cf = Cf::Default;
pub(crate) const HISTORY: Cf = Cf::Write;
pub(crate) const META: Cf = Cf::Value;
/// NB: the raftstore reports exactly the batches that write this family, and watches need all.
pub(crate) const STATE: Cf = Cf::Lock;

pub(crate) const STATE_KEY: &[u8] = b"s";
pub(crate) const AUTH_KEY: &[u8] = b"a";
pub(crate) const LEASES: &[u8] = b"l";
pub(crate) const MEMBERS: &[u8] = b"m";

pub(crate) fn history_key(key: &[u8], replaced_at: i64) -> Vec<u8> {
    let mut stored = Vec::with_capacity(codec::encoded_len(key.len()) + 8);
    codec::encode_bytes(key, &mut stored);
    stored.extend(replaced_at.to_be_bytes());
    stored
}

pub(crate) fn decode_history_key(stored: &[u8]) -> Result<(Bytes, i64), DecodeError> {
    let (key, revision) = codec::decode_bytes(stored)?;
    let revision = revision.try_into().map_err(|_| DecodeError::Malformed("a revision"))?;
    Ok((key.into(), i64::from_be_bytes(revision)))
}

/// Returns the part of the history with all versions of these keys.
pub(crate) fn history_range(keys: &KeyRange) -> KeyRange {
    let end = if keys.end().is_empty() { Vec::new() } else { history_key(keys.end(), 0) };
    KeyRange::new(history_key(keys.start(), 0), end).unwrap_or(KeyRange::EMPTY)
}

pub(crate) fn change_log_key(last_revision: i64, entry: u64) -> Vec<u8> {
    [&b"c"[..], &last_revision.to_be_bytes(), &entry.to_be_bytes()].concat()
}

/// Returns the range of the change logs with a last revision in `from..to`.
pub(crate) fn change_logs(from: i64, to: i64) -> KeyRange {
    KeyRange::new(change_log_key(from.max(0), 0), change_log_key(to.max(0), 0))
        .unwrap_or(KeyRange::EMPTY)
}

pub(crate) fn lease_key(lease: i64) -> Vec<u8> {
    [LEASES, &lease.to_be_bytes()].concat()
}

pub(crate) fn attachment_key(lease: i64, key: &[u8]) -> Vec<u8> {
    [b"k", &lease.to_be_bytes()[..], key].concat()
}

pub(crate) fn member_key(member: u64) -> Vec<u8> {
    [MEMBERS, &member.to_be_bytes()].concat()
}

pub(crate) fn encode_version(version: &KeyValue) -> Vec<u8> {
    KeyValue { key: Bytes::new(), value: version.value.clone(), ..*version }.encode_to_vec()
}

pub(crate) fn decode_version(key: Bytes, stored: Bytes) -> EtcdResult<KeyValue> {
    Ok(KeyValue { key, ..KeyValue::decode(stored)? })
}

/// Returns the bytes that a version counts for in the size of the database. Never zero.
pub(crate) fn size_of(version: &KeyValue) -> i64 {
    (version.key.len() + version.value.len() + 32) as i64
}

/// Replaces the current version of a key, and moves its attachment from the former lease.
pub(crate) fn set_latest(
    batch: &mut WriteBatch,
    key: &[u8],
    former_lease: i64,
    version: Option<&KeyValue>,
) {
    match version {
        Some(version) => batch.put(LATEST, key, &encode_version(version)),
        None => batch.delete(LATEST, key),
    }
    let lease = version.map_or(0, |version| version.lease);
    if former_lease != lease && former_lease != 0 {
        batch.delete(META, &attachment_key(former_lease, key));
    }
    if former_lease != lease && lease != 0 {
        batch.put(META, &attachment_key(lease, key), &[]);
    }
}

pub(crate) fn set_state(batch: &mut WriteBatch, state: &GroupState) {
    batch.put(STATE, STATE_KEY, &state.encode_to_vec());
}

/// Returns the state of a group without any write.
pub(crate) fn initial_state() -> GroupState {
    GroupState { revision: 1, compacted: -1, swept: -1, ..Default::default() }
}
