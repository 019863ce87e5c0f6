//! Every seeded bug names a witness: a test that finds it.

use std::collections::BTreeSet;

use super::Finding;
use super::repo::Repo;
use super::source::Source;

/// Finds the bugs of `seeded_flaws!` that are in no `witnesses!`.
pub(crate) fn check(repo: &Repo) -> Vec<Finding> {
    let witnesses = repo.sources().iter().flat_map(|source| lines_in(source, "witnesses! {"));
    let witnessed = BTreeSet::from_iter(
        witnesses.filter_map(|(_, line)| Some(line.split_once(" =>")?.0.split_once("::")?.1)),
    );
    let mut findings = Vec::new();
    for source in repo.sources() {
        for (number, line) in lines_in(source, "seeded_flaws! {") {
            if let Some(bug) = line.strip_suffix(',').filter(|bug| !witnessed.contains(bug)) {
                let wrong = format!("no test is known to find `{bug}`");
                let instead = "name one in `kiva_testkit::witnesses!`";
                findings.push(Finding::new(&source.path, number, wrong, instead));
            }
        }
    }
    findings
}

/// Returns the lines within the file's call of a macro, trimmed and with their numbers.
fn lines_in<'a>(source: &'a Source, call: &'a str) -> impl Iterator<Item = (usize, &'a str)> {
    let from_call = (1..).zip(&source.code).skip_while(move |(_, line)| !line.ends_with(call));
    from_call.take_while(|(_, line)| *line != "}").map(|(number, line)| (number, line.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bug_without_a_witness_is_found() {
        let bugs =
            "seeded_flaws! {\n    pub enum Flaw {\n        Seen,\n        Unseen,\n    }\n}\n";
        let tests = "witnesses! {\n    Flaw::Seen => a,\n    // Flaw::Unseen => b,\n}\n";
        let files = [("crates/a/src/flaw.rs", bugs), ("crates/a/tests/a.rs", tests)];
        let found = check(&Repo::of(&files));
        assert!(matches!(&found[..], [only] if only.line == 4), "{found:?}");
    }
}
