//! Metadata of a store and its regions, in the `local` column family of the engine.
//!
//! | key | value |
//! |---|---|
//! | `s` | format(1) cluster(8) store(8) api(1) |
//! | `r` region(8) | format(1) conf_ver(8) version(8) start end peers members |
//! | `a` region(8) | format(1) applied index(8) term(8) truncated index(8) term(8) |
//! | `g` | format(1) timestamp(8) |
//! | `v` | format(1) cluster version(4) |
//! | `x` region(8) | format(1) |
//! | `b` ring(2) slot(2) | format(1), then region id and apply state of each region in the batch |
//!
//! Numbers are big-endian; `start` and `end` are a varint length and the bytes; `peers` is a varint
//! count and `id(8) store(8) role(1)` for each; `members` is a [`Membership`] encoded by
//! [`kiva_raftlog::codec`]; ring slots have varints. The record of a merging region is followed by
//! kind(1) and the other region: region(8), a varint length and its record. That of a region in
//! flashback is followed by kind(1) and the start timestamp(8) instead.
//!
//! Records of regions change in the same batch as the data they describe, so a snapshot of the
//! engine belongs to exactly one applied entry. Tombstones are not here but in the log, which is
//! synced.
//!
//! **Apply states** are stored per region, or in a ring slot together with others; the newer one
//! counts. A batch that applies entries of many regions writes one ring slot for all of them:
//! separate records would double the insertions of a store that writes to many regions. When a slot
//! is reused, regions without a newer state get a record of their own. A region without such a
//! record has no replica here, even if an old slot still lists it.

mod cluster_version;
mod merge_state;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kiva_base::api_version::ApiVersion;
use kiva_base::codec::{DecodeError, decode_varint, encode_varint};
use kiva_base::{
    ClusterId, ClusterVersion, Epoch, KeyRange, Peer, PeerId, PeerRole, Region, RegionId, StoreId,
    Timestamp,
};
use kiva_engine::{Cf, EngineError, EngineSnapshot, Order, WriteBatch};
use kiva_raft::{EntryId, Index, Membership, NodeId, Term};
use kiva_raftlog::codec;
use smallvec::SmallVec;

use cluster_version::VERSIONED_FORMAT;
pub use cluster_version::{load_cluster_version, raise_cluster_version};
pub use merge_state::MergeState;
use merge_state::{decode_merge, encode_merge};
pub(crate) use merge_state::{decode_named, encode_named};

const FORMAT: u8 = 3;
/// Format without ring slots. Readable, and upgraded when the store starts.
const PREVIOUS_FORMAT: u8 = 2;
/// Kind of the end of a record in flashback. Merges use the kinds below it.
const IN_FLASHBACK: u8 = 4;
const IDENT_KEY: &[u8] = b"s";
const REGION_PREFIX: &[u8] = b"r";
const APPLY_PREFIX: &[u8] = b"a";
const RING_PREFIX: &[u8] = b"b";
const GC_WATERMARK_KEY: &[u8] = b"g";
const SALVAGE_PREFIX: &[u8] = b"x";

/// Last entry before the log of an initial region. Above zero: a peer that is created empty later
/// starts at zero, and must not be taken for one with the initial data.
pub const INITIAL_ENTRY: EntryId = EntryId::new(Term(5), Index(5));

/// Identity of a store directory. Written once.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoreIdent {
    /// Cluster id.
    pub cluster: ClusterId,
    /// Store id.
    pub store: StoreId,
    /// API version, which determines the encoding of raw values.
    pub api: ApiVersion,
}

/// Region as stored by one of its replicas.
///
/// Invariants:
/// - `membership` lists exactly the ids of the region's peers.
/// - Both change together, and every change increments `conf_ver`.
/// - At most one of `merge` and `flashback` is set.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RegionRecord {
    /// Range, epoch and peers.
    pub region: Region,
    /// Raft membership, including joint configurations.
    pub membership: Membership,
    /// State of a merge in progress.
    pub merge: Option<MergeState>,
    /// Start timestamp of a [flashback](crate::flashback) in progress.
    pub flashback: Option<Timestamp>,
}

