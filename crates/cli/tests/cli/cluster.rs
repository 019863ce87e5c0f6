//! Schedulers and stores as separate processes.

use std::collections::BTreeSet;
use std::process::Command;
use std::{fs, thread};

use kiva_client::{Client, Options, RawError};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::process::{CommandResult, Server, StoppedServer, kiva};

/// Maximum number of polls. Each starts a process, so this is minutes.
pub(crate) const POLLS_MAX: usize = 3_000;

/// Directory for all processes of a test.
pub(crate) struct TestDir(TempDir);

impl TestDir {
    pub(crate) fn new() -> Self {
        Self(tempfile::tempdir().expect("a temporary directory"))
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_str().expect("UTF-8 paths").to_owned()
    }

    /// Copies the directory of a stopped process.
    pub(crate) fn copy(&self, from: &str, to: &str) {
        let copied = Command::new("cp").args(["-R", &self.path(from), &self.path(to)]).status();
        assert!(copied.expect("cp is installed").success());
    }

    pub(crate) fn scheduler(&self, name: &str) -> Server {
        self.scheduler_with(name, &[])
    }

    pub(crate) fn scheduler_with(&self, name: &str, flags: &[&str]) -> Server {
        let address = ["--addr", "127.0.0.1:0", "--peer-addr", "127.0.0.1:0"];
        let named = ["scheduler", "--name", name, "--data-dir", &self.path(name)];
        Server::start(&[&named[..], &address, flags].concat())
    }

    fn store_args(&self, name: &str, scheduler: &Server) -> Vec<String> {
        let free = ["--addr", "127.0.0.1:0", "--status-addr", "127.0.0.1:0"];
        let named = ["store", "--data-dir", &self.path(name), "--schedulers", &scheduler.address];
        named.iter().chain(&free).map(|&arg| arg.to_owned()).collect()
    }

    pub(crate) fn store(&self, name: &str, scheduler: &Server) -> Server {
        let args = self.store_args(name, scheduler);
        Server::start(&args.iter().map(String::as_str).collect::<Vec<_>>())
    }

    /// Starts a store with these addresses: its own, the advertised one, and that of its probes.
    pub(crate) fn store_at(&self, name: &str, scheduler: &Server, addresses: [&str; 3]) -> Server {
        let [own, advertised, probes] = addresses;
        let flags = ["--addr", own, "--advertise-addr", advertised, "--status-addr", probes];
        let named = ["store", "--data-dir", &self.path(name), "--schedulers", &scheduler.address];
        Server::start(&[&named[..], &flags].concat())
    }

    /// Returns the output of a store that fails to start.
    pub(crate) fn start_refused(&self, name: &str, scheduler: &Server) -> CommandResult {
        let args = self.store_args(name, scheduler);
        kiva(&args.iter().map(String::as_str).collect::<Vec<_>>())
    }
}

pub(crate) fn objects(lines: &str) -> Vec<Value> {
    lines.lines().map(|line| serde_json::from_str(line).expect("an object a line")).collect()
}

fn regions(scheduler: &Server) -> Vec<Value> {
    objects(&scheduler.ctl(&["region", "list", "--json"]).done())
}

/// Waits until each region has this number of peers, and returns the regions.
pub(crate) fn replicated(scheduler: &Server, peers: usize) -> Vec<Value> {
    for _ in 0..POLLS_MAX {
        let regions = regions(scheduler);
        let count = |region: &Value| region["peers"].as_array().map_or(0, Vec::len);
        let running = objects(&scheduler.ctl(&["operator", "list", "--json"]).done());
        // Learners are counted as well, but are still to be promoted.
        if regions.iter().all(|region| count(region) == peers) && running.is_empty() {
            return regions;
        }
    }
    panic!("regions have no {peers} peers: {:?}", regions(scheduler));
}

