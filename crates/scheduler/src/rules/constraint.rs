//! Constraints on the labels of stores.

use std::fmt;
use std::str::FromStr;

/// Constraint on a label of a store, written `zone=a|b`, `zone!=a`, `zone` (has the label) or
/// `!zone` (does not have it).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Constraint {
    /// Name of the label.
    pub label: String,
    /// True if the condition must not hold.
    pub is_negated: bool,
    /// Allowed values; if empty, any value.
    pub values: Vec<String>,
}

/// Error: the text is no valid constraint.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("`{0}` is no constraint on a label: write zone=a|b, zone!=a, zone or !zone")]
pub struct InvalidConstraint(String);

impl Constraint {
    /// Returns true if a store with these labels satisfies the constraint.
    pub fn admits(&self, labels: &[(String, String)]) -> bool {
        let found = labels.iter().find(|(name, _)| *name == self.label);
        let holds = found.is_some_and(|(_, value)| {
            self.values.is_empty() || self.values.iter().any(|allowed| allowed == value)
        });
        holds != self.is_negated
    }
}

impl FromStr for Constraint {
    type Err = InvalidConstraint;

    fn from_str(text: &str) -> Result<Self, InvalidConstraint> {
        let (label, is_negated, values) = match text.split_once('=') {
            Some((label, values)) => match label.strip_suffix('!') {
                Some(label) => (label, true, Some(values)),
                None => (label, false, Some(values)),
            },
            None => match text.strip_prefix('!') {
                Some(label) => (label, true, None),
                None => (text, false, None),
            },
        };
        let values: Vec<_> =
            values.into_iter().flat_map(|values| values.split('|')).map(str::to_owned).collect();
        let is_wrong = |text: &str| text.is_empty() || text.contains(['!', '=', '|', ',']);
        if is_wrong(label) || values.iter().any(|value| is_wrong(value)) {
            return Err(InvalidConstraint(text.to_owned()));
        }
        Ok(Self { label: label.to_owned(), is_negated, values })
    }
}

impl fmt::Display for Constraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let label = &self.label;
        let values = self.values.join("|");
        match (self.is_negated, values.is_empty()) {
            (false, true) => f.write_str(label),
            (true, true) => write!(f, "!{label}"),
            (false, false) => write!(f, "{label}={values}"),
            (true, false) => write!(f, "{label}!={values}"),
        }
    }
}