impl RegionRecord {
    /// Creates the record of a region without a membership change or a merge in progress.
    pub fn new(region: Region) -> Self {
        let of = |role: PeerRole| {
            let peers = region.peers.iter().filter(move |peer| peer.role == role);
            peers.map(|peer| node_id(peer.id)).collect::<Vec<_>>()
        };
        let membership = Membership::new(of(PeerRole::Voter), of(PeerRole::Learner));
        Self { region, membership, merge: None, flashback: None }
    }

    /// Returns the region that this one is merging into.
    pub fn merge_target(&self) -> Option<&Region> {
        match &self.merge {
            Some(MergeState::Into(target)) => Some(target),
            _ => None,
        }
    }
}

/// Apply progress of a region, and the truncation point of its log.
///
/// Invariant: `truncated.index <= applied.index`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ApplyState {
    /// Last entry applied to the engine.
    pub applied: EntryId,
    /// Last entry that is never sent again; its term is needed for the first one after it.
    pub truncated: EntryId,
}

impl ApplyState {
    /// Returns the newer of two states of one region: the one with the larger applied index,
    /// because the index never decreases, not even when a region returns to the store.
    fn newer(self, other: Self) -> Self {
        if other.applied.index > self.applied.index { other } else { self }
    }
}

/// Converts a peer id to its Raft node id.
pub fn node_id(peer: PeerId) -> NodeId {
    NodeId::new(peer.get()).expect("ids are not zero")
}

/// Converts a Raft node id to its peer id.
pub fn peer_id(node: NodeId) -> PeerId {
    PeerId::new(node.get()).expect("ids are not zero")
}

/// Error of reading a store's metadata.
#[derive(Debug, thiserror::Error)]
pub enum MetaError {
    /// The engine failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// Another version wrote this directory.
    #[error(
        "this directory has format {found}, this version reads format {VERSIONED_FORMAT}: open it \
         with the version that wrote it, or start the store on an empty directory"
    )]
    OtherFormat {
        /// Format of the directory.
        found: u8,
    },
    /// The cluster was upgraded beyond this binary.
    #[error(
        "this directory is at cluster version {found}, this binary supports up to {}: install the \
         binary of the other nodes",
        ClusterVersion::CURRENT
    )]
    NewerCluster {
        /// Version of the cluster.
        found: ClusterVersion,
    },
    /// Invalid record.
    #[error("the metadata of this store is damaged, in {record}: {source}")]
    Damaged {
        /// Name of the record.
        record: &'static str,
        /// Decoding error.
        source: DecodeError,
    },
}

fn damaged(record: &'static str) -> impl Fn(DecodeError) -> MetaError {
    move |source| MetaError::Damaged { record, source }
}

/// Loads the identity of the store; `None` if the directory is new.
pub fn load_ident(view: &dyn EngineSnapshot) -> Result<Option<StoreIdent>, MetaError> {
    let Some(bytes) = view.get(Cf::Local, IDENT_KEY)? else {
        return Ok(None);
    };
    match bytes.first() {
        // All records of a directory are readable if this one is, which is written first.
        Some(&found) if !is_readable(found) && found != VERSIONED_FORMAT => {
            Err(MetaError::OtherFormat { found })
        }
        _ => decode_ident(&bytes).map(Some).map_err(damaged("the store's identity")),
    }
}

/// Adds the identity to `batch`.
pub fn save_ident(ident: &StoreIdent, batch: &mut WriteBatch) {
    let mut bytes = vec![FORMAT];
    bytes.extend_from_slice(&ident.cluster.get().to_be_bytes());
    bytes.extend_from_slice(&ident.store.get().to_be_bytes());
    bytes.push(match ident.api {
        ApiVersion::V1 => 1,
        ApiVersion::V1Ttl => 11,
        ApiVersion::V2 => 2,
    });
    batch.put(Cf::Local, IDENT_KEY, &bytes);
}

/// Loads the timestamp below which versions may be missing, see [`crate::gc_watermark`].
pub fn load_gc_watermark(view: &dyn EngineSnapshot) -> Result<Timestamp, MetaError> {
    let Some(bytes) = view.get(Cf::Local, GC_WATERMARK_KEY)? else {
        return Ok(Timestamp::ZERO);
    };
    let below = bytes.strip_prefix(&[FORMAT]).and_then(|rest| rest.try_into().ok());
    let below = below.ok_or(DecodeError::Malformed("a timestamp"));
    let below = below.map_err(damaged("the GC watermark"))?;
    Ok(Timestamp(u64::from_be_bytes(below)))
}

