//! Much data through the official client while the cluster changes under it.
//!
//! Three stores take the data, and their one region becomes dozens. At a third one store is killed
//! for good and an empty one comes; at two thirds the regions are scattered. Then every key is read
//! back, the regions have to cover all keys, and their replicas to be equal.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use kiva_launcher::LaunchedNode::Store;
use kiva_launcher::ProcessCluster;
use serde_json::Value;

use super::{CommonFlags, Harness};
use crate::{compat, servers};

/// Milliseconds after which the peers on a silent store are replaced: the least there is.
const DOWN_MS: u32 = 15_000;

/// Settings of the stores: regions are half as large as usual, so that there are dozens.
const SMALL_REGIONS: &str = "region-max-bytes = 201326592\nregion-piece-bytes = 134217728";

/// Comparisons of the replicas until the new store has caught up, and the pause between them.
const LOOKS_MAX: usize = 120;
const LOOK_PAUSE: Duration = Duration::from_secs(5);

#[derive(clap::Parser)]
pub(crate) struct Plan {
    /// Number of keys; the default takes 30 GB of disk
    #[arg(long, default_value_t = 5_000_000)]
    keys: u64,
    /// Size of a value in bytes
    #[arg(long, default_value_t = 1_024)]
    value_size: u64,
    #[command(flatten)]
    common: CommonFlags,
}

/// Builds, runs and checks; an error names the failed check.
pub(crate) fn run(root: &Path, plan: &Plan) -> Result<bool> {
    let client = compat::example(root, "fill-client")?;
    plan.common.run(root, "fill", |harness| play(harness, &client, plan))?;
    Ok(true)
}

#[expect(clippy::disallowed_methods, reason = "it is timed")]
fn play(harness: Harness<'_>, client: &Path, plan: &Plan) -> Result<()> {
    let config = format!("[scheduler]\nstore-down-ms = {DOWN_MS}\n[store]\n{SMALL_REGIONS}");
    let mut cluster = harness.cluster(3, &config)?;
    let started = Instant::now();
    let told = |what: &str| println!("{:7.1} s  {what}", started.elapsed().as_secs_f64());
    told(&format!("writing {} keys of {} bytes", plan.keys, plan.value_size));
    fill(client, &cluster.schedulers(), "write", plan, |percent| {
        if percent == 33 {
            cluster.kill(Store(1))?;
            cluster.start(Store(3))?;
            told("a store is killed, and an empty one comes");
        }
        if percent == 66 {
            // Regions that have another operator are left out.
            let _ = ctl(&cluster, &["region", "scatter"])?;
            told("the regions are scattered");
        }
        Ok(())
    })?;
    told(&format!("written: {} regions", regions(&cluster)?));
    fill(client, &cluster.schedulers(), "check", plan, |_| Ok(()))?;
    told("every key is as it was written");
    for _ in 0..LOOKS_MAX {
        match ctl(&cluster, &["region", "check"])? {
            Some(0) => {
                told(&format!("all replicas of {} regions agree", regions(&cluster)?));
                return Ok(());
            }
            // Some could not be compared, because the new store is still being filled.
            Some(3) => thread::sleep(LOOK_PAUSE),
            status => bail!("replicas differ: `kiva ctl region check` ends with {status:?}"),
        }
    }
    bail!("the new store does not get all replicas")
}

/// Has the client write or check everything, and hears of each percent.
fn fill(
    client: &Path,
    scheduler: &str,
    verb: &str,
    plan: &Plan,
    mut at: impl FnMut(u64) -> Result<()>,
) -> Result<()> {
    let keys = plan.keys.to_string();
    let bytes = plan.value_size.to_string();
    let mut child = Command::new(client)
        .args([scheduler, verb, &keys, &bytes])
        .stdout(Stdio::piped())
        .spawn()
        .with_context(|| format!("start {}", client.display()))?;
    let output = child.stdout.take().context("its output is piped")?;
    for line in BufReader::new(output).lines() {
        let line = line?;
        match line.strip_suffix(" %").and_then(|percent| percent.parse().ok()) {
            Some(percent) => at(percent)?,
            None => println!("           {verb}: {line}"),
        }
    }
    let status = child.wait()?;
    ensure!(status.success(), "the client ends with {status}");
    Ok(())
}

/// Counts the regions; an error when a key belongs to none of them or to two.
fn regions(cluster: &ProcessCluster) -> Result<usize> {
    let listed = cluster.ctl(&["--json", "region", "list", "--limit", "1000000"])?;
    let regions = servers::objects(&listed)?;
    // A bound that is no text has another name.
    let bound = |region: &Value, name: &str| {
        let text = region.get(name).or_else(|| region.get(format!("{name}_hex")));
        text.and_then(Value::as_str).map(str::to_owned)
    };
    let is_joined = |pair: &[Value]| {
        let end = bound(&pair[0], "end").filter(|end| !end.is_empty());
        end.is_some() && end == bound(&pair[1], "start")
    };
    ensure!(regions.windows(2).all(is_joined), "there is a gap or an overlap:\n{listed}");
    let ends = regions.first().zip(regions.last());
    let (first, last) = ends.context("there is no region")?;
    ensure!(first["start"] == "" && last["end"] == "", "some keys have no region:\n{listed}");
    Ok(regions.len())
}

/// The exit status of a command.
fn ctl(cluster: &ProcessCluster, arguments: &[&str]) -> Result<Option<i32>> {
    let mut command = cluster.ctl_command(arguments);
    Ok(command.stdout(Stdio::null()).stderr(Stdio::null()).status()?.code())
}
