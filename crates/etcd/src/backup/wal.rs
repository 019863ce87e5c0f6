//! etcd's write-ahead log, as far as it shows whether the database file is up to date.
//!
//! etcd commits that file every 100 ms, so after a crash acknowledged writes are in the log only.
//!
//! ```text
//! frame    size(7) padding(1) record, padding      the low 3 bits of that byte are its size
//! ```

use std::io::{self, Read};

use prost::Message;

/// Kind of a record with a Raft entry.
const ENTRY_RECORD: i64 = 2;
/// Kind of an entry with a request.
const NORMAL_ENTRY: i64 = 0;

#[derive(Message)]
struct WalRecord {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(bytes, tag = "3")]
    data: Vec<u8>,
}

#[derive(Message)]
struct WalEntry {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes, tag = "4")]
    data: Vec<u8>,
}

/// Findings in the files of a log.
#[derive(Default, PartialEq, Debug)]
pub struct WalSummary {
    /// True if it has a request. `etcdutl snapshot restore` writes none, a start of etcd does.
    pub has_requests: bool,
    /// Index of the first request that the database file lacks.
    pub first_unapplied: Option<u64>,
}

impl WalSummary {
    /// Reads the next file up to its unused or torn end.
    pub fn add_file(&mut self, mut file: impl Read, applied_index: u64) -> io::Result<()> {
        // The buffer grows with the bytes that exist, whatever a size says.
        let mut read = |size| {
            let mut bytes = Vec::new();
            file.by_ref().take(size).read_to_end(&mut bytes).map(|_| bytes)
        };
        while let Ok(header @ 1..) = read(8)?.try_into().map(u64::from_le_bytes) {
            let Ok(record) = WalRecord::decode(&read(header << 8 >> 8)?[..]) else { break };
            read(header >> 56 & 7)?;
            if record.kind == ENTRY_RECORD
                && let Ok(entry) = WalEntry::decode(&record.data[..])
            {
                // An entry replaces those from its index on.
                self.first_unapplied.take_if(|first| *first >= entry.index);
                let is_request = entry.kind == NORMAL_ENTRY && !entry.data.is_empty();
                self.has_requests |= is_request;
                if is_request && entry.index > applied_index {
                    self.first_unapplied.get_or_insert(entry.index);
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(entries: &[(u64, &str)]) -> Vec<u8> {
        let frame = |&(index, data): &(u64, &str)| {
            let data = WalEntry { kind: NORMAL_ENTRY, index, data: data.into() }.encode_to_vec();
            let record = WalRecord { kind: ENTRY_RECORD, data }.encode_to_vec();
            let padding = record.len().wrapping_neg() % 8;
            let header = (0x80 | padding as u64) << 56 | record.len() as u64;
            [&header.to_le_bytes()[..], &record, &vec![0; padding]].concat()
        };
        entries.iter().flat_map(frame).collect()
    }

    fn unapplied(file: &[u8]) -> Option<u64> {
        let mut summary = WalSummary::default();
        summary.add_file(file, 5).unwrap();
        summary.first_unapplied
    }

    #[test]
    fn only_whole_requests_that_stay_in_the_log_count() {
        let file = log(&[(5, "put"), (6, ""), (7, "put")]);
        assert_eq!(unapplied(&file), Some(7));
        assert_eq!(unapplied(&log(&[(5, "put"), (6, "put"), (6, "")])), None);
        (0..file.len() - 8).for_each(|size| assert_eq!(unapplied(&file[..size]), None));
        assert_eq!(unapplied(&[0xFF; 40]), None);
    }
}
