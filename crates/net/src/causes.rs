//! Texts of errors whose outermost one says only "transport error".

use std::error::Error;
use std::iter::successors;

/// Returns the text of the innermost cause of an error.
pub fn root_cause(error: &dyn Error) -> String {
    successors(Some(error), |&it| it.source()).last().unwrap_or(error).to_string()
}

/// Returns the texts of an error and all its causes, in one line.
pub fn with_causes(error: &dyn Error) -> String {
    let causes = successors(Some(error), |&it| it.source());
    Vec::from_iter(causes.map(ToString::to_string)).join(": ")
}
