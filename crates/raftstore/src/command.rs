//! Encoding of log entries.
//!
//! ```text
//! entry  = kind(1) body
//! kind   = 1 write        body = varint(version) write*      write = varint(length) batch
//!          2 compact log  body = index(8) term(8)
//!          3 split        body = conf_ver(8) version(8) varint(count) piece*
//!          4 merge        body = kind(1) conf_ver(8) version(8) [region(8) varint(length) record]
//!                                or 5 region(8) all_destroyed(1)
//!          5 compare      body = vanished_ms(8)
//!          6 flashback    body = kind(1) conf_ver(8) version(8) start_ts(8)
//! piece  = varint(length) start region(8) varint(count) peer(8)*
//! change = conf_ver(8) varint(count) change*                 change = kind(1) peer(17)
//! ```
//!
//! A *write* holds the batches of one or more clients that were proposed under the same version of
//! the region's range; each is a [`WriteBatch`], byte for byte. A membership change is an entry of
//! Raft itself with a [`ChangePeers`] as its context, so every replica checks it against the epoch
//! when it is applied.
//!
//! Reads do not use the log (see [`crate::read_delegate`]).

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kiva_base::codec::{DecodeError, encode_varint, varint_len};
use kiva_base::{Epoch, Peer, PeerId, PeerRole, RegionId};
use kiva_engine::{HEADROOM, WriteBatch};
use kiva_raft::{Change, EntryId, Index, Term};
use smallvec::SmallVec;

use crate::flashback::{self, FlashbackStep};
use crate::limits::ENTRY_SIZE_MAX;
use crate::merge::{self, decode_step, encode_step};
use crate::meta::{FieldReader, encode_peer, node_id};
use crate::split::{NewRegionIds, Split};

const WRITE: u8 = 1;
const COMPACT_LOG: u8 = 2;
const SPLIT: u8 = 3;
const MERGE: u8 = 4;
const COMPARE: u8 = 5;
const FLASHBACK: u8 = 6;

const ADD_VOTER: u8 = 1;
const ADD_LEARNER: u8 = 2;
const REMOVE: u8 = 3;

/// A decoded log entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LogCommand<'a> {
    /// Writes of clients, proposed under this version of the region's range.
    Write {
        /// Required version of the range when the entry is applied.
        version: u64,
        /// Encoded batches.
        batches: SmallVec<[&'a [u8]; 1]>,
    },
    /// Truncates the log up to this entry, which no follower will need again. Independent of the
    /// epoch, because the range is not affected.
    CompactLog {
        /// Last entry to be truncated.
        upto: EntryId,
    },
    /// Splits the region.
    Split(Split),
    /// Merges the region with its neighbour.
    Merge(merge::MergeStep),
    /// Starts a consistency check of all replicas, see [`crate::consistency_check`].
    Compare {
        /// Data that may have expired by this moment is ignored, in milliseconds since 1970.
        vanished_ms: u64,
    },
    /// Begins or ends a flashback, if the region has this epoch.
    Flashback(Epoch, FlashbackStep),
}

impl<'a> LogCommand<'a> {
    /// Decodes an entry.
    pub fn decode(entry: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = FieldReader(entry);
        match reader.byte()? {
            WRITE => {
                let version = reader.varint()?;
                let mut batches = SmallVec::new();
                while !reader.0.is_empty() {
                    batches.push(reader.slice()?);
                }
                Ok(Self::Write { version, batches })
            }
            COMPACT_LOG => {
                let index = Index(reader.number()?);
                let upto = EntryId::new(Term(reader.number()?), index);
                reader.end()?;
                Ok(Self::CompactLog { upto })
            }
            SPLIT => {
                let split = decode_split(&mut reader)?;
                reader.end()?;
                Ok(Self::Split(split))
            }
            MERGE => {
                let step = decode_step(&mut reader)?;
                reader.end()?;
                Ok(Self::Merge(step))
            }
            COMPARE => {
                let vanished_ms = reader.number()?;
                reader.end()?;
                Ok(Self::Compare { vanished_ms })
            }
            FLASHBACK => {
                let (epoch, step) = flashback::decode_step(&mut reader)?;
                reader.end()?;
                Ok(Self::Flashback(epoch, step))
            }
            _ => Err(DecodeError::Malformed("an unknown kind of command")),
        }
    }

