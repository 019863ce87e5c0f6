//! Tasks of the repository, run as `cargo xtask TASK`.
//!
//! Each task prints its steps and their duration, and ends with exit status 1 when a check fails.
//! They need git and cargo; [`counts`] also uses strace and valgrind where they are installed.
#![expect(clippy::print_stdout, reason = "its answers are for a person at a terminal")]

mod ci;
mod compat;
mod counts;
mod dist;
mod failover;
mod licenses;
mod limits;
mod measure;
mod package;
mod servers;
mod tidy;
mod workloads;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::Parser;

use self::measure::{age, backup, endure, figures, fill, flood, performance, scale, sustained};

/// Tasks of the repository
#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
enum Task {
    /// Run everything that a change has to pass: lints, tests, official clients, an upgrade
    Ci(ci::Plan),
    /// Check layers, absences, layout, documents and commands
    Tidy,
    /// Check every dependency's license
    Licenses,
    /// Build the binary and run the official clients against it
    Compat,
    /// Build the Debian package, the archive and their checksums
    Package(package::Plan),
    /// Run the commands of docs/performance.md, and write their tables into it (Linux)
    Performance(performance::Plan),
    /// Time Kiva beside a bare echo, etcd or another version
    Figures(figures::Plan),
    /// Count system calls, syncs, messages, instructions and allocations against their limits
    Counts(counts::Plan),
    /// Measure memory, processor, restart, elections and writes with many regions (Linux)
    Scale(scale::Plan),
    /// Overwrite more data than fits in memory, beside RocksDB, and plot each second (Linux)
    Sustained(sustained::Plan),
    /// Replace the live data ten times in five patterns, and plot disk, memory and reads (Linux)
    Age(age::Plan),
    /// Measure a store's peak memory while 512 clients send large values (Linux)
    Flood(flood::Plan),
    /// Exceed every limit under a memory cap, and print the refusals (Linux)
    Limits(limits::Plan),
    /// Run the work of TiDB, YCSB, JuiceFS and etcd's clients at real size, also over slow links
    Workloads(workloads::Plan),
    /// Write and verify much data through the official client while stores die and regions move
    Fill(fill::Plan),
    /// Run all clients for an hour under faults, and check histories, backups and resources (Linux)
    Endure(endure::Plan),
    /// Back up and restore under load while processes are killed, and compare every key
    Backup(backup::Plan),
    /// Inject faults under load, and print the time without a write
    Failover(failover::Plan),
}

impl Task {
    /// Parses the words after `cargo xtask`.
    fn from_words(words: &[&str]) -> Result<Self, clap::Error> {
        Self::try_parse_from([&["xtask"], words].concat())
    }

    /// Runs the task in the workspace `root`. Returns false if a check fails.
    fn run(self, root: &Path) -> Result<bool> {
        match self {
            Self::Ci(plan) => ci::run(root, &plan),
            Self::Tidy => tidy::run(root),
            Self::Licenses => licenses::run(root),
            Self::Compat => compat::run(root),
            Self::Package(plan) => package::run(root, &plan),
            Self::Performance(plan) => performance::run(root, &plan),
            Self::Figures(plan) => figures::run(root, &plan),
            Self::Counts(plan) => counts::run(root, &plan),
            Self::Scale(plan) => scale::run(root, &plan),
            Self::Sustained(plan) => sustained::run(root, &plan),
            Self::Age(plan) => age::run(root, &plan),
            Self::Flood(plan) => flood::run(root, &plan),
            Self::Limits(plan) => limits::run(root, &plan),
            Self::Workloads(plan) => workloads::run(root, &plan),
            Self::Fill(plan) => fill::run(root, &plan),
            Self::Endure(plan) => endure::run(root, &plan),
            Self::Backup(plan) => backup::run(root, &plan),
            Self::Failover(plan) => failover::run(root, &plan),
        }
    }
}

fn main() -> ExitCode {
    match root().and_then(|root| Task::parse().run(&root)) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            println!("xtask: {error:#}");
            ExitCode::from(2)
        }
    }
}

/// Numbers separated by commas, possibly none. The alias makes clap parse them as one value.
type Counts = Vec<usize>;

fn parse_counts(value: &str) -> Result<Counts> {
    let counts = value.split(',').filter(|count| !count.is_empty());
    Ok(counts.map(str::parse).collect::<Result<_, _>>()?)
}

/// The folder of the workspace: the parent of this package.
fn root() -> Result<PathBuf> {
    let package = std::env::var("CARGO_MANIFEST_DIR")
        .context("xtask is started by cargo: `cargo xtask ...`")?;
    let root = PathBuf::from(package);
    Ok(root.parent().context("the package xtask lies in a workspace")?.to_path_buf())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_validated_and_wrong_ones_named() {
        for (task, flag, good, bad) in [
            ("backup", "--stores", "1,2", "0,2"),
            ("endure", "--keys", "10", "many"),
            ("failover", "--rounds", "3", "0"),
            ("failover", "--client", "both", "theirs"),
            ("figures", "--replicas", "1", "2"),
            ("figures", "--rounds", "7", "0"),
            ("figures", "--table", "etcd-tso", "tso"),
            ("flood", "--memory-mib", "256", "much"),
            ("scale", "--regions", "10,20", "many"),
            ("scale", "--busy", "", "many"),
            ("workloads", "--only", "plans,ycsb-etcd", "plan"),
        ] {
            let error = |words: &[&str]| Task::from_words(words).err().map(|it| it.to_string());
            assert_eq!(error(&[task, flag, good]), None);
            assert!(error(&[task, flag, bad]).unwrap().contains(flag));
            assert!(error(&[task, "--fast"]).unwrap().contains("--fast"));
        }
    }

    #[test]
    fn all_measurements_take_a_binary_and_only_sustained_several() {
        for task in ["age", "backup", "endure", "figures", "fill", "flood", "scale", "sustained"] {
            assert!(Task::from_words(&[task, "--binary", "a", "--data-dir", "d"]).is_ok());
            let several = Task::from_words(&[task, "--binary", "a", "--binary", "b"]);
            assert_eq!(several.is_ok(), task == "sustained", "{task}");
        }
    }
}
