//! Region errors, key errors and locks.
//!
//! A malformed refusal is still a refusal: a command that was not executed must not count as
//! possibly executed.

use kiva_base::api_version::KeyMode;
use kiva_base::error::{
    Assertion, ConflictReason, DEADLINE_EXCEEDED, Deadlock, LockInfo, LockKind, WaitFor,
};
use kiva_base::{Key, KeyError, PeerId, RegionError, RegionId, StoreId, Timestamp};
use kiva_proto::deadlock::WaitForEntry;
use kiva_proto::{errorpb, kvrpcpb};

use super::boundaries::{bound_for, region_for};
use super::{decode_keys, decode_peer, decode_region, encode_peer};

/// Backoff in milliseconds that a busy store asks of its clients: the time in which a full queue of
/// writes or long reads becomes noticeably shorter.
const BUSY_BACKOFF_MS: u64 = 100;

/// Encodes a region error for a client of this mode: a text for humans, and one field for programs.
pub fn encode_region_error(mode: KeyMode, error: RegionError) -> errorpb::Error {
    let mut encoded = errorpb::Error { message: error.to_string(), ..Default::default() };
    match error {
        RegionError::NotLeader { region, leader } => {
            encoded.not_leader = Some(errorpb::NotLeader {
                region_id: region.get(),
                leader: leader.map(encode_peer),
            });
        }
        RegionError::RegionNotFound { region } => {
            encoded.region_not_found = Some(errorpb::RegionNotFound { region_id: region });
        }
        RegionError::KeyNotInRegion { key, region, start, end } => {
            encoded.key_not_in_region = Some(errorpb::KeyNotInRegion {
                key,
                region_id: region.get(),
                start_key: bound_for(mode, &start),
                end_key: bound_for(mode, &end),
            });
        }
        RegionError::EpochNotMatch { current } => {
            encoded.epoch_not_match = Some(errorpb::EpochNotMatch {
                current_regions: current.iter().map(|region| region_for(mode, region)).collect(),
            });
        }
        RegionError::ServerIsBusy { reason } => {
            // No backoff for an expired deadline.
            let backoff_ms = if reason == DEADLINE_EXCEEDED { 0 } else { BUSY_BACKOFF_MS };
            let busy = errorpb::ServerIsBusy { reason, backoff_ms, ..Default::default() };
            encoded.server_is_busy = Some(busy);
        }
        RegionError::StaleCommand => encoded.stale_command = Some(errorpb::StaleCommand {}),
        RegionError::StoreNotMatch { requested, actual } => {
            encoded.store_not_match = Some(errorpb::StoreNotMatch {
                request_store_id: requested,
                actual_store_id: actual.get(),
            });
        }
        RegionError::EntryTooLarge { region, size, .. } => {
            encoded.raft_entry_too_large =
                Some(errorpb::RaftEntryTooLarge { region_id: region.get(), entry_size: size });
        }
        // Clients that do not know this use of the field treat the error as permanent, which it is.
        RegionError::ResponseTooLarge { limit } => {
            encoded.raft_entry_too_large =
                Some(errorpb::RaftEntryTooLarge { region_id: 0, entry_size: limit });
        }
        RegionError::MismatchPeerId { requested, actual } => {
            encoded.mismatch_peer_id = Some(errorpb::MismatchPeerId {
                request_peer_id: requested,
                store_peer_id: actual.get(),
            });
        }
        RegionError::DataIsNotReady { region, peer, safe_ts } => {
            encoded.data_is_not_ready = Some(errorpb::DataIsNotReady {
                region_id: region.get(),
                peer_id: peer.get(),
                safe_ts: safe_ts.0,
            });
        }
        RegionError::Merging { region } => {
            encoded.proposal_in_merging_mode =
                Some(errorpb::ProposalInMergingMode { region_id: region.get() });
        }
        RegionError::FlashbackInProgress { region, start_ts } => {
            encoded.flashback_in_progress = Some(errorpb::FlashbackInProgress {
                region_id: region.get(),
                flashback_start_ts: start_ts.0,
            });
        }
        RegionError::FlashbackNotPrepared { region } => {
            encoded.flashback_not_prepared =
                Some(errorpb::FlashbackNotPrepared { region_id: region.get() });
        }
        RegionError::DiskFull { store, reason } => {
            encoded.disk_full = Some(errorpb::DiskFull { store_id: vec![store.get()], reason });
        }
        RegionError::Other(_) => {}
    }
    encoded
}

