//! Encoding tests of frames: round trips, damage and invalid input.

use std::sync::Arc;

use kiva_base::Region;
use kiva_raft::{
    Change, Entries, Entry, EntryId, Leave, LogSlice, Membership, MembershipChange, Snapshot,
};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use super::*;
use crate::roll_call::LogPosition;

const NO_LIMIT: usize = usize::MAX;

fn node(id: u64) -> NodeId {
    NodeId::new(id).unwrap()
}

fn peer(id: u64, store: u64) -> Peer {
    let id = PeerId::new(id).unwrap();
    let store = StoreId::new(store).unwrap();
    Peer { id, store, role: PeerRole::Voter }
}

/// Creates an envelope from peer `region * 10 + 1` on store 1 to peer `region * 10 + 2` on store 2.
fn envelope(region: u64, body: Body) -> Envelope {
    let from = peer(region * 10 + 1, 1);
    let to = peer(region * 10 + 2, 2);
    let from_node = node(from.id.get());
    let to_node = node(to.id.get());
    Envelope {
        region: RegionId::new(region).unwrap(),
        from,
        to,
        epoch: Epoch { conf_ver: 5, version: 130 },
        range: None,
        content: Content::Raft(Message { from: from_node, to: to_node, term: Term(7), body }),
    }
}

fn heartbeat(region: u64) -> Envelope {
    envelope(region, Body::Heartbeat { commit: Index(1_000_000), round: Round(70_000) })
}

fn append(region: u64, value: &Bytes) -> Envelope {
    let entry = Entry { index: Index(9), term: Term(6), payload: Payload::Command(value.clone()) };
    let previous = EntryId::new(Term(6), Index(8));
    let slice = LogSlice::new(Term(7), previous, Entries::from(entry)).unwrap();
    envelope(region, Body::Append { slice, commit: Index(8), round: Round(3) })
}

/// Creates a frame with this body and a valid checksum.
fn sealed(body: &[u8]) -> Bytes {
    let mut frame = open_frame(body.len());
    frame.extend_from_slice(body);
    close_frame(frame)
}

fn payloads() -> impl Strategy<Value = Payload> {
    let bytes = || vec(any::<u8>(), 0..40).prop_map(Bytes::from);
    let change = prop_oneof![
        (1..9_u64).prop_map(|id| Change::AddVoter(node(id))),
        (1..9_u64).prop_map(|id| Change::AddLearner(node(id))),
        (1..9_u64).prop_map(|id| Change::Remove(node(id))),
    ];
    let membership = (0..4_u8, vec(change, 0..4), bytes());
    prop_oneof![
        Just(Payload::Empty),
        bytes().prop_map(Payload::Command),
        membership.prop_map(|(kind, changes, context)| {
            Payload::Membership(Arc::new(match kind {
                0 => MembershipChange::Simple { changes, context },
                1 => MembershipChange::Joint { changes, leave: Leave::Automatic, context },
                2 => MembershipChange::Joint { changes, leave: Leave::OnRequest, context },
                _ => MembershipChange::Leave { context },
            }))
        }),
    ]
}

/// Returns any number, small ones more often.
fn number() -> impl Strategy<Value = u64> {
    prop_oneof![0..300_u64, any::<u64>()]
}

fn entry_ids() -> impl Strategy<Value = EntryId> {
    (number(), number()).prop_map(|(term, index)| EntryId::new(Term(term), Index(index)))
}

fn slices() -> impl Strategy<Value = LogSlice> {
    let entries = vec((0..3_u64, payloads()), 0..5);
    (0..u64::MAX / 2, 0..u64::MAX / 2, 0..9_u64, entries).prop_map(
        |(term, index, more, entries)| {
            let previous = EntryId::new(Term(term), Index(index));
            let mut last = previous;
            let entries: Vec<Entry> = entries
                .into_iter()
                .map(|(step, payload)| {
                    last = EntryId::new(Term(last.term.0 + step), Index(last.index.0 + 1));
                    Entry { index: last.index, term: last.term, payload }
                })
                .collect();
            LogSlice::new(Term(last.term.0 + more), previous, Entries::from(entries)).unwrap()
        },
    )
}

