//! Data files: records in key order, compressed, and encrypted if there is a key.
//!
//! ```text
//!   file  = "kiva backup 1\n" (block | sealed block)
//!   block = size of the records(4) (lz4(records) | zstd(records))
//! ```
//!
//! The manifest names the compression.

use bytes::Bytes;
use kiva_base::{KeyRange, successor};

use crate::crypto::{EncryptionKey, sha256};
use crate::error::BackupError;
use crate::knobs::FILE_BYTES_TARGET;
use crate::limits::{FILE_BYTES_MAX, ZSTD_LEVEL};
use crate::manifest::{BackupCompression, DataFile};
use crate::record::BackupRecord;
use crate::runtime::{self, offload};
use crate::storage::BackupLocation;

const MAGIC: &[u8] = b"kiva backup 1\n";

/// Writer of the records of one key range into files of bounded size.
pub(crate) struct DataFileWriter<'a> {
    location: &'a BackupLocation,
    folder: &'a str,
    buffer: Vec<u8>,
    records: u64,
    /// First key of the buffer, and the successor of its last one.
    bounds: (Bytes, Bytes),
    files: Vec<DataFile>,
}

impl<'a> DataFileWriter<'a> {
    pub(crate) fn new(location: &'a BackupLocation, folder: &'a str) -> Self {
        let bounds = Default::default();
        Self { location, folder, buffer: Vec::new(), records: 0, bounds, files: Vec::new() }
    }

    /// Adds records, in key order and after all earlier ones.
    pub(crate) async fn add(&mut self, records: &[BackupRecord]) -> Result<(), BackupError> {
        for (position, record) in records.iter().enumerate() {
            if self.records == 0 {
                // A copy, because the key would keep its whole page in memory.
                self.bounds.0 = Bytes::copy_from_slice(&record.key);
            }
            record.encode(&mut self.buffer);
            self.records += 1;
            let is_full = FILE_BYTES_TARGET.is_reached(self.buffer.len());
            if is_full || position + 1 == records.len() {
                self.bounds.1 = successor(&record.key);
            }
            if is_full {
                self.flush().await?;
            }
        }
        Ok(())
    }

    /// Returns the files that were written since the last call.
    pub(crate) fn take_files(&mut self) -> Vec<DataFile> {
        std::mem::take(&mut self.files)
    }

    /// Writes the last file, and returns all that were not taken.
    pub(crate) async fn finish(mut self) -> Result<Vec<DataFile>, BackupError> {
        if self.records > 0 {
            self.flush().await?;
        }
        Ok(self.files)
    }

    async fn flush(&mut self) -> Result<(), BackupError> {
        let (start, end) = std::mem::take(&mut self.bounds);
        let range = KeyRange::new(start, end)
            .ok_or_else(|| BackupError::Refused("a store returned unsorted keys".to_owned()))?;
        let plain = std::mem::take(&mut self.buffer);
        let key = self.location.key().cloned();
        let plain_size = plain.len() as u64;
        let compression = self.location.compression;
        let (file, sha256) = offload(move || {
            let file = encode(&plain, compression, key.as_ref());
            let checksum = sha256(&file);
            (file, checksum)
        })
        .await;
        // Random, so that two runs for the same moment never overwrite each other's files.
        let name = format!("{}.data", hex::encode(runtime::random::<8>()));
        let size = file.len() as u64;
        let records = std::mem::take(&mut self.records);
        self.location.put(&format!("{}/{name}", self.folder), file).await?;
        self.files.push(DataFile { name, size, sha256, records, plain_size, range, compression });
        Ok(())
    }
}

impl BackupLocation {
    /// Reads a data file, checks it against its entry, and returns its records.
    pub(crate) async fn read_records(
        &self,
        folder: &str,
        entry: &DataFile,
    ) -> Result<RecordIter, BackupError> {
        let path = format!("{folder}/{}", entry.name);
        let file = self.get(&path, FILE_BYTES_MAX).await?;
        let entry = entry.clone();
        let key = self.key().cloned();
        let records = offload(move || decode(&file, &entry, key.as_ref())).await;
        records.map_err(|reason| BackupError::Damaged { file: path, reason })
    }
}

/// Records of a file that has been checked.
#[derive(Clone)]
pub(crate) struct RecordIter(Bytes);

impl Iterator for RecordIter {
    type Item = BackupRecord;

