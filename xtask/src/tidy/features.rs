//! `cargo test` reuses the build of `cargo run`, and `cargo test -p` that of `cargo test`.
//!
//! Cargo enables the features that dev-dependencies ask for only when it builds tests. A package
//! that gains one is compiled again, and so is everything that depends on it, which can be most of
//! Kiva. It also leaves out the features that only crates outside the selection ask for.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::Result;

use super::Finding;
use super::repo::Repo;
use crate::ci;

/// Package that the binary does not link, and whose features are meant to differ.
const TESTKIT: &str = "kiva-testkit ";

/// Finds packages that tests need with other features.
pub(crate) fn check(root: &Path, repo: &Repo) -> Result<Vec<Finding>> {
    let tree = |flags: &[&str]| {
        let mut command = Command::new(ci::cargo_path());
        command.args(["tree", "--locked", "--prefix=none", "--format={p} [{f}]"]).args(flags);
        kiva_launcher::output(command.current_dir(root))
    };
    let for_tests = tree(&[])?;
    let mut findings = compare(&tree(&["--edges=no-dev"])?, &for_tests);
    for (_, manifest) in repo.crates() {
        let alone = tree(&["--manifest-path", &manifest.path])?;
        findings.extend(rebuilt(&alone, &for_tests).map(|package| {
            let wrong = format!("`cargo test -p` of this crate builds `{package}` again");
            let instead = "depend on kiva-test-deps for tests, and name the missing features there";
            Finding::new(&manifest.path, 1, wrong, instead)
        }));
    }
    Ok(findings)
}

/// Compares the lists that `cargo tree` prints without and with dev-dependencies.
fn compare(for_run: &str, for_tests: &str) -> Vec<Finding> {
    let finding = |package| {
        let wrong = format!("tests need other features than `{package}`, and build it again");
        Finding::new("xtask/Cargo.toml", 1, wrong, "enable them here; `cargo tree -e features -i`")
    };
    rebuilt(for_run, for_tests).map(finding).collect()
}

/// Returns the packages of a build that have other features in that of all tests.
fn rebuilt<'a>(build: &'a str, for_tests: &'a str) -> impl Iterator<Item = &'a str> {
    let for_tests = packages(for_tests);
    packages(build)
        .into_iter()
        .filter(move |it| !for_tests.contains(it) && !it.starts_with(TESTKIT))
}

fn packages(tree: &str) -> BTreeSet<&str> {
    // The mark stands for dependencies that were listed before.
    tree.lines().map(|line| line.trim_end_matches(" (*)")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_feature_that_only_tests_enable_is_found() {
        let for_run = "a v1 [std]\nb v1 []\nkiva-testkit v1 []";
        let same = "a v1 [std] (*)\nb v1 []\nc v1 [x]\nkiva-testkit v1 [cluster]";
        assert_eq!(compare(for_run, same), []);
        let found = compare(for_run, "a v1 [std]\nb v1 [x]");
        assert!(matches!(&found[..], [only] if only.wrong.contains("`b v1 []`")), "{found:?}");
    }
}