/// Decodes a region error. An unknown or malformed one keeps its text only.
pub fn decode_region_error(error: errorpb::Error) -> RegionError {
    let message = error.message.clone();
    decode_region_error_field(error).unwrap_or(RegionError::Other(message))
}

/// Decodes the errors with a field of their own; `None` for others and malformed ones.
fn decode_region_error_field(error: errorpb::Error) -> Option<RegionError> {
    if let Some(error) = error.raft_entry_too_large {
        let size = error.entry_size;
        return Some(match RegionId::new(error.region_id) {
            // The limit has no field, but stores include it in the text.
            Some(region) => RegionError::EntryTooLarge { region, size, limit: 0 },
            None => RegionError::ResponseTooLarge { limit: size },
        });
    }
    if let Some(error) = error.not_leader {
        return Some(RegionError::NotLeader {
            region: RegionId::new(error.region_id)?,
            leader: error.leader.and_then(|leader| decode_peer(leader).ok()),
        });
    }
    if let Some(error) = error.epoch_not_match {
        let regions = error.current_regions.into_iter();
        return Some(RegionError::EpochNotMatch {
            current: regions.filter_map(|found| decode_region(found).ok()).collect(),
        });
    }
    if let Some(error) = error.region_not_found {
        return Some(RegionError::RegionNotFound { region: error.region_id });
    }
    if let Some(error) = error.key_not_in_region {
        return Some(RegionError::KeyNotInRegion {
            key: error.key,
            region: RegionId::new(error.region_id)?,
            start: error.start_key,
            end: error.end_key,
        });
    }
    if let Some(error) = error.server_is_busy {
        return Some(RegionError::ServerIsBusy { reason: error.reason });
    }
    if error.stale_command.is_some() {
        return Some(RegionError::StaleCommand);
    }
    if let Some(error) = error.store_not_match {
        return Some(RegionError::StoreNotMatch {
            requested: error.request_store_id,
            actual: StoreId::new(error.actual_store_id)?,
        });
    }
    if let Some(error) = error.mismatch_peer_id {
        return Some(RegionError::MismatchPeerId {
            requested: error.request_peer_id,
            actual: PeerId::new(error.store_peer_id)?,
        });
    }
    if let Some(error) = error.data_is_not_ready {
        return Some(RegionError::DataIsNotReady {
            region: RegionId::new(error.region_id)?,
            peer: PeerId::new(error.peer_id)?,
            safe_ts: Timestamp(error.safe_ts),
        });
    }
    if let Some(error) = error.proposal_in_merging_mode {
        return Some(RegionError::Merging { region: RegionId::new(error.region_id)? });
    }
    if let Some(error) = error.flashback_in_progress {
        return Some(RegionError::FlashbackInProgress {
            region: RegionId::new(error.region_id)?,
            start_ts: Timestamp(error.flashback_start_ts),
        });
    }
    if let Some(error) = error.flashback_not_prepared {
        return Some(RegionError::FlashbackNotPrepared { region: RegionId::new(error.region_id)? });
    }
    if let Some(error) = error.disk_full {
        return Some(RegionError::DiskFull {
            store: StoreId::new(*error.store_id.first()?)?,
            reason: error.reason,
        });
    }
    None
}

