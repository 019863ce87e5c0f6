//! Command-line options.

use kiva_base::knob::KnobName;
use kiva_testkit::seeded_bug::{self, SeededBug};
use kiva_testkit::sim::cluster::{WorkloadKind, knobs};
use kiva_testkit::workload::swarm::SwarmFeature;

/// Simulates seeds, and prints the trace of the first one that fails.
#[derive(clap::Parser)]
#[command(name = "sim")]
pub(crate) struct Options {
    /// First seed.
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Number of seeds.
    #[arg(long, default_value_t = 1, default_value_if("coverage", "true", "100"))]
    pub(crate) seeds: u64,
    /// Workloads, which take turns.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = WorkloadKind::ALL)]
    #[arg(default_value_if("coverage", "true", "swarm"))]
    pub(crate) workload: Vec<WorkloadKind>,
    /// Features that every seed of `swarm` has.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "FEATURES")]
    pub(crate) with: Vec<SwarmFeature>,
    /// Features that no seed of `swarm` has.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "FEATURES")]
    #[arg(hide_possible_values = true)]
    pub(crate) without: Vec<SwarmFeature>,
    /// Knobs that have their tiny values in every seed, such as `engine::BLOCK_SIZE`.
    #[arg(long, value_parser = parse_knob, value_delimiter = ',', value_name = "KNOBS")]
    pub(crate) tiny: Vec<KnobName>,
    /// Knobs that have their real values in every seed.
    #[arg(long, value_parser = parse_knob, value_delimiter = ',', value_name = "KNOBS")]
    pub(crate) real: Vec<KnobName>,
    /// Duration of the faults, in simulated time.
    #[arg(long, default_value_t = 30)]
    pub(crate) seconds: u64,
    /// Run the stores on the LSM tree instead of the memory engine: slower.
    #[arg(long)]
    pub(crate) tree: bool,
    /// Number of trace lines to print after a failure.
    #[arg(long, default_value_t = 400)]
    pub(crate) lines: usize,
    /// Run every seed twice and compare the trace hashes.
    #[arg(long, conflicts_with = "quiet")]
    pub(crate) twice: bool,
    /// Print every hundredth seed only, and record the trace only after a failure: faster.
    #[arg(long)]
    pub(crate) quiet: bool,
    /// Continue after a failure, and print its command instead of its trace.
    #[arg(long)]
    pub(crate) keep_going: bool,
    /// List the pairs of features that never met on one key, the commands that were never sent, and
    /// the thresholds that were never crossed. By default it runs 100 seeds of `swarm`.
    #[arg(long)]
    pub(crate) coverage: bool,
    /// Seeded bug.
    #[arg(long, value_parser = parse_bug)]
    pub(crate) flaw: Option<&'static dyn SeededBug>,
}

impl Options {
    /// Parses the command line, in which the workload `all` stands for the default.
    pub(crate) fn from_args() -> Self {
        let all = WorkloadKind::ALL.map(WorkloadKind::name).join(",");
        clap::Parser::parse_from(
            std::env::args().map(|it| if it == "all" { all.clone() } else { it }),
        )
    }
}

fn parse_knob(name: &str) -> Result<KnobName, &'static str> {
    knobs::find(name).ok_or("expected CRATE::NAME; the knobs are listed in crates/*/src/knobs.rs")
}

fn parse_bug(name: &str) -> Result<&'static dyn SeededBug, &'static str> {
    seeded_bug::find(name).ok_or("the seeded bugs are listed in crates/*/src/flaw.rs")
}
