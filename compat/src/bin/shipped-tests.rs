//! Runs the tests that the `tikv-client` package ships.
//!
//! The package's manifest pins a toolchain and compiles OpenSSL for a single plain HTTP request, so
//! its tests cannot run in place. Instead of copying them, this program generates a project with
//! test targets in the package.
//!
//! ```text
//!   Cargo.toml [dev-dependencies] ─┐
//!   Cargo.lock ────────────────────┼─► target/shipped-tests/Cargo.toml
//!   cargo metadata: the package ───┘      [[test]] path = "…/tikv-client-0.4.0/tests/….rs"
//! ```
//!
//! The tests run one at a time on one cluster of API version 2, because each begins by deleting all
//! data; and all of them run twice, with few regions and with many. `tikv-client-tests.skip` lists
//! the tests that do not pass, with the reasons.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use anyhow::{Context, Result, bail, ensure};
use kiva_compat::{ApiVersion, Playground};
use serde_json::Value;

/// Test targets of the package.
const TARGETS: [&str; 2] = ["integration_tests", "failpoint_tests"];

/// Environment variable that makes each test begin with 2,000 keys and wait until they are in forty
/// regions.
const MULTI_REGION: &str = "MULTI_REGION";

/// Store configuration with regions small enough for that.
const SMALL_REGIONS: &str = "[store]\nregion-max-keys = 70\nregion-piece-keys = 47\n";

/// Test that leaves two thousand regions behind when they are so small. It runs last, because later
/// tests would take twice as long.
const CROWDING: &str = "raw_large_batch_put";

/// Prefix of skip-list entries that apply only to the run with many regions.
const WITH_MANY_REGIONS: &str = "many regions, ";

/// Timeout for the tests of one target. They take up to three minutes on two idle cores, and twice
/// that on busy ones; a client that retries forever should fail the run instead of blocking it.
const TARGET_TIMEOUT: Duration = Duration::from_secs(900);

/// Manifest sections, by the beginning of their headers, that the generated project shares with
/// this package, so that dependencies are compiled only once.
const SHARED_SECTIONS: [&str; 3] = ["[dependencies]", "[dev-dependencies]", "[profile."];