    fn next(&mut self) -> Option<BackupRecord> {
        BackupRecord::decode(&mut self.0)
    }
}

fn encode(plain: &[u8], compression: BackupCompression, key: Option<&EncryptionKey>) -> Vec<u8> {
    let block = match compression {
        BackupCompression::Lz4 => lz4_flex::compress_prepend_size(plain),
        BackupCompression::Zstd => {
            let frame = zstd::bulk::compress(plain, ZSTD_LEVEL).expect("it sizes its own buffer");
            [&(plain.len() as u32).to_le_bytes()[..], &frame].concat()
        }
    };
    let body = match key {
        Some(key) => key.seal(MAGIC, &block),
        None => block,
    };
    [MAGIC, &body].concat()
}

fn decode(
    file: &[u8],
    entry: &DataFile,
    key: Option<&EncryptionKey>,
) -> Result<RecordIter, &'static str> {
    if file.len() as u64 != entry.size {
        return Err("its size differs");
    }
    if sha256(file) != entry.sha256 {
        return Err("its checksum differs");
    }
    let body = file.strip_prefix(MAGIC).ok_or("it is no data file")?;
    let opened =
        key.map(|key| key.open(MAGIC, body).ok_or("it cannot be decrypted")).transpose()?;
    let malformed = "its records are malformed";
    let (size, block) = opened.as_deref().unwrap_or(body).split_first_chunk().ok_or(malformed)?;
    let size = u32::from_le_bytes(*size) as usize;
    if size > FILE_BYTES_MAX {
        return Err(malformed);
    }
    let plain = match entry.compression {
        BackupCompression::Lz4 => lz4_flex::decompress(block, size).ok(),
        BackupCompression::Zstd => zstd::bulk::decompress(block, size).ok(),
    };
    let plain = Bytes::from(plain.ok_or(malformed)?);
    let mut rest = plain.clone();
    let mut records = 0;
    while !rest.is_empty() {
        let record = BackupRecord::decode(&mut rest);
        record.filter(|record| entry.range.contains(&record.key)).ok_or(malformed)?;
        records += 1;
    }
    if records == entry.records { Ok(RecordIter(plain)) } else { Err(malformed) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn large_values_are_cut_into_files_with_exact_ranges() {
        let folder = tempfile::tempdir().unwrap();
        let location = BackupLocation::open(folder.path().to_str().unwrap()).unwrap();
        let value = Bytes::from(vec![7; FILE_BYTES_TARGET.get() / 3]);
        let records = ["a", "b", "c", "d"].map(|key| BackupRecord::pair(key.into(), value.clone()));
        let mut writer = DataFileWriter::new(&location, "x");
        writer.add(&records[..1]).await.unwrap();
        writer.add(&records[1..]).await.unwrap();
        let files = writer.finish().await.unwrap();
        let ranges: Vec<_> = files.iter().map(|file| Some(file.range.clone())).collect();
        assert_eq!(ranges, [KeyRange::new("a", "c\0"), KeyRange::new("d", "d\0")]);
        for (file, written) in files.iter().zip(records.chunks(3)) {
            assert!(location.read_records("x", file).await.unwrap().eq(written.iter().cloned()));
        }
    }

    #[test]
    fn malformed_bytes_under_a_valid_checksum_are_refused() {
        check_malformed_files(BackupCompression::Lz4);
        check_malformed_files(BackupCompression::Zstd);
    }

    fn check_malformed_files(compression: BackupCompression) {
        let mut plain = Vec::new();
        let record = BackupRecord::pair("key".into(), "value".repeat(20).into());
        record.encode(&mut plain);
        let read = |file: &[u8]| {
            let entry = DataFile {
                name: String::new(),
                size: file.len() as u64,
                sha256: sha256(file),
                records: 1,
                plain_size: 0,
                range: KeyRange::prefix("key"),
                compression,
            };
            decode(file, &entry, None).map(Vec::from_iter)
        };
        let file = encode(&plain, compression, None);
        assert_eq!(read(&file), Ok(vec![record]));
        for size in 0..file.len() {
            assert!(read(&file[..size]).is_err(), "{size} bytes");
        }
        assert!(read(&encode(&plain[1..], compression, None)).is_err());
        assert!(read(&encode(&plain.repeat(2), compression, None)).is_err());
        assert!(read(&[MAGIC, &[0xFF; 8]].concat()).is_err(), "4 GiB of records");
    }
}
