//! One definition for each type name, so that a search finds the right one.

use std::collections::{BTreeMap, BTreeSet};

use super::Finding;
use super::repo::Repo;
use super::source::Source;

/// Names that every crate may define for itself, as in the standard library.
const IDIOMS: [&str; 3] = ["Config", "Error", "Options"];

/// Names that programs outside use from two published interfaces.
const PUBLISHED: [&str; 1] = ["Snapshot"];

/// Type names that are defined more than once, at most, private ones included.
const REPEATED_NAMES_MAX: usize = 40;

struct Definition {
    path: String,
    line: usize,
    is_public: bool,
}

/// Reports public types of different crates that share a name, and too many repeated names.
pub(crate) fn check(repo: &Repo) -> Vec<Finding> {
    let mut types: BTreeMap<&str, Vec<Definition>> = BTreeMap::new();
    // Deprecated definitions are kept for other programs only.
    let is_counted = |it: &&Source| it.crate_name().is_some() && !it.path.contains("/deprecated/");
    for source in repo.sources().iter().filter(is_counted) {
        for (line, code) in source.product_code() {
            let Some((name, is_public)) = defined_type(code) else { continue };
            let path = source.path.clone();
            types.entry(name).or_default().push(Definition { path, line, is_public });
        }
    }
    let mut findings = Vec::new();
    let repeated = types.values().filter(|definitions| definitions.len() > 1).count();
    if repeated > REPEATED_NAMES_MAX {
        let wrong = format!("{repeated} type names are defined more than once");
        findings.push(Finding::new("crates", 1, wrong, format!("at most {REPEATED_NAMES_MAX}")));
    }
    for (name, definitions) in &types {
        let public: Vec<&Definition> = definitions.iter().filter(|it| it.is_public).collect();
        let crates: BTreeSet<_> =
            public.iter().filter_map(|it| it.path.split('/').nth(1)).collect();
        let is_allowed = [&IDIOMS[..], &PUBLISHED].iter().any(|names| names.contains(name));
        if crates.len() < 2 || is_allowed {
            continue;
        }
        for other in &public[1..] {
            findings.push(Finding::new(
                &other.path,
                other.line,
                format!("{name} is a public type of {} as well", public[0].path),
                "use that one, or a name that says the difference",
            ));
        }
    }
    findings
}

/// The type that a line of code defines, and whether other crates see it.
fn defined_type(code: &str) -> Option<(&str, bool)> {
    let (is_public, rest) = match code.strip_prefix("pub") {
        Some(rest) => match rest.strip_prefix('(') {
            Some(inner) => (false, inner.split_once(") ")?.1),
            None => (true, rest.strip_prefix(' ')?),
        },
        None => (false, code),
    };
    let name = ["struct ", "enum ", "trait ", "type "]
        .into_iter()
        .find_map(|keyword| rest.strip_prefix(keyword))?;
    let end = name.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(name.len());
    Some((&name[..end], is_public))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_public_name_belongs_to_one_crate() {
        let shared = |first: &str, second: &str| {
            let repo = Repo::of(&[("crates/a/src/lib.rs", first), ("crates/b/src/x.rs", second)]);
            check(&repo).len()
        };
        assert_eq!(shared("pub struct Step;\n", "pub enum Step<T> {}\n"), 1);
        assert_eq!(shared("pub struct Step;\n", "pub(crate) enum Step {}\n"), 0);
        assert_eq!(shared("pub struct Step;\n", "pub use kiva_a::Step;\n"), 0);
        assert_eq!(shared("pub enum Error {}\n", "pub enum Error {}\n"), 0);
    }
}
