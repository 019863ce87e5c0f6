//! `kiva bench`: JSON output, and detection of planted errors.

use rustix::process::Signal;

use crate::cluster::objects;
use crate::process::{CommandResult, Server, StoppedServer, kiva};

const SHORT: [&str; 12] = [
    "--seconds",
    "1",
    "--warmup",
    "0",
    "--clients",
    "4",
    "--keys",
    "64",
    "--value-size",
    "100",
    "--json",
    "--txn-size=3",
];

fn bench(server: &Server, more: &[&str]) -> CommandResult {
    kiva(&[&["bench", "--schedulers", &server.address], &SHORT[..], more].concat())
}

#[test]
fn every_workload_runs_and_verifies() {
    let server = Server::playground(&["--stores", "1"]);
    for workload in ["raw-put", "raw-get", "txn-commit", "bank", "scan", "snapshot-scan", "tso"] {
        for wire in ["unary", "batch"] {
            let result = bench(&server, &["--workload", workload, "--wire", wire]);
            let has_warned = result.stderr.contains("`cargo run --release -- bench`");
            assert_eq!(has_warned, cfg!(debug_assertions), "{result:?}");
            let objects = objects(&result.done());
            let [second, summary] = &objects[..] else {
                panic!("a second and a summary, not {objects:?}");
            };
            assert_eq!(second["second"], 1);
            assert_eq!(summary["summary"]["workload"], workload);
            assert_eq!(summary["summary"]["wire"], wire);
            let count = |name: &str| summary[name].as_u64().expect("a count");
            assert!(count("operations") > 0, "{workload} {wire}: {summary}");
            assert_eq!(count("errors"), 0, "{workload} {wire}: {summary}");
            assert!(summary["p50_us"].as_f64() <= summary["p999_us"].as_f64(), "{summary}");
            assert!(summary["verification"]["checked"].as_u64() > Some(0), "{summary}");
            assert_eq!(summary["verification"]["mismatches"], 0, "{summary}");
        }
    }
}

#[test]
fn transactions_commit_in_every_mode_over_several_regions() {
    let server = Server::playground(&["--stores", "1"]);
    let before = server.ctl(&["region", "list"]).done().lines().count();
    for (commit, spread) in [("auto", "3"), ("async", "3"), ("two-phases", "3"), ("one-phase", "1")]
    {
        let ways = ["--workload", "txn-commit", "--commit", commit, "--spread", spread];
        let objects = objects(&bench(&server, &ways).done());
        let summary = objects.last().expect("a summary");
        assert_eq!(summary["summary"]["commit"], commit);
        assert!(summary["operations"].as_u64() > Some(0), "{summary}");
        assert_eq!(summary["errors"], 0, "{summary}");
        assert_eq!(summary["verification"]["mismatches"], 0, "{summary}");
    }
    assert_eq!(server.ctl(&["region", "list"]).done().lines().count(), before + 2);
}

/// With two accounts all transfers conflict. With pessimistic locks they wait instead.
#[test]
fn the_bank_workload_counts_conflicts_and_loses_nothing() {
    let server = Server::playground(&["--stores", "1"]);
    for locking in [&[][..], &["--pessimistic"]] {
        let ways = [&["--workload", "bank", "--accounts", "2"], locking].concat();
        let objects = objects(&bench(&server, &ways).done());
        let summary = objects.last().expect("a summary");
        assert!(summary["operations"].as_u64() > Some(0), "{summary}");
        let conflicts = summary["conflicts"].as_u64();
        let waits = !locking.is_empty();
        assert!(conflicts.is_some_and(|conflicts| conflicts > 0 || waits), "{summary}");
        assert_eq!(summary["errors"], 0, "{summary}");
        assert_eq!(summary["verification"]["mismatches"], 0, "{summary}");
    }
}

/// Each run also has to replace the keys of the one before.
#[test]
fn contended_workloads_lose_no_commit_and_report_the_progress_of_their_clients() {
    let server = Server::playground(&["--stores", "1"]);
    for ways in [
        "counter",
        "counter --pessimistic",
        "counter --serializable",
        "counter --atomic",
        "queue",
        "queue --serializable",
        "queue --pessimistic",
        "range",
    ] {
        let flags = Vec::from_iter(["--workload"].into_iter().chain(ways.split(' ')));
        let objects = objects(&bench(&server, &flags).done());
        let report = objects.last().expect("a summary");
        let summary = &report["summary"];
        assert!(report["operations"].as_u64() > Some(0), "{ways}: {report}");
        assert_eq!(report["errors"], 0, "{ways}: {report}");
        assert_eq!(report["verification"]["mismatches"], 0, "{ways}: {report}");
        assert!(summary["tries_per_commit"].as_f64() >= Some(1.0), "{ways}: {report}");
        assert!(summary["longest_wait_us"].as_f64() > Some(0.0), "{ways}: {report}");
        let starved = summary["clients_never_committed"].as_u64();
        assert!(starved.is_some_and(|count| count < 4), "{ways}: {report}");
        match ways {
            "counter" => assert!(report["conflicts"].as_u64() > Some(0), "{report}"),
            "counter --atomic" => assert_eq!(report["conflicts"], 0, "{report}"),
            _ => {}
        }
    }
}

