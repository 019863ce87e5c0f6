//! Top-n of statistics: the most frequent values of an index.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::limits::FREQUENT_VALUES_MAX;
use crate::tipb::FrequentValue;

/// Counter of values that arrive in order. Of equally frequent ones, the smaller are kept.
pub(super) struct FrequentValues {
    size: usize,
    kept: BTreeSet<(Reverse<u64>, Vec<u8>)>,
    /// Latest value, and how often it has occurred.
    current: Vec<u8>,
    count: u64,
}

impl FrequentValues {
    pub(super) fn new(size: i32) -> Self {
        let size = (size.max(0) as usize).min(FREQUENT_VALUES_MAX);
        Self { size, kept: BTreeSet::new(), current: Vec::new(), count: 0 }
    }

    pub(super) fn add(&mut self, value: &[u8]) {
        if value != self.current {
            self.end_value();
            value.clone_into(&mut self.current);
        }
        self.count += 1;
    }

    /// Returns the most frequent value first.
    pub(super) fn finish(mut self) -> Vec<FrequentValue> {
        self.end_value();
        let kept = self.kept.into_iter();
        kept.map(|(Reverse(count), data)| FrequentValue { data: data.into(), count }).collect()
    }

    fn end_value(&mut self) {
        let count = std::mem::take(&mut self.count);
        if self.kept.last().is_some_and(|it| self.kept.len() == self.size && it.0.0 < count) {
            self.kept.pop_last();
        }
        if count > 0 && self.kept.len() < self.size {
            self.kept.insert((Reverse(count), self.current.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_frequent_values_are_kept_and_the_smaller_of_equals() {
        for (size, expected) in [(0, ""), (3, "c3 f3 b2"), (9, "c3 f3 b2 e2 a1 d1")] {
            let mut values = FrequentValues::new(size);
            for value in b"abbcccdeefff" {
                values.add(&[*value]);
            }
            let text = |it: FrequentValue| format!("{}{}", char::from(it.data[0]), it.count);
            assert_eq!(Vec::from_iter(values.finish().into_iter().map(text)).join(" "), expected);
        }
    }
}
