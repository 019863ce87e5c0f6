//! Counts of the paths of raw and transactional requests, each beside its upper limit.
//!
//! A count does not depend on the load of the machine, so it can have a limit where a time cannot:
//! a cost that a change adds to each write shows here first.
//!
//! - System calls and syncs of a put: `strace` on a store that is its whole cluster, while `kiva
//!   bench` writes. Syncs are read from the status of the store, on a log that takes two
//!   milliseconds for each: the disk of this machine has no part in how many puts share one.
//! - Instructions and allocations: `callgrind` on the benches `path` and `log`, with a count and
//!   with twice that. The difference leaves out the start.
//! - Memory that a write finds in no cache: `lackey` on the bench `rounds` ([`lines`]).
//! - Messages of a proposal: a test of `raftstore` in one thread, which fails when there are more.
//!
//! A count whose tool is missing on this machine is skipped, with a note; in `ci` it fails.

mod lines;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{fmt, fs};

use anyhow::{Context, Result, ensure};
use kiva_launcher::LaunchedNode::Store;
use kiva_launcher::{Process, ProcessCluster};
use serde_json::Value;

use crate::measure::bench::number;
use crate::{ci, dist, measure, servers};

/// Tolerated excess of an instruction count over its limit: compilers differ.
const TOLERANCE: f64 = 0.02;
/// Tolerated excess of a count of real processes: the system's scheduler decides how writes are
/// batched.
const TOLERANCE_LIVE: f64 = 0.05;
/// Duration of `kiva bench` under `strace`, in seconds.
const SECONDS: &str = "4";
/// Packages of the benches. Each build names all, so that dependencies have the same features,
/// and are compiled once.
const BENCH_PACKAGES: [&str; 3] = ["kiva-kv", "kiva-raftlog", "kiva-raftstore"];
/// Functions that allocate.
const ALLOCATORS: [&str; 5] = ["malloc", "calloc", "realloc", "posix_memalign", "aligned_alloc"];
/// Until `strace` holds every thread of a store.
const ATTACH: Duration = Duration::from_secs(1);

/// One line of the table.
struct Row {
    what: String,
    /// `None` when it could not be counted, with the reason in `note`.
    count: Option<f64>,
    /// The most it may be; `None` for what is only shown.
    target: Option<f64>,
    tolerance: f64,
    note: String,
}

/// Counts taken while a store serves.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Live {
    Calls,
    Syncs,
}

impl Live {
    fn name(self) -> &'static str {
        match self {
            Self::Calls => "system calls",
            Self::Syncs => "syncs",
        }
    }
}

/// A run under callgrind: name, program and arguments, operations in each run, and the limits of
/// instructions and allocations for one.
type Job<'a> = (&'a str, &'a Path, &'a [&'a str], u64, Option<f64>, Option<f64>);

/// Cost of a run under callgrind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Cost {
    instructions: u64,
    allocations: u64,
}

#[derive(clap::Parser)]
pub(crate) struct Plan {
    #[command(flatten)]
    binary: dist::BinaryArg,
}

/// Builds, counts, prints the table; false when a count is above its target.
pub(crate) fn run(root: &Path, plan: &Plan) -> Result<bool> {
    let binary = plan.binary.or_built(root)?;
    let counted = |folder: &Path| count(root, &binary, folder);
    let rows = servers::in_folder(&std::env::temp_dir(), "counts", counted)?;
    let test = ["test", "--locked", "--test", "stores", "message_count::"];
    let passed = ci::cargo(root, &[&test[..], &["--", "--nocapture"]].concat(), &[])?;
    println!("\n{:<52}{:>10}{:>10}  ", "count", "is", "at most");
    for row in rows.iter() {
        println!("{row}");
    }
    let has_gap = ci::forbids_skips() && rows.iter().any(|row| row.count.is_none());
    Ok(passed && !has_gap && !rows.iter().any(Row::is_missed))
}