#[test]
fn a_commit_that_no_client_has_made_fails_the_verification() {
    let server = Server::playground(&["--stores", "1"]);
    for (workload, prefix) in [("counter", "c"), ("queue", "q"), ("range", "s")] {
        let args = ["bench", "--schedulers", &server.address, "--json", "--workload", workload];
        let slow = ["--clients", "1", "--rate", "10", "--warmup", "0", "--seconds", "100000"];
        let bench = Server::start_until(&[&args[..], &slow].concat(), "{");
        let key = server.ctl(&["txn", "scan", "--prefix", prefix, "--limit", "1", "--keys-only"]);
        let key = key.done();
        // A concurrent transaction may cause a conflict.
        while server.ctl(&["txn", "put", key.trim_end(), "1000000"]).code != Some(0) {}
        let StoppedServer { status, stderr, .. } = bench.signal(Signal::INT);
        assert_eq!(status.code(), Some(1), "{workload}: {stderr}");
        assert!(stderr.contains("verification failed"), "{workload}: {stderr}");
    }
}

#[test]
fn scans_of_many_versions_and_commits_with_a_begin_verify() {
    let server = Server::playground(&["--stores", "1"]);
    for ways in [["snapshot-scan", "--versions=20"], ["txn-commit", "--begin"]] {
        let objects = objects(&bench(&server, &[&["--workload"], &ways[..]].concat()).done());
        let summary = objects.last().expect("a summary");
        assert!(summary["verification"]["checked"].as_u64() > Some(0), "{summary}");
        assert_eq!(summary["verification"]["mismatches"], 0, "{summary}");
        assert_eq!(summary["errors"], 0, "{summary}");
    }
}

#[test]
fn a_wrong_value_fails_the_verification() {
    let server = Server::playground(&["--stores", "1"]);
    for (workload, mode, prefix) in
        [("raw-get", "raw", "r"), ("scan", "raw", "r"), ("snapshot-scan", "txn", "t")]
    {
        bench(&server, &["--workload", workload]).done();
        let key = server.ctl(&[mode, "scan", "--prefix", prefix, "--limit", "1", "--keys-only"]);
        let key = key.done();
        let wrong = "x".repeat(100);
        server.ctl(&[mode, "put", key.trim_end(), &wrong]).done();
        let result = bench(&server, &["--workload", workload]);
        assert_eq!(result.code, Some(1), "{workload}: {result:?}");
        assert!(result.stderr.contains("verification failed"), "{workload}: {result:?}");
        let objects = objects(&result.stdout);
        let summary = objects.last().expect("a summary");
        assert!(summary["verification"]["mismatches"].as_u64() > Some(0), "{summary}");
        // Resets the key for the next workload, which replaces values of another size.
        server.ctl(&[mode, "put", key.trim_end(), "short"]).done();
    }
}

#[test]
fn a_wrong_bank_total_fails_the_verification() {
    let server = Server::playground(&["--stores", "1"]);
    let args = ["bench", "--schedulers", &server.address, "--json", "--workload", "bank"];
    let bench = Server::start_until(&[&args[..], &["--seconds", "100000"]].concat(), "{");
    let account = server.ctl(&["txn", "scan", "--prefix", "b", "--limit", "1", "--keys-only"]);
    let account = account.done();
    // A concurrent transfer may cause a conflict.
    while server.ctl(&["txn", "delete", account.trim_end()]).code != Some(0) {}
    let StoppedServer { status, stderr, .. } = bench.signal(Signal::INT);
    assert_eq!(status.code(), Some(1), "{stderr}");
    assert!(stderr.contains("verification failed"), "{stderr}");
}

#[test]
fn an_echo_server_can_be_measured() {
    let server = Server::start(&["echo", "--addr", "127.0.0.1:0", "--value-size", "100"]);
    let target = ["bench", "--target", "echo", "--endpoints", &server.address];
    let result = kiva(&[&target[..], &SHORT, &["--workload", "raw-get"]].concat());
    let objects = objects(&result.done());
    let summary = objects.last().expect("a summary");
    assert!(summary["operations"].as_u64() > Some(0), "{summary}");
    assert_eq!(summary["verification"]["mismatches"], 0, "{summary}");
}

#[test]
fn an_unreachable_target_exits_with_three() {
    let target = ["bench", "--timeout", "0.5", "--workload", "raw-get"];
    let others = ["--target", "etcd", "--endpoints", "127.0.0.1:1"];
    let result = kiva(&[&target[..], &others].concat());
    assert_eq!(result.code, Some(3), "{result:?}");
    let result = kiva(&[&target[..], &["--schedulers", "127.0.0.1:1"]].concat());
    assert_eq!(result.code, Some(3), "{result:?}");
}

#[test]
fn a_signal_ends_the_measurement_and_verification_still_runs() {
    let server = Server::playground(&["--stores", "1"]);
    let args = ["bench", "--schedulers", &server.address, "--json", "--seconds", "100000"];
    let bench = Server::start_until(&[&args[..], &["--warmup", "0"]].concat(), "{");
    let StoppedServer { status, stdout, stderr, .. } = bench.signal(Signal::INT);
    assert_eq!(status.code(), Some(0), "{stderr}");
    let objects = objects(&stdout);
    let summary = objects.last().expect("a summary");
    assert_eq!(summary["summary"]["is_interrupted"], true, "{summary}");
    assert!(summary["verification"]["checked"].as_u64() > Some(0), "{summary}");
    assert_eq!(summary["verification"]["mismatches"], 0, "{summary}");
}
