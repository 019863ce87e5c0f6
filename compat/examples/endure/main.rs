//! Endurance run: a secured cluster in three zones serves all kinds of clients through one fault
//! after the other. `cargo xtask endure` starts it, and judges its use of resources.
//!
//! The cluster begins with the last release, and its first round is a rolling upgrade. Each further
//! round has one [fault](faults), and each round's [history](clients) is checked. A log backup runs
//! throughout; in the end it is [restored](backups), and must equal the cluster.

mod backups;
mod bench_data;
#[path = "../../tests/history/checker.rs"]
mod checker;
mod clients;
mod faults;
#[path = "../../tests/history/front_end.rs"]
mod front_end;
#[path = "../../tests/history/model.rs"]
mod model;
#[path = "../../tests/history/network.rs"]
#[expect(dead_code, reason = "here the members are in the zones")]
mod network;
mod zones;

use std::fs::File;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use kiva_launcher::{Process, Signal};

use crate::backups::LogBackup;
use crate::bench_data::BenchData;
use crate::clients::Clients;
use crate::faults::{FAULTS, Fault};
use crate::zones::Zones;

/// Timeout of any wait, which only ends a run that hangs.
const TIMEOUT: Duration = Duration::from_secs(180);

fn main() -> Result<()> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let [old, new, minutes, keys, value_size, samples] = &arguments[..] else {
        bail!("usage: endure OLD_BINARY NEW_BINARY MINUTES KEYS VALUE_BYTES SAMPLES_FILE");
    };
    let duration = Duration::from_secs(60 * minutes.parse::<u64>()?);
    let data = BenchData { keys: keys.parse()?, value_size: value_size.parse()? };
    let mut zones = Zones::start(Path::new(old), Path::new(new))?;
    let outcome = run(&mut zones, duration, data, File::create(samples)?);
    zones.save_logs(&Path::new(samples).with_extension("log"))?;
    outcome
}

fn run(zones: &mut Zones, duration: Duration, data: BenchData, mut samples: File) -> Result<()> {
    let mut clients = Clients::start(zones)?;
    let mut log = LogBackup::start(zones)?;
    // The old binary is not optimised.
    let old_data = BenchData { keys: data.keys / 5, ..data };
    old_data.load(zones)?;
    let began = Instant::now();
    let report = |name: &str, summary: &str| {
        println!("{:5} s  {name:<26}{summary}", began.elapsed().as_secs());
    };
    report(
        "rolling upgrade",
        &clients.round(|| old_data.overwrite_during(zones, faults::upgrade))?,
    );
    data.load(zones)?;
    data.load_etcd(zones)?;
    while began.elapsed() < duration {
        for Fault { name, inject, lasts } in FAULTS {
            let summary = clients.round(|| {
                data.overwrite_during(zones, |zones| inject(zones, &mut log))?;
                if lasts { Ok(()) } else { zones.wait_until_whole() }
            });
            report(name, &summary.context(name)?);
            zones.sample(began.elapsed(), &mut samples)?;
        }
    }
    report("lists of all rounds", &clients.finish()?);
    report("replicas", zones.compare_replicas().map(|()| "equal")?);
    report("restore of the log", &log.restore_and_compare(zones)?);
    report("restore of a new backup", &backups::back_up_and_compare(zones)?);
    zones.wait_until_whole()
}

/// Stops a process as a service manager does.
fn terminate(mut process: Process) -> Result<()> {
    process.send(Signal::TERM);
    retry(|| (!process.is_running()).then_some(()).context("it does not stop"))?;
    let status = process.wait()?;
    ensure!(status.success(), "it stops with {status}");
    Ok(())
}

/// Repeats an attempt until it succeeds, or until [`TIMEOUT`].
fn retry<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    loop {
        match attempt() {
            Err(_) if began.elapsed() < TIMEOUT => pause(),
            outcome => return outcome,
        }
    }
}

/// Limits conflicts, and the use of processors.
fn pause() {
    thread::sleep(Duration::from_millis(500).mul_f64(rand::random()));
}