/// Loads the regions that have lost keys by a salvage that the range journal does not list yet.
pub fn load_salvaged(view: &dyn EngineSnapshot) -> Result<Vec<RegionId>, MetaError> {
    let mut marks = view.iter(Cf::Local, &KeyRange::prefix(SALVAGE_PREFIX), Order::Forward);
    let mut regions = Vec::new();
    while let Some((key, _)) = marks.next()? {
        regions.push(decode_region_key(&key).map_err(damaged("a salvage"))?);
    }
    Ok(regions)
}

/// Adds to `batch` whether [`load_salvaged`] lists a region.
pub fn save_salvaged(region: RegionId, is_salvaged: bool, batch: &mut WriteBatch) {
    let key = region_key(SALVAGE_PREFIX, region);
    if is_salvaged {
        batch.put(Cf::Local, &key, &[FORMAT]);
    } else {
        batch.delete(Cf::Local, &key);
    }
}

/// Adds the GC watermark to `batch`.
pub(crate) fn save_gc_watermark(below: Timestamp, batch: &mut WriteBatch) {
    let bytes = [&[FORMAT][..], &below.0.to_be_bytes()].concat();
    batch.put(Cf::Local, GC_WATERMARK_KEY, &bytes);
}

/// Loads all regions with an initialized replica, by id.
pub fn load_regions(
    view: &dyn EngineSnapshot,
) -> Result<Vec<(RegionRecord, ApplyState)>, MetaError> {
    let states = load_apply_states(view)?;
    let mut records = view.iter(Cf::Local, &KeyRange::prefix(REGION_PREFIX), Order::Forward);
    let mut regions = Vec::new();
    while let Some((key, value)) = records.next()? {
        let id = decode_region_key(&key).map_err(damaged("a region"))?;
        let record = decode_region(id, &value).map_err(damaged("a region"))?;
        let state = *states.get(&id).ok_or(MetaError::Damaged {
            record: APPLY_STATE,
            source: DecodeError::Truncated("a record"),
        })?;
        regions.push((record, state));
    }
    Ok(regions)
}

/// Loads one region; `None` if it has no initialized replica.
pub fn load_region(
    view: &dyn EngineSnapshot,
    region: RegionId,
) -> Result<Option<RegionRecord>, MetaError> {
    let Some(bytes) = view.get(Cf::Local, &region_key(REGION_PREFIX, region))? else {
        return Ok(None);
    };
    decode_region(region, &bytes).map(Some).map_err(damaged("a region"))
}

/// Loads the apply state of a region.
pub fn load_apply_state(
    view: &dyn EngineSnapshot,
    region: RegionId,
) -> Result<Option<ApplyState>, MetaError> {
    let Some(bytes) = view.get(Cf::Local, &region_key(APPLY_PREFIX, region))? else {
        return Ok(None);
    };
    let mut state = decode_apply(&bytes).map_err(damaged(APPLY_STATE))?;
    for_each_ring_state(view, |other, later| {
        if other == region {
            state = state.newer(later);
        }
    })?;
    Ok(Some(state))
}

/// Loads the apply states of all regions.
pub fn load_apply_states(
    view: &dyn EngineSnapshot,
) -> Result<BTreeMap<RegionId, ApplyState>, MetaError> {
    let mut records = view.iter(Cf::Local, &KeyRange::prefix(APPLY_PREFIX), Order::Forward);
    let mut states = BTreeMap::new();
    while let Some((key, value)) = records.next()? {
        let region = decode_region_key(&key).map_err(damaged(APPLY_STATE))?;
        states.insert(region, decode_apply(&value).map_err(damaged(APPLY_STATE))?);
    }
    for_each_ring_state(view, |region, later| {
        if let Some(state) = states.get_mut(&region) {
            *state = state.newer(later);
        }
    })?;
    Ok(states)
}

/// Calls `each` with every apply state in the ring, in no particular order.
fn for_each_ring_state(
    view: &dyn EngineSnapshot,
    mut each: impl FnMut(RegionId, ApplyState),
) -> Result<(), MetaError> {
    let mut slots = view.iter(Cf::Local, &KeyRange::prefix(RING_PREFIX), Order::Forward);
    while let Some((_, value)) = slots.next()? {
        decode_ring_slot(&value, &mut each).map_err(damaged(APPLY_STATE))?;
    }
    Ok(())
}