fn snapshots() -> impl Strategy<Value = Snapshot> {
    (entry_ids(), vec(any::<u8>(), 0..40), any::<bool>()).prop_map(|(last, data, is_joint)| {
        let parts = |ids: &[u64]| ids.iter().map(|&id| node(id)).collect::<Vec<_>>();
        let membership = if is_joint {
            let new = parts(&[1, 2, 900]);
            let old = parts(&[1, 2, 3]);
            let leave = Leave::OnRequest;
            Membership::from_parts(new, old, parts(&[4]), parts(&[3]), leave).unwrap()
        } else {
            Membership::new(parts(&[1, 2, 3]), parts(&[4]))
        };
        Snapshot { last, membership, data: data.into() }
    })
}

/// Returns every variant of a body.
fn bodies() -> impl Strategy<Value = Body> {
    let index = || number().prop_map(Index);
    let round = || number().prop_map(Round);
    let bytes = || vec(any::<u8>(), 0..20).prop_map(Bytes::from);
    let reason = prop_oneof![
        Just(VoteReason::Timeout),
        round().prop_map(|round| VoteReason::Transfer { round }),
    ];
    prop_oneof![
        entry_ids().prop_map(|last| Body::PreVote { last }),
        any::<bool>().prop_map(|granted| Body::PreVoteReply { granted }),
        (entry_ids(), reason).prop_map(|(last, reason)| Body::Vote { last, reason }),
        any::<bool>().prop_map(|granted| Body::VoteReply { granted }),
        (slices(), index(), round()).prop_map(|(slice, commit, round)| Body::Append {
            slice,
            commit,
            round
        }),
        (entry_ids(), round()).prop_map(|(matched, round)| Body::AppendAccepted { matched, round }),
        (index(), entry_ids()).prop_map(|(rejected, hint)| Body::AppendRejected { rejected, hint }),
        (index(), round()).prop_map(|(commit, round)| Body::Heartbeat { commit, round }),
        round().prop_map(|round| Body::HeartbeatReply { round }),
        snapshots().prop_map(|snapshot| Body::Snapshot(Box::new(snapshot))),
        round().prop_map(|round| Body::TimeoutNow { round }),
        Just(Body::NewerTerm),
        entry_ids().prop_map(|last| Body::Committed { last }),
        payloads().prop_map(|payload| Body::Propose { payload }),
        bytes().prop_map(|context| Body::ReadIndex { context }),
        (bytes(), index()).prop_map(|(context, index)| Body::ReadConfirmed { context, index }),
        bytes().prop_map(|context| Body::ReadRefused { context }),
        (1..u64::MAX).prop_map(|id| Body::TransferLeader { target: node(id) }),
    ]
}

fn peers() -> impl Strategy<Value = Peer> {
    (1..u64::MAX, 1..4_u64, any::<bool>()).prop_map(|(id, store, is_learner)| Peer {
        role: if is_learner { PeerRole::Learner } else { PeerRole::Voter },
        ..peer(id, store)
    })
}

fn envelopes() -> impl Strategy<Value = Envelope> {
    let nodes = option::weighted(0.2, (1..u64::MAX, 1..u64::MAX));
    let message = option::weighted(0.9, (nodes, number(), bodies()));
    // A range is not empty: its end is after its start.
    let bounds = (vec(any::<u8>(), 0..9), vec(any::<u8>(), 0..9));
    let range = bounds.prop_map(|(start, more)| {
        let end = if more.is_empty() { more } else { [&start[..], &more[..]].concat() };
        Box::new(KeyRange::new(start, end).unwrap())
    });
    let range = option::weighted(0.3, range);
    (1..u64::MAX, peers(), peers(), (number(), number()), range, message).prop_map(
        |(region, from, to, (conf_ver, version), range, message)| {
            let content = match message {
                None => Content::Removed,
                Some((nodes, term, body)) => {
                    let (from, to) = nodes.unwrap_or((from.id.get(), to.id.get()));
                    let from = node(from);
                    let to = node(to);
                    Content::Raft(Message { from, to, term: Term(term), body })
                }
            };
            let region = RegionId::new(region).unwrap();
            let epoch = Epoch { conf_ver, version };
            Envelope { region, from, to, epoch, range, content }
        },
    )
}