fn count(root: &Path, binary: &Path, folder: &Path) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    let of_live = |counted: Live, clients: u32, target: f64| -> Result<Row> {
        let can_count = counted == Live::Syncs || has("strace");
        let count = can_count.then(|| live(binary, folder, clients, counted)).transpose()?;
        Ok(Row {
            what: format!("{} per put, {clients} clients", counted.name()),
            count,
            target: Some(target),
            tolerance: TOLERANCE_LIVE,
            note: missing(count, "strace"),
        })
    };
    // A lone put makes nine calls. The rest is the store's timers, whose share grows on a busy
    // machine, because fewer puts fit into the time.
    for (clients, most) in [(1, 9.2), (64, 2.5)] {
        rows.push(of_live(Live::Calls, clients, most)?);
    }
    for (clients, most) in [(1, 1.05), (64, 0.06), (256, 0.02)] {
        rows.push(of_live(Live::Syncs, clients, most)?);
    }
    let path = bench(root, "path")?;
    let log = bench(root, "log")?;
    let has_valgrind = has("valgrind");
    // A put and a get through the network may cost 20,000 and 6,000 more than an echo; of the
    // former the network takes a part that is not here.
    let jobs: [Job<'_>; 10] = [
        ("get", &path, &["get", "1"], 1, Some(6_000.0), Some(6.0)),
        ("get, burst of 16", &path, &["get", "16"], 16, Some(6_000.0), Some(6.0)),
        ("put", &path, &["put", "1"], 1, None, Some(12.0)),
        ("put, burst of 16", &path, &["put", "16"], 16, Some(17_000.0), Some(12.0)),
        // Each in an entry of its own: what a region costs shows here.
        (
            "put, burst of 64 over 256 regions",
            &path,
            &["put", "64", "256"],
            64,
            Some(20_000.0),
            Some(14.0),
        ),
        // As official clients send them: with a deadline, and the commit wait left to the store.
        ("1PC, burst of 16", &path, &["commit", "16"], 16, Some(29_000.0), Some(35.0)),
        ("2PC, burst of 16", &path, &["two-phases", "16"], 16, Some(56_000.0), Some(58.0)),
        ("snapshot get, burst of 16", &path, &["read", "16"], 16, Some(8_200.0), Some(10.0)),
        ("snapshot scan of 100 keys", &path, &["scan", "1"], 1, Some(142_000.0), Some(30.0)),
        ("entry encoded for the log", &log, &["fixed", "encode"], 64, Some(1_500.0), None),
    ];
    for (what, program, arguments, each, instructions, allocations) in jobs {
        let cost =
            has_valgrind.then(|| difference(program, arguments, each, folder)).transpose()?;
        let mut row = |unit: &str, of: Option<f64>, target: Option<f64>| {
            rows.push(Row {
                what: format!("{unit} per {what}"),
                count: of,
                target,
                tolerance: TOLERANCE,
                note: missing(of, "valgrind"),
            });
        };
        row("instructions", cost.map(|cost| cost.0), instructions);
        if allocations.is_some() {
            row("allocations", cost.map(|cost| cost.1), allocations);
        }
    }
    let rounds = bench(root, "rounds")?;
    let gone = has_valgrind.then(|| lines::gone_per_write(&rounds)).transpose()?;
    rows.push(Row {
        what: "cold lines per write, 256 regions".into(),
        count: gone,
        target: Some(51.9),
        tolerance: TOLERANCE,
        note: missing(gone, "valgrind"),
    });
    Ok(rows)
}

fn missing(count: Option<f64>, tool: &str) -> String {
    if count.is_none() { format!("skipped: no {tool} here") } else { String::new() }
}

/// Returns whether a program of this name is installed.
fn has(tool: &str) -> bool {
    let mut command = Command::new(tool);
    command.arg("--version").stdout(Stdio::null()).stderr(Stdio::null());
    command.status().is_ok_and(|status| status.success())
}

