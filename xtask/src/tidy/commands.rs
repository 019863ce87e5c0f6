//! Commands of cargo that documents name work: their packages, targets, features, profiles and
//! tasks exist, and lock files are up to date.
//!
//! Documents are Markdown files and comments of sources. A command is a line of a code block, or
//! code within a sentence. Those of `kiva` are checked by a test of `cli`, which has its parser.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use toml::{Table, Value};

use super::Finding;
use super::reach::resolve;
use super::repo::{File, Repo};
use crate::ci;

/// Commands of cargo, its plugins and aliases.
const COMMANDS: [&str; 16] = [
    "balance", "bench", "build", "check", "clippy", "doc", "fmt", "fuzz", "install", "mutants",
    "package", "run", "sim", "test", "tree", "update",
];

/// Flags that select a target, and the folder with such targets.
const TARGETS: [(&str, &str, &str); 4] = [
    ("--bin", "bin", "src/bin"),
    ("--example", "example", "examples"),
    ("--test", "test", "tests"),
    ("--bench", "bench", "benches"),
];

/// Profiles of cargo.
const PROFILES: [&str; 4] = ["dev", "release", "test", "bench"];

/// Finds commands that do not work.
pub(crate) fn check(repo: &Repo) -> Vec<Finding> {
    let packages: Vec<Package<'_>> = repo.files().iter().filter_map(Package::new).collect();
    // The changelog names commands of its time.
    let documents = repo.files().iter().filter(|file| file.path != "CHANGELOG.md");
    let mut findings = Vec::new();
    for document in documents {
        for (line, code) in snippets(document) {
            for (folder, words) in cargo_commands(&document.path, &code) {
                let check = |workspace: &str| {
                    let members = packages.iter().filter(|member| member.workspace == workspace);
                    check_command(repo, &members.collect::<Vec<_>>(), &words)
                };
                // Documents of a separate workspace name commands for the root, too.
                let checked = check(workspace(&packages, &folder));
                if let Err(wrong) = checked.or_else(|wrong| check("").map_err(|_| wrong)) {
                    let wrong = format!("`cargo {}`: {wrong}", words.join(" "));
                    let instead = "name a command that works on a fresh clone";
                    findings.push(Finding::new(&document.path, line, wrong, instead));
                }
            }
        }
    }
    findings
}

/// Finds lock files that do not match their manifests. Commands with `--locked` fail then.
pub(crate) fn check_locks(root: &Path, repo: &Repo) -> Result<Vec<Finding>> {
    let mut findings = Vec::new();
    let paths = repo.files().iter().map(|file| file.path.as_str());
    for path in paths.filter(|path| path.ends_with("Cargo.lock")) {
        let folder = root.join(path).parent().context("a file is in a folder")?.to_path_buf();
        let is_current = |flags: &[&str]| -> Result<bool> {
            let mut command = Command::new(ci::cargo_path());
            command.args(["update", "--workspace", "--locked", "--quiet"]).args(flags);
            let output = command.current_dir(&folder).output();
            Ok(output.context("cargo could not be started")?.status.success())
        };
        // Without the network if the registry's index is known.
        if !is_current(&["--offline"])? && !is_current(&[])? {
            let wrong = "the manifests need other packages";
            let instead = "run `cargo update --workspace` in its folder";
            findings.push(Finding::new(path, 1, wrong, instead));
        }
    }
    Ok(findings)
}

/// Package of the repository.
struct Package<'a> {
    folder: &'a str,
    /// Folder of its workspace.
    workspace: &'a str,
    manifest: Table,
}

impl<'a> Package<'a> {
    fn new(file: &'a File) -> Option<Self> {
        let folder = file.path.strip_suffix("/Cargo.toml")?;
        let manifest: Table = file.text.as_ref()?.parse().ok()?;
        manifest.get("package")?;
        let workspace = if manifest.contains_key("workspace") { folder } else { "" };
        Some(Self { folder, workspace, manifest })
    }

    fn name(&self) -> Option<&str> {
        self.manifest["package"].get("name")?.as_str()
    }

    fn has_target(&self, repo: &Repo, kind: &str, folder: &str, name: &str) -> bool {
        let path = format!("{}/{folder}/{name}", self.folder);
        let named = self.manifest.get(kind).and_then(Value::as_array);
        let mut named = named.into_iter().flatten().filter_map(|target| target.get("name"));
        repo.has(&format!("{path}.rs"))
            || repo.has(&format!("{path}/main.rs"))
            || named.any(|target| target.as_str() == Some(name))
    }

    fn has_feature(&self, name: &str) -> bool {
        self.manifest.get("features").is_some_and(|features| features.get(name).is_some())
    }