fn decode_all(frames: &[Bytes]) -> Vec<Envelope> {
    frames.iter().flat_map(|frame| decode_frame(frame.clone()).unwrap()).collect()
}

proptest! {
    #[test]
    fn envelopes_survive_any_frame_size(
        envelopes in vec(envelopes(), 0..20),
        bytes_max in prop_oneof![Just(NO_LIMIT), 0..200_usize],
    ) {
        let frames = encode_frames(&envelopes, bytes_max);
        for frame in &frames {
            let count = decode_frame(frame.clone()).unwrap().len();
            prop_assert!(count == 1 || (count > 1 && frame.len() <= bytes_max));
        }
        prop_assert_eq!(decode_all(&frames), envelopes);
    }

    #[test]
    fn a_changed_or_missing_byte_is_detected(
        envelopes in vec(envelopes(), 1..4),
        position: prop::sample::Index,
        mask in 1..=255_u8,
    ) {
        let frame = encode_frames(&envelopes, NO_LIMIT).remove(0);
        let position = position.index(frame.len());
        let mut damaged = frame.to_vec();
        damaged[position] ^= mask;
        prop_assert!(decode_frame(damaged.into()).is_err());
        prop_assert!(decode_frame(frame.slice(..position)).is_err());
    }

    /// Simulates a faulty sender: the checksum is valid, the contents are not.
    #[test]
    fn nonsense_with_a_good_checksum_never_panics(
        envelopes in vec(envelopes(), 1..4),
        changes in vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
        end: prop::sample::Index,
    ) {
        let frame = encode_frames(&envelopes, NO_LIMIT).remove(0);
        let mut body = frame[HEADER_SIZE..].to_vec();
        for (position, byte) in changes {
            let position = position.index(body.len());
            body[position] = byte;
        }
        body.truncate(end.index(body.len() + 1));
        if let Ok(decoded) = decode_frame(sealed(&body)) {
            prop_assert_eq!(decode_all(&encode_frames(&decoded, NO_LIMIT)), decoded);
        }
    }

    #[test]
    fn garbage_never_panics(bytes: Vec<u8>) {
        let _ = decode_frame(bytes.clone().into());
        let _ = decode_frame(sealed(&bytes));
    }

    #[test]
    fn an_estimate_is_above_what_an_envelope_takes_unless_its_numbers_are_huge(
        size in 0..100_000_usize,
    ) {
        let envelope = append(1, &Bytes::from(vec![7; size]));
        let frame = encode_frames(std::slice::from_ref(&envelope), NO_LIMIT).remove(0);
        prop_assert!(frame.len() <= HEADER_SIZE + size_estimate(&envelope));
    }
}

/// Covers OPT-msg-batch-wire.
#[test]
fn frames_keep_the_order_and_the_size_limit() {
    let small = Bytes::from(vec![1; 400]);
    let large = Bytes::from(vec![2; 5_000]);
    let mut envelopes: Vec<_> = (1..=10).map(|region| append(region, &small)).collect();
    envelopes.insert(5, append(5, &large));
    let frames = encode_frames(&envelopes, 1_000);
    let counts: Vec<_> = frames.iter().map(|f| decode_frame(f.clone()).unwrap().len()).collect();
    assert_eq!(counts, [2, 2, 1, 1, 2, 2, 1]);
    assert!(frames.iter().all(|frame| frame.len() <= 1_000 || frame.len() > 5_000));
    assert_eq!(decode_all(&frames), envelopes);
    assert_eq!(encode_frames(&[], 1_000), Vec::<Bytes>::new());
}

/// Covers OPT-msg-batch-wire.
#[test]
fn the_heartbeats_of_many_regions_are_one_small_frame() {
    let heartbeats: Vec<_> = (100_000..110_000).map(heartbeat).collect();
    let frames = encode_frames(&heartbeats, 1024 * 1024);
    assert_eq!(frames.len(), 1);
    // Flags, kind and term take a byte each, the region 3, the peers 3 each, the epoch 3, the
    // commit index 3 and the round 3; the first one names the stores.
    assert_eq!(frames[0].len(), HEADER_SIZE + 2 + heartbeats.len() * 21);
}