/// Covers 2B-cluster-id.
#[test]
fn a_store_does_not_start_on_the_directory_of_another_cluster() {
    let dir = TestDir::new();
    let one = dir.scheduler("one");
    let other = dir.scheduler("other");
    drop(dir.store("store", &one));
    let result = dir.start_refused("store", &other);
    assert_eq!(result.code, Some(1), "{result:?}");
    assert!(result.stderr.contains("belongs to cluster"), "{result:?}");
    assert_eq!(result.stdout, "");
    // The directory is unchanged, so the store starts in its own cluster.
    drop(dir.store("store", &one));
}

/// Both have the id 1 in the same cluster.
#[test]
fn a_store_and_a_scheduler_member_refuse_the_directory_of_each_other() {
    let dir = TestDir::new();
    let scheduler = dir.scheduler("one");
    dir.store("store", &scheduler).signal(Signal::TERM);
    let free = ["--addr", "127.0.0.1:0", "--peer-addr", "127.0.0.1:0"];
    let named = ["scheduler", "--name", "one", "--data-dir", &dir.path("store")];
    let result = kiva(&[&named[..], &free].concat());
    assert!(result.stderr.contains("store belongs to a store"), "{result:?}");

    scheduler.signal(Signal::TERM);
    dir.copy("one", "member");
    let scheduler = dir.scheduler("one");
    let result = dir.start_refused("member", &scheduler);
    assert!(result.stderr.contains("belongs to a member of the scheduler"), "{result:?}");
    drop(dir.store("store", &scheduler));
}

#[test]
fn the_only_store_keeps_the_data_of_an_older_copy_and_serves_from_its_directory_again() {
    let dir = TestDir::new();
    let scheduler = dir.scheduler("one");
    let put = |key| {
        let store = dir.store("store", &scheduler);
        scheduler.ctl(&["raw", "put", key, "v"]).done();
        store.signal(Signal::TERM);
    };
    put("old");
    dir.copy("store", "copy");
    put("new");
    // This start tells the scheduler how far the log has grown.
    dir.store("store", &scheduler).signal(Signal::TERM);

    for _ in 0..2 {
        let log = dir.store("copy", &scheduler).signal(Signal::TERM).stderr;
        assert!(log.contains("the directory is an older copy"), "{log}");
    }
    let copy = dir.path("copy");
    let keys = ["--region", "2", "--cf", "default", "--keys", "9"];
    let found =
        kiva(&[&["ctl", "data", "inspect", "--data-dir", &copy][..], &keys].concat()).done();
    assert!(found.contains("old"), "{found}");

    let _store = dir.store("store", &scheduler);
    assert_eq!(scheduler.ctl(&["raw", "get", "new"]).done(), "v\n");
}

/// Covers 2B-double-bootstrap.
#[test]
fn one_of_several_starting_stores_bootstraps_and_the_others_join() {
    let dir = TestDir::new();
    let scheduler = dir.scheduler("one");
    let names = ["a", "b", "c"];
    let stores: Vec<Server> = thread::scope(|scope| {
        let start = |name| {
            let dir = &dir;
            let scheduler = &scheduler;
            scope.spawn(move || dir.store(name, scheduler))
        };
        let starting: Vec<_> = names.into_iter().map(start).collect();
        starting.into_iter().map(|store| store.join().expect("it starts")).collect()
    });
    let regions = replicated(&scheduler, stores.len());
    let mut ends: Vec<_> =
        regions.iter().map(|region| (&region["start"], &region["end"])).collect();
    // The losers of the bootstrap have left no region: each key belongs to exactly one.
    let last = ends.pop().expect("there are regions");
    assert_eq!(last.1, "", "{regions:?}");
    for (position, (_, end)) in ends.iter().enumerate() {
        assert_eq!(*end, &regions[position + 1]["start"], "{regions:?}");
    }
    scheduler.ctl(&["raw", "put", "k", "v"]).done();
    assert_eq!(scheduler.ctl(&["raw", "get", "k"]).done(), "v\n");
}

