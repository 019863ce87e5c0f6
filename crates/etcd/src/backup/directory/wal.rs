//! etcd's write-ahead log, as far as an import needs it.
//!
//! ```text
//! frame    size(7) padding(1) record, padding      the low 3 bits of that byte are its size
//! record   kind, CRC-32C of the data of all records so far, data
//! ```
//!
//! Each file begins with the checksum of those before it, and the ids. The last one ends in zeros.

use std::io::{self, Read};

use bytes::Bytes;
use crc::{CRC_32_ISCSI, Crc, Table};
use prost::Message;

use super::request::{DataRequest, EtcdPeerChange, LoggedRequest};
use super::{DirectoryResult, EtcdDirectoryError};
use crate::limits::UNAPPLIED_SIZE_MAX;

/// Kinds of records.
pub(super) const IDS_RECORD: i64 = 1;
pub(super) const ENTRY_RECORD: i64 = 2;
pub(super) const STATE_RECORD: i64 = 3;
pub(super) const CHECKSUM_RECORD: i64 = 4;
pub(super) const SNAPSHOT_RECORD: i64 = 5;
/// Kinds of entries.
pub(super) const NORMAL_ENTRY: i64 = 0;
pub(super) const CONF_CHANGE_ENTRY: i64 = 1;

const HEADER_SIZE: usize = 8;
/// Unit that a disk writes completely or not at all.
const SECTOR_SIZE: usize = 512;
const DAMAGED: EtcdDirectoryError = EtcdDirectoryError::Damaged("log is damaged");

static CASTAGNOLI: Crc<u32, Table<16>> = Crc::<u32, Table<16>>::new(&CRC_32_ISCSI);

#[derive(Message)]
pub(super) struct WalRecord {
    #[prost(int64, tag = "1")]
    pub(super) kind: i64,
    #[prost(uint32, tag = "2")]
    pub(super) checksum: u32,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) data: Bytes,
}

#[derive(Message)]
pub(super) struct WalIds {
    #[prost(uint64, tag = "1")]
    pub(super) member: u64,
    #[prost(uint64, tag = "2")]
    pub(super) cluster: u64,
}

#[derive(Message)]
pub(super) struct WalEntry {
    #[prost(int64, tag = "1")]
    pub(super) kind: i64,
    #[prost(uint64, tag = "3")]
    pub(super) index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) data: Bytes,
}

#[derive(Message)]
pub(super) struct WalState {
    #[prost(uint64, tag = "3")]
    pub(super) commit: u64,
}

#[derive(Message)]
pub(super) struct WalSnapshot {
    #[prost(uint64, tag = "1")]
    pub(super) index: u64,
    #[prost(uint64, tag = "2")]
    pub(super) term: u64,
}

/// Findings in the files of a log.
#[derive(Default)]
pub struct EtcdLog {
    pub(super) ids: WalIds,
    /// Index up to which the database says that it has the entries.
    pub(super) applied_index: u64,
    commit: u64,
    snapshots: Vec<WalSnapshot>,
    /// Index after which no entry is missing. Older ones were purged, or came as a snapshot.
    pub(super) complete_after: u64,
    pub(super) last_index: u64,
    has_requests: bool,
    /// Changes of members, by index.
    pub(super) changes: Vec<(u64, EtcdPeerChange)>,
    /// Requests after `applied_index` by index, up to the first that surely writes.
    pub(super) unapplied: Vec<(u64, DataRequest)>,
    unapplied_size: usize,
    /// Index of the last write of a key through the v2 API; 0 without any.
    pub(super) last_v2_write: u64,
    checksum: u32,
    is_torn: bool,
}

impl EtcdLog {
    /// Begins to read the log of a database that has the entries up to `applied_index`.
    pub fn new(applied_index: u64) -> Self {
        Self { applied_index, ..Self::default() }
    }

    /// Reads the next file up to its unused or torn end.
    pub fn add_file(&mut self, mut file: impl Read) -> DirectoryResult<()> {
        if self.is_torn {
            return Err(DAMAGED);
        }
        let mut offset = 0;
        while let Ok(header @ 1..) =
            read(&mut file, HEADER_SIZE as u64)?[..].try_into().map(u64::from_le_bytes)
        {
            let size = header << 8 >> 8;
            let padded_size = size + (header >> 56 & 7);
            let frame = read(&mut file, padded_size)?;
            offset += HEADER_SIZE;
            if (frame.len() as u64) < padded_size {
                self.is_torn = true;
                break;
            }
            match self.verify(frame.slice(..size as usize)) {
                Some(record) => self.add_record(record).ok_or(DAMAGED)?,
                None if has_unwritten_sector(&frame, offset) => {
                    self.is_torn = true;
                    break;
                }
                None => return Err(DAMAGED),
            }
            offset += frame.len();
        }
        Ok(())
    }