    /// Encodes a split.
    pub fn split(split: &Split) -> Bytes {
        let mut bytes = vec![SPLIT];
        bytes.extend_from_slice(&split.epoch.conf_ver.to_be_bytes());
        bytes.extend_from_slice(&split.epoch.version.to_be_bytes());
        encode_varint(split.pieces.len() as u64, &mut bytes);
        for (start, new) in &split.pieces {
            encode_varint(start.len() as u64, &mut bytes);
            bytes.extend_from_slice(start);
            bytes.extend_from_slice(&new.region.get().to_be_bytes());
            encode_varint(new.peers.len() as u64, &mut bytes);
            for id in &new.peers {
                bytes.extend_from_slice(&id.get().to_be_bytes());
            }
        }
        bytes.into()
    }

    /// Encodes a merge step.
    pub fn merge(step: &merge::MergeStep) -> Bytes {
        let mut bytes = vec![MERGE];
        encode_step(step, &mut bytes);
        bytes.into()
    }

    /// Encodes a flashback step.
    pub fn flashback(epoch: Epoch, step: FlashbackStep) -> Bytes {
        let mut bytes = vec![FLASHBACK];
        flashback::encode_step(epoch, step, &mut bytes);
        bytes.into()
    }

    /// Encodes the start of a consistency check.
    pub fn compare(vanished_ms: u64) -> Bytes {
        let mut bytes = BytesMut::with_capacity(9);
        bytes.put_u8(COMPARE);
        bytes.put_u64(vanished_ms);
        bytes.freeze()
    }

    /// Encodes a truncation of the log.
    pub fn compact_log(upto: EntryId) -> Bytes {
        let mut bytes = BytesMut::with_capacity(17);
        bytes.put_u8(COMPACT_LOG);
        bytes.put_u64(upto.index.0);
        bytes.put_u64(upto.term.0);
        bytes.freeze()
    }
}

fn decode_split(reader: &mut FieldReader<'_>) -> Result<Split, DecodeError> {
    const NO_ID: DecodeError = DecodeError::Malformed("a zero id in a split");
    let epoch = Epoch { conf_ver: reader.number()?, version: reader.number()? };
    let mut pieces = Vec::new();
    for _ in 0..reader.varint()? {
        let start = reader.bytes()?;
        let region = RegionId::new(reader.number()?).ok_or(NO_ID)?;
        let mut peers = Vec::new();
        for _ in 0..reader.varint()? {
            peers.push(PeerId::new(reader.number()?).ok_or(NO_ID)?);
        }
        pieces.push((start, NewRegionIds { region, peers }));
    }
    if pieces.is_empty() {
        Err(DecodeError::Malformed("a split without new regions"))
    } else {
        Ok(Split { epoch, pieces })
    }
}

/// Builder of an entry from the batches of several clients. Reuses the memory of the first batch.
#[derive(Debug)]
pub struct WriteEntryBuilder {
    version: u64,
    /// [`HEADROOM`], the first batch, and then the others, each preceded by its length.
    bytes: Vec<u8>,
    first_len: usize,
}

// Kind, version, and the length of an entry at most.
const _: () = assert!(1 + varint_len(u64::MAX) + varint_len(ENTRY_SIZE_MAX as u64) <= HEADROOM);

impl WriteEntryBuilder {
    /// Creates an entry with one batch, decided on under this version of the range.
    pub fn new(version: u64, batch: WriteBatch) -> Self {
        let bytes = batch.into_bytes();
        Self { version, first_len: bytes.len() - HEADROOM, bytes }
    }

    /// Returns the size of the batches in bytes.
    pub fn size(&self) -> usize {
        self.bytes.len() - HEADROOM
    }

    /// Adds a batch.
    pub fn push(&mut self, batch: &[u8]) {
        encode_varint(batch.len() as u64, &mut self.bytes);
        self.bytes.extend_from_slice(batch);
    }

    /// Encodes the entry.
    pub fn finish(mut self) -> Bytes {
        let len = self.first_len as u64;
        let start = HEADROOM - 1 - varint_len(self.version) - varint_len(len);
        self.bytes[start] = WRITE;
        let mut at = start + 1;
        for mut number in [self.version, len] {
            while number >= 0x80 {
                self.bytes[at] = number as u8 | 0x80;
                number >>= 7;
                at += 1;
            }
            self.bytes[at] = number as u8;
            at += 1;
        }
        let mut entry = Bytes::from(self.bytes);
        entry.advance(start);
        entry
    }
}

/// Change of one peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PeerChange {
    /// Adds the peer, or changes its role.
    Add(Peer),
    /// Removes the peer.
    Remove(Peer),
}

/// An atomic change of peers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangePeers {
    /// Expected `conf_ver`; with any other the change is refused.
    pub conf_ver: u64,
    /// At least one change. More than one use joint consensus.
    pub changes: Vec<PeerChange>,
}

