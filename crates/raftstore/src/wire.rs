//! Wire format of Raft messages between stores: all envelopes of one iteration for one store, as
//! frames.
//!
//! `docs/formats.md` has the layout. It is optimized for heartbeats, which take about twenty bytes
//! each: stores are named once per frame, peers by id, and numbers are varints. Each frame has a
//! checksum, because the one of TCP misses one damaged segment in 65,536, and damaged entries would
//! end up in a log.
//!
//! Encoding copies a command once, into the frame. Decoding copies nothing: commands are slices of
//! the frame and keep it alive.
//!
//! Input is untrusted: a frame is decoded as a whole, by the constructors that validate Raft
//! values, or rejected.

use bytes::Bytes;
use kiva_base::codec::{DecodeError, encode_varint};
use kiva_base::{Epoch, KeyRange, Peer, PeerId, PeerRole, RegionId, StoreId, Timestamp};
use kiva_raft::{Body, Index, Message, NodeId, Payload, Round, Term, VoteReason};
use kiva_raftlog::codec::{self, Input, PayloadKind};

use crate::consistency_check::ConsistencyMsg;
use crate::handover::HandoverMsg;
use crate::link_probe::LinkProbeMsg;
use crate::meta::{FieldReader, decode_named, encode_named};
use crate::repair::RepairMsg;
use crate::roll_call::RollCallMsg;
use crate::safe_ts::SafeTs;
use crate::transport::{Content, Envelope, MergeMsg};

/// Version of the layout: the first byte of every frame.
const VERSION: u8 = 1;

/// Size of version and checksum in bytes.
const HEADER_SIZE: usize = 5;

/// Size of an envelope without commands, in bytes. An upper bound unless its numbers are unusually
/// large.
pub const ENVELOPE_SIZE: usize = 64;

/// The sender is a learner.
const FROM_LEARNER: u8 = 0x01;
/// The receiver is a learner.
const TO_LEARNER: u8 = 0x02;
/// Both stores are the same as in the previous envelope.
const SAME_STORES: u8 = 0x04;
/// The Raft nodes of the message differ from the two peers.
const OTHER_NODES: u8 = 0x08;
/// The bounds of the region follow.
const HAS_RANGE: u8 = 0x10;
const FLAGS: u8 = FROM_LEARNER | TO_LEARNER | SAME_STORES | OTHER_NODES | HAS_RANGE;

const ENVELOPE: &str = "an envelope";

/// Encodes envelopes, in order, as frames of at most `bytes_max` bytes. A larger envelope gets a
/// frame of its own.
pub fn encode_frames(envelopes: &[Envelope], bytes_max: usize) -> Vec<Bytes> {
    let mut frames = Vec::new();
    let mut rest = envelopes.iter().map(size_estimate).sum::<usize>();
    let mut frame = open_frame(rest.min(bytes_max));
    let mut stores = None;
    for envelope in envelopes {
        let end = frame.len();
        encode_envelope(envelope, stores, &mut frame);
        if frame.len() > bytes_max && end > HEADER_SIZE {
            frame.truncate(end);
            frames.push(close_frame(frame));
            frame = open_frame(rest.min(bytes_max));
            encode_envelope(envelope, None, &mut frame);
        }
        stores = Some((envelope.from.store, envelope.to.store));
        rest -= size_estimate(envelope);
    }
    if frame.len() > HEADER_SIZE {
        frames.push(close_frame(frame));
    }
    frames
}

