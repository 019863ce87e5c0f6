//! Search for tests that fail by chance: repeats each quick test with threads on busy cores.
//!
//! A race shows when a thread loses its core at the wrong moment. So several copies of each test
//! program run at once, each with more threads than there are cores.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;

use super::runtime::map_at_once;
use super::{cargo_path, command, timed};

/// Environment variable with the number of runs.
const RUNS: &str = "KIVA_REPEAT_RUNS";
const RUNS_DEFAULT: usize = 100;

/// Environment variable with a word that the paths of the chosen test programs contain.
const FILTER: &str = "KIVA_REPEAT_ONLY";

/// Longest time of a quick test when it runs alone.
const QUICK: Duration = Duration::from_millis(300);

/// Size of a stack with which no thread can start. A test that passes with it has none.
const IMPOSSIBLE_STACK: (&str, &str) = ("RUST_MIN_STACK", "1125899906842624");

/// Tests that run on one thread by design, or are meant to fail.
const SKIPPED: [&str; 2] = ["simulations::", "witnesses::"];

/// Test program, with the folder of its crate.
struct TestProgram {
    path: PathBuf,
    folder: PathBuf,
}

/// Repeats the quick tests of `cargo test`. The output of each failed run stays in `failures`.
pub(super) fn run(root: &Path, failures: &Path) -> Result<bool> {
    let runs = std::env::var(RUNS).map_or(Ok(RUNS_DEFAULT), |it| it.parse().context(RUNS))?;
    let filter = std::env::var(FILTER).unwrap_or_default();
    let copies = Vec::from_iter(0..std::thread::available_parallelism()?.get() + 1);
    fs::create_dir_all(failures)?;
    let mut passed = true;
    for program in programs(root)?.iter().filter(|it| it.label().contains(&filter)) {
        let tests = program.quick_tests(root, &copies)?;
        if tests.is_empty() {
            continue;
        }
        let repeat = |copy: &usize| {
            let own = (*copy..runs).step_by(copies.len());
            own.map(|run| program.run_once(root, &tests, run, failures)).collect::<Result<Vec<_>>>()
        };
        let (verdicts, elapsed) = timed(|| map_at_once(&copies, repeat));
        let verdicts = verdicts.into_iter().collect::<Result<Vec<_>>>()?;
        let failed = verdicts.iter().flatten().filter(|has_passed| !**has_passed).count();
        println!(
            "   {:<40}{:>4} tests, {failed} of {runs} runs failed, {} s",
            program.label(),
            tests.len(),
            elapsed.as_secs()
        );
        passed &= failed == 0;
    }
    Ok(passed)
}

/// Builds the test programs.
fn programs(root: &Path) -> Result<Vec<TestProgram>> {
    let mut build = command(cargo_path());
    build.args(["test", "--locked", "--no-run", "--message-format=json"]).current_dir(root);
    Ok(kiva_launcher::output(&mut build)?.lines().filter_map(TestProgram::of_message).collect())
}

impl TestProgram {
    /// Returns the program that a message of cargo announces, if any.
    fn of_message(line: &str) -> Option<Self> {
        let message: Value = serde_json::from_str(line).ok()?;
        let path = message["executable"].as_str().filter(|_| message["profile"]["test"] == true)?;
        let folder = Path::new(message["manifest_path"].as_str()?).parent()?;
        Some(Self { path: path.into(), folder: folder.into() })
    }

    /// Returns the names of its crate and of itself, such as `kv-commands`.
    fn label(&self) -> String {
        let name = |path: &Path| path.file_name().unwrap_or_default().display().to_string();
        let program = name(&self.path);
        format!("{}-{}", name(&self.folder), program.rsplit_once('-').map_or("", |it| it.0))
    }

