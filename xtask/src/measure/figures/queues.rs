//! Figures of queues after many jobs, beside new ones, by `clients/python/bench/queues.py`.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use kiva_launcher::output;

use super::clients::print_rows;
use super::{Plan, kv};
use crate::measure::Harness;

/// Times each figure on a new cluster for every round, and then the same on the baseline.
pub(super) fn compare(root: &Path, harness: Harness<'_>, plan: &Plan) -> Result<()> {
    let python = root.join("clients/python");
    let modules = std::env::join_paths([python.join("src"), python.join("recipes")])?;
    for binary in [harness.binary].into_iter().chain(plan.baseline.as_deref()) {
        println!("\n{}", binary.display());
        let table = plan.start_table(&[&format!("{:48}", "figure"), "µs", "when new", "ratio"]);
        for figure in ["head", "poll"].into_iter().filter(|it| plan.has_row(it)) {
            let round = |_| {
                kv::on_cluster(Harness { binary, ..harness }, plan, "", |_, nodes| {
                    let mut program = Command::new("python3");
                    program.arg("-B").arg(python.join("bench/queues.py"));
                    output(program.args([&nodes[0].address, figure]).env("PYTHONPATH", &modules))
                })
            };
            let rounds = (0..plan.rounds).map(round).collect::<Result<Vec<_>>>()?;
            // The lines of a row have to follow each other.
            let mut lines = Vec::from_iter(rounds.iter().flat_map(|it| it.lines().enumerate()));
            lines.sort_by_key(|(row, _)| *row);
            print_rows(&table, &Vec::from_iter(lines.iter().map(|(_, line)| *line)).join("\n"))?;
        }
    }
    Ok(())
}