/// Prepares `batch` for starting a store: moves all apply states from the ring to records of their
/// own, because the slots are reused from the first one on.
pub fn clear_state_ring(
    view: &dyn EngineSnapshot,
    regions: &[(RegionRecord, ApplyState)],
    batch: &mut WriteBatch,
) -> Result<(), MetaError> {
    let mut in_rounds = BTreeSet::new();
    let mut slots = view.iter(Cf::Local, &KeyRange::prefix(RING_PREFIX), Order::Forward);
    while let Some((key, value)) = slots.next()? {
        let mut note = |region, _| {
            in_rounds.insert(region);
        };
        decode_ring_slot(&value, &mut note).map_err(damaged(APPLY_STATE))?;
        batch.delete(Cf::Local, &key);
    }
    for (record, state) in regions.iter().filter(|(it, _)| in_rounds.contains(&it.region.id)) {
        save_apply_state(record.region.id, *state, batch);
    }
    let ident = view.get(Cf::Local, IDENT_KEY)?;
    if let Some(old) = ident.filter(|ident| ident.first() == Some(&PREVIOUS_FORMAT)) {
        save_ident(&decode_ident(&old).map_err(damaged("the store's identity"))?, batch);
    }
    Ok(())
}

/// Adds a region's record to `batch`.
pub fn save_region(record: &RegionRecord, batch: &mut WriteBatch) {
    batch.put(Cf::Local, &region_key(REGION_PREFIX, record.region.id), &encode_region(record));
}

/// Adds an initial region without data to `batch`.
pub fn save_initial_region(region: Region, batch: &mut WriteBatch) {
    save_apply_state(
        region.id,
        ApplyState { applied: INITIAL_ENTRY, truncated: INITIAL_ENTRY },
        batch,
    );
    save_region(&RegionRecord::new(region), batch);
}

/// Adds a region's apply state to `batch`.
pub fn save_apply_state(region: RegionId, state: ApplyState, batch: &mut WriteBatch) {
    batch.put(Cf::Local, &region_key(APPLY_PREFIX, region), &encode_apply(state));
}

/// Adds a ring slot with the apply states of several regions to `batch`, and replaces its old
/// contents.
pub fn save_ring_slot(
    ring: u16,
    place: u16,
    states: impl Iterator<Item = (RegionId, ApplyState)>,
    batch: &mut WriteBatch,
) {
    let mut key = RING_PREFIX.to_vec();
    key.extend_from_slice(&ring.to_be_bytes());
    key.extend_from_slice(&place.to_be_bytes());
    let mut bytes = vec![FORMAT];
    for (region, ApplyState { applied, truncated }) in states {
        let ids = [applied.index.0, applied.term.0, truncated.index.0, truncated.term.0];
        encode_varint(region.get(), &mut bytes);
        for number in ids {
            encode_varint(number, &mut bytes);
        }
    }
    batch.put(Cf::Local, &key, &bytes);
}

/// Adds the removal of a region's records to `batch`.
pub fn remove_region(region: RegionId, batch: &mut WriteBatch) {
    batch.delete(Cf::Local, &region_key(APPLY_PREFIX, region));
    batch.delete(Cf::Local, &region_key(REGION_PREFIX, region));
}

fn region_key(prefix: &[u8], region: RegionId) -> SmallVec<[u8; 16]> {
    let mut key = SmallVec::from_slice(prefix);
    key.extend_from_slice(&region.get().to_be_bytes());
    key
}

fn decode_region_key(key: &[u8]) -> Result<RegionId, DecodeError> {
    let mut reader = FieldReader(key.get(1..).unwrap_or_default());
    let id = RegionId::new(reader.number()?).ok_or(ZERO_ID)?;
    reader.end()?;
    Ok(id)
}

/// Encodes a region's record, for the engine and for snapshots.
pub fn encode_region(record: &RegionRecord) -> Vec<u8> {
    let RegionRecord { region, membership, merge, flashback } = record;
    let mut bytes = vec![FORMAT];
    bytes.extend_from_slice(&region.epoch.conf_ver.to_be_bytes());
    bytes.extend_from_slice(&region.epoch.version.to_be_bytes());
    for bound in [region.range.start(), region.range.end()] {
        encode_varint(bound.len() as u64, &mut bytes);
        bytes.extend_from_slice(bound);
    }
    encode_varint(region.peers.len() as u64, &mut bytes);
    for peer in &region.peers {
        encode_peer(peer, &mut bytes);
    }
    codec::encode_membership(membership, &mut bytes);
    encode_merge(merge.as_ref(), &mut bytes);
    if let Some(start_ts) = flashback {
        bytes.push(IN_FLASHBACK);
        bytes.extend_from_slice(&start_ts.0.to_be_bytes());
    }
    bytes
}