fn main() -> ExitCode {
    match run() {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("shipped-tests: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Returns true when all tests that ran have passed.
fn run() -> Result<bool> {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let skip_file = here.join("tikv-client-tests.skip");
    let skipped = read_skip_list(&fs::read_to_string(&skip_file)?)
        .with_context(|| skip_file.display().to_string())?;
    let only: Vec<String> = env::args().skip(1).collect();

    let metadata = cargo_metadata(here)?;
    let package = package_directory(&metadata)?;
    let target = metadata["target_directory"].as_str().context("no target directory")?;
    let project = write_project(here, &package, &Path::new(target).join("shipped-tests"))?;
    let binaries = compile(&project, Path::new(target))?;

    let mut names = BTreeMap::new();
    for (target, binary) in &binaries {
        for name in list_tests(binary)? {
            names.insert(name, target.clone());
        }
    }
    for name in skipped.keys() {
        let name = name.strip_prefix(WITH_MANY_REGIONS).unwrap_or(name);
        ensure!(names.contains_key(name), "{}: no test is named {name}", skip_file.display());
    }

    let mut total = Counts::default();
    for regions in [Regions::Few, Regions::Many] {
        for (target, binary) in &binaries {
            let counts = run_target(target, binary, regions, &skipped, &only)?;
            let Counts { passed, failed } = counts;
            println!("{target}, {regions:?} regions: {passed} passed, {failed} failed");
            total.passed += passed;
            total.failed += failed;
        }
    }
    let in_file = names.keys().filter(|name| skipped.contains_key(*name)).count();
    println!("shipped tests: {} passed, {} failed, {in_file} skipped", total.passed, total.failed);
    Ok(total.failed == 0 && total.passed > 0)
}

/// Parses `NAME: REASON` lines. The reason is mandatory.
fn read_skip_list(text: &str) -> Result<BTreeMap<String, String>> {
    let mut skipped = BTreeMap::new();
    for line in text.lines().map(str::trim).filter(|l| !l.is_empty() && !l.starts_with('#')) {
        let (name, reason) =
            line.split_once(':').with_context(|| format!("no reason given: {line:?}"))?;
        ensure!(!reason.trim().is_empty(), "no reason given: {line:?}");
        skipped.insert(name.trim().to_owned(), reason.trim().to_owned());
    }
    Ok(skipped)
}

/// Returns a cargo command without the variables that the outer cargo sets for this package. Build
/// scripts of some dependencies read them, and would run again whenever they change.
fn cargo() -> Command {
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(&name);
        }
    }
    cargo
}

fn cargo_metadata(here: &Path) -> Result<Value> {
    let output = cargo()
        .args(["metadata", "--format-version", "1", "--locked", "--manifest-path"])
        .arg(here.join("Cargo.toml"))
        .stderr(Stdio::inherit())
        .output()?;
    ensure!(output.status.success(), "cargo metadata: {}", output.status);
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// Returns the directory into which cargo unpacked the client.
fn package_directory(metadata: &Value) -> Result<PathBuf> {
    let packages = metadata["packages"].as_array().context("metadata without packages")?;
    let client = packages.iter().find(|package| package["name"] == "tikv-client");
    let manifest = client.and_then(|package| package["manifest_path"].as_str());
    let directory = manifest.and_then(|path| Path::new(path).parent());
    Ok(directory.context("cargo does not know where tikv-client lies")?.to_owned())
}

/// Generates the project that runs the package's tests, and returns the path of its manifest.
fn write_project(here: &Path, package: &Path, project: &Path) -> Result<PathBuf> {
    // The generated project is in another directory.
    let manifest_text = fs::read_to_string(here.join("Cargo.toml"))?
        .replace("path = \"../", &format!("path = \"{}/../", here.display()));
    let mut manifest = String::from(
        "# Written by `shipped-tests`; changes are lost.\n\
         [workspace]\n\n\
         [package]\nname = \"shipped-tests\"\nversion = \"0.0.0\"\nedition = \"2021\"\n\
         publish = false\n\n\
         # The tests are conditional on it, in this package as in their own.\n\
         [features]\ndefault = [\"integration-tests\"]\nintegration-tests = []\n",
    );
    for target in TARGETS {
        let path = package.join("tests").join(target).with_extension("rs");
        ensure!(path.is_file(), "{} is not there", path.display());
        // The debug output of a path is a valid TOML basic string for every path that cargo uses.
        manifest += &format!("\n[[test]]\nname = {target:?}\npath = {path:?}\n");
    }
    for name in SHARED_SECTIONS {
        manifest += &format!("\n{}", sections(&manifest_text, name)?);
    }

    fs::create_dir_all(project.join("src"))?;
    write_if_changed(&project.join("Cargo.toml"), &manifest)?;
    // Cargo requires a library or a binary in every package.
    write_if_changed(&project.join("src/lib.rs"), "")?;
    fs::copy(here.join("Cargo.lock"), project.join("Cargo.lock"))?;
    Ok(project.join("Cargo.toml"))
}

/// Returns the sections of a manifest with headers that begin with this text.
fn sections(manifest: &str, beginning: &str) -> Result<String> {
    let mut is_wanted = false;
    let mut found = String::new();
    for line in manifest.lines() {
        if line.starts_with('[') {
            is_wanted = line.starts_with(beginning);
        }
        if is_wanted {
            found = found + line + "\n";
        }
    }
    ensure!(!found.is_empty(), "Cargo.toml has no section {beginning}");
    Ok(found)
}

/// Keeps the modification time of an unchanged file, so that cargo does not recompile.
fn write_if_changed(path: &Path, text: &str) -> Result<()> {
    if fs::read_to_string(path).ok().as_deref() != Some(text) {
        fs::write(path, text).with_context(|| path.display().to_string())?;
    }
    Ok(())
}

/// Compiles the tests, and returns name and executable of each target.
fn compile(manifest: &Path, target: &Path) -> Result<Vec<(String, PathBuf)>> {
    let output = cargo()
        .args(["test", "--no-run", "--message-format", "json-render-diagnostics"])
        .arg("--manifest-path")
        .arg(manifest)
        .env("CARGO_TARGET_DIR", target)
        .stderr(Stdio::inherit())
        .output()?;
    ensure!(output.status.success(), "the shipped tests do not compile: {}", output.status);
    let mut binaries = Vec::new();
    for line in output.stdout.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
        let message: Value = serde_json::from_slice(line)?;
        let name = message["target"]["name"].as_str().unwrap_or_default();
        if let (true, Some(path)) = (TARGETS.contains(&name), message["executable"].as_str()) {
            binaries.push((name.to_owned(), PathBuf::from(path)));
        }
    }
    ensure!(binaries.len() == TARGETS.len(), "cargo reported {binaries:?}");
    Ok(binaries)
}

fn list_tests(binary: &Path) -> Result<Vec<String>> {
    let output = Command::new(binary).arg("--list").stderr(Stdio::inherit()).output()?;
    ensure!(output.status.success(), "{} --list: {}", binary.display(), output.status);
    let text = String::from_utf8(output.stdout)?;
    Ok(text.lines().filter_map(|line| line.strip_suffix(": test")).map(Into::into).collect())
}

#[derive(Default)]
struct Counts {
    passed: usize,
    failed: usize,
}

/// Number of regions over which the test keys spread.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Regions {
    Few,
    Many,
}

