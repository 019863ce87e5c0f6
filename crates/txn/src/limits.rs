//! Size limits of transactions, and batch sizes of long operations.

use kiva_base::error::{KeyError, LockInfo};
use kiva_base::{EncodedKey, Key, codec};

/// Largest encoded (memcomparable) key in bytes, as in TiKV. With a timestamp, a key eight times as
/// long would exceed the limit of the engine.
pub const ENCODED_KEY_SIZE_MAX: usize = 8 * 1024;

/// Largest value in bytes that is stored inside a lock or write record instead of the value family.
/// That saves a one-phase commit half of its writes, and a read half of its lookups. A two-phase
/// commit writes such a value twice, which costs more than that for longer ones.
pub const SHORT_VALUE_SIZE_MAX: usize = 511;

/// The same below cluster version 5, whose records have only one byte for the length.
pub const NARROW_VALUE_SIZE_MAX: usize = u8::MAX as usize;

/// Most transactions that share the lock of a key. Each one that joins or leaves rewrites all of
/// them.
pub const SHARED_LOCKS_MAX: usize = 1_000;

/// Versions that an iterator steps over before a new iterator is cheaper: a step costs about a
/// fifteenth of opening one.
pub const STEPS_BEFORE_SEEK: usize = 16;

/// Records that one validation of reads examines at most, on the thread of a connection.
pub(crate) const VALIDATION_RECORDS_MAX: usize = 1024;

/// Versions of a key after which a validation seeks to the next one.
pub(crate) const VALIDATION_STEPS_BEFORE_SEEK: usize = 8;

/// Most locks that one batch resolves. Each costs up to three operations in a log entry, and other
/// writers of the key wait for the latch until the batch is applied.
pub const RESOLVE_LOCKS_MAX: usize = 256;

/// Key bytes after which such a batch is full. A key occurs up to three times in the entry.
pub const RESOLVE_KEY_BYTES_MAX: usize = 256 * 1024;

/// Most locks that are scanned for one such batch, including those of other transactions.
pub const RESOLVE_LOCKS_EXAMINED_MAX: usize = 16 * 1024;

/// Most records that one garbage collection batch removes. Such a batch has a few dozen kilobytes
/// and delays no other write.
pub const GC_RECORDS_MAX: usize = 1_024;

/// Bytes of records that are scanned for one such batch when there is little garbage. This takes
/// some milliseconds.
pub const GC_BYTES_MAX: usize = 1024 * 1024;

/// Most write records that one page of a search for changed keys examines, in some milliseconds.
pub const PAGE_RECORDS_MAX: usize = 16 * 1024;

/// Bytes of keys and values after which such a page is full.
pub const PAGE_BYTES_MAX: usize = 256 * 1024;

/// Bytes of versions after which a page of changes is full: enough to hide the network latency.
pub const CHANGE_PAGE_SIZE_MAX: usize = 1024 * 1024;

/// Most write records that an administrator is shown of a key. With long values they fill a
/// response, and mostly the newest ones matter.
pub const MVCC_INFO_RECORDS_MAX: usize = 100;

/// Memory of a pair of a response in bytes, besides its key and value. A response may have one pair
/// for so many bytes of its limit: half a million at most.
pub const PAIR_MEMORY: usize = 128;

/// Most bytes of the locks that a check of secondaries returns. A transaction with async commit has
/// some hundred keys.
pub const CHECKED_LOCKS_SIZE_MAX: usize = 32 * 1024 * 1024;

const _: () =
    assert!(ENCODED_KEY_SIZE_MAX + codec::TIMESTAMP_SIZE < kiva_engine::limits::KEY_SIZE_MAX);
const _: () = assert!(SHORT_VALUE_SIZE_MAX < 1 << 9, "a byte and a flag hold the length");
const _: () = assert!(RESOLVE_LOCKS_EXAMINED_MAX >= RESOLVE_LOCKS_MAX);

/// Returns the bytes that a lock adds to a response.
pub fn lock_size(lock: &LockInfo) -> usize {
    let keys = [&lock.key, &lock.primary].into_iter().chain(&lock.secondaries);
    let own: usize = keys.map(|key| size_of::<Key>() + key.as_bytes().len()).sum();
    size_of::<LockInfo>() + own + lock.shared.iter().map(lock_size).sum::<usize>()
}

/// Encodes `key`, or returns an error that names the limit.
pub(crate) fn encode_key(key: &Key) -> Result<EncodedKey, KeyError> {
    let size = codec::encoded_len(key.as_bytes().len());
    if size > ENCODED_KEY_SIZE_MAX {
        return Err(KeyError::Abort(format!(
            "encoded key of {size} bytes exceeds the limit of {ENCODED_KEY_SIZE_MAX} bytes"
        )));
    }
    Ok(key.encode())
}

/// Largest distance in milliseconds at which a rollback record stands in for an older one that it
/// may have replaced. Far longer than a prewrite can be in flight.
pub const ROLLBACK_REACH_MS: u64 = 3_600_000;
