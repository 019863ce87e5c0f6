//! Commands whose output is closed or full: status 0 means that the work is done.

#![cfg(target_os = "linux")]

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::help::commands;
use crate::process::{Server, command, kiva};

/// Every command that ends by itself, so ordered that later ones need the work of earlier ones.
/// The cluster has store 1 and region 2, and refuses some of them.
const SCRIPT: &str = "
    --help
    --version
    etcd --version
    etcd --name a --help
    etcd takeover --check
    completion bash
    man man
    store --check-config --data-dir new --schedulers 127.0.0.1:1 --addr 127.0.0.1:0
    scheduler --check-config --data-dir new --name a --addr 127.0.0.1:0 --peer-addr 127.0.0.1:0
    cert ca
    cert node localhost
    cert client ann
    cert revoke certs/ann.pem
    ctl status
    ctl cluster
    ctl hot read
    ctl hot write
    ctl tso
    ctl raw put a 1
    ctl raw get a
    ctl raw get missing --json
    ctl raw ttl a
    ctl raw cas a 2 --previous 1
    ctl raw batch-put b 1 c 2
    ctl raw batch-get b c
    ctl raw batch-scan a z
    ctl raw scan
    ctl raw checksum
    ctl raw batch-delete b
    ctl raw delete c
    ctl import rows.csv
    ctl raw get imported
    ctl export out.csv
    ctl import out.csv --txn
    ctl txn put t 1 --json
    ctl txn get t
    ctl txn scan
    ctl txn delete imported
    ctl txn add n 1
    ctl txn min n 0
    ctl txn max n 2
    ctl txn put-commit-ts n
    ctl txn settle 1 n
    ctl txn run
    ctl backup create backups
    ctl backup list backups
    ctl backup show backups
    ctl backup verify backups
    ctl backup expire --keep-last 1 backups
    ctl backup release backups
    ctl backup remove backups missing
    ctl restore backups --to-prefix copy/
    ctl txn get copy/t
    ctl raw delete-range a z
    ctl keyspace list
    ctl keyspace add shop
    ctl store list
    ctl store show 1
    ctl store label 1 zone=a
    ctl store weight 1 --leaders 2
    ctl store limit 1 10
    ctl store regions 1
    ctl store compact 1
    ctl store drain 99
    ctl store remove 99
    ctl member list
    ctl member remove 99
    ctl member drain nobody
    ctl zone drain nowhere
    ctl events
    ctl debug bundle missing/bundle.tar.gz
    ctl region list
    ctl region tree
    ctl region find a
    ctl region show 2
    ctl region why 2
    ctl region check
    ctl region salvage --yes
    ctl region split m
    ctl region merge 2 99
    ctl region scatter 99
    ctl region transfer-leader 2 99
    ctl region add-peer 2 99
    ctl region remove-peer 2 99
    ctl operator list
    ctl operator history
    ctl operator add add-peer 2 99
    ctl operator cancel 2
    ctl scheduler list
    ctl scheduler pause leaders
    ctl scheduler resume leaders
    ctl rule put --count 1 one
    ctl rule list
    ctl rule remove one
    ctl config set merges-max 3
    ctl config show
    ctl upgrade status
    ctl upgrade check
    ctl upgrade hold
    ctl upgrade resume
    ctl upgrade finish
    ctl role add shop
    ctl role grant shop read --prefix shop/
    ctl role list
    ctl user add ann
    ctl user grant ann shop
    ctl user list
    ctl auth status
    ctl auth can ann read shop/a
    ctl auth can ann write shop/a
    ctl auth enable
    ctl auth disable
    ctl user revoke ann shop
    ctl user remove ann
    ctl role revoke shop read --prefix shop/
    ctl role remove shop
    ctl recover stores --lost 99 --dry-run
    bench --workload raw-put --clients 1 --keys 10 --warmup 0 --seconds 1
    ctl member add b 127.0.0.1:1