    /// True if a filter of tests finds one: its word is part of a module or a function.
    fn has_test(&self, repo: &Repo, filter: &str) -> bool {
        let word = filter.rsplit("::").next().unwrap_or(filter);
        let sources = repo.sources().iter().filter(|source| source.path.starts_with(self.folder));
        sources.into_iter().any(|source| {
            source.path.contains(word) || source.code.iter().any(|line| line.contains(word))
        })
    }
}

/// Folder of the workspace that a folder belongs to.
fn workspace<'a>(packages: &[Package<'a>], folder: &str) -> &'a str {
    let above = packages.iter().map(|package| package.workspace);
    let above = above.filter(|above| Path::new(folder).starts_with(above));
    above.max_by_key(|above| above.len()).unwrap_or_default()
}

/// Code in a document, with line numbers: lines of code blocks, and code within sentences.
fn snippets(document: &File) -> Vec<(usize, String)> {
    let is_source = document.path.ends_with(".rs");
    if !is_source && !document.path.ends_with(".md") {
        return Vec::new();
    }
    let mut snippets = Vec::new();
    let mut in_block = false;
    // Code that goes on in the next line.
    let mut open: Option<(usize, String)> = None;
    for (position, line) in document.text.iter().flat_map(|text| text.lines()).enumerate() {
        let line = line.trim();
        let line = if is_source {
            match line.strip_prefix("//!").or(line.strip_prefix("///")) {
                Some(comment) => comment.trim(),
                None => "",
            }
        } else {
            line
        };
        if line.starts_with("```") {
            in_block = !in_block;
            open = None;
        } else if in_block {
            let (start, before) = open.take().unwrap_or((position + 1, String::new()));
            let line = format!("{before} {}", line.trim_start_matches("$ "));
            match line.strip_suffix('\\') {
                Some(line) => open = Some((start, line.into())),
                None => snippets.push((start, line)),
            }
        } else if line.is_empty() {
            open = None;
        } else {
            for (part, text) in line.split('`').enumerate() {
                if part > 0 {
                    open = match open.take() {
                        Some(code) => {
                            snippets.push(code);
                            None
                        }
                        None => Some((position + 1, String::new())),
                    };
                }
                if let Some((_, code)) = &mut open {
                    *code = format!("{code} {text}");
                }
            }
        }
    }
    snippets
}

/// Commands of cargo in a snippet: the folder to run each in, and the words after `cargo`.
fn cargo_commands(document: &str, code: &str) -> Vec<(String, Vec<String>)> {
    let code = code.split(" #").next().unwrap_or(code);
    // A drawing.
    if code.contains('─') {
        return Vec::new();
    }
    let mut folder = document.rsplit_once('/').map_or("", |(folder, _)| folder).to_owned();
    let mut commands = Vec::new();
    for command in code.split("&&") {
        let words: Vec<&str> = command.split_whitespace().collect();
        if let ["cd", path] = words[..] {
            folder = resolve(&folder, path);
        }
        // Variables may come before, and their values may have several words.
        let has_variables = words.first().is_some_and(|word| {
            let name = word.split_once('=').map(|(name, _)| name);
            name.is_some_and(|name| name.chars().all(|c| c.is_ascii_uppercase() || c == '_'))
        });
        let start = words.iter().position(|word| *word == "cargo");
        if let Some(start) = start.filter(|start| *start == 0 || has_variables) {
            let words = words[start + 1..].iter().map(|word| (*word).to_owned());
            commands.push((folder.clone(), words.collect()));
        }
    }
    commands
}

