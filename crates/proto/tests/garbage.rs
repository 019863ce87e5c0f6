//! Arbitrary bytes must never panic a decoder.
//!
//! A frame that decodes must also survive encoding and decoding again.

use std::fmt::Debug;

use bytes::Bytes;
use kiva_proto::codec::MessageFields;
use kiva_proto::shape::FieldCounter;
use kiva_proto::{MethodInfo, coprocessor, keyspacepb, kvrpcpb, pdpb, tikvpb};
use proptest::prelude::*;
use prost::Message;

/// Decodes `frame` as one type and returns whether that worked.
fn accepts<M: Message + Default + PartialEq + Debug>(frame: &[u8]) -> bool {
    let Ok(message) = M::decode(frame) else {
        return false;
    };
    let again = M::decode(&*message.encode_to_vec()).expect("encoded messages decode");
    assert_eq!(again, message);
    true
}

/// Decodes `frame` as each type that a server decodes: all batched commands, and the largest of the
/// others. Returns the number of successes.
fn decode_all(frame: &[u8]) -> usize {
    let decoders: [fn(&[u8]) -> bool; 14] = [
        accepts::<tikvpb::BatchCommandsRequest>,
        accepts::<tikvpb::BatchCommandsResponse>,
        accepts::<coprocessor::Request>,
        accepts::<kvrpcpb::PrewriteRequest>,
        accepts::<kvrpcpb::PessimisticLockRequest>,
        accepts::<kvrpcpb::ResolveLockRequest>,
        accepts::<kvrpcpb::RawBatchPutRequest>,
        accepts::<kvrpcpb::RawCasRequest>,
        accepts::<kvrpcpb::RawChecksumRequest>,
        accepts::<pdpb::GetMembersRequest>,
        accepts::<pdpb::BootstrapRequest>,
        accepts::<pdpb::RegionHeartbeatRequest>,
        accepts::<pdpb::TsoRequest>,
        accepts::<keyspacepb::LoadKeyspaceRequest>,
    ];
    decoders.iter().filter(|decode| decode(frame)).count()
}

/// A batch with data at every nesting level, as input for mutations.
fn valid_frame() -> Vec<u8> {
    use tikvpb::batch_commands_request::{Request, request::Cmd};
    let context = kvrpcpb::Context {
        region_id: 2,
        region_epoch: Some(Default::default()),
        peer: Some(Default::default()),
        resolved_locks: vec![1, u64::MAX],
        request_source: "test".to_owned(),
        ..Default::default()
    };
    let key = Bytes::from_static(b"key");
    let prewrite = kvrpcpb::PrewriteRequest {
        context: Some(context.clone()),
        mutations: vec![kvrpcpb::Mutation { key: key.clone(), ..Default::default() }; 3],
        primary_lock: key.clone(),
        start_version: u64::MAX,
        secondaries: vec![key.clone(); 3],
        pessimistic_actions: vec![0, 1, 2],
        ..Default::default()
    };
    let pair = kvrpcpb::KvPair { key: key.clone(), value: key.clone(), ..Default::default() };
    let put = kvrpcpb::RawBatchPutRequest {
        context: Some(context),
        pairs: vec![pair; 3],
        cf: "default".to_owned(),
        ttls: vec![0, 1, 2],
        ..Default::default()
    };
    let commands = [Cmd::Prewrite(prewrite), Cmd::RawBatchPut(put)];
    let batch = tikvpb::BatchCommandsRequest {
        requests: commands.into_iter().map(|cmd| Request { cmd: Some(cmd) }).collect(),
        request_ids: vec![1, 2],
    };
    batch.encode_to_vec()
}

#[test]
fn every_truncation_is_an_error_or_a_shorter_message() {
    let frame = valid_frame();
    assert!(accepts::<tikvpb::BatchCommandsRequest>(&frame));
    let accepted = (0..frame.len())
        .filter(|&length| {
            let truncated = &frame[..length];
            decode_all(truncated);
            let is_accepted = accepts::<tikvpb::BatchCommandsRequest>(truncated);
            assert_eq!(
                MessageFields::of(truncated).total().is_ok(),
                is_accepted,
                "truncated to {length}"
            );
            is_accepted
        })
        .count();
    // Only cuts between top-level fields are valid: after none, one or both requests.
    assert_eq!(accepted, 3);
}

#[test]
fn absurd_lengths_are_refused_without_memory() {
    // A key, a message and a list that claim 4 GiB and 16 EiB in a frame of a few bytes.
    for tag in [0x0a, 0x12, 0x1a, 0x3a, 0x6a] {
        for length in [&b"\xff\xff\xff\xff\x0f"[..], b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"] {
            let frame = [&[tag], length, b"x"].concat();
            assert!(!accepts::<kvrpcpb::PrewriteRequest>(&frame), "{frame:02x?}");
            decode_all(&frame);
        }
    }
}

#[test]
fn groups_nested_without_end_are_refused() {
    // Field 15 opens a group, an obsolete kind that is skipped by searching for its end.
    let frame = vec![0x7b; 100_000];
    assert_eq!(decode_all(&frame), 0);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(10_000))]

    #[test]
    fn random_bytes_never_panic(frame in prop::collection::vec(any::<u8>(), 0..256)) {
        decode_all(&frame);
    }

    #[test]
    fn mutated_frames_never_panic(
        hits in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..8),
        truncated in any::<prop::sample::Index>(),
    ) {
        let mut frame = valid_frame();
        for (at, byte) in hits {
            let at = at.index(frame.len());
            frame[at] = byte;
        }
        decode_all(&frame);
        decode_all(&frame[..truncated.index(frame.len())]);
        // The count includes every decoded field.
        if let (Ok(batch), Ok(total)) =
            (tikvpb::BatchCommandsRequest::decode(&frame[..]), MessageFields::of(&frame).total())
        {
            prop_assert!(batch.requests.len() <= total);
        }
    }
}

#[test]
fn nested_fields_are_counted_in_chunks_of_any_size() {
    let context = kvrpcpb::Context { resolved_locks: vec![1; 160], ..Default::default() };
    let pair = kvrpcpb::KvPair { key: "key".into(), value: "value".into(), ..Default::default() };
    let put = kvrpcpb::RawBatchPutRequest {
        context: Some(context),
        pairs: vec![pair; 100],
        ..Default::default()
    };
    let cmd = Some(tikvpb::batch_commands_request::request::Cmd::RawBatchPut(put));
    let requests = vec![tikvpb::batch_commands_request::Request { cmd }; 3];
    let frame = tikvpb::BatchCommandsRequest { requests, request_ids: Vec::new() }.encode_to_vec();
    let shape = MethodInfo::of("/tikvpb.Tikv/BatchCommands").expect("a method").request;
    for size in [1, 2, 7, frame.len()] {
        let mut counter = FieldCounter::new(shape, frame.len());
        let counts: Vec<_> = frame.chunks(size).map(|chunk| counter.feed(chunk)).collect();
        // Each command, its pairs, and its list of numbers.
        assert_eq!(counts.last(), Some(&Ok(3 * (1 + 100 + 11))), "chunks of {size}");
    }
    for (at, byte) in (0..200).flat_map(|at| [0, 2, 0x0a, 0x7f, 0xff].map(|byte| (at, byte))) {
        let mut changed = frame.clone();
        changed[at] = byte;
        assert!(shape.count(&changed).unwrap_or(0) <= frame.len() / 2, "{byte} at {at}");
    }
}
