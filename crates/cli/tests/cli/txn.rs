//! `kiva ctl txn`: atomic operations, locks and outcomes.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Stdio};

use kiva_launcher::{LaunchedNode, ProcessCluster, Signal};
use rustix::process::{Pid, kill_process};
use serde_json::{Value, json};

use crate::process::{CommandResult, Server, command, kiva, kiva_with_input};

/// Starts a cluster whose regions meet at `m`.
fn two_regions() -> Server {
    let server = Server::playground(&["--stores", "1"]);
    ctl(&server, "region split m --mode txn").done();
    server
}

fn ctl(server: &Server, line: &str) -> CommandResult {
    server.ctl(&Vec::from_iter(line.split(' ')))
}

fn object(text: &str) -> Value {
    serde_json::from_str(text).expect("one object")
}

/// Runs `kiva ctl txn run` to its end.
fn script(server: &Server, flags: &[&str], statements: &str) -> CommandResult {
    let args = [&["ctl", "--schedulers", &server.address, "txn", "run"], flags].concat();
    kiva_with_input(&args, |input| input.write_all(statements.as_bytes()).expect("a pipe"))
}

/// Fails if one of the keys has the lock of a transaction that has not expired.
#[track_caller]
fn assert_unlocked(server: &Server, keys: &[&str]) {
    let reads = keys.iter().map(|key| format!("get {key} --for-update --no-wait\n"));
    script(server, &[], &String::from_iter(reads)).done();
}

/// `kiva ctl txn run` whose input stays open.
struct OpenTxn {
    child: Child,
    answers: BufReader<ChildStdout>,
}

impl OpenTxn {
    fn begin(schedulers: &str, flags: &[&str]) -> Self {
        let args = [&["ctl", "--schedulers", schedulers, "txn", "run"], flags].concat();
        let mut run = command(&args);
        run.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = run.spawn().expect("the binary was built");
        let answers = BufReader::new(child.stdout.take().expect("piped"));
        Self { child, answers }
    }

    fn send(&mut self, statements: &str) {
        writeln!(self.child.stdin.as_mut().expect("piped"), "{statements}").expect("a reader");
    }

    /// Sends statements, and waits for a line of output.
    fn ask(&mut self, statements: &str) -> String {
        self.send(statements);
        let mut line = String::new();
        self.answers.read_line(&mut line).expect("a readable pipe");
        line
    }

    /// Sends the last statements, and waits for the exit.
    fn end(mut self, statements: &str) -> CommandResult {
        self.send(statements);
        let output = self.child.wait_with_output().expect("a child process");
        CommandResult {
            code: output.status.code(),
            stdout: std::io::read_to_string(self.answers).expect("text"),
            stderr: String::from_utf8(output.stderr).expect("text"),
        }
    }
}

#[test]
fn atomic_operations_work_as_commands_and_as_statements() {
    let server = two_regions();
    for (line, value) in [("add n 5", 5), ("add n -7", -2), ("max n 3", 3), ("min n -9", -9)] {
        assert_eq!(ctl(&server, &format!("txn {line}")).done(), "");
        assert_eq!(ctl(&server, "txn get n").done(), format!("{value}\n"));
    }
    let commit = object(&ctl(&server, "txn put-commit-ts at --json").done());
    assert_eq!(ctl(&server, "txn get at").done(), format!("{}\n", commit["commit_ts"]));

    let statements = "add n 10\nget n\nmax a -1\nmin z 4\nput-commit-ts at\ncommit\n";
    let output = script(&server, &["--json"], statements).done();
    let lines = Vec::from_iter(output.lines().map(object));
    assert_eq!(lines[0], json!({ "key": "n", "value": "1" }));
    let expected = format!("a\t-1\nat\t{}\nn\t1\nz\t4\n", lines[1]["commit_ts"]);
    assert_eq!(ctl(&server, "txn scan").done(), expected);

    ctl(&server, "txn put word ten").done();
    for (line, code) in [("add word 1", 1), ("add n 9223372036854775807", 1), ("add n 1.5", 2)] {
        let refused = ctl(&server, &format!("txn {line} --detailed-exit-code"));
        assert_eq!(refused.code, Some(code), "{refused:?}");
    }
    assert_eq!(script(&server, &[], "add n 1\n").code, Some(2), "no commit");
    assert_eq!(ctl(&server, "txn get n").done(), "1\n");
}