/// Decodes a frame. Commands and snapshots share its bytes.
pub fn decode_frame(frame: Bytes) -> Result<Vec<Envelope>, DecodeError> {
    const WHAT: &str = "the header of a frame";
    let mut input = Input::new(frame);
    if input.byte(WHAT)? != VERSION {
        return Err(DecodeError::Malformed("the version of a frame"));
    }
    let checksum = input.take(4, WHAT)?;
    let body = input.take(input.len(), WHAT)?;
    if crc32fast::hash(&body).to_le_bytes() != checksum[..] {
        return Err(DecodeError::Malformed("the checksum of a frame"));
    }
    let mut input = Input::new(body);
    let mut envelopes = Vec::new();
    let mut stores = None;
    while !input.is_empty() {
        let envelope = decode_envelope(&mut input, stores)?;
        stores = Some((envelope.from.store, envelope.to.store));
        envelopes.push(envelope);
    }
    Ok(envelopes)
}

/// Estimates the encoded size of an envelope, without encoding it.
pub fn size_estimate(envelope: &Envelope) -> usize {
    let bounds = |range: &KeyRange| range.start().len() + range.end().len();
    let range = envelope.range.as_deref().map_or(0, bounds);
    let message = match &envelope.content {
        Content::Raft(message) => message,
        Content::Removed | Content::Hibernate { .. } | Content::StoreAlive => return ENVELOPE_SIZE,
        Content::SafeTs(safe) => return ENVELOPE_SIZE + safe.len() * SAFE_TS_SIZE,
        Content::Repair(message) => return 2 * ENVELOPE_SIZE + message.size(),
        Content::RollCall(message) => return ENVELOPE_SIZE + message.regions() * SAFE_TS_SIZE,
        Content::Merge(MergeMsg::Request { source, .. }) => {
            return ENVELOPE_SIZE * (1 + source.peers.len()) + range + bounds(&source.range);
        }
        Content::Merge(_) | Content::Compare(_) | Content::Handover(_) | Content::LinkProbe(_) => {
            return ENVELOPE_SIZE;
        }
    };
    let payload = match &message.body {
        // Each entry begins with term, kind and length.
        Body::Append { slice, .. } => slice.entries().size() + 8 * slice.entries().len(),
        Body::Propose { payload } => payload.size(),
        Body::Snapshot(snapshot) => snapshot.data.len(),
        _ => 0,
    };
    ENVELOPE_SIZE + range + payload
}

fn open_frame(size: usize) -> Vec<u8> {
    let mut frame = Vec::with_capacity(HEADER_SIZE + size);
    frame.push(VERSION);
    frame.extend_from_slice(&[0; 4]);
    frame
}

fn close_frame(mut frame: Vec<u8>) -> Bytes {
    let checksum = crc32fast::hash(&frame[HEADER_SIZE..]);
    frame[1..HEADER_SIZE].copy_from_slice(&checksum.to_le_bytes());
    frame.into()
}

