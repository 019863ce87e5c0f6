//! Every path, section and test that a document names exists.
//!
//! Two kinds of words are taken for paths: the target of a link, seen from the document, and a
//! word in backticks that begins with a folder of the root or of a crate, or is the name of a
//! source or document. Blocks of code are left alone: they show commands and examples.

use super::Finding;
use super::reach::resolve;
use super::repo::Repo;

/// Endings that make a single word the name of a file of ours.
const ENDINGS: [&str; 3] = [".rs", ".md", ".proto"];

/// Folders of the root that documents speak of, also before they exist.
const ROOTS: [&str; 8] = ["crates", "docs", "xtask", "fuzz", "compat", "config", ".ci", ".cargo"];

/// Names of paths that do not exist.
pub(crate) fn check(repo: &Repo) -> Vec<Finding> {
    let mut findings = Vec::new();
    let documents = repo.files().iter().filter(|file| file.path.ends_with(".md"));
    for document in documents {
        let folder = document.path.rsplit_once('/').map_or("", |(folder, _)| folder);
        let mut in_block = false;
        let text = document.text.as_deref().unwrap_or_default();
        for (position, line) in text.lines().enumerate() {
            if line.trim_start().starts_with("```") {
                in_block = !in_block;
            }
            if in_block {
                continue;
            }
            let links = links(line).filter(|path| !repo.has(&resolve(folder, path)));
            let words = words(line).filter(|word| !is_known(repo, folder, word));
            for path in links.chain(words) {
                let wrong = format!("`{path}` does not exist");
                let instead = "name the file as it is now, or describe it in words";
                findings.push(Finding::new(&document.path, position + 1, wrong, instead));
            }
            for (name, path) in functions(line) {
                let source = repo.text(&resolve(folder, path));
                if source.is_some_and(|text| !text.contains(&format!("fn {name}("))) {
                    let wrong = format!("`{path}` has no function `{name}`");
                    let instead = "name the test that checks this now";
                    findings.push(Finding::new(&document.path, position + 1, wrong, instead));
                }
            }
            for (path, anchor) in sections(line) {
                let target = match path {
                    "" => document.path.clone(),
                    path => resolve(folder, path),
                };
                let text = repo.text(&target).filter(|_| target.ends_with(".md"));
                if text.is_some_and(|text| !has_section(text, anchor)) {
                    let wrong = format!("`{target}` has no section `#{anchor}`");
                    let instead = "link to a heading in lower case, with dashes for spaces";
                    findings.push(Finding::new(&document.path, position + 1, wrong, instead));
                }
            }
        }
    }
    findings
}

/// Links to Rust sources whose text is the name of a function, as name and path.
fn functions(line: &str) -> impl Iterator<Item = (&str, &str)> {
    let links = line.split("[`").filter_map(|rest| rest.split(')').next()?.split_once("`]("));
    let is_snake_case = |c| matches!(c, 'a'..='z' | '0'..='9' | '_');
    links.filter(move |(name, path)| {
        path.ends_with(".rs") && name.contains('_') && name.chars().all(is_snake_case)
    })
}

/// Links to sections, as path and anchor. The path is empty within a document.
fn sections(line: &str) -> impl Iterator<Item = (&str, &str)> {
    let targets = line.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    targets.filter(|target| !target.contains("://")).filter_map(|target| target.split_once('#'))
}

/// Returns true if a heading of the document has this anchor.
fn has_section(text: &str, anchor: &str) -> bool {
    text.lines().filter(|line| line.starts_with('#')).any(|line| {
        let heading = line.trim_start_matches('#').trim().to_lowercase();
        let kept = heading.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
        kept.map(|c| if c == ' ' { '-' } else { c }).eq(anchor.chars())
    })
}

/// Targets of links that lead into the repository.
fn links(line: &str) -> impl Iterator<Item = &str> {
    let targets = line.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    targets
        .map(|target| target.split('#').next().unwrap_or(target))
        .filter(|target| !target.is_empty() && !target.contains("://"))
}

/// Words in backticks that may be paths.
fn words(line: &str) -> impl Iterator<Item = &str> {
    let quoted = line.split('`').skip(1).step_by(2);
    quoted.filter(|word| {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "./_-".contains(c);
        !word.is_empty()
            && word.chars().all(is_plain)
            && !word.starts_with('/')
            && !ENDINGS.contains(word)
            && (word.contains('/') || ENDINGS.iter().any(|ending| word.ends_with(ending)))
    })
}

/// Returns true unless the word is a path of ours that does not exist.
fn is_known(repo: &Repo, folder: &str, word: &str) -> bool {
    let Some((first, _)) = word.split_once('/') else {
        let named = |path: &str| path.rsplit('/').next() == Some(word);
        return repo.files().iter().any(|file| named(&file.path));
    };
    let crate_path = format!("crates/{word}");
    let is_ours = ROOTS.contains(&first) || repo.has(&format!("crates/{first}"));
    !is_ours || repo.has(word) || repo.has(&crate_path) || repo.has(&resolve(folder, word))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(line: &str) -> usize {
        let files = [
            ("docs/page.md", line),
            ("docs/other.md", "# Other\n## Two, and `three`\n"),
            ("README.md", "## Tests\n"),
            ("crates/kv/src/executor.rs", "fn a_test() {}"),
        ];
        check(&Repo::of(&files)).len()
    }

    #[test]
    fn paths_that_exist_are_fine() {
        for good in [
            "see [other](other.md) and [readme](../README.md#tests), [web](https://a.b/c.md)",
            "in `crates/kv/src/executor.rs`, `kv/src/executor.rs`, `executor.rs`, `docs/`",
            "about `a/b`, `Vec<u8>`, `/etc/hosts`, `GET /pd/api`, `txn/prewrite`",
            "of `store.toml`, `.rs`",
            "```\ncargo run crates/none/x.rs `docs/none.md`\n```",
            "[below](#below)\n# Below",
            "[a section](other.md#two-and-three)",
            "[`a_test`](../crates/kv/src/executor.rs)",
        ] {
            assert_eq!(count(good), 0, "{good}");
        }
    }

    #[test]
    fn paths_that_do_not_are_found() {
        for bad in [
            "see [gone](gone.md)",
            "see [gone](../crates/kv/src/gone.rs)",
            "in `crates/kv/src/gone.rs`",
            "in `kv/src/gone.rs`",
            "in `gone.rs`",
            "in `docs/gone/`",
            "[below](#below)",
            "[a section](other.md#four)",
            "[`a_lost_test`](../crates/kv/src/executor.rs)",
        ] {
            assert_eq!(count(bad), 1, "{bad}");
        }
    }
}