#[test]
fn settle_shows_both_outcomes() {
    let server = two_regions();
    let commit = object(&ctl(&server, "txn put a 1 z 2 --json").done());
    let start_ts = &commit["start_ts"];
    let commit_ts = &commit["commit_ts"];
    let committed = format!("committed at {commit_ts}\n");
    assert_eq!(ctl(&server, &format!("txn settle {start_ts} z")).done(), committed);
    assert_eq!(script(&server, &[], &format!("settle {start_ts} a\n")).done(), committed);

    let unused = &object(&script(&server, &["--json"], "commit\n").done())["start_ts"];
    assert_eq!(ctl(&server, &format!("txn outcome {unused} a")).done(), "rolled back\n");
    let outcome = object(&ctl(&server, &format!("txn settle {unused} a --json")).done());
    assert_eq!(outcome, json!({ "start_ts": unused, "committed": false, "commit_ts": null }));
    assert_eq!(ctl(&server, "txn settle 0 a").code, Some(2));
}

#[test]
fn an_unknown_outcome_prints_the_command_that_settles_it() {
    let mut cluster = ProcessCluster::new(env!("CARGO_BIN_EXE_kiva")).expect("a directory");
    let store = LaunchedNode::Store(0);
    cluster.start(LaunchedNode::Member(0)).expect("a scheduler");
    cluster.start(store).expect("a store");
    cluster.ctl(&["txn", "put", "a key", "old"]).expect("a commit");
    let mut txn = OpenTxn::begin(&cluster.schedulers(), &["--timeout", "2"]);
    assert_eq!(txn.ask("get 'a key'"), "old\n");
    // Opens all connections, because nothing is sent on a new one before the store answers.
    for _ in 0..kiva_client::Options::default().connections {
        assert_eq!(txn.ask("scan --limit 1"), "a key\told\n");
    }

    cluster.process(store).send(Signal::STOP);
    let unknown = txn.end("put 'a key' new\ncommit");
    cluster.process(store).send(Signal::CONT);
    assert_eq!(unknown.code, Some(4), "{unknown:?}");
    let (_, line) = unknown.stderr.split_once("run: kiva ").expect("a command");
    let words = shlex::split(line).expect("closed quotes");
    let outcome = kiva(&Vec::from_iter(words.iter().map(String::as_str))).done();
    let value = cluster.ctl(&["txn", "get", "a key"]).expect("a value");
    assert_eq!(value, if outcome == "rolled back\n" { "old\n" } else { "new\n" }, "{outcome}");
}

#[test]
fn locked_keys_are_refused_or_skipped() {
    let server = two_regions();
    ctl(&server, "txn put a 1 b 2 y 3 z 4").done();
    let mut holder = OpenTxn::begin(&server.address, &[]);
    assert_eq!(holder.ask("scan --limit 1 --for-update"), "a\t1\n");
    assert_eq!(holder.ask("get y --for-update"), "3\n");

    for statement in ["get a --for-update --no-wait\n", "scan --for-update --no-wait\n"] {
        assert_eq!(script(&server, &[], statement).code, Some(1));
        assert_eq!(script(&server, &["--detailed-exit-code"], statement).code, Some(5));
    }
    let statements = "get a --for-update --skip-locked\nscan --for-update --skip-locked\n";
    assert_eq!(script(&server, &[], statements).done(), "b\t2\nz\t4\n");
    for wrong in ["get a --no-wait", "scan --for-update --reverse", "scan --no-wait --skip-locked"]
    {
        assert_eq!(script(&server, &[], wrong).code, Some(2), "{wrong}");
    }

    let mut waiter = OpenTxn::begin(&server.address, &[]);
    waiter.send("get a --for-update");
    holder.end("put a 5\ncommit").done();
    assert_eq!(waiter.end("rollback").done(), "5\n");
}

