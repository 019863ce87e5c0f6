//! An hour of faults under the load of all clients, on the packaged binary.
//!
//! `compat/examples/endure` runs the cluster, and checks histories and backups. This task checks
//! its samples: the peak of each resource in the last quarter may hardly exceed that in the third.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use super::table::Table;
use super::{CommonFlags, plot};
use crate::{ci, compat, package};

/// Tolerated rise of a peak: a share, and an amount for small counts.
const RISE_MAX: (f64, f64) = (0.1, 4.0);

/// Points of minutes and amounts, by resource and node.
type ResourceUse<'a> = BTreeMap<&'a str, BTreeMap<String, Vec<(f64, f64)>>>;

#[derive(clap::Parser)]
pub(crate) struct Plan {
    /// Duration of the faults; in a short run the caches and logs are still growing
    #[arg(long, default_value_t = 60)]
    minutes: u64,
    /// Number of keys that are overwritten in the background; etcd gets as many
    #[arg(long, default_value_t = 100_000)]
    keys: u64,
    /// Size of their values in bytes
    #[arg(long, default_value_t = 1_024)]
    value_size: u64,
    #[command(flatten)]
    common: CommonFlags,
}

/// Builds, runs and checks; false if a check fails.
pub(crate) fn run(root: &Path, plan: &Plan) -> Result<bool> {
    let target = compat::target_dir(root)?;
    let samples = target.join("endure.tsv");
    let mut old = ci::command(root.join("compat/old-binary"));
    let old = kiva_launcher::output(old.arg(ci::LAST_RELEASE).env("CARGO_TARGET_DIR", &target))?;
    let status = plan.common.run(root, "endure", |harness| {
        let folder = std::path::absolute(harness.folder)?;
        Ok(ci::command(root.join("compat/run"))
            .arg("endure")
            .args([plan.minutes, plan.keys, plan.value_size].map(|it| it.to_string()))
            .arg(&samples)
            .env("KIVA_BIN", package::packaged(root, harness.binary, &folder)?)
            .env("KIVA_OLD_BIN", old.trim())
            .env("CARGO_TARGET_DIR", target.join("compat"))
            .env("TMPDIR", folder)
            .status()?)
    })?;
    Ok(status.success() && report(&samples)?)
}

/// Prints and plots the use of resources; false if one is not level.
fn report(samples: &Path) -> Result<bool> {
    let text = fs::read_to_string(samples)?;
    let resources = parse(&text).context("malformed samples")?;
    let table =
        Table::start(&[&format!("{:24}", "peak"), "third quarter", "last quarter", "level"]);
    let mut all_are_level = !resources.is_empty();
    for (resource, nodes) in &resources {
        for (node, points) in nodes {
            let peaks = peaks(points);
            all_are_level &= is_level(peaks);
            let [third, last] = peaks.map(|peak| format!("{peak:.0}"));
            let verdict = if is_level(peaks) { "yes" } else { "NO" };
            table.row(&[&format!("{node}: {resource}"), &third, &last, verdict]);
        }
    }
    let charts = resources.into_iter().map(|(name, nodes)| (name, Vec::from_iter(nodes)));
    let path = samples.with_extension("svg");
    fs::write(&path, plot::stacked("min", &Vec::from_iter(charts)))?;
    println!("\n{}", path.display());
    Ok(all_are_level)
}

fn parse(text: &str) -> Option<ResourceUse<'_>> {
    let mut resources = ResourceUse::new();
    for line in text.lines() {
        let [resource, node, seconds, amount] = Vec::from_iter(line.split('\t')).try_into().ok()?;
        let point = (seconds.parse::<f64>().ok()? / 60.0, amount.parse().ok()?);
        resources.entry(resource).or_default().entry(node.into()).or_default().push(point);
    }
    Some(resources)
}

/// Returns the peaks of the third and the last quarter.
fn peaks(points: &[(f64, f64)]) -> [f64; 2] {
    let second_half = &points[points.len() / 2..];
    let (third, last) = second_half.split_at(second_half.len() / 2);
    [third, last].map(|quarter| quarter.iter().map(|point| point.1).fold(0.0, f64::max))
}

fn is_level([third, last]: [f64; 2]) -> bool {
    last <= third + (third * RISE_MAX.0).max(RISE_MAX.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leak_is_told_from_a_warm_up_and_from_a_sawtooth() {
        let verdict = |amount: fn(f64) -> f64| {
            is_level(peaks(&Vec::from_iter((0..60).map(f64::from).map(|at| (at, amount(at))))))
        };
        assert!(verdict(|minute| 10.0 * minute.min(25.0)));
        assert!(verdict(|minute| 100.0 + 20.0 * (minute % 7.0)));
        assert!(!verdict(|minute| 50.0 + minute));
    }
}