fn encode_envelope(envelope: &Envelope, stores: Option<(StoreId, StoreId)>, out: &mut Vec<u8>) {
    let Envelope { region, from, to, epoch, range, content } = envelope;
    let other_nodes = match content {
        Content::Raft(message) if !is_between(message, *from, *to) => {
            Some((message.from, message.to))
        }
        _ => None,
    };
    let same_stores = stores == Some((from.store, to.store));
    let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
    out.push(
        flag(from.role == PeerRole::Learner, FROM_LEARNER)
            | flag(to.role == PeerRole::Learner, TO_LEARNER)
            | flag(same_stores, SAME_STORES)
            | flag(other_nodes.is_some(), OTHER_NODES)
            | flag(range.is_some(), HAS_RANGE),
    );
    if !same_stores {
        encode_varint(from.store.get(), out);
        encode_varint(to.store.get(), out);
    }
    let numbers = [region.get(), from.id.get(), to.id.get(), epoch.conf_ver, epoch.version];
    for number in numbers {
        encode_varint(number, out);
    }
    if let Some((from, to)) = other_nodes {
        encode_varint(from.get(), out);
        encode_varint(to.get(), out);
    }
    if let Some(range) = range {
        codec::encode_bytes(range.start(), out);
        codec::encode_bytes(range.end(), out);
    }
    match content {
        Content::Removed => out.push(REMOVED),
        Content::StoreAlive => out.push(ALIVE),
        Content::LinkProbe(LinkProbeMsg::Request) => out.push(PROBE_REQUEST),
        Content::LinkProbe(LinkProbeMsg::Reply) => out.push(PROBE_REPLY),
        Content::LinkProbe(LinkProbeMsg::ReplyAndRequest) => out.push(PROBE_REPLY_AND_REQUEST),
        Content::Handover(HandoverMsg::Request) => out.push(HANDOVER_REQUEST),
        Content::Handover(HandoverMsg::Offer(newest)) => {
            out.push(HANDOVER_OFFER);
            encode_varint(newest.0, out);
        }
        Content::Repair(message) => {
            out.push(REPAIR);
            message.encode(out);
        }
        Content::RollCall(message) => {
            out.push(ROLL_CALL);
            message.encode(out);
        }
        Content::Hibernate { term, last } => {
            out.push(HIBERNATE);
            encode_varint(term.0, out);
            codec::encode_entry_id(*last, out);
        }
        Content::SafeTs(safe) => {
            out.push(SAFE_TS);
            encode_varint(safe.len() as u64, out);
            for SafeTs { region, version, index, ts } in safe {
                let numbers = [region.get(), *version, index.0, ts.0];
                for number in numbers {
                    encode_varint(number, out);
                }
            }
        }
        Content::Compare(ConsistencyMsg::Digest { index, sum }) => {
            out.push(DIGEST);
            encode_varint(index.0, out);
            encode_varint(*sum, out);
        }
        Content::Compare(ConsistencyMsg::Divergent) => out.push(DIVERGENT),
        Content::Merge(message) => {
            out.push(MERGE);
            match message {
                MergeMsg::StepDone(number) => {
                    out.push(0);
                    encode_varint(*number, out);
                }
                MergeMsg::Request { source, is_cancel } => {
                    out.push(if *is_cancel { 2 } else { 1 });
                    let mut region = Vec::new();
                    encode_named(source, &mut region);
                    codec::encode_bytes(&region, out);
                }
                MergeMsg::Refused => out.push(3),
            }
        }
        Content::Raft(message) => {
            out.push(kind_of(&message.body));
            encode_varint(message.term.0, out);
            encode_body(&message.body, out);
        }
    }
}

fn decode_envelope(
    input: &mut Input,
    stores: Option<(StoreId, StoreId)>,
) -> Result<Envelope, DecodeError> {
    let flags = input.byte(ENVELOPE)?;
    if flags & !FLAGS != 0 {
        return Err(DecodeError::Malformed("the flags of an envelope"));
    }
    let has = |flag| flags & flag != 0;
    let stores = if has(SAME_STORES) {
        stores
    } else {
        StoreId::new(input.varint()?).zip(StoreId::new(input.varint()?))
    };
    let (from_store, to_store) = stores.ok_or(DecodeError::Malformed("the id of a store"))?;
    let region = RegionId::new(input.varint()?);
    let region = region.ok_or(DecodeError::Malformed("the id of a region"))?;
    let mut peer = |store, is_learner| {
        let id = PeerId::new(input.varint()?);
        let id = id.ok_or(DecodeError::Malformed("the id of a peer"))?;
        let role = if is_learner { PeerRole::Learner } else { PeerRole::Voter };
        Ok(Peer { id, store, role })
    };
    let from = peer(from_store, has(FROM_LEARNER))?;
    let to = peer(to_store, has(TO_LEARNER))?;
    let epoch = Epoch { conf_ver: input.varint()?, version: input.varint()? };
    let nodes = if has(OTHER_NODES) {
        (input.varint()?, input.varint()?)
    } else {
        (from.id.get(), to.id.get())
    };
    let range = if has(HAS_RANGE) {
        let start = input.bytes(ENVELOPE)?;
        let end = input.bytes(ENVELOPE)?;
        let range = KeyRange::new(start, end).filter(|range| !range.is_empty());
        Some(Box::new(range.ok_or(DecodeError::Malformed("the range of a region"))?))
    } else {
        None
    };
    let content = decode_content(input, nodes)?;
    Ok(Envelope { region, from, to, epoch, range, content })
}

