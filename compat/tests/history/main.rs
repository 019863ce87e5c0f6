//! Checked history of the official Rust and Go clients, in every commit mode, while links are cut.
//!
//! Each client has a worker for each mode, and all workers append to the same few lists. Any
//! transaction may fail during a cut; before and after it, every worker must commit. It must also
//! do so while one store stays without the scheduler.
//! `compat/run history` supplies the namespaces and the Go program.

mod checker;
#[path = "../cluster/mod.rs"]
mod cluster;
mod front_end;
mod model;
mod network;
mod plans;
mod recorder;
mod rust_client;

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use kiva_compat::Ctl;
use kiva_launcher::LaunchedNode::{Member, Store};
use kiva_launcher::ProcessCluster;

use crate::model::Mode;
use crate::network::{Link, STORES};
use crate::plans::{PLACES, REGIONS, Span};
use crate::recorder::Recorder;

/// Timeout of any wait, which only ends a test that hangs.
const TIMEOUT: Duration = Duration::from_secs(180);
/// Longest pause between transactions. It limits conflicts and the use of processors.
const PAUSE_MAX: Duration = Duration::from_millis(600);
/// Stages of a cut. The first exceeds an election, a lock's TTL, and the time for which a store
/// estimates the scheduler's timestamps. The second ends before TCP's retransmission at six
/// seconds, because the next one is at thirteen.
const CUT_STAGES: [Duration; 2] = [Duration::from_millis(3_500), Duration::from_secs(2)];

#[test]
fn no_cut_link_causes_an_anomaly() {
    let began = Instant::now();
    let cluster = start_cluster();
    let recorder = Recorder::connect(cluster.schedulers());
    let report = |step: &str| println!("{:5.1?} {step}: {}", began.elapsed(), recorder.summary());
    place_leaders(&cluster);
    in_every_mode(|mode| commit_checked_keys(&recorder, mode));
    in_every_mode(|mode| commit_shared_lists(&recorder, mode));
    report("no cut");
    for (store, link) in [Link::Scheduler, Link::Stores, Link::Clients].into_iter().enumerate() {
        place_leaders(&cluster);
        work_during_cut(&recorder, store, link);
        report(&format!("cut from {link:?}"));
        in_every_mode(|mode| commit_shared_lists(&recorder, mode));
        report("healed");
    }
    place_leaders(&cluster);
    network::cut(0, Link::Scheduler);
    report("cut from Scheduler for good");
    in_every_mode(|mode| drop(retry(|| recorder.execute(plans::append_new(mode, 0)))));
    report("leaders handed over");
    recorder.check();
}

fn start_cluster() -> ProcessCluster {
    network::create();
    let mut cluster = ProcessCluster::from_env().unwrap();
    cluster.start_on(Member(0), network::SCHEDULER, &[]).unwrap();
    for store in 0..STORES {
        cluster.start_on(Store(store), &network::host(store), &network::prefix(store)).unwrap();
    }
    for task in ["leaders", "load", "merges"] {
        cluster.ctl(&["scheduler", "pause", task]).unwrap();
    }
    for region in 1..REGIONS {
        retry(|| cluster.ctl(&["region", "split", &region.to_string(), "--mode", "txn"]));
    }
    cluster
}

/// Waits until each region has all its voters, and is led by the store with its number.
fn place_leaders(cluster: &ProcessCluster) {
    let ctl = Ctl::new(cluster);
    for index in 0..REGIONS {
        retry(|| {
            let address = cluster.address(Store(index));
            let stores = ctl.run(&["store", "list"])?;
            let store = stores.iter().find(|store| store["address"].as_str() == address);
            let store = &store.context("the store is not listed")?["id"];
            let regions = ctl.run(&["region", "find", &index.to_string(), "--mode", "txn"])?;
            let region = regions.first().context("the region is not listed")?;
            let peers = region["peers"].as_array().into_iter().flatten();
            ensure!(peers.filter(|peer| peer["is_learner"] == false).count() == STORES, "{region}");
            if region["leader"]["store"] != *store {
                let region = region["id"].to_string();
                ctl.run(&["region", "transfer-leader", &region, &store.to_string()])?;
            }
            Ok(())
        });
    }
}

/// Commits with a checked key in each place, or tries once if the client is unable to.
fn commit_checked_keys(recorder: &Recorder, mode: Mode) {
    for (region, place) in PLACES.into_iter().enumerate() {
        let plan = || plans::with_check(plans::append_new(mode, region), region, place);
        if plans::can_commit(mode, place) {
            retry(|| recorder.execute(plan()));
        } else {
            let _ = recorder.execute(plan());
        }
    }
}

/// Commits within a region and across regions. No worker starves, because its rivals finish.
fn commit_shared_lists(recorder: &Recorder, mode: Mode) {
    for span in [Span::OneRegion, Span::TwoRegions] {
        pause();
        retry(|| recorder.execute(plans::append_shared(mode, span)));
        retry(|| recorder.execute(plans::read_shared(mode)));
    }
}

/// Cuts and heals a link under load. Returns when all transactions have ended.
fn work_during_cut(recorder: &Recorder, store: usize, link: Link) {
    thread::scope(|scope| {
        let fault = scope.spawn(move || {
            // Lets every worker begin.
            thread::sleep(PAUSE_MAX);
            network::cut(store, link);
            for stage in CUT_STAGES {
                // The workers soon wait for locks, while these commits reach the store.
                for mode in Mode::all() {
                    scope.spawn(move || recorder.execute(plans::append_new(mode, store)));
                }
                thread::sleep(stage);
            }
            network::heal(store, link);
        });
        in_every_mode(|mode| {
            pause();
            while !fault.is_finished() {
                let _ = recorder.execute(match rand::random::<u8>() % 4 {
                    0 => plans::read_shared(mode),
                    1 => plans::append_shared(mode, Span::TwoRegions),
                    _ => plans::append_shared(mode, Span::OneRegion),
                });
                pause();
            }
        });
    });
}

/// Runs a worker for each client and mode, and waits for all of them.
fn in_every_mode(work: impl Fn(Mode) + Copy + Send) {
    thread::scope(|scope| {
        for mode in Mode::all() {
            scope.spawn(move || work(mode));
        }
    });
}

/// Repeats an attempt until it succeeds.
fn retry<T>(attempt: impl Fn() -> Result<T>) -> T {
    let began = Instant::now();
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) => assert!(began.elapsed() < TIMEOUT, "no progress: {error:#}"),
        }
        pause();
    }
}

fn pause() {
    thread::sleep(PAUSE_MAX.mul_f64(rand::random()));
}
