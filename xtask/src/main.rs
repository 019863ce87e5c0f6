//! Tasks of the repository, run as `cargo xtask TASK`.
//!
//! | task | does |
//! |---|---|
//! | [`ci`] | runs all checks that a change has to pass, in order |
//! | [`tidy`] | checks manifests, sources and documents against the house rules |
//! | [`licenses`] | reads the license of every dependency |
//! | [`compat`] | runs the official clients against the binary built here |
//! | [`package`] | builds the Debian package and the archive |
//! | [`figures`] | times Kiva beside a bare echo and etcd, and prints the table |
//! | [`counts`] | counts the cost of a put and of a get, and compares it with its limits |
//! | [`scale`] | measures the cost of many idle regions |
//! | [`flood`] | overloads a store, and prints its peak memory |
//! | [`limits`] | exceeds every limit under a cap on memory, and prints the refusals |
//! | [`endure`] | writes much through the official client while stores die and regions move |
//! | [`backup`] | backs up and restores much data under load, while processes are killed |
//! | [`failover`] | takes the leader's store away in every way, and prints the unavailability |
//!
//! Each task prints its steps and their duration, and ends with exit status 1 when a check fails.
//! They need git and cargo; [`counts`] also uses strace and valgrind where they are installed.
#![expect(clippy::print_stdout, reason = "its answers are for a person at a terminal")]

mod backup;
mod ci;
mod compat;
mod counts;
mod dist;
mod endure;
mod failover;
mod figures;
mod flood;
mod licenses;
mod limits;
mod package;
mod scale;
mod servers;
mod tidy;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, bail};

const HELP: &str = "\
Tasks of the repository.

cargo xtask ci [--full] [--only STEP,...] [--skip STEP,...] [--keep-going]
    all of: fmt, tidy, clippy, doc, test, licenses, in this order; --full adds
    features, packages, compat, upgrade, drills, limits, failover, seeded-bugs
cargo xtask tidy [--require-scenarios]
    layering, absences, layout, documents, commands; --require-scenarios: an id of
    docs/scenarios-covered.txt that no test names is an error
cargo xtask licenses
    the license of every dependency against the list of those we accept
cargo xtask compat
    builds the binary and runs compat/run with KIVA_BIN pointing at it
cargo xtask package [--binary FILE] [--out DIR] [--compression LEVEL]
    the Debian package, the archive and their checksums, in target/packages unless
    told otherwise; --binary: one built before, instead of one of the profile dist
cargo xtask figures [--etcd BINARY] [--data-dir DIR] [--replicas N] [--seconds N] [--rounds N]
                    [--binary KIVA] [--baseline KIVA] [--table NAME]
    times three stores (or --replicas 1 or 5) beside a bare gRPC echo, and
    beside as many members of etcd or of another version of Kiva (--baseline) if
    their binaries are named; 5 rounds of 5 seconds a row unless told otherwise;
    --table etcd: `kiva etcd` beside the binary of --etcd; etcd-large: puts into
    10 GiB on each member, for twelve minutes; etcd-tso: timestamps while the
    scheduler's etcd API is under load
cargo xtask counts [--binary FILE]
    system calls, syncs, messages, instructions and allocations of a put and of
    a get, and memory that a write finds in no cache, each beside the most it
    may be; what needs strace or valgrind is skipped where they are not;
    --binary: one built before
cargo xtask scale [--regions N,...] [--replicated N] [--busy N,...] [--data-dir DIR]
    memory, processor and restart of a store with 1,000, 10,000 and 100,000
    idle regions, and how soon 10,000 on three stores have leaders again when
    one dies; --replicated 0 leaves that out; then writes to 1, 16, 256 and
    4,096 regions; Linux only
cargo xtask flood [--memory-mib N] [--connections N,...] [--data-dir DIR]
    the most memory of a store with a budget of 128 MiB that 512 clients send
    values of nearly a megabyte over 4, 128 and 512 connections; Linux only
cargo xtask limits [--binary KIVA] [--only WORDS]
    a request past each limit of servers with a cap on their memory: the refusal,
    its time, the peak memory, and whether another client is served; Linux only
cargo xtask endure [--keys N] [--value-size BYTES] [--data-dir DIR]
    5,000,000 keys of 1 KiB through the official client while their region
    becomes dozens, a store is killed and replaced, and regions move; every key is
    read back and all replicas are compared; takes 30 GB of disk