fn is_between(message: &Message, from: Peer, to: Peer) -> bool {
    message.from.get() == from.id.get() && message.to.get() == to.id.get()
}

const REMOVED: u8 = 0;
const PRE_VOTE: u8 = 1;
const PRE_VOTE_REPLY: u8 = 2;
const VOTE: u8 = 3;
const VOTE_REPLY: u8 = 4;
const APPEND: u8 = 5;
const APPEND_ACCEPTED: u8 = 6;
const APPEND_REJECTED: u8 = 7;
const HEARTBEAT: u8 = 8;
const HEARTBEAT_REPLY: u8 = 9;
const SNAPSHOT: u8 = 10;
const TIMEOUT_NOW: u8 = 11;
const NEWER_TERM: u8 = 12;
const COMMITTED: u8 = 13;
const PROPOSE: u8 = 14;
const READ_INDEX: u8 = 15;
const READ_CONFIRMED: u8 = 16;
const READ_REFUSED: u8 = 17;
const TRANSFER_LEADER: u8 = 18;
const SAFE_TS: u8 = 19;
const MERGE: u8 = 20;
const HIBERNATE: u8 = 21;
const ALIVE: u8 = 22;
const DIGEST: u8 = 23;
const DIVERGENT: u8 = 24;
const ROLL_CALL: u8 = 25;
const HANDOVER_REQUEST: u8 = 26;
const HANDOVER_OFFER: u8 = 27;
const REPAIR: u8 = 28;
const PROBE_REQUEST: u8 = 29;
const PROBE_REPLY: u8 = 30;
const PROBE_REPLY_AND_REQUEST: u8 = 31;

/// Size of one region in a safe-timestamp message, in bytes: current timestamps take nine.
const SAFE_TS_SIZE: usize = 16;

fn kind_of(body: &Body) -> u8 {
    match body {
        Body::PreVote { .. } => PRE_VOTE,
        Body::PreVoteReply { .. } => PRE_VOTE_REPLY,
        Body::Vote { .. } => VOTE,
        Body::VoteReply { .. } => VOTE_REPLY,
        Body::Append { .. } => APPEND,
        Body::AppendAccepted { .. } => APPEND_ACCEPTED,
        Body::AppendRejected { .. } => APPEND_REJECTED,
        Body::Heartbeat { .. } => HEARTBEAT,
        Body::HeartbeatReply { .. } => HEARTBEAT_REPLY,
        Body::Snapshot(_) => SNAPSHOT,
        Body::TimeoutNow { .. } => TIMEOUT_NOW,
        Body::NewerTerm => NEWER_TERM,
        Body::Committed { .. } => COMMITTED,
        Body::Propose { .. } => PROPOSE,
        Body::ReadIndex { .. } => READ_INDEX,
        Body::ReadConfirmed { .. } => READ_CONFIRMED,
        Body::ReadRefused { .. } => READ_REFUSED,
        Body::TransferLeader { .. } => TRANSFER_LEADER,
    }
}

