//! Sets of keys as disjoint ranges.

use crate::KeyRange;

/// Union of key ranges. Invariant: they are sorted, and neither empty nor adjacent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeSet(Vec<KeyRange>);

impl RangeSet {
    /// Returns the ranges in key order.
    pub fn ranges(&self) -> &[KeyRange] {
        &self.0
    }

    /// True if it has no key.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// True if a range contains the key.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.ending_after(key).first().is_some_and(|range| range.contains(key))
    }

    /// Returns the keys that are in either set.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        self.0.iter().chain(&other.0).cloned().collect()
    }

    /// Returns the keys that are also in `range`.
    #[must_use]
    pub fn within(&self, range: &KeyRange) -> Self {
        let rest = self.ending_after(range.start()).iter();
        Self(rest.take_while(|it| it.overlaps(range)).map(|it| it.intersect(range)).collect())
    }

    /// Returns the keys that are not in `other`.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        let mut kept = Vec::new();
        for range in &self.0 {
            let mut rest = range.clone();
            for hole in other.within(range).0 {
                kept.extend(rest.split_at(hole.start()).map(|(before, _)| before));
                rest = rest.split_at(hole.end()).map_or(KeyRange::EMPTY, |(_, behind)| behind);
            }
            kept.push(rest);
        }
        kept.into_iter().collect()
    }

    fn ending_after(&self, key: &[u8]) -> &[KeyRange] {
        &self.0[self.0.partition_point(|it| !it.end().is_empty() && it.end() <= key)..]
    }
}

impl FromIterator<KeyRange> for RangeSet {
    fn from_iter<I: IntoIterator<Item = KeyRange>>(ranges: I) -> Self {
        let mut ranges = Vec::from_iter(ranges.into_iter().filter(|range| !range.is_empty()));
        ranges.sort_by(|one, other| one.start().cmp(other.start()));
        ranges.dedup_by(|next, last| {
            let meet = last.contains(next.start()) || last.end() == next.start();
            if meet {
                *last = last.hull(next);
            }
            meet
        });
        Self(ranges)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_agree_with_single_keys() {
        let keys = ["", "a", "b", "c", "d"];
        let all = keys.iter().flat_map(|start| keys.map(|end| KeyRange::new(*start, end)));
        let all = Vec::from_iter(all.flatten());
        for (a, b) in all.iter().flat_map(|a| all.iter().map(move |b| (a, b))) {
            let two = RangeSet::from_iter([a.clone(), b.clone()]);
            for c in &all {
                let one = RangeSet::from_iter([c.clone()]);
                let sets = [two.union(&one), two.within(c), two.without(&one), one.without(&two)];
                for key in keys.map(str::as_bytes) {
                    let x = a.contains(key) || b.contains(key);
                    let y = c.contains(key);
                    let found = sets.each_ref().map(|set| set.contains(key));
                    assert_eq!(found, [x || y, x && y, x && !y, y && !x]);
                }
            }
        }
    }
}