/// Checks the words after `cargo`. An error says what does not exist.
fn check_command(repo: &Repo, members: &[&Package<'_>], words: &[String]) -> Result<(), String> {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let words = words.strip_prefix(&["+nightly"]).unwrap_or(&words);
    let words = words.split(|word| *word == "--").next().unwrap_or_default();
    let Some((command, arguments)) = words.split_first() else { return Ok(()) };
    if *command == "xtask" && arguments.first().is_none_or(|task| !is_placeholder(task)) {
        // Clap returns the help as an error too.
        let error = crate::Task::from_words(arguments)
            .err()
            .filter(|it| it.use_stderr() && !arguments.is_empty());
        return error.map_or(Ok(()), |error| Err(error.to_string()));
    }
    if !COMMANDS.contains(command) && *command != "xtask" && !command.starts_with('-') {
        return Err(format!("there is no command `{command}`"));
    }
    // In pairs of a flag and its value, because no other flag matters.
    let values = |flag: &str| -> Vec<&str> {
        let pairs = arguments.windows(2).filter(|pair| pair[0] == flag && !is_placeholder(pair[1]));
        pairs.map(|pair| pair[1]).collect()
    };
    let names = [values("-p"), values("--package")].concat();
    if let Some(unknown) = names.iter().find(|name| !members.iter().any(|m| m.name() == Some(name)))
    {
        return Err(format!("there is no package `{unknown}`"));
    }
    let is_selected = |package: &&&Package<'_>| {
        names.is_empty() || package.name().is_some_and(|name| names.contains(&name))
    };
    let selected: Vec<_> = members.iter().filter(is_selected).collect();
    for (flag, kind, folder) in TARGETS {
        for name in values(flag) {
            if !selected.iter().any(|package| package.has_target(repo, kind, folder, name)) {
                return Err(format!("there is no {kind} `{name}`"));
            }
        }
    }
    for name in values("--features").iter().flat_map(|names| names.split(',')) {
        if !selected.iter().any(|package| package.has_feature(name)) {
            return Err(format!("there is no feature `{name}`"));
        }
    }
    for name in values("--profile") {
        let manifest = repo.text("Cargo.toml").unwrap_or_default();
        if !PROFILES.contains(&name) && !manifest.contains(&format!("[profile.{name}]")) {
            return Err(format!("there is no profile `{name}`"));
        }
    }
    let filter = arguments.iter().enumerate().find(|(position, word)| {
        let before = position.checked_sub(1).map_or("", |before| arguments[before]);
        let is_value = before.starts_with('-') && !before.starts_with("--no-") && before != "--lib";
        !word.starts_with('-') && !is_value && !is_placeholder(word)
    });
    match filter {
        Some((_, word))
            if *command == "test" && !selected.iter().any(|p| p.has_test(repo, word)) =>
        {
            Err(format!("there is no test `{word}`"))
        }
        _ => Ok(()),
    }
}

/// True for words like `NAME`, which a reader replaces.
fn is_placeholder(word: &str) -> bool {
    word.chars().all(|c| !c.is_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Findings in a document of a small repository.
    fn wrongs(path: &str, text: &str) -> Vec<String> {
        let root = "[profile.dist]\n";
        let member = "[package]\nname = \"kiva-x\"\n[features]\nbugs = []\n[[bench]]\nname = \"b\"";
        let other = "[workspace]\n[package]\nname = \"other\"\n";
        let files = [
            ("Cargo.toml", root),
            ("crates/x/Cargo.toml", member),
            ("crates/x/src/lib.rs", "mod log;"),
            ("crates/x/tests/t.rs", "fn it_works() {}"),
            ("crates/x/examples/e/main.rs", ""),
            ("other/Cargo.toml", other),
            ("other/src/bin/tool.rs", ""),
            (path, text),
        ];
        check(&Repo::of(&files)).into_iter().map(|finding| finding.wrong).collect()
    }

    #[test]
    fn commands_that_work_are_fine() {
        for good in [
            "`cargo test -p kiva-x --test t it_works`, `cargo test -p kiva-x --lib log`",
            "`cargo bench -p kiva-x --bench b -- put`, `cargo run -p kiva-x --example e`",
            "`SEED=1 cargo test -p kiva-x NAME`, `cargo test -p kiva-x --features bugs`",
            "`cargo xtask\nci --only fmt`, `cargo build --profile dist`, cargo nonsense",
            "```sh\n$ cd other && cargo run --bin tool   # or another\n```",
            "```sh\nFLAGS=\"-a \\\n  -b\" cargo test -p kiva-x\n```",
        ] {
            assert_eq!(wrongs("README.md", good), [""; 0], "{good}");
        }
        assert_eq!(wrongs("other/README.md", "`cargo run --bin tool`"), [""; 0]);
    }

    #[test]
    fn commands_that_do_not_work_are_found() {
        for (bad, word) in [
            ("`cargo test -p kiva-y`", "`kiva-y`"),
            ("`cargo test -p kiva-x --test gone`", "`gone`"),
            ("`cargo test -p kiva-x\n--features gone`", "`gone`"),
            ("`cargo test -p kiva-x gone`", "`gone`"),
            ("`cargo run --bin tool`", "`tool`"),
            ("`cargo build --profile gone`", "`gone`"),
            ("`cargo biuld`", "`biuld`"),
            ("`cargo xtask gone`", "'gone'"),
            ("```\ncargo xtask ci --gone\n```", "'--gone'"),
            ("```\ncargo bench -p kiva-x \\\n  --bench gone\n```", "`gone`"),
        ] {
            let found = wrongs("README.md", bad);
            assert!(matches!(&found[..], [wrong] if wrong.ends_with(word) || wrong.contains(word)));
        }
    }

    #[test]
    fn comments_of_sources_are_documents() {
        let text = "//! ```sh\n//! cargo bench --bench gone\n//! ```\nlet cargo = \"`cargo no`\";";
        assert_eq!(wrongs("crates/x/benches/b.rs", text).len(), 1);
    }
}
