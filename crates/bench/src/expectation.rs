//! Expected values of keys, according to their only writer.

use kiva_base::map::SeededMap;

/// Writes of one client, by key.
#[derive(Debug, Default)]
pub(crate) struct Expectations {
    keys: SeededMap<u64, Expectation>,
}

/// Possible values of a key.
///
/// A write without an answer may be executed at any time, so its value stays possible even after
/// later writes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Expectation {
    acknowledged: Option<u64>,
    unknown: Vec<u64>,
}

impl Expectations {
    /// Records that the write `sequence` to key `index` was acknowledged.
    pub(crate) fn record_acknowledged(&mut self, index: u64, sequence: u64) {
        self.keys.entry(index).or_default().acknowledged = Some(sequence);
    }

    /// Records that the write `sequence` to key `index` got no answer.
    pub(crate) fn record_unknown(&mut self, index: u64, sequence: u64) {
        self.keys.entry(index).or_default().unknown.push(sequence);
    }

    /// Returns the expected values by key.
    pub(crate) fn into_keys(self) -> impl Iterator<Item = (u64, Expectation)> {
        let mut keys = Vec::from_iter(self.keys);
        keys.sort_unstable_by_key(|(index, _)| *index);
        keys.into_iter()
    }
}

impl Expectation {
    /// True if `found` is a possible state of the key: the sequence number of its value, or `None`
    /// if it is absent.
    pub(crate) fn allows(&self, found: Option<u64>) -> bool {
        match (found, self.acknowledged) {
            (Some(found), Some(acknowledged)) => {
                found == acknowledged || self.unknown.contains(&found)
            }
            // An acknowledged write is missing.
            (None, Some(_)) => false,
            // Without an acknowledged write, a value from before the run may remain.
            (_, None) => true,
        }
    }

    /// Describes the possible values for an error message.
    pub(crate) fn describe(&self) -> String {
        let unknown = match self.unknown.len() {
            0 => String::new(),
            count => format!(" or one of {count} unacknowledged writes"),
        };
        match self.acknowledged {
            Some(sequence) => format!("write {sequence}{unknown}"),
            None => "anything".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn only(expectations: Expectations) -> Expectation {
        expectations.into_keys().next().expect("one key").1
    }

    #[test]
    fn the_last_acknowledged_write_must_be_there() {
        let mut writes = Expectations::default();
        writes.record_acknowledged(1, 10);
        writes.record_acknowledged(1, 11);
        let key = only(writes);
        assert!(key.allows(Some(11)));
        assert!(!key.allows(Some(10)), "an older value is a lost write");
        assert!(!key.allows(None));
        assert!(!key.allows(Some(12)), "not an acknowledged write");
    }

    #[test]
    fn a_write_without_an_answer_may_be_there_or_not() {
        let mut writes = Expectations::default();
        writes.record_acknowledged(1, 10);
        writes.record_unknown(1, 11);
        writes.record_acknowledged(1, 12);
        let key = only(writes);
        assert!(key.allows(Some(12)) && key.allows(Some(11)));
        assert!(!key.allows(Some(10)));

        let mut writes = Expectations::default();
        writes.record_unknown(1, 5);
        assert!(only(writes).allows(None));
    }
}