/// Appends a peer in 17 bytes.
pub(crate) fn encode_peer(peer: &Peer, bytes: &mut Vec<u8>) {
    bytes.extend_from_slice(&peer.id.get().to_be_bytes());
    bytes.extend_from_slice(&peer.store.get().to_be_bytes());
    bytes.push(match peer.role {
        PeerRole::Voter => 0,
        PeerRole::Learner => 1,
    });
}

/// Decodes a region's record.
pub fn decode_region(id: RegionId, bytes: &Bytes) -> Result<RegionRecord, DecodeError> {
    let mut reader = FieldReader(bytes);
    reader.format()?;
    let epoch = Epoch { conf_ver: reader.number()?, version: reader.number()? };
    let start = reader.bytes()?;
    let end = reader.bytes()?;
    let range = KeyRange::new(start, end).ok_or(DecodeError::Malformed("a region's range"))?;
    let mut peers = Vec::new();
    for _ in 0..reader.varint()? {
        peers.push(reader.peer()?);
    }
    let mut input = codec::Input::new(bytes.slice(bytes.len() - reader.0.len()..));
    let membership = codec::decode_membership(&mut input)?;
    let (merge, flashback) = match &input.take(input.len(), "a record")?[..] {
        [IN_FLASHBACK, start_ts @ ..] => {
            let start_ts =
                start_ts.try_into().map_err(|_| DecodeError::Malformed("a flashback"))?;
            (None, Some(Timestamp(u64::from_be_bytes(start_ts))))
        }
        rest => (decode_merge(rest)?, None),
    };
    Ok(RegionRecord { region: Region { id, range, epoch, peers }, membership, merge, flashback })
}

fn encode_apply(state: ApplyState) -> SmallVec<[u8; 64]> {
    let mut bytes = SmallVec::from_slice(&[FORMAT]);
    for id in [state.applied, state.truncated] {
        bytes.extend_from_slice(&id.index.0.to_be_bytes());
        bytes.extend_from_slice(&id.term.0.to_be_bytes());
    }
    bytes
}

fn decode_apply(bytes: &[u8]) -> Result<ApplyState, DecodeError> {
    let mut reader = FieldReader(bytes);
    reader.format()?;
    let mut id = || {
        let index = Index(reader.number()?);
        Ok(EntryId::new(Term(reader.number()?), index))
    };
    let state = ApplyState { applied: id()?, truncated: id()? };
    reader.end()?;
    if state.truncated.index > state.applied.index {
        return Err(DecodeError::Malformed("a log truncated beyond what is applied"));
    }
    Ok(state)
}

fn decode_ring_slot(
    bytes: &[u8],
    each: &mut impl FnMut(RegionId, ApplyState),
) -> Result<(), DecodeError> {
    let mut reader = FieldReader(bytes);
    reader.format()?;
    while reader.end().is_err() {
        let region = RegionId::new(reader.varint()?).ok_or(ZERO_ID)?;
        let mut id = || {
            let index = Index(reader.varint()?);
            Ok(EntryId::new(Term(reader.varint()?), index))
        };
        each(region, ApplyState { applied: id()?, truncated: id()? });
    }
    Ok(())
}

fn decode_ident(bytes: &[u8]) -> Result<StoreIdent, DecodeError> {
    let mut reader = FieldReader(bytes);
    match bytes.first() {
        Some(&VERSIONED_FORMAT) => reader.byte().map(drop)?,
        _ => reader.format()?,
    }
    let ident = StoreIdent {
        cluster: ClusterId::new(reader.number()?).ok_or(ZERO_ID)?,
        store: StoreId::new(reader.number()?).ok_or(ZERO_ID)?,
        api: match reader.byte()? {
            1 => ApiVersion::V1,
            11 => ApiVersion::V1Ttl,
            2 => ApiVersion::V2,
            _ => return Err(DecodeError::Malformed("an API version")),
        },
    };
    reader.end()?;
    Ok(ident)
}

