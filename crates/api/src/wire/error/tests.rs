//! Tests of errors.

use kiva_base::{Epoch, KeyRange, Peer, PeerRole, Region};

use super::*;
use crate::wire::tests::{Samples, for_each_seed};

/// Key error that survives a round trip.
pub(crate) fn key_error(samples: &mut Samples) -> KeyError {
    match samples.below(10) {
        0 => KeyError::Locked(samples.lock().into()),
        1 => KeyError::Conflict {
            start_ts: samples.timestamp(),
            conflict_start_ts: samples.timestamp(),
            conflict_commit_ts: samples.timestamp(),
            key: samples.key(),
            primary: samples.key(),
            reason: samples.choice(&[
                ConflictReason::Optimistic,
                ConflictReason::PessimisticRetry,
                ConflictReason::SelfRolledBack,
                ConflictReason::RcCheckTs,
                ConflictReason::LazyUniquenessCheck,
            ]),
        },
        2 => KeyError::AlreadyExist { key: samples.key() },
        3 => KeyError::CommitTsExpired {
            start_ts: samples.timestamp(),
            attempted_commit_ts: samples.timestamp(),
            key: samples.key(),
            min_commit_ts: samples.timestamp(),
        },
        4 => KeyError::TxnNotFound { start_ts: samples.timestamp(), primary: samples.key() },
        5 => KeyError::PrimaryMismatch(samples.lock().into()),
        6 => KeyError::TxnLockNotFound { key: samples.key() },
        7 => KeyError::TooOld { as_of: samples.timestamp() },
        8 => KeyError::AssertionFailed {
            start_ts: samples.timestamp(),
            key: samples.key(),
            assertion: samples.assertion(),
            existing_start_ts: samples.timestamp(),
            existing_commit_ts: samples.timestamp(),
        },
        _ => {
            if samples.flag() {
                KeyError::Abort(samples.text())
            } else {
                KeyError::Deadlock(Box::new(Deadlock {
                    lock_ts: samples.timestamp(),
                    lock_key: samples.key(),
                    deadlock_key: samples.key(),
                    chain: samples.list(|samples| WaitFor {
                        txn: samples.timestamp(),
                        holder: samples.timestamp(),
                        key: samples.key(),
                        tag: samples.bytes(),
                    }),
                }))
            }
        }
    }
}

/// Reply with a value or an error.
pub(crate) fn reply<T>(
    samples: &mut Samples,
    value: impl Fn(&mut Samples) -> T,
) -> Result<T, KeyError> {
    if samples.flag() { Ok(value(samples)) } else { Err(key_error(samples)) }
}

fn region_error_of(samples: &mut Samples) -> RegionError {
    let region = samples.region_id();
    match samples.below(15) {
        0 => RegionError::NotLeader { region, leader: samples.maybe(Samples::peer) },
        1 => RegionError::RegionNotFound { region: samples.number() },
        2 => RegionError::KeyNotInRegion {
            key: samples.bytes(),
            region,
            start: samples.bytes(),
            end: samples.bytes(),
        },
        3 => RegionError::EpochNotMatch { current: samples.list(Samples::region) },
        4 => RegionError::ServerIsBusy { reason: samples.text() },
        5 => RegionError::StaleCommand,
        6 => RegionError::StoreNotMatch { requested: samples.number(), actual: samples.store_id() },
        // The limit is part of the text only.
        7 => RegionError::EntryTooLarge { region, size: samples.number(), limit: 0 },
        8 => RegionError::ResponseTooLarge { limit: samples.number() },
        9 => RegionError::MismatchPeerId { requested: samples.number(), actual: samples.peer_id() },
        10 => RegionError::DataIsNotReady {
            region,
            peer: samples.peer_id(),
            safe_ts: samples.timestamp(),
        },
        11 => RegionError::Merging { region },
        12 => RegionError::FlashbackInProgress { region, start_ts: samples.timestamp() },
        13 => RegionError::FlashbackNotPrepared { region },
        _ => {
            if samples.flag() {
                RegionError::DiskFull { store: samples.store_id(), reason: samples.text() }
            } else {
                RegionError::Other(samples.text())
            }
        }
    }
}

#[test]
fn an_encoded_region_error_decodes_to_itself() {
    for_each_seed(|samples| {
        let error = region_error_of(samples);
        assert_eq!(decode_region_error(encode_region_error(KeyMode::Raw, error.clone())), error);
    });
}

#[test]
fn an_encoded_key_error_decodes_to_itself() {
    for_each_seed(|samples| {
        let error = key_error(samples);
        assert_eq!(decode_key_error(encode_key_error(error.clone())), error);
    });
}

#[test]
fn a_lost_pessimistic_lock_is_a_missing_one_to_clients() {
    let key = Key::from("k");
    let lost = KeyError::PessimisticLockLost { start_ts: Timestamp(7), key: key.clone() };
    let encoded = encode_key_error(lost.clone());
    assert_eq!(encoded.abort, lost.to_string());
    assert_eq!(decode_key_error(encoded), KeyError::TxnLockNotFound { key });
}

