//! Index of values by key range, where ranges may overlap.
//!
//! The entries are sorted by their start and read as a balanced tree: the middle of a slice is the
//! root of that slice. Each root knows the greatest end below it, so a search skips the slices that
//! end before its range.

use bytes::Bytes;
use kiva_base::KeyRange;

/// Immutable interval tree.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RangeIndex<T> {
    nodes: Vec<Node<T>>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Node<T> {
    range: KeyRange,
    value: T,
    /// Greatest end in the subtree; empty if unbounded.
    subtree_end: Bytes,
}

impl<T> RangeIndex<T> {
    /// Returns the values whose range overlaps `range`, by start.
    pub(crate) fn overlapping(&self, range: &KeyRange) -> Vec<&T> {
        let mut found = Vec::new();
        search(&self.nodes, range, &mut found);
        found
    }
}

impl<T> Default for RangeIndex<T> {
    fn default() -> Self {
        Self { nodes: Vec::new() }
    }
}

impl<T> FromIterator<(KeyRange, T)> for RangeIndex<T> {
    fn from_iter<I: IntoIterator<Item = (KeyRange, T)>>(entries: I) -> Self {
        let node = |(range, value)| Node { range, value, subtree_end: Bytes::new() };
        let mut nodes: Vec<_> = entries.into_iter().map(node).collect();
        nodes.sort_by(|one, other| one.range.start().cmp(other.range.start()));
        set_subtree_ends(&mut nodes);
        Self { nodes }
    }
}

/// Returns the greatest end of these nodes; `None` without nodes.
fn set_subtree_ends<T>(nodes: &mut [Node<T>]) -> Option<Bytes> {
    let (left, rest) = nodes.split_at_mut(nodes.len() / 2);
    let (root, right) = rest.split_first_mut()?;
    let ends = [Some(root.range.end().clone()), set_subtree_ends(left), set_subtree_ends(right)];
    root.subtree_end =
        ends.into_iter().flatten().max_by_key(|end| (end.is_empty(), end.clone()))?;
    Some(root.subtree_end.clone())
}

fn search<'a, T>(nodes: &'a [Node<T>], range: &KeyRange, found: &mut Vec<&'a T>) {
    let (left, rest) = nodes.split_at(nodes.len() / 2);
    let Some((root, right)) = rest.split_first() else { return };
    if !root.subtree_end.is_empty() && root.subtree_end <= *range.start() {
        return;
    }
    search(left, range, found);
    if root.range.overlaps(range) {
        found.push(&root.value);
    }
    if range.end().is_empty() || root.range.start() < range.end() {
        search(right, range, found);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn range() -> impl Strategy<Value = KeyRange> {
        let key = || prop::collection::vec(0..6u8, 0..3);
        (key(), key()).prop_filter_map("it ends before it begins", |(a, b)| KeyRange::new(a, b))
    }

    proptest! {
        #[test]
        fn a_search_finds_what_a_scan_finds(
            ranges in prop::collection::vec(range(), 0..40),
            wanted in range(),
        ) {
            let index: RangeIndex<usize> = ranges.iter().cloned().zip(0..).collect();
            let mut found: Vec<_> = index.overlapping(&wanted).into_iter().copied().collect();
            found.sort_unstable();
            let scanned = (0..ranges.len()).filter(|at| ranges[*at].overlaps(&wanted));
            prop_assert_eq!(found, scanned.collect::<Vec<_>>());
        }
    }
}