";

/// Commands for the directories of the stopped cluster.
const STOPPED_SCRIPT: &str = "
    ctl log inspect --data-dir data/store-0
    ctl data inspect --data-dir data/store-0
    ctl data salvage --data-dir data/store-0
    ctl recover member --data-dir data/scheduler-0 --yes
    ctl recover scheduler --from-store data/store-0 --data-dir new --yes
";

/// Commands that the other tests of this file run, and one that needs Kubernetes.
const OTHERS: [&str; 4] = ["playground", "ctl watch", "ctl backup log", "ctl upgrade pods"];

/// Standard output of a command.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Sink {
    Read,
    Closed,
    Full,
}

impl Sink {
    fn open(self) -> Stdio {
        match self {
            Self::Read => Stdio::piped(),
            Self::Closed => io::pipe().expect("a pipe").1.into(),
            Self::Full => File::create("/dev/full").expect("Linux has it").into(),
        }
    }
}

/// Cluster, with a folder in which its commands run.
struct Workplace {
    address: String,
    server: Option<Server>,
    folder: TempDir,
}

impl Workplace {
    fn new() -> Self {
        let folder = tempfile::tempdir().expect("a temporary directory");
        fs::write(folder.path().join("rows.csv"), "key,value\nimported,1\n").expect("writable");
        let data = folder.path().join("data");
        let flags = ["--stores", "1", "--data-dir", data.to_str().expect("text")];
        let server = Server::playground(&flags);
        Self { address: server.address.clone(), server: Some(server), folder }
    }

    fn command(&self, line: &str, sink: Sink) -> Command {
        let mut words = Vec::from_iter(line.split_whitespace());
        if matches!(words[0], "ctl" | "bench") {
            words.extend(["--schedulers", &self.address]);
        }
        let mut command = command(&words);
        command.current_dir(&self.folder).env("ETCDCTL_ENDPOINTS", &self.address);
        command.stdin(Stdio::null());
        command.stdout(sink.open()).stderr(Stdio::piped());
        command
    }

    /// Returns exit status, output and messages of a command.
    fn run(&self, line: &str, sink: Sink) -> (i32, String, String) {
        finish(self.command(line, sink).spawn().expect("the binary was built"))
    }
}

fn finish(child: Child) -> (i32, String, String) {
    let output = child.wait_with_output().expect("a child process");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (output.status.code().expect("no signal"), text(&output.stdout), text(&output.stderr))
}

fn terminate(child: Child) -> (i32, String, String) {
    kill_process(Pid::from_child(&child), Signal::TERM).expect("a running process");
    finish(child)
}

fn lines(script: &str) -> impl Iterator<Item = &str> {
    script.trim().lines().map(str::trim)
}

/// Runs a script on three clusters, each with another kind of output, and compares the results.
fn compare(script: &str, [read, closed, full]: &[Workplace; 3]) {
    for line in lines(script) {
        let (status, output, messages) = read.run(line, Sink::Read);
        assert_ne!(status, 2, "{line}: {messages}");

        let (closed_status, _, messages) = closed.run(line, Sink::Closed);
        assert_eq!(closed_status, status, "{line}: {messages}");

        let (full_status, _, messages) = full.run(line, Sink::Full);
        let is_lost = status == 0 && !output.is_empty();
        assert_eq!(full_status, if is_lost { 1 } else { status }, "{line}: {messages}");
        assert_eq!(messages.contains("its output is lost"), is_lost, "{line}: {messages}");
    }
}

#[test]
fn the_script_has_every_command() {
    let mut paths = vec![String::new()];
    let mut missing = BTreeSet::new();
    while let Some(path) = paths.pop() {
        let help = kiva(&Vec::from_iter(path.split_whitespace().chain(["--help"]))).done();
        let children = commands(&help);
        let is_run = |line: &str| format!(" {line} ").starts_with(&format!("{path} "));
        let mut all = lines(SCRIPT).chain(lines(STOPPED_SCRIPT)).chain(OTHERS);
        if children.is_empty() && !all.any(is_run) {
            missing.insert(path.clone());
        }
        paths.extend(children.iter().map(|child| format!("{path} {child}")));
    }
    assert_eq!(missing, BTreeSet::new());
}

