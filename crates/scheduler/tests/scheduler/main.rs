//! Tests of a scheduler without other members.
#![expect(clippy::unwrap_used, reason = "what fails in a test fails the test")]

mod placement;
mod restart;
mod scripts;
mod support;
