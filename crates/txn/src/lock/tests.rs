//! Tests of the lock format: encoding, and rejection of invalid bytes.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use super::*;

fn plain() -> Lock {
    Lock { txn_size: 2, ..Lock::new(LockKind::Put, Key::from("pk"), Timestamp(0x0102_0304), 3_000) }
}

/// The encoding is a storage format: a newer build must read the locks of an older one.
#[test]
fn the_bytes_are_as_documented() {
    let old = Lock { value_family: ValueFamily::Default, ..plain() };
    assert_eq!(old.encode(), *b"\x01P\x00\x00\x00\x00\x00\x01\x02\x03\x04\xB8\x17\x02\x02pk");
    assert_eq!(plain().encode(), [&b"\x01P\x40"[..], &old.encode()[3..]].concat());
    let full = Lock {
        short_value: Some(Bytes::from("v")),
        value_family: ValueFamily::default(),
        min_commit_ts: Timestamp(5),
        for_update_ts: Timestamp(6),
        async_commit: Some(vec![Key::from("s"), Key::from("")]),
        rollbacks: vec![Timestamp(7)],
        ..plain()
    };
    assert_eq!(
        full.encode(),
        *b"\x01P\x1F\x00\x00\x00\x00\x01\x02\x03\x04\xB8\x17\x02\x02pk\x01v\
           \x00\x00\x00\x00\x00\x00\x00\x05\x00\x00\x00\x00\x00\x00\x00\x06\
           \x02\x01s\x00\x01\x00\x00\x00\x00\x00\x00\x00\x07"
    );
    let large = Lock { generation: NonZeroU64::new(300), ..plain() };
    assert_eq!(large.encode(), [&b"\x01P\x60"[..], &plain().encode()[3..], b"\xAC\x02"].concat());
    for (kind, byte) in [
        (LockKind::Put, b'P'),
        (LockKind::Delete, b'D'),
        (LockKind::Lock, b'L'),
        (LockKind::Pessimistic, b'S'),
    ] {
        assert_eq!(Lock { kind, ..plain() }.encode()[1], byte);
    }
}

fn shared() -> Lock {
    let lock = |kind, start_ts| Lock {
        kind,
        start_ts: Timestamp(start_ts),
        for_update_ts: Timestamp(9),
        ..plain()
    };
    let locks =
        vec![lock(LockKind::Pessimistic, 5), lock(LockKind::Lock, 6), lock(LockKind::Lock, 7)];
    Lock::shared_by(locks).expect("not empty")
}

#[test]
fn a_shared_lock_has_one_encoding_for_all_its_holders() {
    let record = Bytes::from(shared().encode());
    let one = b"\x01S\x04\x00\x00\x00\x00\x00\x00\x00\x05\xB8\x17\x02\x02pk\
        \x00\x00\x00\x00\x00\x00\x00\x09";
    assert_eq!(record[..4 + one.len()], [&b"\x02L\x03\x19"[..], one].concat());
    assert!(!is_pessimistic(&record) && is_pessimistic(one));
    assert_eq!(Lock::decode(&record), Ok(shared()));
    for start_ts in [5, 6, 7, 8].map(Timestamp) {
        let own_view = shared().for_txn(start_ts);
        assert_eq!(own_view.start_ts, if start_ts.0 == 8 { Timestamp(5) } else { start_ts });
        assert_eq!(own_view.encode(), record);
        assert!(own_view.all().map(|lock| lock.start_ts.0).eq([5, 6, 7]));
    }
    // Kinds, order and number of the locks must match.
    let alone = Lock { shared_with: None, ..shared() };
    let exclusive = alone.encode();
    let two = |kind, locks: &[&Vec<u8>]| {
        let mut record = vec![VERSION_SHARED, kind, locks.len() as u8];
        for lock in locks {
            put_key(&Key((*lock).clone().into()), &mut record);
        }
        Lock::decode(&record.into())
    };
    assert_eq!(two(b'S', &[&exclusive]), Ok(Lock { shared_with: Some(vec![]), ..alone.clone() }));
    for (kind, locks) in [
        (b'L', &[&exclusive][..]),
        (b'S', &[&exclusive, &exclusive]),
        (b'S', &[]),
        (b'L', &[&plain().encode()]),
        (b'S', &[&record.to_vec()]),
    ] {
        assert!(two(kind, locks).is_err(), "{kind} {locks:?}");
    }
    for end in 0..record.len() {
        assert!(Lock::decode(&record.slice(..end)).is_err(), "truncated to {end}");
    }
    assert!(Lock::decode(&[&record[..], &[0]].concat().into()).is_err());
}

/// Covers 4A-corrupt for locks.
#[test]
fn truncated_and_extended_records_are_refused() {
    let record = Lock {
        short_value: Some(Bytes::from("value")),
        value_family: ValueFamily::default(),
        min_commit_ts: Timestamp(5),
        async_commit: Some(vec![Key::from("s")]),
        rollbacks: vec![Timestamp(7)],
        generation: NonZeroU64::new(8),
        ..plain()
    }
    .encode();
    for len in 0..record.len() {
        let truncated = Bytes::copy_from_slice(&record[..len]);
        assert!(Lock::decode(&truncated).is_err(), "truncated to {len} bytes");
    }
    let longer = [&record[..], b"\0"].concat();
    assert!(Lock::decode(&longer.into()).is_err());
}