    /// Returns true for the log of `etcdutl snapshot restore`, on which etcd has never served.
    pub fn is_newly_restored(&self) -> bool {
        !self.has_requests
    }

    /// Returns the last index that is known to be committed. etcd does not sync it.
    pub(super) fn committed(&self) -> u64 {
        self.commit.max(self.applied_index)
    }

    /// Returns the Raft snapshot from which etcd would start, unless it starts from nothing.
    pub(super) fn snapshot(&self) -> Option<&WalSnapshot> {
        let valid = self.snapshots.iter().filter(|it| (1..=self.committed()).contains(&it.index));
        valid.max_by_key(|it| it.index)
    }

    /// Decodes a record, if its checksum is right.
    fn verify(&mut self, bytes: Bytes) -> Option<WalRecord> {
        let record = WalRecord::decode(bytes).ok()?;
        // The first file continues the checksum of purged ones.
        let is_first = record.kind == CHECKSUM_RECORD && self.ids.member == 0;
        let expected =
            if is_first { record.checksum } else { extend_checksum(self.checksum, &record.data) };
        self.checksum = expected;
        (record.checksum == expected).then_some(record)
    }

    /// Returns `None` for a malformed record.
    fn add_record(&mut self, WalRecord { kind, data, .. }: WalRecord) -> Option<()> {
        match kind {
            IDS_RECORD => self.ids = WalIds::decode(data).ok()?,
            ENTRY_RECORD => self.add_entry(WalEntry::decode(data).ok()?)?,
            STATE_RECORD => self.commit = WalState::decode(data).ok()?.commit,
            SNAPSHOT_RECORD => self.snapshots.push(WalSnapshot::decode(data).ok()?),
            CHECKSUM_RECORD => {}
            _ => return None,
        }
        Some(())
    }

    fn add_entry(&mut self, WalEntry { kind, index, data }: WalEntry) -> Option<()> {
        let previous = index.checked_sub(1)?;
        if !(self.complete_after..=self.last_index).contains(&previous) {
            self.complete_after = previous;
        }
        // An entry replaces those from its index on.
        self.changes.truncate(self.changes.partition_point(|it| it.0 < index));
        self.unapplied.truncate(self.unapplied.partition_point(|it| it.0 < index));
        self.last_index = index;
        let size = data.len();
        let request = match kind {
            NORMAL_ENTRY if size == 0 => return Some(()),
            NORMAL_ENTRY => LoggedRequest::decode(data)?,
            CONF_CHANGE_ENTRY => LoggedRequest::Member(EtcdPeerChange::decode(data)?),
            _ => return None,
        };
        self.has_requests |= kind == NORMAL_ENTRY;
        let lacks_write = matches!(self.unapplied.last(), Some((_, DataRequest::Write)));
        match request {
            LoggedRequest::Member(change) => self.changes.push((index, change)),
            LoggedRequest::Data(request) if index > self.applied_index && !lacks_write => {
                self.unapplied_size += size;
                let fits = self.unapplied_size <= UNAPPLIED_SIZE_MAX;
                self.unapplied.push((index, if fits { request } else { DataRequest::Write }));
            }
            LoggedRequest::V2Write => self.last_v2_write = index,
            LoggedRequest::Data(_) | LoggedRequest::Harmless => {}
        }
        Some(())
    }
}

/// Continues a CRC-32C with more bytes.
pub(super) fn extend_checksum(checksum: u32, bytes: &[u8]) -> u32 {
    // This undoes the last steps of the algorithm.
    let mut digest = CASTAGNOLI.digest_with_initial((!checksum).reverse_bits());
    digest.update(bytes);
    digest.finalize()
}

/// Reads at most `size` bytes. The buffer grows with those that exist, whatever the size says.
fn read(file: &mut impl Read, size: u64) -> io::Result<Bytes> {
    let mut bytes = Vec::new();
    file.take(size).read_to_end(&mut bytes)?;
    Ok(bytes.into())
}

/// Returns true if the part of a frame in some sector is all zeros, as after a power failure.
fn has_unwritten_sector(frame: &[u8], offset: usize) -> bool {
    let (first, rest) = frame.split_at(frame.len().min(SECTOR_SIZE - offset % SECTOR_SIZE));
    let mut parts = [first].into_iter().chain(rest.chunks(SECTOR_SIZE));
    parts.any(|part| part.iter().all(|byte| *byte == 0))
}