#[test]
fn commands_are_slices_of_the_frame() {
    let envelope = append(1, &Bytes::from(vec![7; 1_000]));
    let frame = encode_frames(&[envelope], NO_LIMIT).remove(0);
    let decoded = decode_frame(frame.clone()).unwrap();
    let Content::Raft(Message { body: Body::Append { slice, .. }, .. }) = &decoded[0].content
    else {
        panic!("an append was sent");
    };
    let Payload::Command(command) = &slice.entries()[0].payload else {
        panic!("a command was sent");
    };
    assert!(frame.as_ptr_range().contains(&command.as_ptr()));
}

#[test]
fn a_frame_is_as_documented() {
    let beat = envelope(3, Body::Heartbeat { commit: Index(300), round: Round(2) });
    let mut removed = envelope(3, Body::NewerTerm);
    removed.content = Content::Removed;
    removed.to.role = PeerRole::Learner;
    let mut safe = envelope(3, Body::NewerTerm);
    let fact = |region, ts| SafeTs {
        region: RegionId::new(region).unwrap(),
        version: 5,
        index: Index(9),
        ts: Timestamp(ts),
    };
    safe.content = Content::SafeTs(vec![fact(3, 1), fact(4, 300)]);
    let frame = encode_frames(&[beat, removed, safe.clone()], NO_LIMIT).remove(0);
    // Flags, stores 1 and 2, region 3, peers 31 and 32, epoch 5 and 130, a heartbeat of term 7,
    // commit index 300, round 2.
    let beat = [0, 1, 2, 3, 31, 32, 5, 0x82, 1, 8, 7, 0xAC, 2, 2];
    let removed = [0x06, 3, 31, 32, 5, 0x82, 1, 0];
    // Two regions, each with a version, an index and a timestamp.
    let facts = [0x04, 3, 31, 32, 5, 0x82, 1, 19, 2, 3, 5, 9, 1, 4, 5, 9, 0xAC, 2];
    let body = [&beat[..], &removed[..], &facts[..]].concat();
    assert_eq!(frame[0], 1);
    assert_eq!(frame[1..5], crc32fast::hash(&body).to_le_bytes());
    assert_eq!(frame[5..], body);
    assert_eq!(decode_frame(frame).unwrap().pop(), Some(safe));
}

#[test]
fn hibernation_messages_survive_encoding() {
    let contents = [Content::Hibernate { term: Term(7), last: EntryId::new(Term(6), Index(300)) }];
    let known = LogPosition { log: u64::MAX, version: 9 };
    let region = RegionId::new(300).unwrap();
    let changes = vec![(region, None), (region, Some(EntryId::new(Term(6), Index(300))))];
    let roll_call = [
        RollCallMsg::Call { id: 4, known },
        RollCallMsg::Answer { id: 4, after: 2, until: known, is_complete: false, changes },
        RollCallMsg::Answer { id: 4, after: 9, until: known, is_complete: true, changes: vec![] },
        RollCallMsg::SafeTs { ts: Timestamp(77), known, except: vec![region] },
    ];
    let roll_call = roll_call.map(|message| Content::RollCall(Box::new(message)));
    let handover = [HandoverMsg::Request, HandoverMsg::Offer(Timestamp(77))].map(Content::Handover);
    let probes = [LinkProbeMsg::Request, LinkProbeMsg::Reply, LinkProbeMsg::ReplyAndRequest];
    let contents = contents.into_iter().chain(probes.map(Content::LinkProbe));
    let contents = contents.chain([Content::StoreAlive]).chain(roll_call).chain(handover);
    let envelopes: Vec<_> =
        contents.map(|content| Envelope { content, ..envelope(3, Body::NewerTerm) }).collect();
    let frame = encode_frames(&envelopes, NO_LIMIT).remove(0);
    assert_eq!(decode_frame(frame).unwrap(), envelopes);
}

