//! Imports between the modules of one crate, without circles.
//!
//! Modules that import each other can only be understood together. Cargo refuses circles between
//! crates; this rule does it for the top-level modules of the crates in [`ACYCLIC`]. It follows
//! `crate::` paths in product code: a `super::` path does not leave its top-level module.

use std::collections::{BTreeMap, BTreeSet};

use super::Finding;
use super::repo::Repo;
use super::source::Source;

/// Crates whose modules form layers. Others are free to join.
const ACYCLIC: &[&str] = &[
    "base",
    "control",
    "engine",
    "raftstore",
    "server",
    "server-etcd",
    "server-rpc",
    "server-scheduler",
    "server-store",
    "server-transport",
];

/// Imports of a crate: for each module, the imported ones with one place of each import.
type Imports<'a> = BTreeMap<&'a str, BTreeMap<&'a str, (&'a str, usize)>>;

/// Returns every import that is part of a circle.
pub(crate) fn check(repo: &Repo) -> Vec<Finding> {
    ACYCLIC.iter().flat_map(|name| check_crate(repo, name)).collect()
}

fn check_crate(repo: &Repo, name: &str) -> Vec<Finding> {
    let is_source =
        |source: &&Source| source.crate_name() == Some(name) && source.path.contains("/src/");
    let sources: Vec<_> = repo.sources().iter().filter(is_source).collect();
    let modules: BTreeSet<&str> = sources.iter().filter_map(|it| it.rooms().next()).collect();
    let mut imports = Imports::new();
    for source in sources {
        let module = source.rooms().next().unwrap_or_default();
        for (line, imported) in imports_of(source) {
            if let Some(imported) = modules.get(imported).filter(|it| **it != module) {
                let place = (source.path.as_str(), line);
                imports.entry(module).or_default().entry(imported).or_insert(place);
            }
        }
    }
    let mut findings = Vec::new();
    for (module, imported) in &imports {
        for (other, (path, line)) in imported {
            if reaches(&imports, other, module) {
                let wrong = format!("`{module}` imports `{other}`, which imports it, too");
                let instead = "move the shared types into a module below both";
                findings.push(Finding::new(path, *line, wrong, instead));
            }
        }
    }
    findings
}

/// Returns true if `from` imports `to`, directly or through other modules.
fn reaches(imports: &Imports<'_>, from: &str, to: &str) -> bool {
    let mut seen = BTreeSet::from([from]);
    let mut next = vec![from];
    while let Some(module) = next.pop() {
        if module == to {
            return true;
        }
        let imported = imports.get(module).into_iter().flat_map(BTreeMap::keys);
        next.extend(imported.filter(|it| seen.insert(**it)));
    }
    false
}

/// Returns the first name of every `crate::` path with its line, also in groups such as
/// `crate::{a::B, c}`.
fn imports_of(source: &Source) -> Vec<(usize, &str)> {
    const ROOT: &str = "crate::";
    let mut found = Vec::new();
    // Depth of braces inside of a group that begins at `crate::{`; 0 outside.
    let mut depth = 0;
    for (line, code) in source.product_code() {
        let mut rest = code;
        while !rest.is_empty() {
            if depth == 0 {
                let Some(start) = rest.find(ROOT) else { break };
                rest = &rest[start + ROOT.len()..];
                match rest.strip_prefix('{') {
                    Some(group) => (rest, depth) = (group, 1),
                    None => {
                        found.push((line, first_name(rest)));
                        continue;
                    }
                }
            }
            rest = rest.trim_start();
            if depth == 1 && !first_name(rest).is_empty() {
                found.push((line, first_name(rest)));
            }
            // To the next item of the group, or to its end.
            let Some(end) = rest.find(['{', '}', ',']) else { break };
            match rest.as_bytes()[end] {
                b'{' => depth += 1,
                b'}' => depth -= 1,
                _ => {}
            }
            rest = &rest[end + 1..];
        }
    }
    found
}

fn first_name(path: &str) -> &str {
    let end = path.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(path.len());
    &path[..end]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(files: &[(&str, &str)]) -> Vec<String> {
        let path = |name: &str| format!("crates/raftstore/src/{name}");
        let files: Vec<_> = files.iter().map(|(name, text)| (path(name), *text)).collect();
        let files: Vec<_> = files.iter().map(|(path, text)| (path.as_str(), *text)).collect();
        check(&Repo::of(&files)).into_iter().map(|it| format!("{}:{}", it.path, it.line)).collect()
    }

    #[test]
    fn imports_in_one_direction_are_fine() {
        let store = "use crate::{\n    peer::{Peer, Part},\n    wire,\n};\nuse crate::Root;\n";
        let tests = "#[cfg(test)]\nmod tests {\n    use crate::store::Store;\n}\n";
        let peer = format!("use crate::wire::Frame;\n// crate::store\n{tests}");
        let files = [("store.rs", store), ("peer/part.rs", &*peer), ("wire.rs", "")];
        assert_eq!(findings(&files), [""; 0]);
    }

    #[test]
    fn every_import_of_a_circle_is_found() {
        let files = [
            ("store.rs", "use crate::{wire, peer::Peer};\n"),
            ("peer.rs", "\nfn f() -> crate::apply::Apply {}\n"),
            ("apply/queue.rs", "use crate::{\n    wire::{A, B}, store::Store,\n};\n"),
            ("wire.rs", "use crate::Root;\n"),
        ];
        let expected = ["apply/queue.rs:2", "peer.rs:2", "store.rs:1"];
        assert_eq!(findings(&files), expected.map(|it| format!("crates/raftstore/src/{it}")));
    }
}