/// Builds a bench as the packages are built, and says where it is.
fn bench(root: &Path, name: &str) -> Result<PathBuf> {
    let output = Command::new(ci::cargo_path())
        .args(["bench", "--locked", "--profile", "dist", "--no-run", "--message-format", "json"])
        .args(BENCH_PACKAGES.iter().flat_map(|package| ["--package", package]))
        .args(["--bench", name])
        .current_dir(root)
        .stderr(Stdio::inherit())
        .output()
        .context("cargo could not be started")?;
    ensure!(output.status.success(), "the bench {name} does not build");
    let messages = String::from_utf8(output.stdout)?;
    let built = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let built = built.filter(|message| message["target"]["name"] == name);
    let path =
        built.filter_map(|message| message["executable"].as_str().map(PathBuf::from)).next_back();
    path.with_context(|| format!("cargo does not say where the bench {name} is"))
}

/// Instructions and allocations of one, when a run with a count does `each` as many.
fn difference(program: &Path, arguments: &[&str], each: u64, folder: &Path) -> Result<(f64, f64)> {
    let repeats = (8_000 / each).max(100);
    let of = |repeats: u64| -> Result<Cost> {
        let out = folder.join("callgrind.out");
        let status = Command::new("valgrind")
            .args(["--tool=callgrind", "--quiet"])
            .arg(format!("--callgrind-out-file={}", out.display()))
            .arg(program)
            .args(arguments)
            .arg(repeats.to_string())
            .stdout(Stdio::null())
            .status()?;
        ensure!(status.success(), "{} under callgrind: {status}", program.display());
        cost(&fs::read_to_string(&out)?)
    };
    let once = of(repeats)?;
    let twice = of(2 * repeats)?;
    let per_one =
        |once: u64, twice: u64| twice.saturating_sub(once) as f64 / (repeats * each) as f64;
    Ok((
        per_one(once.instructions, twice.instructions),
        per_one(once.allocations, twice.allocations),
    ))
}

/// Reads the output of callgrind. Names are given once, as `(7) name`, and then as `(7)`.
fn cost(profile: &str) -> Result<Cost> {
    let mut cost = Cost { instructions: 0, allocations: 0 };
    let mut allocators = Vec::new();
    let mut is_allocator = false;
    for line in profile.lines() {
        if let Some(total) = line.strip_prefix("totals: ") {
            cost.instructions = total.trim().parse().context("totals of callgrind")?;
        } else if let Some(function) = line.strip_prefix("cfn=").or(line.strip_prefix("fn=")) {
            let (id, name) = function.split_once(' ').unwrap_or((function, ""));
            if ALLOCATORS.contains(&name) {
                allocators.push(id);
            }
            is_allocator = line.starts_with("cfn=") && allocators.contains(&id);
        } else if let Some(calls) = line.strip_prefix("calls=").filter(|_| is_allocator) {
            let calls = calls.split(' ').next().unwrap_or_default();
            cost.allocations += calls.parse::<u64>().context("calls of callgrind")?;
        }
    }
    ensure!(cost.instructions > 0, "callgrind has counted nothing");
    Ok(cost)
}

/// System calls or syncs of a put, on a store of its own.
#[expect(clippy::disallowed_methods, reason = "strace does not say when it has attached")]
fn live(binary: &Path, folder: &Path, clients: u32, counted: Live) -> Result<f64> {
    let config = servers::sync_config(counted == Live::Syncs);
    let mut cluster = servers::cluster(binary, 1, folder, &config)?;

    let put = |cluster: &ProcessCluster, seconds: &str| -> Result<f64> {
        // The keys that are read back at the end are counted too, so few keys are written often.
        let keys = clients.max(64);
        let flags = format!(
            "--workload raw-put --warmup 0 --keys {keys} --clients {clients} --seconds {seconds}"
        );
        number(&measure::bench::run(cluster, &flags)?, "operations")
    };
    // A first put takes all costs that arise only once.
    put(&cluster, "1")?;
    if counted == Live::Syncs {
        let stores = cluster.ctl(&["--json", "store", "list"])?;
        let store: Value = serde_json::from_str(stores.trim())?;
        let status = store["status_address"].as_str().context("no `status_address`")?;
        let before = syncs(status)?;
        let puts = put(&cluster, SECONDS)?;
        return Ok((syncs(status)? - before) as f64 / puts);
    }
    let store = cluster.take(Store(0))?;
    let summary = folder.join(format!("strace-{clients}"));
    let mut command = Command::new("strace");
    command.args(["-f", "-c", "-o"]).arg(&summary).args(["-p", &store.id().to_string()]);
    let mut strace = Process::spawn(command.stderr(Stdio::null()))?;
    std::thread::sleep(ATTACH);
    let puts = put(&cluster, SECONDS)?;
    // It prints when the store has ended.
    drop(store);
    strace.wait()?;
    Ok(calls(&fs::read_to_string(&summary)?)? as f64 / puts)
}