    /// Returns a command that ends the program after this many seconds, as `cargo test` does.
    fn command(&self, root: &Path, seconds: u32) -> Command {
        let mut run = command(root.join(".cargo/time-limit"));
        run.arg(&self.path).current_dir(&self.folder).env("CARGO_MANIFEST_DIR", &self.folder);
        run.env(super::TEST_TIMEOUT, seconds.to_string());
        run
    }

    /// Returns the quick tests with threads. Runs each test alone, for a second at most.
    fn quick_tests(&self, root: &Path, copies: &[usize]) -> Result<Vec<String>> {
        // Without a time limit, whose process would keep the pipes open until it is up.
        let mut list = command(&self.path);
        let listed = kiva_launcher::output(list.args(["--list", "--format=terse"]))?;
        let names = listed.lines().filter_map(|line| line.strip_suffix(": test"));
        let names =
            Vec::from_iter(names.filter(|name| !SKIPPED.iter().any(|it| name.contains(it))));
        let is_quick = |name: &&&str| {
            let run = |environment: &[(&str, &str)]| {
                let mut alone = self.command(root, 1);
                alone.args(["--exact", name, "--test-threads=1"]).envs(environment.to_vec());
                // A property that fails for want of a thread is no regression.
                alone.env("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "1");
                // No pipes: the process that enforces the limit keeps them open for a second.
                alone.stdout(Stdio::null()).stderr(Stdio::null());
                timed(|| alone.status().is_ok_and(|status| status.success()))
            };
            let (has_no_threads, elapsed) = run(&[IMPOSSIBLE_STACK, ("RUST_BACKTRACE", "0")]);
            !has_no_threads && elapsed <= QUICK && run(&[]).1 <= QUICK
        };
        // One for each core, so that no test waits for another.
        let lanes = &copies[1..];
        let quick = map_at_once(lanes, |lane| {
            let own = names.iter().skip(lane - 1).step_by(lanes.len());
            Vec::from_iter(own.filter(is_quick).map(|name| (*name).to_owned()))
        });
        Ok(quick.concat())
    }

    /// Runs these tests together. Returns false, and keeps the output, if one fails.
    fn run_once(&self, root: &Path, tests: &[String], run: usize, failures: &Path) -> Result<bool> {
        let threads = 2 * std::thread::available_parallelism()?.get();
        let mut all = self.command(root, 300);
        all.arg("--exact").args(tests).arg(format!("--test-threads={threads}"));
        // Each run has other inputs, and its file names them.
        all.env("PROPTEST_RNG_SEED", run.to_string()).env("RUST_BACKTRACE", "1");
        let file = failures.join(format!("{}-{run}.log", self.label()));
        let output = fs::File::create(&file)?;
        let status = all.stdout(output.try_clone()?).stderr(output).status()?;
        if status.success() {
            fs::remove_file(&file)?;
        } else {
            let text = String::from_utf8_lossy(&fs::read(&file)?).into_owned();
            for line in text.lines().filter(|line| line.ends_with("... FAILED")) {
                println!("   {line}");
            }
            println!("   {status}; the output is in {}", file.display());
        }
        Ok(status.success())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_test_programs_are_taken_from_the_messages_of_cargo() {
        let message = |is_test| {
            let profile = format!(r#""profile":{{"test":{is_test}}}"#);
            format!(
                r#"{{"executable":"/t/commands-1f","manifest_path":"/kv/Cargo.toml",{profile}}}"#
            )
        };
        assert_eq!(TestProgram::of_message(&message(true)).unwrap().label(), "kv-commands");
        assert!(TestProgram::of_message(&message(false)).is_none());
    }

    #[test]
    fn the_output_of_a_failed_run_is_kept() {
        let folder = tempfile::tempdir().unwrap();
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
        let program = TestProgram { path: "/bin/sh".into(), folder: folder.path().into() };
        assert!(!program.run_once(root, &[], 7, folder.path()).unwrap());
        let kept = folder.path().join(format!("{}-7.log", program.label()));
        assert!(fs::read_to_string(kept).unwrap().contains("sh"));
    }
}