#[test]
fn merge_messages_survive_encoding() {
    let source = Region {
        id: RegionId::new(4).unwrap(),
        range: KeyRange::new("a", "m").unwrap(),
        epoch: Epoch { conf_ver: 2, version: 3 },
        peers: vec![peer(41, 1), peer(42, 2)],
    };
    let take = |is_cancel| MergeMsg::Request { source: Box::new(source.clone()), is_cancel };
    let messages = [MergeMsg::StepDone(300), take(false), take(true), MergeMsg::Refused];
    let envelopes = messages.map(|message| Envelope {
        content: Content::Merge(message),
        ..envelope(3, Body::NewerTerm)
    });
    let frame = encode_frames(&envelopes, NO_LIMIT).remove(0);
    assert_eq!(decode_frame(frame).unwrap(), envelopes);
}

#[test]
fn consistency_messages_survive_encoding() {
    let found = ConsistencyMsg::Digest { index: Index(300), sum: u64::MAX };
    let envelopes = [found, ConsistencyMsg::Divergent].map(|message| Envelope {
        content: Content::Compare(message),
        ..envelope(3, Body::NewerTerm)
    });
    let frame = encode_frames(&envelopes, NO_LIMIT).remove(0);
    assert_eq!(decode_frame(frame).unwrap(), envelopes);
}

#[test]
fn repair_messages_survive_encoding() {
    use crate::repair::{Patch, PatchRequest};
    let gc_watermark = Timestamp(9);
    let ranges = vec![
        (kiva_engine::Cf::Write, KeyRange::prefix("a")),
        (kiva_engine::Cf::Lock, KeyRange::ALL),
    ];
    let messages = [
        RepairMsg::Damaged,
        RepairMsg::Outvoted,
        RepairMsg::Request(PatchRequest { id: 300, gc_watermark, ranges }),
        RepairMsg::Patch(Patch { version: 2, applied: Index(7), gc_watermark, batch: "b".into() }),
        RepairMsg::NoCopy(300),
        RepairMsg::EntryRequest(vec![EntryId::new(Term(2), Index(300))]),
        RepairMsg::Entries(vec![
            Entry { index: Index(7), term: Term(2), payload: Payload::Empty },
            Entry { index: Index(300), term: Term(3), payload: Payload::Command("c".into()) },
        ]),
    ];
    let envelopes = messages.map(|message| Envelope {
        content: Content::Repair(Box::new(message)),
        ..envelope(3, Body::NewerTerm)
    });
    let frame = encode_frames(&envelopes, NO_LIMIT).remove(0);
    assert_eq!(decode_frame(frame).unwrap(), envelopes);
}

#[test]
fn malformed_frames_are_rejected() {
    let refused = |body: &[u8]| decode_frame(sealed(body)).unwrap_err();
    let flags = refused(&[0x20, 1, 2, 3, 31, 32, 5, 1, 12, 7]);
    assert_eq!(flags, DecodeError::Malformed("the flags of an envelope"));
    let backwards = refused(&[0x10, 1, 2, 3, 31, 32, 5, 1, 1, b'b', 1, b'a', 12, 7]);
    assert_eq!(backwards, DecodeError::Malformed("the range of a region"));
    let nowhere = refused(&[0x04, 3, 31, 32, 5, 1, 12, 7]);
    assert_eq!(nowhere, DecodeError::Malformed("the id of a store"));
    let nobody = refused(&[0, 1, 2, 3, 0, 32, 5, 1, 12, 7]);
    assert_eq!(nobody, DecodeError::Malformed("the id of a peer"));
    let kind = refused(&[0, 1, 2, 3, 31, 32, 5, 1, 99, 7]);
    assert_eq!(kind, DecodeError::Malformed("the kind of a message"));
    // A huge count of regions, and bytes for one.
    let many = refused(&[0, 1, 2, 3, 31, 32, 5, 1, 19, 0xFF, 0xFF, 0x7F, 3, 9, 1]);
    assert_eq!(many, DecodeError::Truncated("safe timestamps"));
    // The leader has term 1, its entry term 2.
    let append = [0, 1, 2, 3, 31, 32, 5, 1, 5, 7, 0, 0, 1, 1, 8, 1, 1, 0, 0];
    assert_eq!(refused(&append), DecodeError::Malformed("a run of entries"));
    let mut newer = sealed(&[]).to_vec();
    newer[0] = 2;
    let newer = decode_frame(newer.into());
    assert_eq!(newer, Err(DecodeError::Malformed("the version of a frame")));
}