/// Encodes a key error. It sets exactly one field, or a second one with the same meaning for older
/// clients.
pub fn encode_key_error(error: KeyError) -> kvrpcpb::KeyError {
    let text = error.to_string();
    let mut encoded = kvrpcpb::KeyError::default();
    match error {
        KeyError::Locked(lock) => encoded.locked = Some(encode_lock(*lock)),
        KeyError::Conflict {
            start_ts,
            conflict_start_ts,
            conflict_commit_ts,
            key,
            primary,
            reason,
        } => {
            encoded.retryable = text;
            encoded.conflict = Some(kvrpcpb::WriteConflict {
                start_ts: start_ts.0,
                conflict_ts: conflict_start_ts.0,
                key: key.0,
                primary: primary.0,
                conflict_commit_ts: conflict_commit_ts.0,
                reason: encode_conflict_reason(reason).into(),
            });
        }
        KeyError::AlreadyExist { key } => {
            encoded.already_exist = Some(kvrpcpb::AlreadyExist { key: key.0 });
        }
        KeyError::CommitTsExpired { start_ts, attempted_commit_ts, key, min_commit_ts } => {
            encoded.commit_ts_expired = Some(kvrpcpb::CommitTsExpired {
                start_ts: start_ts.0,
                attempted_commit_ts: attempted_commit_ts.0,
                key: key.0,
                min_commit_ts: min_commit_ts.0,
            });
        }
        KeyError::TxnNotFound { start_ts, primary } => {
            encoded.txn_not_found =
                Some(kvrpcpb::TxnNotFound { start_ts: start_ts.0, primary_key: primary.0 });
        }
        KeyError::PrimaryMismatch(lock) => {
            encoded.primary_mismatch =
                Some(kvrpcpb::PrimaryMismatch { lock_info: Some(encode_lock(*lock)) });
        }
        KeyError::TxnLockNotFound { key } => {
            encoded.retryable = text;
            encoded.txn_lock_not_found = Some(kvrpcpb::TxnLockNotFound { key: key.0 });
        }
        KeyError::TooOld { as_of } => {
            // Clients that do not know the second field read the first.
            encoded.abort = text;
            encoded.txn_not_found =
                Some(kvrpcpb::TxnNotFound { start_ts: as_of.0, primary_key: Default::default() });
        }
        KeyError::PessimisticLockLost { key, .. } => {
            // Clients that do not know the second field read the first.
            encoded.abort = text;
            encoded.txn_lock_not_found = Some(kvrpcpb::TxnLockNotFound { key: key.0 });
        }
        KeyError::AssertionFailed {
            start_ts,
            key,
            assertion,
            existing_start_ts,
            existing_commit_ts,
        } => {
            encoded.assertion_failed = Some(kvrpcpb::AssertionFailed {
                start_ts: start_ts.0,
                key: key.0,
                assertion: encode_assertion(assertion),
                existing_start_ts: existing_start_ts.0,
                existing_commit_ts: existing_commit_ts.0,
            });
        }
        KeyError::Deadlock(deadlock) => encoded.deadlock = Some(encode_deadlock(*deadlock)),
        KeyError::Abort(reason) => encoded.abort = reason,
    }
    encoded
}

/// Decodes a key error.
pub fn decode_key_error(error: kvrpcpb::KeyError) -> KeyError {
    if let Some(lock) = error.locked {
        return KeyError::Locked(Box::new(decode_lock(lock)));
    }
    // More specific than `retryable`, which is set as well.
    if let Some(conflict) = error.conflict {
        return decode_conflict(conflict);
    }
    if let Some(missing) = error.txn_lock_not_found {
        return KeyError::TxnLockNotFound { key: Key(missing.key) };
    }
    if let Some(exists) = error.already_exist {
        return KeyError::AlreadyExist { key: Key(exists.key) };
    }
    if let Some(expired) = error.commit_ts_expired {
        return KeyError::CommitTsExpired {
            start_ts: Timestamp(expired.start_ts),
            attempted_commit_ts: Timestamp(expired.attempted_commit_ts),
            key: Key(expired.key),
            min_commit_ts: Timestamp(expired.min_commit_ts),
        };
    }
    if let Some(missing) = error.txn_not_found {
        let start_ts = Timestamp(missing.start_ts);
        let primary = Key(missing.primary_key);
        return if error.abort.is_empty() {
            KeyError::TxnNotFound { start_ts, primary }
        } else {
            // `txn_not_found` together with `abort` means a read below the GC safe point.
            KeyError::TooOld { as_of: start_ts }
        };
    }
    if let Some(lock) = error.primary_mismatch.and_then(|error| error.lock_info) {
        return KeyError::PrimaryMismatch(Box::new(decode_lock(lock)));
    }
    if let Some(failed) = error.assertion_failed {
        return KeyError::AssertionFailed {
            start_ts: Timestamp(failed.start_ts),
            key: Key(failed.key),
            assertion: decode_assertion(failed.assertion).unwrap_or_default(),
            existing_start_ts: Timestamp(failed.existing_start_ts),
            existing_commit_ts: Timestamp(failed.existing_commit_ts),
        };
    }
    if let Some(deadlock) = error.deadlock {
        return KeyError::Deadlock(Box::new(decode_deadlock(deadlock)));
    }
    let text = match error.commit_ts_too_large {
        Some(_) => "the commit timestamp is above the limit of the request".into(),
        _ if !error.abort.is_empty() => error.abort,
        _ if !error.retryable.is_empty() => error.retryable,
        _ => "the store refuses without a reason".into(),
    };
    KeyError::Abort(text)
}