impl Regions {
    /// Returns the test that a skip-list entry excludes from this run, if it applies.
    fn skips(self, listed: &str) -> Option<&str> {
        match listed.strip_prefix(WITH_MANY_REGIONS) {
            Some(name) => (self == Self::Many).then_some(name),
            None => Some(listed),
        }
    }
}

/// Runs one target on a cluster of its own.
fn run_target(
    target: &str,
    binary: &Path,
    regions: Regions,
    skipped: &BTreeMap<String, String>,
    only: &[String],
) -> Result<Counts> {
    let playground = match regions {
        Regions::Few => Playground::start(ApiVersion::V2)?,
        Regions::Many => Playground::start_with(ApiVersion::V2, SMALL_REGIONS)?,
    };
    let listed = skipped.keys().filter_map(|listed| regions.skips(listed));
    let mut skips: Vec<&str> =
        listed.filter(|name| !only.iter().any(|only| only == name)).collect();
    let begin = |skips: &[&str], only: &[&str]| {
        let mut command = Command::new(binary);
        match regions {
            Regions::Few => command.env_remove(MULTI_REGION),
            Regions::Many => command.env(MULTI_REGION, "1"),
        };
        command.args(["--test-threads", "1", "--exact"]);
        command.args(skips.iter().flat_map(|name| ["--skip", name])).args(only);
        command.env("PD_ADDRS", playground.schedulers().join(","));
        watch(target, command)
    };
    let only: Vec<&str> = only.iter().map(String::as_str).collect();
    if regions == Regions::Few || !only.is_empty() || skips.contains(&CROWDING) {
        return begin(&skips, &only);
    }
    skips.push(CROWDING);
    let first = begin(&skips, &[])?;
    let last = begin(&[], &[CROWDING])?;
    Ok(Counts { passed: first.passed + last.passed, failed: first.failed + last.failed })
}

/// Runs tests to the end, and prints their output.
fn watch(target: &str, mut command: Command) -> Result<Counts> {
    let mut child = command.stdout(Stdio::piped()).stdin(Stdio::null()).spawn()?;
    let output = child.stdout.take().context("stdout is piped")?;
    let (sender, lines) = mpsc::channel();
    thread::spawn(move || {
        for line in BufReader::new(output).lines().map_while(std::io::Result::ok) {
            let _ = sender.send(line);
        }
    });
    let deadline = Instant::now() + TARGET_TIMEOUT;
    let mut counts = Counts::default();
    loop {
        match lines.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(line) => {
                println!("{line}");
                if line.starts_with("test result:") {
                    counts = parse_result(&line)?;
                }
            }
            Err(mpsc::RecvTimeoutError::Disconnected) => break,
            Err(mpsc::RecvTimeoutError::Timeout) => {
                child.kill()?;
                child.wait()?;
                bail!("{target} did not end within {TARGET_TIMEOUT:?}");
            }
        }
    }
    let status = child.wait()?;
    ensure!(status.success() || counts.failed > 0, "{target} ended with {status}");
    Ok(counts)
}

/// Parses `test result: ok. 17 passed; 0 failed; …`.
fn parse_result(line: &str) -> Result<Counts> {
    let number = |word: &str| -> Result<usize> {
        let before = line.split(&[';', '.'][..]).find_map(|part| part.trim().strip_suffix(word));
        Ok(before.with_context(|| format!("no {word:?} in {line:?}"))?.trim().parse()?)
    };
    Ok(Counts { passed: number("passed")?, failed: number("failed")? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skip_line_needs_a_reason() {
        let listed = read_skip_list("# why\n\na: b: c\n").expect("well-formed");
        assert_eq!(listed, BTreeMap::from([("a".to_owned(), "b: c".to_owned())]));
        assert!(read_skip_list("a").is_err());
        assert!(read_skip_list("a:").is_err());
    }

    #[test]
    fn a_test_may_be_skipped_only_with_many_regions() {
        let skips = |listed| [Regions::Few, Regions::Many].map(|regions| regions.skips(listed));
        assert_eq!(skips("a"), [Some("a"), Some("a")]);
        assert_eq!(skips("many regions, a"), [None, Some("a")]);
    }

    #[test]
    fn a_section_ends_at_the_next_one() {
        let text = "[a]\nx = 1\n\n[b]\ny = [\"z\"]\n";
        assert_eq!(sections(text, "[a]").expect("there"), "[a]\nx = 1\n\n");
        assert_eq!(sections(text, "[b]").expect("there"), "[b]\ny = [\"z\"]\n");
        assert_eq!(sections(text, "[").expect("there"), text);
        assert!(sections(text, "[c]").is_err());
    }

    #[test]
    fn the_summary_line_is_parsed() {
        let line =
            "test result: FAILED. 17 passed; 2 failed; 0 ignored; 0 measured; 14 filtered out";
        let counts = parse_result(line).expect("well-formed");
        assert_eq!((counts.passed, counts.failed), (17, 2));
    }
}
