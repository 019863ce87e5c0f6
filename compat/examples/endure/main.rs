//! Endurance run: a secured cluster in three zones serves all kinds of clients through one fault
//! after the other. `cargo xtask endure` starts it, and judges its use of resources.
//!
//! The cluster begins with the last release, and its first round is a rolling upgrade. Each further
//! round has one [fault](faults), and each round's [history](clients) is checked. A log backup runs
//! throughout; in the end it is [restored](backups), and must equal the cluster.

mod backups;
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

use anyhow::{Context, Result, bail};
use kiva_launcher::output;

use crate::backups::LogBackup;
use crate::clients::Clients;
use crate::faults::{FAULTS, Fault};
use crate::zones::Zones;

/// Timeout of any wait, which only ends a run that hangs.
const TIMEOUT: Duration = Duration::from_secs(180);

/// Load of a round that keeps flushes, compactions and garbage collection busy.
const OVERWRITES: &str = "--workload txn-commit --txn-size 2 --rate 100 --seconds 15";

fn main() -> Result<()> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let [old, new, minutes, keys, value_size, samples] = &arguments[..] else {
        bail!("usage: endure OLD_BINARY NEW_BINARY MINUTES KEYS VALUE_BYTES SAMPLES_FILE");
    };
    let duration = Duration::from_secs(60 * minutes.parse::<u64>()?);
    let data = format!("--keys {keys} --value-size {value_size} --warmup 0");
    let mut zones = Zones::start(Path::new(old), Path::new(new))?;
    let outcome = run(&mut zones, duration, &data, File::create(samples)?);
    if outcome.is_err() {
        zones.save_logs(&Path::new(samples).with_extension("log"))?;
    }
    outcome
}

fn run(zones: &mut Zones, duration: Duration, data: &str, mut samples: File) -> Result<()> {
    let mut clients = Clients::start(zones)?;
    let mut log = LogBackup::start(zones)?;
    let began = Instant::now();
    let report = |name: &str, summary: &str| {
        println!("{:5} s  {name:<26}{summary}", began.elapsed().as_secs());
    };
    report("rolling upgrade", &clients.round(|| faults::upgrade(zones))?);
    // Only now, because the old binary is not optimised. This workload loads the missing keys.
    output(&mut zones.admin("bench", &format!("--workload snapshot-scan --seconds 1 {data}")))?;
    for Fault { name, inject } in FAULTS.iter().cycle().take_while(|_| began.elapsed() < duration) {
        // Another number of writers draws other keys.
        let writers = 4 + rand::random::<u8>() % 60;
        let mut overwrites =
            zones.admin("bench", &format!("{OVERWRITES} {data} --clients {writers}"));
        let summary = clients.round(|| {
            thread::scope(|scope| {
                let overwrites = scope.spawn(|| output(&mut overwrites));
                thread::sleep(Duration::from_secs(2).mul_f64(1.0 + rand::random::<f64>()));
                inject(zones, &mut log)?;
                overwrites.join().expect("it only waits")?;
                zones.wait_until_whole()
            })
        });
        report(name, &summary.context(*name)?);
        zones.sample(began.elapsed(), &mut samples)?;
    }
    report("lists of all rounds", &clients.finish()?);
    report("replicas", retry(|| zones.ctl("region check")).map(|_| "equal")?);
    report("restore of the log", &log.restore_and_compare(zones)?);
    report("restore of a new backup", &backups::back_up_and_compare(zones)?);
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