fn encode_conflict_reason(reason: ConflictReason) -> kvrpcpb::write_conflict::Reason {
    use kvrpcpb::write_conflict::Reason;
    match reason {
        ConflictReason::Optimistic => Reason::Optimistic,
        ConflictReason::PessimisticRetry => Reason::PessimisticRetry,
        ConflictReason::SelfRolledBack => Reason::SelfRolledBack,
        ConflictReason::RcCheckTs => Reason::RcCheckTs,
        ConflictReason::LazyUniquenessCheck => Reason::LazyUniquenessCheck,
    }
}

fn decode_conflict(conflict: kvrpcpb::WriteConflict) -> KeyError {
    use kvrpcpb::write_conflict::Reason;
    KeyError::Conflict {
        start_ts: Timestamp(conflict.start_ts),
        conflict_start_ts: Timestamp(conflict.conflict_ts),
        conflict_commit_ts: Timestamp(conflict.conflict_commit_ts),
        key: Key(conflict.key),
        primary: Key(conflict.primary),
        reason: match Reason::try_from(conflict.reason) {
            Ok(Reason::PessimisticRetry) => ConflictReason::PessimisticRetry,
            Ok(Reason::SelfRolledBack) => ConflictReason::SelfRolledBack,
            Ok(Reason::RcCheckTs) => ConflictReason::RcCheckTs,
            Ok(Reason::LazyUniquenessCheck) => ConflictReason::LazyUniquenessCheck,
            Ok(Reason::Optimistic | Reason::Unknown) | Err(_) => ConflictReason::Optimistic,
        },
    }
}

pub(super) fn encode_assertion(assertion: Assertion) -> i32 {
    let assertion = match assertion {
        Assertion::None => kvrpcpb::Assertion::None,
        Assertion::Exist => kvrpcpb::Assertion::Exist,
        Assertion::NotExist => kvrpcpb::Assertion::NotExist,
    };
    assertion.into()
}

/// Decodes an assertion; `None` if it is unknown.
pub(super) fn decode_assertion(number: i32) -> Option<Assertion> {
    Some(match kvrpcpb::Assertion::try_from(number).ok()? {
        kvrpcpb::Assertion::None => Assertion::None,
        kvrpcpb::Assertion::Exist => Assertion::Exist,
        kvrpcpb::Assertion::NotExist => Assertion::NotExist,
    })
}

fn encode_deadlock(deadlock: Deadlock) -> kvrpcpb::Deadlock {
    kvrpcpb::Deadlock {
        lock_ts: deadlock.lock_ts.0,
        lock_key: deadlock.lock_key.0,
        deadlock_key_hash: farmhash::fingerprint64(deadlock.deadlock_key.as_bytes()),
        wait_chain: deadlock.chain.into_iter().map(encode_wait).collect(),
        deadlock_key: deadlock.deadlock_key.0,
    }
}

