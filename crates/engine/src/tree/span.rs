//! Stored keys, which begin with the byte of their family, and ranges of them.

use bytes::Bytes;
use kiva_base::KeyRange;
use kiva_base::key::prefix_end;

use super::format::bloom::prefix;
use crate::Cf;

/// Returns the stored form of a key.
pub(crate) fn stored_key(cf: Cf, key: &[u8]) -> Vec<u8> {
    [&[cf.byte()], key].concat()
}

/// Returns the family of a stored key.
pub(crate) fn family_of(key: &[u8]) -> Option<Cf> {
    Cf::from_byte(*key.first()?)
}

/// Returns the number of bytes with which both keys begin. Compares whole words first.
pub(crate) fn common_prefix_len(one: &[u8], other: &[u8]) -> usize {
    let words = one.as_chunks::<8>().0.iter().zip(other.as_chunks::<8>().0);
    let len = 8 * words.take_while(|(a, b)| a == b).count();
    len + one[len..].iter().zip(&other[len..]).take_while(|(a, b)| a == b).count()
}

/// Stored keys from a start to before an end. Never unbounded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct KeySpan {
    pub(crate) start: Bytes,
    pub(crate) end: Bytes,
}

impl KeySpan {
    /// All stored keys.
    pub(crate) const ALL: Self = Self { start: Bytes::new(), end: Bytes::from_static(&[0xFF]) };

    /// Returns the stored form of a range.
    pub(crate) fn of(cf: Cf, range: &KeyRange) -> Self {
        let end = range.end();
        let end = if end.is_empty() { vec![cf.byte() + 1] } else { stored_key(cf, end) };
        Self { start: stored_key(cf, range.start()).into(), end: end.into() }
    }

    /// Returns the smallest span with both keys.
    pub(crate) fn inclusive(first: &[u8], last: &[u8]) -> Self {
        Self { start: Bytes::copy_from_slice(first), end: kiva_base::successor(last) }
    }

    /// Returns the family and the keys of a span within one family.
    pub(crate) fn to_range(&self) -> Option<(Cf, KeyRange)> {
        let cf = family_of(&self.start)?;
        let end = if self.end[0] == cf.byte() { self.end.slice(1..) } else { Bytes::new() };
        Some((cf, KeyRange::new(self.start.slice(1..), end)?))
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && *key < *self.end
    }

    /// Returns the parts of the span between others, which ascend and do not overlap.
    pub(crate) fn without(&self, others: &[Self]) -> Vec<Self> {
        let starts = [&self.start].into_iter().chain(others.iter().map(|it| &it.end));
        let ends = others.iter().map(|it| &it.start).chain([&self.end]);
        let between = starts
            .zip(ends)
            .map(|(start, end)| self.intersect(&Self { start: start.clone(), end: end.clone() }));
        between.filter(|part| !part.is_empty()).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.start >= self.end
    }

    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        self.start < other.end && other.start < self.end
    }

    pub(crate) fn covers(&self, other: &Self) -> bool {
        self.start <= other.start && other.end <= self.end
    }

    pub(crate) fn intersect(&self, other: &Self) -> Self {
        let start = (&self.start).max(&other.start);
        let end = (&self.end).min(&other.end);
        Self { start: start.clone(), end: end.clone() }
    }

    /// Divides the span at ascending keys within it.
    pub(crate) fn cut_at(self, keys: impl Iterator<Item = Bytes>) -> Vec<Self> {
        let mut start = self.start;
        let until = |end: Bytes| Self { start: std::mem::replace(&mut start, end.clone()), end };
        keys.chain([self.end]).map(until).collect()
    }

    /// Widens the span so that it does not divide the versions of a key.
    pub(crate) fn with_all_versions(&self) -> Self {
        let start = prefix(&self.start).map_or(self.start.len(), <[u8]>::len);
        let divided = prefix(&self.end).filter(|it| it.len() < self.end.len());
        Self { start: self.start.slice(..start), end: divided.map_or(self.end.clone(), prefix_end) }
    }

    /// Returns the smallest span that covers both.
    pub(crate) fn union(self, other: Self) -> Self {
        Self { start: self.start.min(other.start), end: self.end.max(other.end) }
    }
}