/// Covers 2B-wire: values that fit into one message to the replicas, and one that does not.
#[tokio::test]
async fn a_too_large_value_is_refused_without_closing_the_connection() {
    let server = Server::playground(&[]);
    replicated(&server, 3);
    let client = Client::connect([&server.address], Options::default()).await.expect("ready");
    let raw = client.raw();
    let large = vec![7; 8_160 * 1024];
    raw.put("large", large.clone()).await.expect("as large as an entry may be");
    let refused = raw.put("larger", vec![7; 12 * 1024 * 1024]).await;
    let is_named = matches!(&refused, Err(RawError::Refused(why)) if why.contains("limit"));
    assert!(is_named, "{refused:?}");
    assert_eq!(raw.get("large").await.expect("the value is readable").as_deref(), Some(&large[..]));
    assert_eq!(raw.get("larger").await.expect("no fault"), None);
}

/// Starts a store with these settings in its configuration file.
fn store_with(dir: &TestDir, name: &str, scheduler: &Server, settings: &str) -> Server {
    let config = dir.path(&format!("{name}.toml"));
    fs::write(&config, format!("[store]\n{settings}\n")).expect("the file is writable");
    let mut args = dir.store_args(name, scheduler);
    args.extend(["--config".to_owned(), config]);
    Server::start(&args.iter().map(String::as_str).collect::<Vec<_>>())
}

/// The store with the slow disk is the leader at first, and loses its regions after the first
/// writes.
#[test]
fn a_store_with_a_slow_disk_loses_its_leaders() {
    let dir = TestDir::new();
    let scheduler = dir.scheduler("one");
    let _slow = store_with(&dir, "sick", &scheduler, "sync-delay-us = 600000");
    let first = regions(&scheduler)[0]["leader"]["store"].clone();
    let _healthy = ["a", "b"].map(|name| dir.store(name, &scheduler));
    // Idle regions move once the store has reported its slow disk.
    for _ in 0..POLLS_MAX {
        // A write during the leader transfer may end with status 4: the old leader knows that it is
        // committed, but cannot reply before its disk has synced.
        let written = scheduler.ctl(&["raw", "put", "k", "v"]);
        assert!(matches!(written.code, Some(0 | 4)), "{written:?}");
        if regions(&scheduler).iter().all(|region| region["leader"]["store"] != first) {
            let listed = scheduler.ctl(&["store", "list"]).done();
            let slow = listed.lines().filter(|line| line.contains("slow disk"));
            assert_eq!(slow.count(), 1, "{listed}");
            return;
        }
    }
    panic!("{:?}", regions(&scheduler));
}

/// The slow-query log has the time spent in each stage, but not the key.
#[test]
fn a_slow_command_is_logged_with_the_time_of_each_stage() {
    let dir = TestDir::new();
    let scheduler = dir.scheduler("one");
    let store = store_with(&dir, "slow", &scheduler, "sync-delay-us = 20000\nslow-query-ms = 20");
    scheduler.ctl(&["raw", "put", "secret-key", "secret-value"]).done();
    let StoppedServer { status, stderr, .. } = store.signal(Signal::TERM);
    assert_eq!(status.code(), Some(0), "{stderr}");
    let lines = || stderr.lines().filter(|line| line.contains("slow command"));
    assert_eq!(lines().filter(|line| line.contains("command=\"Put\"")).count(), 1, "{stderr}");
    let put = lines().find(|line| line.contains("command=\"Put\"")).expect("one such line");
    let time_of = |stage: &str| -> f64 {
        let (_, rest) = put.split_once(&format!(" {stage}_ms=")).expect("the line has every stage");
        rest.split(' ').next().and_then(|ms| ms.parse().ok()).expect("a number")
    };
    assert!(
        time_of("replication") >= 20.0 && time_of("replication") > time_of("took") / 2.0,
        "{put}"
    );
    assert!(!stderr.contains("secret"), "{stderr}");
}