/// Decodes a deadlock. Some stores give the requested key by its hash only, which an entry of the
/// wait chain matches.
fn decode_deadlock(deadlock: kvrpcpb::Deadlock) -> Deadlock {
    let wanted = deadlock.wait_chain.iter().find(|w| w.key_hash == deadlock.deadlock_key_hash);
    Deadlock {
        lock_ts: Timestamp(deadlock.lock_ts),
        lock_key: Key(deadlock.lock_key),
        deadlock_key: Key(wanted.map_or(deadlock.deadlock_key, |wait| wait.key.clone())),
        chain: deadlock.wait_chain.into_iter().map(decode_wait).collect(),
    }
}

/// Encodes a lock wait with the hash of its key, by which clients recognise the key.
pub fn encode_wait(wait: WaitFor) -> WaitForEntry {
    WaitForEntry {
        txn: wait.txn.0,
        wait_for_txn: wait.holder.0,
        key_hash: farmhash::fingerprint64(wait.key.as_bytes()),
        key: wait.key.0,
        resource_group_tag: wait.tag,
        ..Default::default()
    }
}

/// Decodes a lock wait.
pub fn decode_wait(wait: WaitForEntry) -> WaitFor {
    WaitFor {
        txn: Timestamp(wait.txn),
        holder: Timestamp(wait.wait_for_txn),
        key: Key(wait.key),
        tag: wait.resource_group_tag,
    }
}

/// Encodes a lock. A shared lock lists the locks of all its transactions, and repeats the first one
/// at the top for clients without support for shared locks.
pub fn encode_lock(lock: LockInfo) -> kvrpcpb::LockInfo {
    let kind = match lock.kind {
        _ if !lock.shared.is_empty() => kvrpcpb::Op::SharedLock,
        LockKind::Put => kvrpcpb::Op::Put,
        LockKind::Delete => kvrpcpb::Op::Del,
        LockKind::Lock => kvrpcpb::Op::Lock,
        LockKind::Pessimistic => kvrpcpb::Op::PessimisticLock,
    };
    kvrpcpb::LockInfo {
        primary_lock: lock.primary.0,
        lock_version: lock.start_ts.0,
        key: lock.key.0,
        lock_ttl: lock.ttl_ms,
        txn_size: lock.txn_size,
        lock_type: kind.into(),
        lock_for_update_ts: lock.for_update_ts.0,
        use_async_commit: lock.use_async_commit,
        min_commit_ts: lock.min_commit_ts.0,
        secondaries: lock.secondaries.into_iter().map(|Key(key)| key).collect(),
        duration_to_last_update_ms: lock.ms_since_last_update,
        shared_lock_infos: lock.shared.into_iter().map(encode_lock).collect(),
    }
}

/// Decodes a lock.
pub fn decode_lock(lock: kvrpcpb::LockInfo) -> LockInfo {
    let shared: Vec<_> = lock.shared_lock_infos.into_iter().map(decode_lock).collect();
    // The enclosing lock of shared locks has no owner.
    if let Some(first) = shared.first().cloned() {
        return LockInfo { shared, ..first };
    }
    LockInfo {
        primary: Key(lock.primary_lock),
        start_ts: Timestamp(lock.lock_version),
        key: Key(lock.key),
        ttl_ms: lock.lock_ttl,
        txn_size: lock.txn_size,
        kind: match kvrpcpb::Op::try_from(lock.lock_type) {
            Ok(kvrpcpb::Op::Del) => LockKind::Delete,
            Ok(kvrpcpb::Op::Lock) => LockKind::Lock,
            Ok(kvrpcpb::Op::PessimisticLock) => LockKind::Pessimistic,
            _ => LockKind::Put,
        },
        for_update_ts: Timestamp(lock.lock_for_update_ts),
        use_async_commit: lock.use_async_commit,
        min_commit_ts: Timestamp(lock.min_commit_ts),
        secondaries: decode_keys(lock.secondaries),
        shared,
        ms_since_last_update: lock.duration_to_last_update_ms,
    }
}

#[cfg(test)]
pub(super) mod tests;
