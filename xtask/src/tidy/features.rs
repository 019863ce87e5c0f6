//! `cargo test` reuses the build of `cargo run`.
//!
//! Cargo enables the features that dev-dependencies ask for only when it builds tests. A package
//! that gains one is compiled again, and so is everything that depends on it, which can be most of
//! Kiva.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::Result;

use super::Finding;
use crate::ci;

/// Package that the binary does not link, and whose features are meant to differ.
const TESTKIT: &str = "kiva-testkit ";

/// Finds packages that tests need with other features.
pub(crate) fn check(root: &Path) -> Result<Vec<Finding>> {
    let tree = |edges| {
        let mut command = Command::new(ci::cargo_path());
        command.args(["tree", "--locked", "--prefix=none", "--format={p} [{f}]", "--edges", edges]);
        kiva_launcher::output(command.current_dir(root))
    };
    Ok(compare(&tree("normal,build")?, &tree("normal,build,dev")?))
}

/// Compares the lists that `cargo tree` prints without and with dev-dependencies.
fn compare(for_run: &str, for_tests: &str) -> Vec<Finding> {
    let for_run = packages(for_run);
    let for_tests = packages(for_tests);
    let rebuilt = for_run.difference(&for_tests).filter(|package| !package.starts_with(TESTKIT));
    let finding = |package| {
        let wrong = format!("tests need other features than `{package}`, and build it again");
        Finding::new("xtask/Cargo.toml", 1, wrong, "enable them here; `cargo tree -e features -i`")
    };
    rebuilt.map(finding).collect()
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
