//! House rules that a program can check.
//!
//! A rule looks at the whole repository as a value ([`Repo`]) and returns its findings, so each is
//! tested here on samples that break it and samples that do not. Checks of the compiler and clippy
//! are not repeated, but for a few absences that matter so much that a `#[expect]` in the wrong
//! file should not be enough to get around them.
//!
//! | module | holds |
//! |---|---|
//! | [`layers`] | allowed imports between crates |
//! | [`modules`] | no circular imports between the modules of a crate |
//! | [`manifests`] | dependencies are explained, used, and named once; no crate is empty |
//! | [`features`] | `cargo test` reuses the build of `cargo run` |
//! | [`absences`] | calls and types that may appear in certain modules only |
//! | [`layout`] | width, size, names, module docs, notes to ourselves |
//! | [`bindings`] | one binding per `let` |
//! | [`reach`] | every source file belongs to a crate |
//! | [`documents`] | every path that a document names exists |
//! | [`commands`] | every command of cargo that a document names works |
//! | [`versions`] | clients, chart and changelog have the version of the workspace |
//! | [`witnesses`] | every seeded bug names a test that finds it |
//! | [`knobs`] | a limit that has a knob is read through it |

mod absences;
mod bindings;
mod commands;
mod documents;
mod features;
mod knobs;
mod layers;
mod layout;
mod manifests;
mod modules;
mod reach;
mod repo;
mod source;
mod versions;
mod witnesses;

use std::fmt;
use std::path::Path;

use anyhow::Result;

use repo::Repo;

/// One place that breaks a rule.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Finding {
    path: String,
    /// Counted from 1.
    line: usize,
    wrong: String,
    instead: String,
}

impl Finding {
    fn new(path: &str, line: usize, wrong: impl Into<String>, instead: impl Into<String>) -> Self {
        Self { path: path.into(), line, wrong: wrong.into(), instead: instead.into() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { path, line, wrong, instead } = self;
        write!(f, "{path}:{line}: {wrong}\n    instead: {instead}")
    }
}

/// A rule: returns its findings in a repository.
type Rule = fn(&Repo) -> Vec<Finding>;

const RULES: [Rule; 12] = [
    versions::check,
    layers::check,
    modules::check,
    manifests::check,
    absences::check,
    layout::check,
    bindings::check,
    reach::check,
    documents::check,
    commands::check,
    witnesses::check,
    knobs::check,
];

/// Checks the repository at `root`; false when a rule is broken.
pub(crate) fn run(root: &Path) -> Result<bool> {
    let repo = Repo::load(root)?;
    let mut findings: Vec<Finding> = RULES.iter().flat_map(|rule| rule(&repo)).collect();
    findings.extend(commands::check_locks(root, &repo)?);
    findings.extend(features::check(root, &repo)?);
    findings.sort();
    for finding in &findings {
        println!("{finding}");
    }
    println!("tidy: {} files, {} findings", repo.files().len(), findings.len());
    Ok(findings.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_says_where_what_and_what_instead() {
        let finding = Finding::new("a/b.rs", 7, "too wide", "break the line");
        assert_eq!(finding.to_string(), "a/b.rs:7: too wide\n    instead: break the line");
    }
}