cargo xtask backup [--mib N] [--rate N] [--rate-limit SIZE] [--binary KIVA]
                   [--stores N,N] [--data-dir DIR]
    the p99 of 200 transfers a second with and without a backup of 10,240 MiB;
    then a backup of 3 stores and a restore into 4, while the command, a store
    and the scheduler are killed; every key and sum is compared; takes five
    times the size of disk
cargo xtask failover [--rounds N] [--faults FAULT,...] [--client ours|official|both]
                     [--timeout-ms N] [--binary PATH]
    kill, pause, cut, deaf, mute, apart, replace, split: 30 rounds each of the store
    that leads, one of three under load, and the time without a write;
    scheduler: the same of the member that leads, and the time without a timestamp;
    move: two stores join three with 400 MB, and one is emptied, without an error;
    kv:FAULT and etcd:FAULT, or kv and etcd for all of them: three hosts, and the rounds
    in which clients write again within 5 s. FAULT is isolate, long, dead-host,
    cut-peers, deaf, mute, closed-ports, no-dialing, bridge, blackout, rolling, loss,
    freeze, clock or disk; for kv also no-scheduler, cut-store, dark-store,
    cut-all-stores, clock-election or disk-store;
    those that cut the network need Linux and root, those of hosts also nft and cc,
    and are skipped otherwise;
    --timeout-ms: how long a call of the official client may take, 2000 if unset
";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match root().and_then(|root| parse(&arguments)?(&root)) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            println!("xtask: {error:#}");
            ExitCode::from(2)
        }
    }
}

/// Task with its options. Runs in the folder of the workspace, and returns false when it found
/// something wrong.
type ParsedTask = Box<dyn FnOnce(&Path) -> Result<bool>>;

/// Reads the arguments of `cargo xtask`.
fn parse(arguments: &[String]) -> Result<ParsedTask> {
    let (task, flags) = match arguments.split_first() {
        Some((task, flags)) => (task.as_str(), flags),
        None => ("--help", [].as_slice()),
    };
    /// Reads the options of a task in its module.
    macro_rules! task {
        ($module:ident) => {{
            let plan = $module::Plan::parse(flags)?;
            Box::new(move |root| $module::run(root, &plan))
        }};
    }
    Ok(match task {
        "ci" => task!(ci),
        "tidy" => {
            let strictness = tidy::Strictness::parse(flags)?;
            Box::new(move |root| tidy::run(root, strictness))
        }
        "licenses" => {
            no_flags(flags)?;
            Box::new(licenses::run)
        }
        "compat" => {
            no_flags(flags)?;
            Box::new(compat::run)
        }
        "package" => task!(package),
        "backup" => task!(backup),
        "counts" => task!(counts),
        "failover" => task!(failover),
        "endure" => task!(endure),
        "flood" => task!(flood),
        "limits" => task!(limits),
        "scale" => task!(scale),
        "figures" => task!(figures),
        "--help" | "-h" | "help" => Box::new(|_| {
            print!("{HELP}");
            Ok(true)
        }),
        other => bail!("no task is called `{other}`; `cargo xtask --help` lists them"),
    })
}

fn no_flags(flags: &[String]) -> Result<()> {
    match flags.first() {
        None => Ok(()),
        Some(flag) => bail!("`{flag}` is not expected here; see `cargo xtask --help`"),
    }
}

/// Flags, each with its value.
fn pairs(flags: &[String]) -> impl Iterator<Item = Result<(&str, &String)>> {
    flags.chunks(2).map(|pair| match pair {
        [flag, value] => Ok((flag.as_str(), value)),
        _ => bail!("`{}` needs a value", pair[0]),
    })
}

/// Numbers with commas in between.
fn counts_of(value: &str) -> Result<Vec<usize>> {
    let counts = value.split(',').filter(|count| !count.is_empty());
    Ok(counts.map(str::parse).collect::<Result<_, _>>()?)
}

/// Splits a command line into words as a shell does.
#[cfg(test)]
fn words(line: &[&str]) -> Vec<String> {
    line.iter().map(|word| (*word).to_owned()).collect()
}

/// The folder of the workspace: the parent of this package.
fn root() -> Result<PathBuf> {
    let package = std::env::var("CARGO_MANIFEST_DIR")
        .context("xtask is started by cargo: `cargo xtask ...`")?;
    let root = PathBuf::from(package);
    Ok(root.parent().context("the package xtask lies in a workspace")?.to_path_buf())
}
