//! License texts of the libraries in the binary, which must accompany it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use kiva_launcher::output;
use serde_json::Value;

use crate::ci::cargo_path;

/// Beginnings of the names of license files, in lower case.
const FILE_NAMES: [&str; 5] = ["license", "licence", "copying", "copyright", "notice"];

/// Returns a list of all libraries of the binary for a target, followed by each distinct text.
pub(super) fn of_binary(root: &Path, target: &str) -> Result<String> {
    let flags = ["metadata", "--format-version=1", "--locked", "--filter-platform", target];
    let metadata = output(Command::new(cargo_path()).args(flags).current_dir(root))?;
    let metadata: Value = serde_json::from_str(&metadata)?;
    let mut notices = "Libraries in Kiva, with their licenses and sources\n\n".to_owned();
    let mut users: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for package in libraries(&metadata)? {
        let field = |name| package[name].as_str().unwrap_or_default();
        let name = format!("{} {}", field("name"), field("version"));
        notices += &format!("{name}: {}, {}\n", field("license"), field("repository"));
        let folder = Path::new(field("manifest_path")).parent().context("no manifest")?;
        for text in texts_in(folder, &FILE_NAMES)? {
            users.entry(text).or_default().insert(name.clone());
        }
    }
    for (text, names) in users {
        let names = Vec::from_iter(names).join("\n");
        notices += &format!("\n{}\n{names}\n\n{text}\n", "=".repeat(80));
    }
    Ok(notices)
}

/// Returns the packages of other projects that the binary depends on, without those of tests and
/// build scripts.
fn libraries(metadata: &Value) -> Result<Vec<&Value>> {
    let packages = || items(&metadata["packages"]);
    let binary = packages().find(|package| package["name"] == "kiva-cli").context("no kiva-cli")?;
    let mut reached = BTreeSet::new();
    let mut open = vec![&binary["id"]];
    while let Some(id) = open.pop() {
        if !reached.insert(id.as_str()) {
            continue;
        }
        let node = items(&metadata["resolve"]["nodes"]).find(|node| node["id"] == *id);
        let dependencies = items(&node.context("a package is not resolved")?["deps"]);
        let is_linked = |it: &&Value| items(&it["dep_kinds"]).any(|kind| kind["kind"].is_null());
        open.extend(dependencies.filter(is_linked).map(|it| &it["pkg"]));
    }
    let is_library = |it: &&Value| !it["source"].is_null() && reached.contains(&it["id"].as_str());
    Ok(packages().filter(is_library).collect())
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Reads the files below a folder that have one of these beginnings, or lie in a folder that has.
/// Bundled C libraries have their licenses in subfolders.
fn texts_in(folder: &Path, beginnings: &[&str]) -> Result<Vec<String>> {
    let mut texts = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().to_lowercase();
        let is_wanted = beginnings.iter().any(|it| name.trim_start_matches('.').starts_with(it));
        if entry.file_type()?.is_dir() {
            texts.extend(texts_in(&entry.path(), if is_wanted { &[""] } else { beginnings })?);
        } else if is_wanted && !name.ends_with(".rs") {
            texts.push(String::from_utf8_lossy(&fs::read(entry.path())?).trim_end().to_owned());
        }
    }
    Ok(texts)
}
