//! Requirements of a request on its caller: latches, max-ts, and checks of its timestamps.

use kiva_base::{EncodedKey, Timestamp};

/// Actions that precede the snapshot for a request.
pub trait Requirements {
    /// Encoded keys to latch. Empty for reads.
    fn keys(&self) -> Vec<EncodedKey> {
        Vec::new()
    }

    /// Timestamp to which max-ts must be raised before the snapshot is taken; `None` for a request
    /// that does not raise it.
    fn max_ts(&self) -> Option<Timestamp> {
        None
    }

    /// Timestamps that the request may store, which the caller must refuse if they lie in the
    /// future: a record there is a write conflict for every transaction until then.
    fn stored_ts(&self) -> StoredTs {
        StoredTs::default()
    }
}

/// Timestamps that a request may store in locks and write records. Zero stands for none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StoredTs {
    /// Largest of all. It may be calculated, and so slightly ahead of the timestamp oracle.
    pub largest: Timestamp,
    /// Largest start timestamp of a foreign transaction that gets a rollback record even without a
    /// lock. Only the oracle can tell that such a transaction exists.
    pub rolled_back: Timestamp,
}

impl StoredTs {
    /// Describes a request that stores these timestamps.
    pub fn of(timestamps: impl IntoIterator<Item = Timestamp>) -> Self {
        Self { largest: timestamps.into_iter().max().unwrap_or_default(), ..Self::default() }
    }

    /// Describes a request that rolls back a foreign transaction even without a lock.
    pub(crate) fn rollback(start_ts: Timestamp) -> Self {
        Self { largest: start_ts, rolled_back: start_ts }
    }
}