/// Encodes the fields of a body in order. [`decode_body`] is the inverse.
fn encode_body(body: &Body, out: &mut Vec<u8>) {
    match body {
        Body::PreVote { last } | Body::Committed { last } => codec::encode_entry_id(*last, out),
        Body::PreVoteReply { granted } | Body::VoteReply { granted } => {
            out.push(u8::from(*granted));
        }
        Body::Vote { last, reason } => {
            codec::encode_entry_id(*last, out);
            match reason {
                VoteReason::Timeout => out.push(0),
                VoteReason::Transfer { round } => {
                    out.push(1);
                    encode_varint(round.0, out);
                }
            }
        }
        Body::Append { slice, commit, round } => {
            encode_varint(commit.0, out);
            encode_varint(round.0, out);
            codec::encode_slice(slice, out);
        }
        Body::AppendAccepted { matched, round } => {
            codec::encode_entry_id(*matched, out);
            encode_varint(round.0, out);
        }
        Body::AppendRejected { rejected, hint } => {
            encode_varint(rejected.0, out);
            codec::encode_entry_id(*hint, out);
        }
        Body::Heartbeat { commit, round } => {
            encode_varint(commit.0, out);
            encode_varint(round.0, out);
        }
        Body::HeartbeatReply { round } | Body::TimeoutNow { round } => {
            encode_varint(round.0, out);
        }
        Body::Snapshot(snapshot) => codec::encode_snapshot(snapshot, out),
        Body::NewerTerm => {}
        Body::Propose { payload } => {
            out.push(PayloadKind::of(payload).number());
            match payload {
                Payload::Empty => encode_varint(0, out),
                Payload::Command(bytes) => codec::encode_bytes(bytes, out),
                Payload::Membership(change) => {
                    let mut bytes = Vec::new();
                    codec::encode_change(change, &mut bytes);
                    codec::encode_bytes(&bytes, out);
                }
            }
        }
        Body::ReadIndex { context } | Body::ReadRefused { context } => {
            codec::encode_bytes(context, out);
        }
        Body::ReadConfirmed { context, index } => {
            codec::encode_bytes(context, out);
            encode_varint(index.0, out);
        }
        Body::TransferLeader { target } => encode_varint(target.get(), out),
    }
}

fn decode_content(input: &mut Input, (from, to): (u64, u64)) -> Result<Content, DecodeError> {
    let kind = input.byte(ENVELOPE)?;
    match kind {
        REMOVED => return Ok(Content::Removed),
        ALIVE => return Ok(Content::StoreAlive),
        DIGEST => {
            let index = Index(input.varint()?);
            return Ok(Content::Compare(ConsistencyMsg::Digest { index, sum: input.varint()? }));
        }
        DIVERGENT => return Ok(Content::Compare(ConsistencyMsg::Divergent)),
        HIBERNATE => {
            let term = Term(input.varint()?);
            return Ok(Content::Hibernate { term, last: codec::decode_entry_id(input)? });
        }
        REPAIR => return Ok(Content::Repair(Box::new(RepairMsg::decode(input)?))),
        ROLL_CALL => return Ok(Content::RollCall(Box::new(RollCallMsg::decode(input)?))),
        PROBE_REQUEST => return Ok(Content::LinkProbe(LinkProbeMsg::Request)),
        PROBE_REPLY => return Ok(Content::LinkProbe(LinkProbeMsg::Reply)),
        PROBE_REPLY_AND_REQUEST => return Ok(Content::LinkProbe(LinkProbeMsg::ReplyAndRequest)),
        HANDOVER_REQUEST => return Ok(Content::Handover(HandoverMsg::Request)),
        HANDOVER_OFFER => {
            return Ok(Content::Handover(HandoverMsg::Offer(Timestamp(input.varint()?))));
        }
        SAFE_TS => return decode_safe_ts(input),
        MERGE => return decode_merge(input).map(Content::Merge),
        _ => {}
    }
    let node = |id| NodeId::new(id).ok_or(DecodeError::Malformed("the id of a node"));
    let from = node(from)?;
    let to = node(to)?;
    let term = Term(input.varint()?);
    Ok(Content::Raft(Message { from, to, term, body: decode_body(kind, input)? }))
}

fn decode_safe_ts(input: &mut Input) -> Result<Content, DecodeError> {
    let count = input.count(4, "safe timestamps")?;
    let mut safe = Vec::with_capacity(count);
    for _ in 0..count {
        let region = RegionId::new(input.varint()?);
        let region = region.ok_or(DecodeError::Malformed("the id of a region"))?;
        let version = input.varint()?;
        let index = Index(input.varint()?);
        let ts = Timestamp(input.varint()?);
        safe.push(SafeTs { region, version, index, ts });
    }
    Ok(Content::SafeTs(safe))
}