#[test]
fn invalid_records_are_refused() {
    let with = |position: usize, byte| {
        let mut record = plain().encode();
        record[position] = byte;
        Lock::decode(&record.into())
    };
    assert!(with(0, 1).is_ok());
    assert!(with(0, 2).is_err(), "another version");
    assert!(with(1, b'R').is_err(), "another kind");
    assert!(with(2, 0x80).is_err(), "the length of no value");
    assert!(with(2, 0x41).is_err(), "a short value in the value family");

    let delete_with_value = b"\x01D\x01\0\0\0\0\0\0\0\x01\0\0\0\x01v";
    assert!(Lock::decode(&Bytes::from_static(delete_with_value)).is_err());
    let zero_min_commit_ts = b"\x01P\x02\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\0\0\0\0";
    assert!(Lock::decode(&Bytes::from_static(zero_min_commit_ts)).is_err());
    let zero_generation = b"\x01P\x20\0\0\0\0\0\0\0\x01\0\0\0\0";
    assert!(Lock::decode(&Bytes::from_static(zero_generation)).is_err());
    let long_varint = b"\x01P\x00\0\0\0\0\0\0\0\x01\x80\x00\0\0";
    assert!(Lock::decode(&Bytes::from_static(long_varint)).is_err());
    let absurd_count = b"\x01P\x08\0\0\0\0\0\0\0\x01\0\0\0\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF\x7F";
    assert!(Lock::decode(&Bytes::from_static(absurd_count)).is_err());
}

/// A TTL counts from the physical part of the start timestamp, and the physical part of the current
/// timestamp must have passed it. Covers 4C-status-ttl-matrix.
#[test]
fn only_physical_parts_decide_whether_a_lock_is_expired() {
    let lock =
        Lock { start_ts: Timestamp::new(1_000, Timestamp::PER_MS - 1), ttl_ms: 10, ..plain() };
    assert!(!lock.is_expired(Timestamp::new(1_009, Timestamp::PER_MS - 1)));
    assert!(!lock.is_expired(Timestamp::new(1_010, 0)));
    assert!(!lock.is_expired(Timestamp::new(1_010, Timestamp::PER_MS - 1)));
    assert!(lock.is_expired(Timestamp::new(1_011, 0)));
    assert!(!Lock { ttl_ms: u64::MAX, ..lock }.is_expired(Timestamp::MAX));
}

/// Generates exclusive and shared locks.
fn locks() -> impl Strategy<Value = Lock> {
    let shared = vec(exclusive_locks(), 1..4).prop_map(|locks| {
        let one = |lock: Lock| {
            let kind = match lock.kind {
                LockKind::Put | LockKind::Lock => LockKind::Lock,
                LockKind::Delete | LockKind::Pessimistic => LockKind::Pessimistic,
            };
            let lock = Lock { kind, short_value: None, async_commit: None, ..lock };
            (lock.start_ts, Lock { generation: None, value_family: ValueFamily::default(), ..lock })
        };
        let by_start: BTreeMap<_, _> = locks.into_iter().map(one).collect();
        Lock::shared_by(by_start.into_values().collect()).expect("not empty")
    });
    prop_oneof![3 => exclusive_locks(), 1 => shared]
}

fn exclusive_locks() -> impl Strategy<Value = Lock> {
    let kinds = prop_oneof![
        Just(LockKind::Put),
        Just(LockKind::Delete),
        Just(LockKind::Lock),
        Just(LockKind::Pessimistic),
    ];
    let keys = || vec(any::<u8>(), 0..20).prop_map(Key::from);
    let timestamps = || prop_oneof![Just(0), any::<u64>()].prop_map(Timestamp);
    (
        (kinds, keys(), timestamps(), any::<u64>(), any::<u64>()),
        option::of(vec(any::<u8>(), 0..=511)),
        (timestamps(), timestamps()),
        option::of(vec(keys(), 0..4)),
        (vec(timestamps(), 0..3), any::<u64>().prop_map(NonZeroU64::new), any::<bool>()),
    )
        .prop_map(|(head, value, (min_commit_ts, for_update_ts), async_commit, last)| {
            let (rollbacks, generation, is_in_value_family) = last;
            let (kind, primary, start_ts, ttl_ms, txn_size) = head;
            Lock {
                txn_size,
                value_family: ValueFamily::from_flag(
                    kind == LockKind::Put && value.is_none(),
                    is_in_value_family,
                ),
                short_value: value.filter(|_| kind == LockKind::Put).map(Bytes::from),
                min_commit_ts,
                for_update_ts,
                async_commit,
                rollbacks,
                generation,
                ..Lock::new(kind, primary, start_ts, ttl_ms)
            }
        })
}

proptest! {
    #[test]
    fn an_encoded_record_is_decoded(lock in locks()) {
        prop_assert_eq!(Lock::decode(&lock.encode().into()), Ok(lock));
    }

    /// Bytes that can be decoded are the canonical encoding of the result, and no bytes cause a
    /// panic.
    #[test]
    fn mutated_bytes_never_panic_and_one_lock_has_one_encoding(
        lock in locks(),
        changes in vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
        truncated in option::of(any::<prop::sample::Index>()),
    ) {
        let mut record = lock.encode();
        for (position, byte) in changes {
            let position = position.index(record.len());
            record[position] = byte;
        }
        if let Some(truncated) = truncated {
            record.truncate(truncated.index(record.len()));
        }
        if let Ok(decoded) = Lock::decode(&record.clone().into()) {
            prop_assert_eq!(decoded.encode(), record);
        }
    }

    #[test]
    fn garbage_never_panics(bytes: Vec<u8>) {
        let _ = Lock::decode(&bytes.clone().into());
        let _ = Lock::decode(&[&b"\x01P\x3F"[..], &bytes].concat().into());
        let _ = Lock::decode(&[&b"\x02S"[..], &bytes].concat().into());
    }
}
