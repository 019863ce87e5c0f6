//! A limit that has a knob is read through it, or the simulator could not shrink it.

use super::Finding;
use super::repo::Repo;
use super::source::{Source, find_word};

/// Files that need the real values: those of stored formats, and of released constants.
const EXEMPT: [&str; 3] = [
    "crates/txn/src/record.rs",
    "crates/engine/src/tree/format/legacy/manifest.rs",
    "crates/client/src/deprecated.rs",
];

/// Finds the knobs that the code of their own crate takes from `limits`.
pub(crate) fn check(repo: &Repo) -> Vec<Finding> {
    let mut findings = Vec::new();
    for list in repo.sources().iter().filter(|it| it.path.ends_with("/src/knobs.rs")) {
        let names = list.code.iter().filter_map(|line| Some(line.trim().split_once(": ")?.0));
        let names = Vec::from_iter(names);
        let is_checked = |it: &&Source| {
            it.crate_name() == list.crate_name()
                && it.path.contains("/src/")
                && !it.path.ends_with("/limits.rs")
                && !EXEMPT.contains(&it.path.as_str())
        };
        for source in repo.sources().iter().filter(is_checked) {
            for (number, line) in lines_from_limits(source) {
                if let Some(name) = names.iter().find(|name| find_word(line, name).is_some()) {
                    let wrong = format!("`{name}` has a knob, which this passes by");
                    findings.push(Finding::new(
                        &source.path,
                        number,
                        wrong,
                        "take it from `knobs`",
                    ));
                }
            }
        }
    }
    findings
}

/// Returns the lines that name something in `limits`, with the rest of such an import.
fn lines_from_limits(source: &Source) -> impl Iterator<Item = (usize, &str)> {
    let mut is_in_import = false;
    source.product_code().filter(move |(_, line)| {
        let names_limit = is_in_import || line.contains("limits::");
        is_in_import = line.ends_with("limits::{") || is_in_import && !line.ends_with(';');
        names_limit
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_knob_that_is_imported_as_a_limit_is_found() {
        let knobs = "knobs! {\n    PAGE_MAX: usize = 2,\n}\n";
        let code = "use crate::knobs::PAGE_MAX;\nuse crate::limits::{\n    OTHER, PAGE_MAX,\n};\n";
        let found =
            check(&Repo::of(&[("crates/a/src/knobs.rs", knobs), ("crates/a/src/b.rs", code)]));
        assert!(matches!(&found[..], [only] if only.line == 3), "{found:?}");
    }
}
