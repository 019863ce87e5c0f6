//! Split keys at which a response that is too large falls into pieces that fit.
//!
//! Clients take a short answer for the end of a region, so a store cannot send fewer pairs than
//! were requested. It makes the region smaller instead. All of the requested range is divided at
//! once, whatever the limit of the request: some clients retry ten times only.
//!
//! The pieces are measured by the distinct pairs that a request covers, and not by its response,
//! which may repeat them. So no client can have a region divided into tiny ones.

use std::cmp::max;

use bytes::Bytes;
use kiva_base::{Key, KeyRange};
use kiva_txn::limits::PAIR_MEMORY;

use super::boundary;
use crate::command::{KeyAccess, ReadCommand, RegionView};
use crate::error::Error;
use crate::limits::{RESPONSE_PIECE_DIVISORS, RESPONSE_SPLIT_KEYS_MAX};

/// Division of ascending pairs into pieces of between half of a size and all of it, as far as
/// single pairs allow.
struct Pieces {
    size_max: usize,
    /// First key of each piece but the first.
    starts: Vec<Key>,
    previous_size: usize,
    last_size: usize,
}

impl Pieces {
    fn new(size_max: usize) -> Self {
        Self { size_max, starts: Vec::new(), previous_size: 0, last_size: 0 }
    }

    fn add(&mut self, key: &Key, size: usize) {
        if self.last_size >= self.size_max / 2 && self.starts.len() < RESPONSE_SPLIT_KEYS_MAX {
            // Copied, because the key may share its buffer with large values.
            self.starts.push(Key(Bytes::copy_from_slice(key.as_bytes())));
            self.previous_size = self.last_size;
            self.last_size = 0;
        }
        self.last_size += size;
    }

    fn finish(mut self) -> Vec<Key> {
        if self.previous_size + self.last_size <= self.size_max {
            self.starts.pop();
        }
        self.starts
    }
}

/// Returns the stored keys at which to split the region for this command, in ascending order; none
/// if a split does not help.
pub(crate) fn split_keys<C: ReadCommand>(
    command: &C,
    view: &RegionView<'_>,
) -> Result<Vec<Bytes>, Error> {
    let mut divisions = RESPONSE_PIECE_DIVISORS.map(|it| Pieces::new(view.response_size_max / it));
    for range in covered_ranges(command, view)? {
        command.visit_pairs(view, &range, &mut |key, size| {
            for pieces in &mut divisions {
                pieces.add(key, max(size, PAIR_MEMORY));
            }
        })?;
    }
    let coarsest = divisions.into_iter().map(Pieces::finish).find(|starts| !starts.is_empty());
    let stored = |key: &Key| boundary(&view.api.stored(C::MODE, key).0);
    let mut keys: Vec<_> = coarsest.iter().flatten().map(stored).collect();
    // Raw keys that look like versions of one key have the same boundary.
    keys.dedup();
    keys.retain(|key| view.range.split_at(key).is_some());
    Ok(keys)
}

/// Returns the stored keys of the region that a command reads, as ascending, disjoint ranges.
fn covered_ranges<C: ReadCommand>(
    command: &C,
    view: &RegionView<'_>,
) -> Result<Vec<KeyRange>, Error> {
    let single_key = |key: &Key| {
        let next = Key(kiva_base::successor(key.as_bytes()));
        view.api.stored_range(C::MODE, key, &next)
    };
    let mut ranges = Vec::new();
    command.visit_keys(&mut |accessed| {
        match accessed {
            KeyAccess::Key(key) => ranges.extend(single_key(key)),
            KeyAccess::Keys(keys) => ranges.extend(keys.iter().filter_map(single_key)),
            KeyAccess::Range(start, end) | KeyAccess::WholeRange(start, end) => {
                ranges.extend(view.api.stored_range(C::MODE, start, end));
            }
            KeyAccess::StoredRange(range) => ranges.push(range.clone()),
            KeyAccess::Region => ranges.push(view.range.clone()),
        }
        Ok(())
    })?;
    ranges.sort_by(|one, other| one.start().cmp(other.start()));

    let mut disjoint = Vec::new();
    let mut rest = view.range.clone();
    for range in ranges {
        let range = range.intersect(&rest);
        if range.is_empty() {
            continue;
        }
        let behind = rest.split_at(range.end());
        disjoint.push(range);
        match behind {
            Some((_, behind)) => rest = behind,
            None => break,
        }
    }
    Ok(disjoint)
}