#[test]
fn the_job_of_a_killed_worker_is_not_skipped_for_ever() {
    // Each takes milliseconds at least, so together they outlast the TTL by far.
    const SCANS_MAX: usize = 5_000;
    let server = two_regions();
    ctl(&server, "txn put a 1 z 2").done();
    let take = "scan --for-update --skip-locked";
    let mut worker = OpenTxn::begin(&server.address, &[]);
    assert_eq!(worker.ask(take), "a\t1\n");
    worker.child.kill().unwrap();
    worker.child.wait().unwrap();
    assert!((0..SCANS_MAX).any(|_| script(&server, &[], take).done() == "a\t1\nz\t2\n"));
}

#[test]
fn a_conflict_has_its_own_status_on_request_and_leaves_no_locks() {
    let server = two_regions();
    ctl(&server, "txn put read 0").done();
    for (flags, code) in [(&[][..], 1), (&["--detailed-exit-code"], 5)] {
        let mut txn = OpenTxn::begin(&server.address, &[flags, &["--serializable"]].concat());
        txn.ask("get read");
        ctl(&server, "txn add read 1").done();
        let lost = txn.end("put a 1 z 1\ncommit");
        assert_eq!(lost.code, Some(code), "{lost:?}");
        assert_unlocked(&server, &["a", "z"]);
    }
    assert_eq!(ctl(&server, "txn get a --detailed-exit-code").code, Some(1), "not found");
}

#[test]
fn no_end_of_a_script_leaves_locks() {
    let server = two_regions();
    for (end, code) in [("rollback", 0), ("commit", 0), ("", 0), ("put a 1", 2), ("typo", 2)] {
        let statements = format!("get a --for-update\nget z --for-update\n{end}");
        assert_eq!(script(&server, &[], &statements).code, Some(code), "{end}");
        assert_unlocked(&server, &["a", "z"]);
    }
}

#[test]
fn a_signal_rolls_back_while_the_input_is_open() {
    let server = two_regions();
    ctl(&server, "txn put a old").done();
    for (signal, code) in [(Signal::INT, 130), (Signal::TERM, 143)] {
        let mut txn = OpenTxn::begin(&server.address, &[]);
        assert_eq!(txn.ask("get z --for-update\nput z new\nget a --for-update"), "old\n");
        // `wait` would close it.
        let _input = txn.child.stdin.take();
        kill_process(Pid::from_child(&txn.child), signal).unwrap();
        assert_eq!(txn.child.wait().unwrap().code(), Some(code));
        assert_unlocked(&server, &["a", "z"]);
        assert_eq!(ctl(&server, "txn scan").done(), "a\told\n");
    }
}

#[test]
fn a_scan_of_several_pages_shows_each_key_once() {
    let server = two_regions();
    let keys = Vec::from_iter((0..2_500).map(|number| format!("k{number:04}")));
    let pairs = String::from_iter(keys.iter().map(|key| format!(" {key} 'a\tb'")));
    script(&server, &[], &format!("put{pairs}\ncommit\n")).done();

    let all = ctl(&server, "txn scan --limit 9999");
    assert_eq!(all.stderr.lines().count(), 1, "one hint at the escapes: {}", all.stderr);
    assert!(all.done().lines().map(|line| &line[..5]).eq(&keys));
    let last = ctl(&server, "txn scan --limit 2048 --reverse --keys-only");
    assert!(last.stderr.contains("there may be more"), "{}", last.stderr);
    assert!(last.done().lines().eq(keys.iter().rev().take(2_048)));
    for flags in ["", "--for-update"] {
        let statements = format!("delete k0000\nscan --limit 9999 --keys-only {flags}\nrollback");
        assert!(script(&server, &[], &statements).done().lines().eq(&keys[1..]), "{flags}");
    }
}