fn is_readable(format: u8) -> bool {
    format == FORMAT || format == PREVIOUS_FORMAT
}

/// Name of the apply state in errors.
const APPLY_STATE: &str = "the apply state of a region";

const ZERO_ID: DecodeError = DecodeError::Malformed("an id");

/// Reader of a record's fields.
pub(crate) struct FieldReader<'a>(pub(crate) &'a [u8]);

impl<'a> FieldReader<'a> {
    fn format(&mut self) -> Result<(), DecodeError> {
        match self.byte()? {
            found if is_readable(found) => Ok(()),
            _ => Err(DecodeError::Malformed("the format version")),
        }
    }

    pub(crate) fn byte(&mut self) -> Result<u8, DecodeError> {
        let (&byte, rest) = self.0.split_first().ok_or(DecodeError::Truncated("a record"))?;
        self.0 = rest;
        Ok(byte)
    }

    pub(crate) fn number(&mut self) -> Result<u64, DecodeError> {
        let (bytes, rest) = self.0.split_first_chunk().ok_or(DecodeError::Truncated("a record"))?;
        self.0 = rest;
        Ok(u64::from_be_bytes(*bytes))
    }

    pub(crate) fn varint(&mut self) -> Result<u64, DecodeError> {
        let (number, rest) = decode_varint(self.0)?;
        self.0 = rest;
        Ok(number)
    }

    pub(crate) fn bytes(&mut self) -> Result<Bytes, DecodeError> {
        self.slice().map(Bytes::copy_from_slice)
    }

    /// Reads length-prefixed bytes.
    pub(crate) fn slice(&mut self) -> Result<&'a [u8], DecodeError> {
        let len = self.varint()?;
        let (bytes, rest) = usize::try_from(len)
            .ok()
            .and_then(|len| self.0.split_at_checked(len))
            .ok_or(DecodeError::Truncated("a record"))?;
        self.0 = rest;
        Ok(bytes)
    }

    pub(crate) fn peer(&mut self) -> Result<Peer, DecodeError> {
        Ok(Peer {
            id: PeerId::new(self.number()?).ok_or(ZERO_ID)?,
            store: StoreId::new(self.number()?).ok_or(ZERO_ID)?,
            role: match self.byte()? {
                0 => PeerRole::Voter,
                1 => PeerRole::Learner,
                _ => return Err(DecodeError::Malformed("a peer's role")),
            },
        })
    }

    pub(crate) fn end(&self) -> Result<(), DecodeError> {
        if self.0.is_empty() {
            Ok(())
        } else {
            Err(DecodeError::Malformed("trailing bytes of a record"))
        }
    }
}

#[cfg(test)]
mod tests {
    use kiva_base::fixtures;
    use kiva_engine::memory::MemoryEngine;
    use kiva_engine::{Engine, Op};
    use proptest::prelude::*;

    use super::*;

    fn record() -> RegionRecord {
        let peer = |id, store, role| Peer { role, ..fixtures::voter(id, store) };
        RegionRecord::new(Region {
            id: RegionId::new(9).unwrap(),
            range: KeyRange::new("a", "").unwrap(),
            epoch: Epoch { conf_ver: 3, version: 4 },
            peers: vec![peer(1, 2, PeerRole::Voter), peer(3, 4, PeerRole::Learner)],
        })
    }