impl ChangePeers {
    /// Encodes the change as the context of its entry.
    pub fn encode(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(10 + self.changes.len() * 18);
        bytes.extend_from_slice(&self.conf_ver.to_be_bytes());
        encode_varint(self.changes.len() as u64, &mut bytes);
        for change in &self.changes {
            let (kind, peer) = match change {
                PeerChange::Add(peer) => match peer.role {
                    PeerRole::Voter => (ADD_VOTER, peer),
                    PeerRole::Learner => (ADD_LEARNER, peer),
                },
                PeerChange::Remove(peer) => (REMOVE, peer),
            };
            bytes.push(kind);
            encode_peer(peer, &mut bytes);
        }
        bytes.into()
    }

    /// Decodes a change.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = FieldReader(bytes);
        let conf_ver = reader.number()?;
        let mut changes = Vec::new();
        for _ in 0..reader.varint()? {
            let kind = reader.byte()?;
            let mut peer = reader.peer()?;
            changes.push(match kind {
                ADD_VOTER => {
                    peer.role = PeerRole::Voter;
                    PeerChange::Add(peer)
                }
                ADD_LEARNER => {
                    peer.role = PeerRole::Learner;
                    PeerChange::Add(peer)
                }
                REMOVE => PeerChange::Remove(peer),
                _ => return Err(DecodeError::Malformed("an unknown kind of membership change")),
            });
        }
        reader.end()?;
        if changes.is_empty() {
            return Err(DecodeError::Malformed("an empty membership change"));
        }
        Ok(Self { conf_ver, changes })
    }

    /// Converts the change for the Raft node.
    pub fn to_raft(&self) -> Vec<Change> {
        let change = |change: &PeerChange| match change {
            PeerChange::Add(peer) => match peer.role {
                PeerRole::Voter => Change::AddVoter(node_id(peer.id)),
                PeerRole::Learner => Change::AddLearner(node_id(peer.id)),
            },
            PeerChange::Remove(peer) => Change::Remove(node_id(peer.id)),
        };
        self.changes.iter().map(change).collect()
    }
}

#[cfg(test)]
mod tests {
    use kiva_base::{PeerId, StoreId};
    use kiva_engine::Cf;
    use proptest::prelude::*;

    use super::*;

    fn peer(id: u64, role: PeerRole) -> Peer {
        Peer { id: PeerId::new(id).unwrap(), store: StoreId::new(id).unwrap(), role }
    }

    #[test]
    fn commands_survive_encoding() {
        for (version, size) in [(7, 0), (1 << 40, 300), (u64::MAX, 70_000)] {
            let mut first = WriteBatch::new();
            first.put(Cf::Default, b"key", &vec![7; size]);
            let mut entry = WriteEntryBuilder::new(version, first.clone());
            entry.push(b"two");
            entry.push(b"");
            let entry = entry.finish();
            let batches = [first.as_bytes(), b"two", b""].into_iter().collect();
            assert_eq!(LogCommand::decode(&entry), Ok(LogCommand::Write { version, batches }));
            assert!(LogCommand::decode(&entry[..entry.len() - 2]).is_err());
        }

        let upto = EntryId::new(Term(3), Index(4));
        let compact = LogCommand::compact_log(upto);
        assert_eq!(LogCommand::decode(&compact), Ok(LogCommand::CompactLog { upto }));
        assert!(LogCommand::decode(&compact[..9]).is_err());

        let new = |id: u64| NewRegionIds {
            region: RegionId::new(id).unwrap(),
            peers: vec![PeerId::new(id + 1).unwrap(), PeerId::new(id + 2).unwrap()],
        };
        let epoch = Epoch { conf_ver: 8, version: 9 };
        let split = Split { epoch, pieces: vec![("g".into(), new(10)), ("p".into(), new(20))] };
        let entry = LogCommand::split(&split);
        assert_eq!(LogCommand::decode(&entry), Ok(LogCommand::Split(split)));
        for size in 1..entry.len() {
            assert!(LogCommand::decode(&entry[..size]).is_err(), "truncated to {size} bytes");
        }

        let change = ChangePeers {
            conf_ver: 5,
            changes: vec![
                PeerChange::Add(peer(1, PeerRole::Learner)),
                PeerChange::Remove(peer(2, PeerRole::Voter)),
            ],
        };
        assert_eq!(ChangePeers::decode(&change.encode()), Ok(change));
    }

    proptest! {
        #[test]
        fn garbage_is_an_error_and_never_panics(bytes: Vec<u8>) {
            let _ = ChangePeers::decode(&bytes);
            let _ = LogCommand::decode(&bytes);
        }
    }
}
