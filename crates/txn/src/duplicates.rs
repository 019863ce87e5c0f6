//! Duplicates: keys that an [import](mod@crate::import) has put although they had a value.
//!
//! An import checks no conflicts. TiDB imports each part of a unique index at a timestamp of its
//! own, and afterwards asks for the keys with more than one version.

use bytes::Bytes;
use kiva_base::{EncodedKey, Key, KeyRange, Timestamp};
use kiva_engine::EngineSnapshot;

use crate::changed_keys::visit_changed_keys;
use crate::outcome::TxnError;
use crate::reader::{MvccReader, decode_lock_key};
use crate::write::WriteKind;

/// Request for the first duplicates in a range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FindDuplicates {
    /// Encoded range to search.
    pub range: KeyRange,
    /// Timestamp from before the import. Keys that were not put since are no duplicates.
    pub after: Timestamp,
    /// Leaves the values empty.
    pub key_only: bool,
}

/// Version of a duplicate key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Duplicate {
    /// The key.
    pub key: Key,
    /// Value of this version.
    pub value: Bytes,
    /// Commit timestamp of this version.
    pub commit_ts: Timestamp,
}

impl Duplicate {
    /// Returns the bytes of key and value.
    pub fn size(&self) -> usize {
        self.key.as_bytes().len() + self.value.len()
    }
}

/// Page of duplicates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundDuplicates {
    /// Versions by key, the newest first. May be empty although duplicates remain.
    pub versions: Vec<Duplicate>,
    /// Range still to be searched; `None` at the end.
    pub remaining: Option<KeyRange>,
}

/// Returns the first duplicates of the range. Fails if the versions of one key have more than
/// `size_max` bytes.
pub fn find_duplicates(
    view: &dyn EngineSnapshot,
    request: &FindDuplicates,
    size_max: usize,
) -> Result<FoundDuplicates, TxnError> {
    let reader = MvccReader::new(view);
    let mut versions = Vec::new();
    let remaining = visit_changed_keys(view, &request.range, request.after, |key, records| {
        if records == 1 {
            return Ok(0);
        }
        let puts = consecutive_puts(&reader, key, request, size_max)?;
        if puts.len() < 2 {
            return Ok(0);
        }
        let size = puts.iter().map(Duplicate::size).sum();
        versions.extend(puts);
        Ok(size)
    })?;
    Ok(FoundDuplicates { versions, remaining })
}

/// Returns the puts of a key since its last delete, down to the one from before the import.
fn consecutive_puts(
    reader: &MvccReader<'_>,
    encoded: &EncodedKey,
    request: &FindDuplicates,
    size_max: usize,
) -> Result<Vec<Duplicate>, TxnError> {
    let key = decode_lock_key(&encoded.0)?;
    let mut puts = Vec::new();
    let mut size = 0;
    let mut records = reader.records(encoded, Timestamp::MAX);
    while let Some((commit_ts, write)) = records.next()? {
        match write.kind {
            WriteKind::Put => {}
            WriteKind::Delete => break,
            WriteKind::Lock | WriteKind::Rollback => continue,
        }
        let value = if request.key_only { None } else { reader.value_of_write(encoded, &write)? };
        let put = Duplicate { key: key.clone(), value: value.unwrap_or_default(), commit_ts };
        size += put.size();
        if size > size_max {
            return Err(TxnError::ResponseTooLarge { limit: size_max });
        }
        puts.push(put);
        if commit_ts <= request.after {
            break;
        }
    }
    Ok(puts)
}