    fn only_put(batch: &WriteBatch) -> (Vec<u8>, Vec<u8>) {
        match batch.ops().next() {
            Some(Op::Put { key, value, .. }) => (key.to_vec(), value.to_vec()),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn metadata_survives_encoding_and_decoding() {
        let record = record();
        let bytes = Bytes::from(encode_region(&record));
        assert_eq!(decode_region(record.region.id, &bytes), Ok(record.clone()));
        for cut in 0..bytes.len() {
            assert!(decode_region(record.region.id, &bytes.slice(..cut)).is_err(), "cut at {cut}");
        }
        let ident = StoreIdent {
            cluster: ClusterId::new(5).unwrap(),
            store: StoreId::new(6).unwrap(),
            api: ApiVersion::V1Ttl,
        };
        let mut batch = WriteBatch::new();
        save_ident(&ident, &mut batch);
        assert_eq!(decode_ident(&only_put(&batch).1), Ok(ident));
        let state =
            ApplyState { applied: EntryId::new(Term(7), Index(9)), truncated: INITIAL_ENTRY };
        assert_eq!(decode_apply(&encode_apply(state)), Ok(state));
        let backwards = ApplyState { applied: state.truncated, truncated: state.applied };
        assert!(decode_apply(&encode_apply(backwards)).is_err());
    }

    fn at(index: u64) -> ApplyState {
        ApplyState { applied: EntryId::new(Term(7), Index(index)), truncated: INITIAL_ENTRY }
    }

    /// Covers 3B-range-index: a restarted store finds the newest apply state of each region, in its
    /// own record or in the ring.
    #[test]
    fn the_newest_apply_state_wins() {
        let engine = MemoryEngine::new();
        let write = |fill: &dyn Fn(&mut WriteBatch)| {
            let mut batch = WriteBatch::new();
            fill(&mut batch);
            engine.write(&batch).unwrap();
        };
        let region = |id| RegionId::new(id).unwrap();
        let mut first = record();
        let mut second = first.clone();
        let mut third = first.clone();
        first.region.id = region(1);
        second.region.id = region(2);
        third.region.id = region(3);
        write(&|batch| {
            for record in [&first, &second, &third] {
                save_region(record, batch);
            }
            save_apply_state(region(1), at(10), batch);
            save_apply_state(region(2), at(20), batch);
            save_apply_state(region(3), at(30), batch);
            // Region 4 has no record of its own any more.
            save_ring_slot(0, 1, [(region(2), at(21)), (region(4), at(44))].into_iter(), batch);
        });
        write(&|batch| {
            save_ring_slot(1, 0, [(region(1), at(9)), (region(2), at(25))].into_iter(), batch)
        });
        let found = || {
            let view = engine.snapshot();
            let states = load_apply_states(&*view).unwrap();
            for (region, state) in &states {
                assert_eq!(load_apply_state(&*view, *region).unwrap(), Some(*state));
            }
            assert_eq!(load_apply_state(&*view, region(4)).unwrap(), None);
            states.values().map(|state| state.applied.index.0).collect::<Vec<_>>()
        };
        assert_eq!(found(), [10, 25, 30]);
        write(&|batch| {
            let view = engine.snapshot();
            let regions = load_regions(&*view).unwrap();
            clear_state_ring(&*view, &regions, batch).unwrap();
        });
        assert_eq!(found(), [10, 25, 30]);
        for_each_ring_state(&*engine.snapshot(), |region, _| panic!("a round has {region}"))
            .unwrap();
    }

    #[test]
    fn a_directory_of_the_previous_format_is_upgraded() {
        let engine = MemoryEngine::new();
        let ident = StoreIdent {
            cluster: ClusterId::new(5).unwrap(),
            store: StoreId::new(6).unwrap(),
            api: ApiVersion::V1,
        };
        let mut batch = WriteBatch::new();
        save_ident(&ident, &mut batch);
        let (key, mut value) = only_put(&batch);
        value[0] = PREVIOUS_FORMAT;
        let mut old = WriteBatch::new();
        old.put(Cf::Local, &key, &value);
        engine.write(&old).unwrap();
        assert_eq!(load_ident(&*engine.snapshot()).unwrap(), Some(ident));
        let mut upgraded = WriteBatch::new();
        clear_state_ring(&*engine.snapshot(), &[], &mut upgraded).unwrap();
        assert_eq!(only_put(&upgraded), only_put(&batch));
    }

    #[test]
    fn a_directory_of_another_format_is_rejected() {
        let engine = MemoryEngine::new();
        let mut batch = WriteBatch::new();
        batch.put(Cf::Local, IDENT_KEY, &[1, 0, 0, 0]);
        engine.write(&batch).unwrap();
        let error = load_ident(&*engine.snapshot()).unwrap_err().to_string();
        assert!(error.contains("has format 1") && error.contains("empty directory"), "{error}");
    }

    proptest! {
        #[test]
        fn damaged_metadata_is_an_error(value: Vec<u8>) {
            let _ = decode_ident(&value);
            let _ = decode_apply(&value);
            let _ = decode_ring_slot(&value, &mut |_, _| ());
            let _ = decode_region(RegionId::new(1).unwrap(), &Bytes::from(value));
        }
    }
}
