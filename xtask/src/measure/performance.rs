//! Measurement of all tables of docs/performance.md, with one binary on one machine.
//!
//! The [page] names the commands. The output of each is saved in the target directory, so a
//! run that was stopped continues with the same binary. The page is written only when all commands
//! have succeeded, and so never mixes two binaries or machines.

mod page;

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::BufRead;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use kiva_launcher::Process;

use self::page::Page;
use super::CommonFlags;
use crate::{ci, compat};

const PAGE: &str = "docs/performance.md";

#[derive(clap::Parser)]
pub(crate) struct Plan {
    /// Measure the commands with one of these words again, although their output is saved
    #[arg(long, value_delimiter = ',')]
    again: Vec<String>,
    #[command(flatten)]
    common: CommonFlags,
}

/// Runs the commands of the page and writes it; false if one has failed.
pub(crate) fn run(root: &Path, plan: &Plan) -> Result<bool> {
    let read_page = || fs::read_to_string(root.join(PAGE)).context(PAGE);
    let text = read_page()?;
    let commands = Page::new(&text).commands()?;
    let binary = plan.common.binary.or_built(root)?;
    let setup = describe_setup(&binary)?;
    let saved = SavedOutputs::open(root, &setup, &binary)?;
    // First of all, so that a failed or stopped run does not leave them for the next one to take.
    for command in commands.iter().filter(|it| plan.again.iter().any(|word| it.contains(word))) {
        saved.forget(command)?;
    }
    let mut has_passed = true;
    for (number, command) in (1..).zip(&commands) {
        if saved.path_of(command).exists() {
            continue;
        }
        println!("\n== {number} of {}: cargo xtask {command}", commands.len());
        match measure(root, command, &binary, &plan.common.data_dir) {
            Ok(output) => fs::write(saved.path_of(command), output)?,
            Err(error) => {
                println!("{error:#}");
                has_passed = false;
            }
        }
    }
    if !has_passed {
        println!("\n{PAGE} is unchanged. Run this again to repeat the commands that have failed.");
        return Ok(false);
    }
    // Its text may have been edited in the meantime.
    let page = Page::new(&read_page()?).filled(&setup, |command| {
        fs::read_to_string(saved.path_of(command)).context("it is new: run this again")
    })?;
    fs::write(root.join(PAGE), page)?;
    println!("\n{PAGE} is written. Check its sentences, and the figures that the README repeats.");
    Ok(true)
}

/// Outputs of commands for one binary and machine.
struct SavedOutputs {
    folder: PathBuf,
}

impl SavedOutputs {
    fn open(root: &Path, setup: &str, binary: &Path) -> Result<Self> {
        // The version alone does not tell uncommitted changes or profiles apart.
        let name = hash((setup, fs::read(binary)?));
        let folder = compat::target_dir(root)?.join("performance").join(name);
        fs::create_dir_all(&folder)?;
        Ok(Self { folder })
    }

    fn path_of(&self, command: &str) -> PathBuf {
        self.folder.join(hash(command))
    }

    fn forget(&self, command: &str) -> Result<()> {
        let path = self.path_of(command);
        if path.exists() {
            fs::remove_file(path)?;
        }
        Ok(())
    }
}

fn hash(value: impl Hash) -> String {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}

/// Returns the binary's version, and the cores and memory of this machine.
fn describe_setup(binary: &Path) -> Result<String> {
    let field = |path: &str, name: &str| -> Result<String> {
        let text = fs::read_to_string(path).context("the machine is described from /proc")?;
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.split_once(':'));
        Ok(line.map_or("unknown", |(_, value)| value.trim()).to_owned())
    };
    let version = kiva_launcher::output(Command::new(binary).arg("--version"))?;
    let cores = std::thread::available_parallelism()?;
    let processor = field("/proc/cpuinfo", "model name")?;
    let kib: f64 = field("/proc/meminfo", "MemTotal")?.trim_end_matches(" kB").parse()?;
    let gib = kib / f64::from(1 << 20);
    Ok(format!("{}, on {cores} cores of {processor}, with {gib:.0} GiB", version.trim()))
}

/// Runs a task on the binary, and returns its output, which it also prints.
fn measure(root: &Path, command: &str, binary: &Path, data_dir: &Path) -> Result<String> {
    let mut task = ci::command(std::env::current_exe()?);
    task.args(command.split(' ')).arg("--binary").arg(binary).current_dir(root);
    task.env("CARGO_MANIFEST_DIR", root.join("xtask"));
    // Not every task has `--data-dir`, but all default to this folder.
    task.env("TMPDIR", std::path::absolute(data_dir)?);
    let mut task = Process::spawn(task.stdout(Stdio::piped()))?;
    let mut output = String::new();
    for line in task.stdout().lines() {
        let line = line?;
        println!("{line}");
        output += &line;
        output.push('\n');
    }
    let status = task.wait()?;
    ensure!(status.success(), "the command has failed: {status}");
    Ok(output)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Task;

    #[test]
    fn every_table_of_the_page_has_a_task_that_takes_a_binary() {
        let text = fs::read_to_string(crate::root().unwrap().join(PAGE)).unwrap();
        let commands = Page::new(&text).commands().unwrap();
        assert!(commands.len() > 5);
        for command in commands {
            let words = Vec::from_iter(command.split(' ').chain(["--binary", "kiva"]));
            assert!(Task::from_words(&words).is_ok(), "{command}");
        }
    }
}