fn decode_merge(input: &mut Input) -> Result<MergeMsg, DecodeError> {
    const WHAT: &str = "a message about a merge";
    let kind = input.byte(WHAT)?;
    match kind {
        0 => Ok(MergeMsg::StepDone(input.varint()?)),
        1 | 2 => {
            let bytes = input.bytes(WHAT)?;
            let mut reader = FieldReader(&bytes);
            let source = Box::new(decode_named(&mut reader)?);
            reader.end()?;
            Ok(MergeMsg::Request { source, is_cancel: kind == 2 })
        }
        3 => Ok(MergeMsg::Refused),
        _ => Err(DecodeError::Malformed(WHAT)),
    }
}

fn decode_body(kind: u8, input: &mut Input) -> Result<Body, DecodeError> {
    Ok(match kind {
        PRE_VOTE => Body::PreVote { last: codec::decode_entry_id(input)? },
        PRE_VOTE_REPLY => Body::PreVoteReply { granted: decode_bool(input)? },
        VOTE => {
            let last = codec::decode_entry_id(input)?;
            let reason = if decode_bool(input)? {
                VoteReason::Transfer { round: Round(input.varint()?) }
            } else {
                VoteReason::Timeout
            };
            Body::Vote { last, reason }
        }
        VOTE_REPLY => Body::VoteReply { granted: decode_bool(input)? },
        APPEND => {
            let commit = Index(input.varint()?);
            let round = Round(input.varint()?);
            Body::Append { slice: codec::decode_slice(input)?, commit, round }
        }
        APPEND_ACCEPTED => {
            let matched = codec::decode_entry_id(input)?;
            Body::AppendAccepted { matched, round: Round(input.varint()?) }
        }
        APPEND_REJECTED => {
            let rejected = Index(input.varint()?);
            Body::AppendRejected { rejected, hint: codec::decode_entry_id(input)? }
        }
        HEARTBEAT => {
            let commit = Index(input.varint()?);
            Body::Heartbeat { commit, round: Round(input.varint()?) }
        }
        HEARTBEAT_REPLY => Body::HeartbeatReply { round: Round(input.varint()?) },
        SNAPSHOT => Body::Snapshot(Box::new(codec::decode_snapshot(input)?)),
        TIMEOUT_NOW => Body::TimeoutNow { round: Round(input.varint()?) },
        NEWER_TERM => Body::NewerTerm,
        COMMITTED => Body::Committed { last: codec::decode_entry_id(input)? },
        PROPOSE => {
            let kind = PayloadKind::from_number(input.byte(ENVELOPE)?);
            let kind = kind.ok_or(DecodeError::Malformed("the kind of a payload"))?;
            Body::Propose { payload: codec::decode_payload(kind, input.bytes("a proposal")?)? }
        }
        READ_INDEX => Body::ReadIndex { context: input.bytes(CONTEXT)? },
        READ_CONFIRMED => {
            let context = input.bytes(CONTEXT)?;
            Body::ReadConfirmed { context, index: Index(input.varint()?) }
        }
        READ_REFUSED => Body::ReadRefused { context: input.bytes(CONTEXT)? },
        TRANSFER_LEADER => {
            let target = NodeId::new(input.varint()?);
            let target = target.ok_or(DecodeError::Malformed("the id of a node"))?;
            Body::TransferLeader { target }
        }
        _ => return Err(DecodeError::Malformed("the kind of a message")),
    })
}

const CONTEXT: &str = "the context of a read";

fn decode_bool(input: &mut Input) -> Result<bool, DecodeError> {
    match input.byte(ENVELOPE)? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(DecodeError::Malformed("a boolean")),
    }
}

#[cfg(test)]
mod tests;
