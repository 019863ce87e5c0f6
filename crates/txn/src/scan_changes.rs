//! Scan changes: lists the versions of a range that were committed in an interval.
//!
//! The request is a read at the end of the interval, with the same [rules](crate::read_rules) for
//! locks. So a page without blocking locks is final. Rollback records, and records of keys that
//! were only locked, are no changes.
//!
//! Write records are sorted by key, so finding those of an interval takes a scan of the range,
//! unless the caller knows where they are ([`ChangeHints`]).

use bytes::Bytes;
use kiva_api::store::{ChangePage, KeyVersion, ScanChanges, VersionPosition};
use kiva_base::{EncodedKey, Key, KeyRange, LockInfo, Timestamp, codec};
use kiva_engine::{Cf, EngineSnapshot, Order};

use crate::knobs::{CHANGE_PAGE_SIZE_MAX, PAGE_RECORDS_MAX, RESOLVE_LOCKS_MAX};
use crate::lock::Lock;
use crate::outcome::TxnError;
use crate::read_rules::{LockCheck, ReadRules};
use crate::reader::{MvccReader, decode_lock_entry, decode_lock_key, decode_write};
use crate::requirements::Requirements;
use crate::scan::part_of_region;

/// Stored keys at which a request has to look, in any order. Each list may have too many, also
/// outside of the range, but must miss none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeHints {
    /// Keys of the write records in the interval, with their timestamps.
    pub records: Vec<Bytes>,
    /// Keys of the locks that may commit in the interval, except those whose future write record is
    /// in `records`. `None` if they are unknown.
    pub locks: Option<Vec<Bytes>>,
}

impl Requirements for ScanChanges {
    fn max_ts(&self) -> Option<Timestamp> {
        crate::raises_max_ts(self.until)
    }
}

/// Returns the first page of versions in the part of the range inside the region.
pub fn scan_changes(
    view: &dyn EngineSnapshot,
    request: &ScanChanges,
    region: &KeyRange,
    rules: &ReadRules,
    hints: Option<ChangeHints>,
) -> Result<ChangePage, TxnError> {
    let mut page = ChangePageBuilder {
        reader: MvccReader::new(view),
        request,
        rules,
        versions: Vec::new(),
        size: 0,
        locks: Vec::new(),
        next: None,
    };
    let keys = part_of_region(&request.start.key, &request.end, region);
    let Some(keys) = keys.filter(|keys| !keys.is_empty() && request.after < request.until) else {
        return Ok(page.finish());
    };
    let records = keys.intersect(&from(stored_key(&request.start)));
    let locks = match hints {
        Some(hints) => page.get_records(&records, hints.records).map(|()| hints.locks)?,
        None => page.scan_records(&records).map(|()| None)?,
    };
    let keys = match &page.next {
        Some(next) => keys.intersect(&below(stored_key(next))),
        None => keys,
    };
    match locks {
        Some(locks) => {
            let mut locks = locks.into_iter().filter(|key| keys.contains(key));
            locks.try_for_each(|key| page.get_lock(EncodedKey(key)))?;
        }
        None => page.scan_locks(&keys)?,
    }
    Ok(page.finish())
}

/// Page that is being filled.
struct ChangePageBuilder<'a> {
    reader: MvccReader<'a>,
    request: &'a ScanChanges,
    rules: &'a ReadRules,
    versions: Vec<KeyVersion>,
    /// Total size of `versions`.
    size: usize,
    locks: Vec<LockInfo>,
    next: Option<VersionPosition>,
}

