//! Compaction filters: rules that drop pairs during compaction, set when the engine is opened.

use std::sync::Arc;

use bytes::Bytes;

use crate::Cf;

/// Decision of a compaction filter about one pair.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FilterDecision {
    /// Keeps the pair.
    Keep,
    /// Replaces the pair by a tombstone, so that no older version in a table below reappears.
    Remove,
}

/// Effect of a version on the value of its key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VersionKind {
    /// Sets the value.
    Put,
    /// Deletes it.
    Delete,
    /// Leaves it as it is.
    Unchanged,
}

/// Creates one filter per compaction.
pub trait CompactionFilterFactory: Send + Sync {
    /// Creates the filter of a compaction that starts now.
    fn create_filter(self: Arc<Self>) -> Box<dyn CompactionFilter>;

    /// Returns how many bytes at the start of a family's values the filters need. Of a separated
    /// value they get only these. `None` means whole values, which then are not separated.
    fn header_len(&self, _cf: Cf) -> Option<usize> {
        None
    }

    /// Returns the time by which a filter created now lets pairs expire, in any unit. `None` if no
    /// pair ever expires.
    fn now(&self) -> Option<u64> {
        None
    }

    /// Returns the time from which the filters remove a pair, given the header of its value. Tables
    /// record it, so that the engine can compact them without being written to.
    fn expiry(&self, _cf: Cf, _key: &[u8], _header: &[u8]) -> Option<u64> {
        None
    }

    /// Classifies a value of [`Cf::Write`]; `None` if it is no version. Tables record which
    /// blocks have only [deleted keys](crate::Iter::deleted_until).
    fn version_kind(&self, _value: &[u8]) -> Option<VersionKind> {
        None
    }
}

/// Filter of one compaction. Pairs are passed in ascending order of family and key.
///
/// A filter never sees deletes or pairs in tables outside the compaction, and is not called for
/// trivial moves. So it may only remove pairs that no reader can see any more. Snapshots taken
/// earlier are safe.
pub trait CompactionFilter: Send {
    /// Decides about one pair.
    fn decide(&mut self, cf: Cf, key: &[u8], value: &Bytes) -> FilterDecision;
}

/// Lets a closure act as a filter that looks at one pair at a time.
impl<F: FnMut(Cf, &[u8], &Bytes) -> FilterDecision + Send> CompactionFilter for F {
    fn decide(&mut self, cf: Cf, key: &[u8], value: &Bytes) -> FilterDecision {
        self(cf, key, value)
    }
}