#[test]
fn a_command_does_the_same_work_whatever_happens_to_its_output() {
    let mut places = [(); 3].map(|()| Workplace::new());
    compare(SCRIPT, &places);
    for place in &mut places {
        place.server.take().unwrap().signal(Signal::TERM);
    }
    compare(STOPPED_SCRIPT, &places);
    assert!(places.iter().all(|place| place.folder.path().join("new").is_dir()));
}

#[test]
fn a_command_whose_work_is_its_output_fails_without_a_reader() {
    let place = Workplace::new();
    place.run("ctl txn put k old", Sink::Read);
    let statements = place.folder.path().join("statements");
    fs::write(&statements, "get k\nput k new\ncommit\n").unwrap();
    for sink in [Sink::Closed, Sink::Full] {
        for (line, words) in [
            ("ctl export - --txn --format csv", "the export is incomplete"),
            ("ctl watch --snapshot --until now", "stopped early"),
            ("ctl txn run", "stopped early"),
        ] {
            let input = File::open(&statements).unwrap();
            let (status, _, messages) =
                finish(place.command(line, sink).stdin(input).spawn().unwrap());
            assert!(status == 1 && messages.contains(words), "{line}, {sink:?}: {messages}");
        }
    }
    assert_eq!(place.run("ctl txn get k", Sink::Read).1, "old\n");
    assert_eq!(place.run("ctl watch --snapshot", Sink::Closed), (0, String::new(), String::new()));
    assert_eq!(place.run("ctl watch --snapshot", Sink::Full).0, 1);
}

#[test]
fn a_log_backup_goes_on_without_a_reader() {
    let place = Workplace::new();
    assert_eq!(place.run("ctl backup create backups", Sink::Read).0, 0);
    for (sink, status) in [(Sink::Closed, 0), (Sink::Full, 1)] {
        let mut log =
            place.command("ctl backup log backups --interval 50ms", sink).spawn().unwrap();
        // The second round begins after a report of the first.
        for _ in 0..2 {
            let commit = place.run("ctl txn put k v --json", Sink::Read).1;
            let commit: serde_json::Value = serde_json::from_str(&commit).unwrap();
            let restore =
                format!("ctl restore backups --dry-run --to-prefix x --at {}", commit["commit_ts"]);
            while place.run(&restore, Sink::Read).0 != 0 {
                assert_eq!(log.try_wait().unwrap(), None, "{sink:?}");
            }
        }
        assert_eq!(terminate(log).0, status);
    }
}

#[test]
fn a_server_goes_on_without_a_reader() {
    let line = "playground --port 0 --store-port 0 --status-port 0 --stores 1";
    let start = |stdout: Sink, stderr: Sink| {
        let mut server = command(&Vec::from_iter(line.split(' ')));
        server.stdout(stdout.open()).stderr(stderr.open()).spawn().unwrap()
    };
    for sink in [Sink::Closed, Sink::Full] {
        let mut server = start(sink, Sink::Read);
        let mut log = BufReader::new(server.stderr.take().unwrap()).lines().map(Result::unwrap);
        assert!(log.any(|line| line.contains("serving anyway")), "{sink:?}");
        assert_eq!(terminate(server).0, 0);

        let mut server = start(Sink::Read, sink);
        let mut ready = String::new();
        BufReader::new(server.stdout.take().unwrap()).read_line(&mut ready).unwrap();
        let address = ready.trim().trim_start_matches("ready ");
        kiva(&["ctl", "--schedulers", address, "txn", "put", "k", "v"]).done();
        assert_eq!(terminate(server).0, 0);
    }
}