impl ChangePageBuilder<'_> {
    /// Adds the versions of a range by a scan of all its write records.
    fn scan_records(&mut self, range: &KeyRange) -> Result<(), TxnError> {
        let mut records = self.reader.view().iter(Cf::Write, range, Order::Forward);
        let mut examined = 0;
        while let Some((stored, record)) = records.next()? {
            // Raw data of earlier releases has no timestamp.
            let Some((key, commit_ts)) = codec::split_version(&stored) else { continue };
            if self.is_full(examined) {
                return self.end_before(&stored.slice_ref(key), commit_ts);
            }
            examined += 1;
            if self.request.after < commit_ts && commit_ts <= self.request.until {
                self.add(EncodedKey(stored.slice_ref(key)), commit_ts, &record)?;
            }
        }
        Ok(())
    }

    /// Adds the versions of a range by a lookup of each hinted write record.
    fn get_records(&mut self, range: &KeyRange, mut hints: Vec<Bytes>) -> Result<(), TxnError> {
        hints.retain(|stored| range.contains(stored));
        hints.sort_unstable();
        for (examined, stored) in hints.iter().enumerate() {
            let Some((key, commit_ts)) = codec::split_version(stored) else { continue };
            let key = EncodedKey(stored.slice_ref(key));
            if self.is_full(examined) {
                return self.end_before(&key.0, commit_ts);
            }
            match self.reader.view().get(Cf::Write, stored)? {
                Some(record) => self.add(key, commit_ts, &record)?,
                // The commit has failed, or is newer than the snapshot, which then has its lock.
                None => self.get_lock(key)?,
            }
        }
        Ok(())
    }

    fn is_full(&self, examined: usize) -> bool {
        PAGE_RECORDS_MAX.is_reached(examined)
            || CHANGE_PAGE_SIZE_MAX.is_reached(self.size)
            || self.size >= self.request.page_size.max(1)
    }

    fn end_before(&mut self, key: &Bytes, commit_ts: Timestamp) -> Result<(), TxnError> {
        self.next = Some(VersionPosition { key: decode_lock_key(key)?, commit_ts });
        Ok(())
    }

    /// Adds the version of a write record, if it changes the value.
    fn add(
        &mut self,
        key: EncodedKey,
        commit_ts: Timestamp,
        record: &Bytes,
    ) -> Result<(), TxnError> {
        let write = decode_write(&key.append_ts(commit_ts), record)?;
        let Some(write) = write.filter(|write| write.is_data()) else { return Ok(()) };
        let old = if self.request.with_old_values {
            self.reader.newest_data(&key, commit_ts.prev())?
        } else {
            None
        };
        let old_value = old.map(|(_, old)| self.reader.value_of_write(&key, &old));
        let version = KeyVersion {
            key: decode_lock_key(&key.0)?,
            start_ts: write.start_ts,
            commit_ts,
            value: self.reader.value_of_write(&key, &write)?,
            old_value: old_value.transpose()?.flatten(),
        };
        self.size += version.size();
        self.versions.push(version);
        Ok(())
    }

    fn scan_locks(&mut self, range: &KeyRange) -> Result<(), TxnError> {
        let mut locks = self.reader.view().iter(Cf::Lock, range, Order::Forward);
        while self.locks.len() < RESOLVE_LOCKS_MAX.get()
            && let Some((stored, record)) = locks.next()?
        {
            if let Some((key, lock)) = decode_lock_entry(&stored, &record)? {
                self.check_lock(&key, &lock);
            }
        }
        Ok(())
    }

    fn get_lock(&mut self, key: EncodedKey) -> Result<(), TxnError> {
        if self.locks.len() < RESOLVE_LOCKS_MAX.get()
            && codec::is_encoded(&key.0)
            && let Some(lock) = self.reader.lock(&key)?
        {
            self.check_lock(&decode_lock_key(&key.0)?, &lock);
        }
        Ok(())
    }

    /// Reports a lock unless it can be ignored. A lock that is known to be committed counts too,
    /// because only its write record has the commit timestamp.
    fn check_lock(&mut self, key: &Key, lock: &Lock) {
        if self.rules.check_lock(key, lock, self.request.until) != LockCheck::Ignore {
            self.locks.push(lock.info(key));
        }
    }

    fn finish(self) -> ChangePage {
        if self.locks.is_empty() {
            ChangePage::Versions { versions: self.versions, next: self.next }
        } else {
            ChangePage::Locked(self.locks)
        }
    }
}

fn stored_key(position: &VersionPosition) -> Vec<u8> {
    position.key.encode().append_ts(position.commit_ts)
}

fn from(start: Vec<u8>) -> KeyRange {
    KeyRange::new(start, Bytes::new()).expect("the end is unbounded")
}

fn below(end: Vec<u8>) -> KeyRange {
    KeyRange::new(Bytes::new(), end).expect("the start is unbounded")
}
