//! Classification of stored pairs: transactional data or raw data.
//!
//! In a cluster of API version 1, earlier releases stored raw pairs in the column families of
//! transactions, under unencoded keys:
//!
//! ```text
//! family     transactions                      raw clients
//! lock       encoded             a lock        any key, any value
//! write      encoded !ts(8)      a record      any key, any value
//! default    encoded !ts(8)      a value       any key, any value
//! ```
//!
//! Locks and write records are recognized by their key and their first bytes. A long value can have
//! any bytes, but a lock or a write record refers to it. From cluster version 2 on, stores write
//! neither such long values nor raw data under keys that could be transactional in the same family,
//! so the classification of a pair never changes while the pair exists.

use bytes::Bytes;
use kiva_base::{EncodedKey, KeyRange, Timestamp, codec};
use kiva_engine::{Cf, EngineSnapshot, Order};

use crate::cursor::{Cursor, remaining_range};
use crate::lock::Lock;
use crate::outcome::TxnError;
use crate::reader::{MvccReader, decode_write, end_of_records};
use crate::record::{ValueFamily, has_format_version};
use crate::write::Write;

/// Returns true if the key has the form of a transactional key of this family. Hardly any key
/// chosen by a raw client does.
pub fn may_be_txn_key(cf: Cf, key: &[u8]) -> bool {
    match cf {
        Cf::Lock => codec::is_encoded(key),
        Cf::Default | Cf::Value | Cf::Write => codec::split_version(key).is_some(),
        Cf::RawDefault | Cf::RawLock | Cf::RawWrite | Cf::Local => false,
    }
}

/// Returns true if the pair is a lock or a write record, damaged or not. Other pairs are not needed
/// to tell.
pub fn is_txn_record(cf: Cf, key: &[u8], record: &[u8]) -> bool {
    match cf {
        Cf::Lock | Cf::Write => has_format_version(record) && may_be_txn_key(cf, key),
        _ => false,
    }
}

/// Returns the stored key, in the default family, of the long value that a lock or a write record
/// refers to.
pub fn legacy_value_key(cf: Cf, key: &[u8], record: &Bytes) -> Option<Vec<u8>> {
    let (encoded_key, start_ts, family) = match cf {
        Cf::Lock if codec::is_encoded(key) => {
            let lock = Lock::decode(record).ok().filter(Lock::has_long_value)?;
            (key, lock.start_ts, lock.value_family)
        }
        Cf::Write => {
            let (encoded_key, _) = codec::split_version(key)?;
            let write = Write::decode(record).ok().filter(Write::has_long_value)?;
            (encoded_key, write.start_ts, write.value_family)
        }
        _ => return None,
    };
    (family == ValueFamily::Default)
        .then(|| EncodedKey(Bytes::copy_from_slice(encoded_key)).append_ts(start_ts))
}

/// Tells transactional pairs of a family from raw ones. Pairs must come in scan order, so that the
/// write records of their keys are neighbours.
pub struct PairClassifier<'a> {
    reader: MvccReader<'a>,
    order: Order,
    records: Option<Cursor<'a>>,
    /// Encoded key whose long values are loaded.
    encoded_key: Vec<u8>,
    /// Start timestamps of the transactions that have a long value of this key in the default
    /// family.
    legacy_starts: Vec<Timestamp>,
}

impl<'a> PairClassifier<'a> {
    /// Creates a classifier. Reads nothing yet.
    pub fn new(view: &'a dyn EngineSnapshot, order: Order) -> Self {
        let encoded_key = Vec::new();
        let legacy_starts = Vec::new();
        Self { reader: MvccReader::new(view), order, records: None, encoded_key, legacy_starts }
    }

    /// Returns true if the pair belongs to a transaction.
    pub fn is_txn_pair(&mut self, cf: Cf, key: &[u8], value: &[u8]) -> Result<bool, TxnError> {
        Ok(match cf {
            Cf::Lock | Cf::Write => is_txn_record(cf, key, value),
            Cf::Value => true,
            Cf::Default => match codec::split_version(key) {
                None => false,
                Some((encoded_key, start_ts)) => {
                    if encoded_key != self.encoded_key {
                        self.load_key(encoded_key)?;
                    }
                    self.legacy_starts.contains(&start_ts)
                }
            },
            Cf::RawDefault | Cf::RawLock | Cf::RawWrite | Cf::Local => false,
        })
    }

    /// Loads the start timestamps of a key's long values in the default family.
    fn load_key(&mut self, encoded_key: &[u8]) -> Result<(), TxnError> {
        self.legacy_starts.clear();
        self.encoded_key.clear();
        self.encoded_key.extend_from_slice(encoded_key);
        let key = EncodedKey(self.encoded_key.clone().into());
        let lock = self.reader.lock(&key)?;
        let lock =
            lock.filter(|lock| lock.has_long_value() && lock.value_family == ValueFamily::Default);
        self.legacy_starts.extend(lock.map(|lock| lock.start_ts));

        let target = match self.order {
            Order::Forward => encoded_key.to_vec(),
            Order::Reverse => end_of_records(encoded_key),
        };
        let records = match &mut self.records {
            Some(records) => {
                let is_reached = |stored: &[u8]| match self.order {
                    Order::Forward => stored >= &target[..],
                    Order::Reverse => stored < &target[..],
                };
                if !records.step_until(is_reached)? {
                    records.seek(target)?;
                }
                records
            }
            none => {
                // Keys come in order, so earlier records are never needed again.
                let remaining =
                    remaining_range(&KeyRange::ALL, target, self.order).unwrap_or(KeyRange::ALL);
                none.insert(Cursor::open(self.reader.view(), Cf::Write, &remaining, self.order)?)
            }
        };
        while let Some((stored, record)) = records.current()
            && stored.starts_with(encoded_key)
        {
            if may_be_txn_key(Cf::Write, stored)
                && let Some(write) = decode_write(stored, record)?
                && write.has_long_value()
                && write.value_family == ValueFamily::Default
            {
                self.legacy_starts.push(write.start_ts);
            }
            records.advance()?;
        }
        Ok(())
    }
}
