//! Index of watched ranges: finds those that contain a key.

use std::collections::BTreeMap;

use bytes::Bytes;
use kiva_base::KeyRange;

/// Map from ranges to values.
///
/// A range is filed under the prefix that all its keys share. A key is looked up under each of its
/// prefixes with a length in use, so single keys and prefixes cost a few lookups, however many.
#[derive(Clone, Default)]
pub(super) struct RangeIndex<T> {
    by_length: BTreeMap<usize, RangesByPrefix<T>>,
}

/// Values by prefix, and then by the start and the end of their range.
type RangesByPrefix<T> = BTreeMap<Bytes, BTreeMap<(Bytes, Bytes), T>>;

impl<T: Default> RangeIndex<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.by_length.is_empty()
    }

    /// Changes the value of a range, which starts as the default. It is kept if `change` says so.
    pub(super) fn update(&mut self, range: &KeyRange, change: impl FnOnce(&mut T) -> bool) {
        let prefix = common_prefix(range);
        let by_prefix = self.by_length.entry(prefix.len()).or_default();
        let mut ranges = by_prefix.remove(&prefix).unwrap_or_default();
        let bounds = (range.start().clone(), range.end().clone());
        let mut value = ranges.remove(&bounds).unwrap_or_default();
        if change(&mut value) {
            ranges.insert(bounds, value);
        }
        if !ranges.is_empty() {
            by_prefix.insert(prefix, ranges);
        } else if by_prefix.is_empty() {
            self.by_length.remove(&prefix.len());
        }
    }

    /// Returns the values of the ranges that contain a key.
    pub(super) fn containing(&mut self, key: &[u8]) -> impl Iterator<Item = &mut T> {
        let filed = self
            .by_length
            .range_mut(..=key.len())
            .filter_map(|(length, it)| it.get_mut(&key[..*length]));
        filed
            .flat_map(move |ranges| {
                ranges.iter_mut().take_while(move |((start, _), _)| start <= key)
            })
            .filter(move |((_, end), _)| end.is_empty() || key < &end[..])
            .map(|(_, value)| value)
    }
}

fn common_prefix(range: &KeyRange) -> Bytes {
    let start = range.start();
    let end = range.end();
    if KeyRange::prefix(start.clone()) == *range {
        return start.clone();
    }
    start.slice(..start.iter().zip(end).take_while(|(one, other)| one == other).count())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_the_ranges_with_the_key_are_found() {
        let keys: [&[u8]; 10] =
            [b"", b"\0", b"a", b"a\0", b"aa", b"ab", b"a\xff", b"b", b"ba", b"\xff"];
        let ranges: Vec<_> = keys
            .iter()
            .flat_map(|start| keys.map(|end| KeyRange::new(*start, end)))
            .flatten()
            .collect();
        let mut index = RangeIndex::<usize>::default();
        for (number, range) in ranges.iter().enumerate() {
            index.update(range, |value| {
                *value = number;
                true
            });
        }
        for key in keys {
            let mut found: Vec<_> = index.containing(key).map(|number| *number).collect();
            found.sort();
            assert_eq!(
                found,
                Vec::from_iter((0..ranges.len()).filter(|at| ranges[*at].contains(key)))
            );
        }
        for range in &ranges {
            index.update(range, |_| false);
        }
        assert!(index.is_empty());
    }
}
