//! Part of a leader's log, validated once and trusted afterwards.

use crate::entry::{Entries, Entry};
use crate::id::{EntryId, Index, Term};

/// Part of the log of a term's leader: entries, and the id of the entry before them.
///
/// Invariants, checked by [`LogSlice::new`], the only public constructor:
/// 1. The first entry follows `previous`, and each entry the one before: no gaps.
/// 2. Terms never fall, from `previous` on.
/// 3. No term exceeds that of the leader.
///
/// By Log Matching (Raft §5.3) a log that contains `previous` may append the entries, and then
/// matches the leader's up to the last of them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogSlice {
    leader_term: Term,
    previous: EntryId,
    entries: Entries,
}

/// Reasons for rejecting entries from outside.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SliceError {
    /// The indexes have a gap (invariant 1).
    #[error("entry {found} follows {before}")]
    Gap {
        /// Index before the gap.
        before: Index,
        /// Index after the gap.
        found: Index,
    },
    /// A term is lower than the one before (invariant 2).
    #[error("entry {found} follows {before}, of a later term")]
    TermFell {
        /// Preceding entry.
        before: EntryId,
        /// Invalid entry.
        found: EntryId,
    },
    /// A term is higher than the leader's (invariant 3).
    #[error("entry {found} in the log of a leader of term {term}")]
    BeyondLeader {
        /// Invalid entry.
        found: EntryId,
        /// Term of the leader.
        term: Term,
    },
}

impl LogSlice {
    /// Validates the entries.
    pub fn new(leader_term: Term, previous: EntryId, entries: Entries) -> Result<Self, SliceError> {
        let mut before = previous;
        for entry in &entries {
            let found = entry.id();
            if found.index != before.index.next() {
                return Err(SliceError::Gap { before: before.index, found: found.index });
            }
            if found.term < before.term {
                return Err(SliceError::TermFell { before, found });
            }
            before = found;
        }
        if before.term > leader_term {
            return Err(SliceError::BeyondLeader { found: before, term: leader_term });
        }
        Ok(Self { leader_term, previous, entries })
    }

    /// Returns a part of this node's log, which is known to be valid.
    pub(crate) fn trusted(leader_term: Term, previous: EntryId, entries: Entries) -> Self {
        let slice = Self { leader_term, previous, entries };
        debug_assert_eq!(
            Self::new(leader_term, previous, slice.entries.clone()).err(),
            None,
            "a leader's log is valid"
        );
        slice
    }

    /// Returns the term of the leader.
    pub fn leader_term(&self) -> Term {
        self.leader_term
    }

    /// Returns the entry before the first one.
    pub fn previous(&self) -> EntryId {
        self.previous
    }

    /// Returns the entries, perhaps none.
    pub fn entries(&self) -> &Entries {
        &self.entries
    }

    /// Returns the last entry, or the preceding one if there are none.
    pub fn last(&self) -> EntryId {
        self.entries.last().map_or(self.previous, Entry::id)
    }

    /// Returns the entries by value.
    pub(crate) fn into_entries(self) -> Entries {
        self.entries
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::tests::{id, run};

    #[test]
    fn a_gap_a_falling_term_and_a_term_beyond_the_leader_are_refused() {
        let new = |term, previous, ids: &[_]| LogSlice::new(Term(term), previous, run(ids));
        assert!(new(3, id(1, 4), &[(1, 5), (3, 6)]).is_ok());
        assert!(new(3, id(3, 4), &[]).is_ok());
        let gap = SliceError::Gap { before: Index(4), found: Index(6) };
        assert_eq!(new(3, id(1, 4), &[(1, 6)]), Err(gap));
        let again = SliceError::Gap { before: Index(5), found: Index(5) };
        assert_eq!(new(3, id(1, 4), &[(1, 5), (1, 5)]), Err(again));
        let fell = SliceError::TermFell { before: id(2, 4), found: id(1, 5) };
        assert_eq!(new(3, id(2, 4), &[(1, 5)]), Err(fell));
        let beyond = SliceError::BeyondLeader { found: id(4, 5), term: Term(3) };
        assert_eq!(new(3, id(2, 4), &[(4, 5)]), Err(beyond));
        let beyond = SliceError::BeyondLeader { found: id(4, 4), term: Term(3) };
        assert_eq!(new(3, id(4, 4), &[]), Err(beyond));
    }

    #[test]
    fn the_last_entry_of_an_empty_slice_is_its_predecessor() {
        let slice = LogSlice::new(Term(3), id(1, 4), Entries::EMPTY).unwrap();
        assert_eq!(slice.last(), id(1, 4));
        let slice = LogSlice::new(Term(3), id(1, 4), run(&[(2, 5), (2, 6)])).unwrap();
        assert_eq!(slice.last(), id(2, 6));
    }
}