/// Returns how often the store at this address has synced its log, from its status.
fn syncs(address: &str) -> Result<u64> {
    let mut stream = TcpStream::connect(address)?;
    stream.write_all(b"GET /status HTTP/1.1\r\nHost: store\r\nConnection: close\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let (_, body) = answer.split_once("\r\n\r\n").context("no answer to /status")?;
    let status: Value = serde_json::from_str(body).context("the body of /status")?;
    status["log"]["syncs"].as_u64().context("no `log.syncs` in /status")
}

/// Reads the table of `strace -c`: how many calls there were.
fn calls(summary: &str) -> Result<u64> {
    let total = summary.lines().find_map(|line| {
        let fields: Vec<_> = line.split_whitespace().collect();
        let [_, _, _, calls, .., "total"] = fields[..] else { return None };
        calls.parse().ok()
    });
    total.context("strace has counted nothing; may it attach to other processes here?")
}

impl Row {
    fn is_missed(&self) -> bool {
        let (Some(count), Some(target)) = (self.count, self.target) else { return false };
        count > target * (1.0 + self.tolerance)
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let figure = |of: Option<f64>| of.map_or("-".to_owned(), figure);
        let word = if self.is_missed() { "MISSED" } else { &self.note };
        let count = figure(self.count);
        let target = figure(self.target);
        let line = format!("{:<52}{count:>10}{target:>10}  {word}", self.what);
        f.write_str(line.trim_end())
    }
}

/// With as many digits as it can bear.
fn figure(count: f64) -> String {
    if count < 100.0 { format!("{count:.2}") } else { format!("{count:.0}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_are_read_from_the_table_of_strace() {
        let summary = "\
% time     seconds  usecs/call     calls    errors syscall
------ ----------- ----------- --------- --------- ----------------
 70.75    4.392846         160     27432       116 futex
  0.47    0.029447           6      4402           fdatasync
------ ----------- ----------- --------- --------- ----------------
100.00    6.209156         101     61070       120 total
";
        assert_eq!(calls(summary).unwrap(), 61_070);
        assert!(calls("strace: ptrace(PTRACE_SEIZE, 1): Operation not permitted\n").is_err());
    }

    #[test]
    fn instructions_and_allocations_are_read_from_a_profile() {
        let profile = "\
fn=(1) main
16 400
cfn=(7) malloc
calls=12 0
16 100
cfn=(8) memcpy
calls=5 0
16 100
fn=(9) other
cfn=(7)
calls=3 0
cfn=(10) realloc
calls=2 0
totals: 1234
";
        assert_eq!(cost(profile).unwrap(), Cost { instructions: 1_234, allocations: 17 });
        assert!(cost("").is_err());
    }

    #[test]
    fn a_count_may_be_a_little_above_its_target() {
        let row = |count| Row {
            what: "calls".into(),
            count,
            target: Some(100.0),
            tolerance: 0.02,
            note: "skipped".into(),
        };
        assert!(!row(Some(101.9)).is_missed() && row(Some(102.1)).is_missed());
        assert!(!row(None).is_missed());
        assert!(row(None).to_string().ends_with("skipped"));
        assert!(row(Some(103.0)).to_string().ends_with("MISSED"));
        assert_eq!((figure(0.056).as_str(), figure(1_234.5).as_str()), ("0.06", "1234"));
    }
}
