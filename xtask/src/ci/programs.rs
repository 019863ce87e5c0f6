//! Ways in which a step runs cargo, scripts and other tasks. Each returns false if that fails.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::{SLOW_TEST_TIMEOUT, cargo, command};
use crate::{Task, compat};

/// Environment variable with a binary to test in place of this checkout's.
const CHOSEN_BINARY: &str = "KIVA_BIN";

/// Environment variable with the seed of all property tests.
const PROPERTY_SEED: &str = "PROPTEST_RNG_SEED";

/// Environment variable with the number of tests that run at once.
const TEST_THREADS: &str = "RUST_TEST_THREADS";

/// Checkout and build that a step checks.
pub(super) struct StepContext<'a> {
    pub(super) root: &'a Path,
    /// True for the profile `release`, false for `dev`.
    pub(super) is_optimised: bool,
}

impl StepContext<'_> {
    pub(super) fn cargo(&self, line: &str) -> Result<bool> {
        self.cargo_with(line, &[])
    }

    pub(super) fn cargo_with(&self, line: &str, environment: &[(&str, &str)]) -> Result<bool> {
        cargo(self.root, &Vec::from_iter(line.split(' ')), environment)
    }

    /// Runs `cargo test` with these arguments.
    pub(super) fn test(&self, line: &str, environment: &[(&str, &str)]) -> Result<bool> {
        // The same commit gets the same verdict. Without a seed, random inputs are new each time.
        let seed = std::env::var(PROPERTY_SEED).unwrap_or_else(|_| "1".into());
        // One more than cores, because tests with sockets and processes mostly wait.
        let threads = (std::thread::available_parallelism()?.get() + 1).to_string();
        let threads = std::env::var(TEST_THREADS).unwrap_or(threads);
        let common = [(PROPERTY_SEED, &*seed), (TEST_THREADS, &threads), SLOW_TEST_TIMEOUT];
        let line = format!("test --locked --no-fail-fast {line}");
        self.cargo_with(&line, &[&common, environment].concat())
    }

    /// Returns the binary under test, which it builds unless that is done.
    pub(super) fn binary(&self) -> Result<PathBuf> {
        match std::env::var_os(CHOSEN_BINARY) {
            Some(binary) => Ok(std::path::absolute(binary)?),
            None if self.is_optimised => self.build("--release --bin kiva", "release/kiva"),
            None => self.build("--bin kiva", "debug/kiva"),
        }
    }

    /// Runs a program that needs no binary.
    pub(super) fn program(&self, line: &str) -> Result<bool> {
        passes(&mut self.command(line)?)
    }

    /// Runs a script that takes the binary from its environment.
    pub(super) fn script(&self, line: &str) -> Result<bool> {
        passes(&mut self.with_binaries(line)?)
    }

    /// Runs a script that takes the binary as its argument.
    pub(super) fn check(&self, script: &str) -> Result<bool> {
        passes(self.with_binaries(script)?.arg(self.binary()?))
    }

    /// Runs a part of `compat/run`.
    pub(super) fn compat(&self, part: &str) -> Result<bool> {
        passes(&mut self.compat_part(part)?)
    }

    /// Runs its part `build`, which needs no binary.
    pub(super) fn build_clients(&self) -> Result<bool> {
        passes(self.command("compat/run build")?.env("CARGO_TARGET_DIR", self.compat_dir()?))
    }

    /// Runs its part `grpc`, with an example that the workspace has built already.
    pub(super) fn grpc(&self) -> Result<bool> {
        let proxy = self.build("--example proxy", "debug/examples/proxy")?;
        passes(self.compat_part("grpc")?.env("KIVA_PROXY_BIN", proxy))
    }

    /// Runs another task of this program on the binary.
    pub(super) fn task(&self, line: &str) -> Result<bool> {
        let binary = self.binary()?.display().to_string();
        let words = Vec::from_iter(line.split(' ').chain(["--binary", &binary]));
        Task::from_words(&words)?.run(self.root)
    }

    /// Runs all drills; that of the upgrade from this release.
    pub(super) fn drills(&self, release: &str) -> Result<bool> {
        let mut names = Vec::new();
        for entry in fs::read_dir(self.root.join("drills"))? {
            names.push(entry?.file_name().display().to_string());
        }
        names.retain(|name| name.ends_with(".sh") && name != "lib.sh");
        names.sort();
        let old = kiva_launcher::output(self.command("compat/old-binary")?.arg(release))?;
        all(names, |name| {
            passes(self.with_binaries(&format!("drills/{name}"))?.env("KIVA_OLD_BIN", old.trim()))
        })
    }

    /// Repeats the quick tests on busy cores.
    pub(super) fn repeat_tests(&self) -> Result<bool> {
        super::repeat::run(self.root, &compat::target_dir(self.root)?.join("failed-runs"))
    }

    /// Runs the commands of the tour. Cargo would accept a filter that matches no test.
    pub(super) fn tour(&self) -> Result<bool> {
        let page = fs::read_to_string(self.root.join("docs/tour.md"))?;
        let lines = Vec::from_iter(page.lines().filter(|line| line.starts_with("cargo ")));
        ensure!(!lines.is_empty(), "the tour has no commands");
        all(lines, |line| {
            println!("   {line}");
            let output = kiva_launcher::output(&mut self.command(line)?)?;
            ensure!(!output.contains("running 0 tests"), "no test has this name");
            Ok(true)
        })
    }

    /// Builds a binary with the features of the whole workspace, which the tests have too.
    fn build(&self, flags: &str, path: &str) -> Result<PathBuf> {
        ensure!(self.cargo(&format!("build --locked {flags}"))?, "the build of {path} failed");
        Ok(compat::target_dir(self.root)?.join(path))
    }

    fn compat_part(&self, part: &str) -> Result<Command> {
        let mut run = self.with_binaries(&format!("compat/run {part}"))?;
        run.env("CARGO_TARGET_DIR", self.compat_dir()?);
        Ok(run)
    }

    fn compat_dir(&self) -> Result<PathBuf> {
        Ok(compat::target_dir(self.root)?.join("compat"))
    }

    fn with_binaries(&self, line: &str) -> Result<Command> {
        let launcher = self.build("--bin kiva-launcher", "debug/kiva-launcher")?;
        let mut script = self.command(line)?;
        script.env(CHOSEN_BINARY, self.binary()?).env("KIVA_LAUNCHER", launcher);
        Ok(script)
    }

    fn command(&self, line: &str) -> Result<Command> {
        let mut words = line.split(' ');
        let name = words.next().unwrap_or_default();
        let mut run = command(if name.contains('/') { self.root.join(name) } else { name.into() });
        run.args(words).current_dir(self.root).envs([SLOW_TEST_TIMEOUT]);
        run.env("CARGO_TARGET_DIR", compat::target_dir(self.root)?);
        Ok(run)
    }
}

/// Runs a check for every item, also after one has failed.
pub(super) fn all<T>(
    items: impl IntoIterator<Item = T>,
    check: impl Fn(T) -> Result<bool>,
) -> Result<bool> {
    items.into_iter().try_fold(true, |passed, item| Ok(check(item)? && passed))
}

fn passes(script: &mut Command) -> Result<bool> {
    let name = script.get_program().display().to_string();
    let status = script.status().with_context(|| format!("{name} could not be started"))?;
    println!("   {name}: {}", if status.success() { "ok" } else { "FAILED" });
    Ok(status.success())
}