/// Covers 3B-add-to-down-store: the region keeps its quorum, and the peer starts with its store.
#[test]
fn a_peer_added_to_a_stopped_store_starts_with_it() {
    let dir = TestDir::new();
    let scheduler = dir.scheduler("one");
    let _stores = ["a", "b", "c"].map(|name| dir.store(name, &scheduler));
    let region = replicated(&scheduler, 3)[0]["id"].to_string();
    drop(dir.store("d", &scheduler));
    let stores = objects(&scheduler.ctl(&["store", "list", "--json"]).done());
    let last = stores.iter().filter_map(|store| store["id"].as_u64()).max();
    let last = last.expect("there are stores").to_string();

    scheduler.ctl(&["region", "add-peer", &region, &last]).done();
    scheduler.ctl(&["raw", "put", "k", "v"]).done();
    assert_eq!(scheduler.ctl(&["raw", "get", "k"]).done(), "v\n");
    let running = scheduler.ctl(&["operator", "list"]).done();
    assert!(running.contains("add-peer"), "{running}");

    let _fourth = dir.store("d", &scheduler);
    // The first step names the peer and its store.
    let is_added = |result: &Value| {
        let step = result["steps"][0].as_str().unwrap_or_default();
        result["status"] == "success" && step.ends_with(&format!("@{last}"))
    };
    for _ in 0..POLLS_MAX {
        let result = scheduler.ctl(&["operator", "list", "--ended", "--json"]).done();
        if objects(&result).iter().any(is_added) {
            return;
        }
    }
    panic!("{}", scheduler.ctl(&["operator", "list", "--ended"]).done());
}

#[test]
fn a_region_is_split_shown_and_merged() {
    let server = Server::playground(&[]);
    replicated(&server, 3);
    for key in ["a", "x"] {
        server.ctl(&["raw", "put", key, "value"]).done();
    }
    let before = regions(&server).len();
    let right = objects(&server.ctl(&["region", "split", "m", "--json"]).done()).remove(0);
    let left = objects(&server.ctl(&["region", "find", "a", "--json"]).done()).remove(0);
    let right = right["id"].to_string();
    let left = left["id"].to_string();
    assert_eq!(regions(&server).len(), before + 1);
    let tree = server.ctl(&["region", "tree"]).done();
    let lines: Vec<_> = tree.lines().collect();
    assert_eq!(lines.len(), before + 3, "a head, and the end: {tree}");
    assert!(lines.iter().any(|line| line.starts_with("m  ") && line.contains("store ")), "{tree}");
    assert!(lines[1].starts_with("-∞") && lines.last() == Some(&"+∞"), "{tree}");

    // Each store has a peer of every region, and leads equally many after the scatter.
    let leaders = || {
        let regions = regions(&server);
        let stores = regions.iter().map(|region| region["leader"]["store"].to_string());
        stores.collect::<BTreeSet<_>>()
    };
    assert!(server.ctl(&["region", "scatter"]).done().starts_with("100 %"));
    assert!((0..POLLS_MAX).any(|_| leaders().len() == 3), "{:?}", leaders());
    let store = leaders().pop_first().expect("there are three");
    let there = objects(&server.ctl(&["store", "regions", &store, "--json"]).done());
    assert_eq!(there.len(), before + 1);
    assert_eq!(server.ctl(&["region", "list", "--hot"]).code, Some(0));

    let merged = objects(&server.ctl(&["region", "merge", &right, &left, "--json"]).done());
    assert_eq!(merged[0]["id"].to_string(), left);
    assert_eq!(regions(&server).len(), before);
    for key in ["a", "x"] {
        assert_eq!(server.ctl(&["raw", "get", key]).done(), "value\n");
    }
    let refused = server.ctl(&["region", "merge", &left, &left]);
    assert!(refused.code == Some(1) && refused.stderr.contains("not adjacent"), "{refused:?}");
}