#[test]
fn a_malformed_refusal_is_still_a_refusal() {
    let error = errorpb::Error {
        message: "not leader".into(),
        not_leader: Some(errorpb::NotLeader { region_id: 0, leader: None }),
        ..Default::default()
    };
    assert_eq!(decode_region_error(error), RegionError::Other("not leader".into()));
    let error = errorpb::Error {
        epoch_not_match: Some(errorpb::EpochNotMatch { current_regions: vec![Default::default()] }),
        ..Default::default()
    };
    assert_eq!(decode_region_error(error), RegionError::EpochNotMatch { current: vec![] });
}

#[test]
fn a_conflict_wins_over_the_word_that_comes_with_it() {
    let error = kvrpcpb::KeyError {
        retryable: "conflict".into(),
        conflict: Some(kvrpcpb::WriteConflict {
            reason: kvrpcpb::write_conflict::Reason::SelfRolledBack as i32,
            ..Default::default()
        }),
        ..Default::default()
    };
    assert!(matches!(
        decode_key_error(error),
        KeyError::Conflict { reason: ConflictReason::SelfRolledBack, .. }
    ));
}

/// Covers 2B-err-to-pb: each kind of region error sets its own field and no other.
#[test]
fn each_refusal_of_a_region_has_a_field_of_its_own() {
    let region = RegionId::new(2).unwrap();
    let store = StoreId::new(4).unwrap();
    let leader = Peer { id: PeerId::new(3).unwrap(), store, role: PeerRole::Voter };
    let epoch = Epoch { conf_ver: 5, version: 6 };
    let here = Region { id: region, range: KeyRange::ALL, epoch, peers: vec![leader] };
    macro_rules! only {
        ($field:ident, $message:ident $fields:tt) => {
            errorpb::Error { $field: Some(errorpb::$message $fields), ..Default::default() }
        };
    }
    let cases = [
        (
            RegionError::NotLeader { region, leader: Some(leader) },
            only!(not_leader, NotLeader { region_id: 2, leader: Some(encode_peer(leader)) }),
        ),
        (
            RegionError::NotLeader { region, leader: None },
            only!(not_leader, NotLeader { region_id: 2, leader: None }),
        ),
        (
            RegionError::RegionNotFound { region: 7 },
            only!(region_not_found, RegionNotFound { region_id: 7 }),
        ),
        (
            RegionError::KeyNotInRegion {
                key: "k".into(),
                region,
                start: "a".into(),
                end: "b".into(),
            },
            only!(
                key_not_in_region,
                KeyNotInRegion {
                    key: "k".into(),
                    region_id: 2,
                    start_key: "a".into(),
                    end_key: "b".into(),
                }
            ),
        ),
        (
            RegionError::EpochNotMatch { current: vec![here.clone()] },
            only!(
                epoch_not_match,
                EpochNotMatch { current_regions: vec![region_for(KeyMode::Raw, &here)] }
            ),
        ),
        (
            RegionError::ServerIsBusy { reason: "why".into() },
            only!(
                server_is_busy,
                ServerIsBusy {
                    reason: "why".into(),
                    backoff_ms: BUSY_BACKOFF_MS,
                    ..Default::default()
                }
            ),
        ),
        (RegionError::StaleCommand, only!(stale_command, StaleCommand {})),
        (
            RegionError::StoreNotMatch { requested: 9, actual: store },
            only!(store_not_match, StoreNotMatch { request_store_id: 9, actual_store_id: 4 }),
        ),
        (
            RegionError::EntryTooLarge { region, size: 8, limit: 1 },
            only!(raft_entry_too_large, RaftEntryTooLarge { region_id: 2, entry_size: 8 }),
        ),
        (
            RegionError::ResponseTooLarge { limit: 8 },
            only!(raft_entry_too_large, RaftEntryTooLarge { region_id: 0, entry_size: 8 }),
        ),
        (
            RegionError::MismatchPeerId { requested: 9, actual: leader.id },
            only!(mismatch_peer_id, MismatchPeerId { request_peer_id: 9, store_peer_id: 3 }),
        ),
        (
            RegionError::Merging { region },
            only!(proposal_in_merging_mode, ProposalInMergingMode { region_id: 2 }),
        ),
        (
            RegionError::DiskFull { store, reason: "why".into() },
            only!(disk_full, DiskFull { store_id: vec![4], reason: "why".into() }),
        ),
        (RegionError::Other("why".into()), errorpb::Error::default()),
    ];
    for (refusal, expected) in cases {
        let message = refusal.to_string();
        assert_eq!(
            encode_region_error(KeyMode::Raw, refusal),
            errorpb::Error { message, ..expected }
        );
    }
}
