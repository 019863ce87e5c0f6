//! Probes, metrics and logs of real processes.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use kiva_launcher::{Process, free_address};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::process::{Server, kiva};

/// Sends a request, and returns status and body; `None` while the port is closed.
fn try_http(address: &str, line: &str, body: &str) -> Option<(u16, String)> {
    let mut socket = TcpStream::connect(address).ok()?;
    let mut answer = String::new();
    socket.set_read_timeout(Some(Duration::from_secs(60))).expect("not zero");
    write!(socket, "{line} HTTP/1.0\r\ncontent-length: {}\r\n\r\n{body}", body.len()).ok()?;
    socket.read_to_string(&mut answer).expect("an answer in time");
    let (head, body) = answer.split_once("\r\n\r\n")?;
    Some((head[9..12].parse().expect("a status"), body.to_owned()))
}

pub(crate) fn get(address: &str, path: &str) -> (u16, String) {
    try_http(address, &format!("GET {path}"), "").expect("an open port")
}

/// Polls for two minutes at most, until there is a value.
#[track_caller]
pub(crate) fn eventually<T>(poll: impl FnMut() -> Option<T>) -> T {
    within_minutes(2, poll)
}

/// Does the same with another limit.
#[track_caller]
#[expect(clippy::disallowed_methods, reason = "other processes need the cores")]
pub(crate) fn within_minutes<T>(minutes: u64, mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + Duration::from_secs(60 * minutes);
    while Instant::now() < deadline {
        match poll() {
            Some(found) => return found,
            None => std::thread::sleep(Duration::from_millis(50)),
        }
    }
    panic!("the condition never held");
}

/// Returns the samples of a server by name with labels. No name or sample may occur twice.
pub(crate) fn scrape(address: &str) -> BTreeMap<String, f64> {
    let (status, text) = get(address, "/metrics");
    assert_eq!(status, 200);
    let mut samples = BTreeMap::new();
    for line in text.lines().filter(|line| !line.starts_with("# HELP")) {
        let (series, value) = line.rsplit_once(' ').expect("a value");
        let value = if line.starts_with("# TYPE") { 0.0 } else { value.parse().expect("a number") };
        assert_eq!(samples.insert(series.to_owned(), value), None, "{line}");
    }
    samples
}

/// Returns the status address of the first store.
pub(crate) fn status_address(server: &Server) -> String {
    let (_, stores) = get(&server.address, "/pd/api/v1/stores");
    let stores: Value = serde_json::from_str(&stores).expect("JSON");
    stores["stores"][0]["store"]["status_address"].as_str().expect("an address").to_owned()
}

/// Starts a server that need not become ready.
fn spawn(line: &str) -> Process {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kiva"));
    command.args(line.split(' ')).stdout(Stdio::null()).stderr(Stdio::null());
    Process::spawn(&mut command).expect("the binary")
}

/// Waits until `/readyz` fails with a line that begins so, and checks that the server is alive.
#[track_caller]
pub(crate) fn is_alive_but_not_ready(address: &str, line: &str) {
    let has_line = |answer: &(u16, String)| answer.1.lines().any(|it| it.starts_with(line));
    let (status, _) = eventually(|| try_http(address, "GET /readyz", "").filter(has_line));
    assert_eq!((status, get(address, "/ready").0), (503, 503));
    assert_eq!(get(address, "/livez"), (200, "ok\n".to_owned()));
    assert!(scrape(address)["process_resident_memory_bytes"] > 1e6);
}

#[test]
fn the_metrics_of_a_playground_count_its_commands() {
    let server = Server::playground(&["--stores", "1"]);
    let status = &status_address(&server);
    server.ctl(&["raw", "put", "fruit", "apple"]).done();
    for _ in 0..3 {
        drop(server.ctl(&["raw", "get", "fruit"]).done());
    }
    server.ctl(&["tso"]).done();

    let store = scrape(status);
    for (series, value) in [
        (r#"tikv_grpc_msg_duration_seconds_bucket{type="raw_get",le="+Inf"}"#, 3.0),
        (r#"kiva_command_stage_seconds_count{command="raw_get",stage="execute"}"#, 3.0),
        (r#"kiva_command_stage_seconds_count{command="raw_put",stage="replication"}"#, 1.0),
        (r#"tikv_engine_flow_bytes{db="kv",type="bytes_read"}"#, 15.0),
        (r#"kiva_refused_total{reason="disk_full"}"#, 0.0),
        ("kiva_disk_full", 0.0),
    ] {
        assert_eq!(store.get(series), Some(&value), "{series}");
    }
    assert!(store["kiva_log_sync_seconds_count"] > 0.0);
    assert!(store.contains_key(r#"tikv_thread_cpu_seconds_total{name="raftstore_work"}"#));
    assert!(!store.keys().any(|series| series.contains("fruit") || series.contains("kv_commit")));

    let scheduler = scrape(&server.address);
    let regions = store[r#"tikv_raftstore_region_count{type="leader"}"#];
    for (series, value) in [
        ("etcd_server_is_leader", 1.0),
        (r#"pd_cluster_status{type="store_up_count"}"#, 1.0),
        (r#"pd_cluster_status{type="leader_count"}"#, regions),
        (r#"pd_regions_status{type="down-peer-region-count"}"#, 0.0),
        ("kiva_regions_without_majority", 0.0),
    ] {
        assert_eq!(scheduler.get(series), Some(&value), "{series}");
    }
    assert!(scheduler["pd_server_handle_tso_duration_seconds_count"] > 0.0);

    // The manual has every name.
    let manual = include_str!("../../../../docs/monitoring.md");
    for name in store.keys().chain(scheduler.keys()).filter_map(|it| it.strip_prefix("# TYPE ")) {
        assert!(manual.contains(&format!("`{name}`")), "docs/monitoring.md lacks {name}");
    }
}

#[test]
fn the_metrics_of_the_engine_follow_a_value_from_the_memtable_to_the_cache() {
    let server = Server::playground(&["--stores", "1"]);
    let status = status_address(&server);
    let sum = |prefix: &str| -> f64 {
        let samples = scrape(&status).into_iter();
        samples.filter(|(series, _)| series.starts_with(prefix)).map(|(_, value)| value).sum()
    };
    let flushed = r#"kiva_engine_written_bytes_total{type="flush"}"#;
    let cached = r#"kiva_engine_memory_bytes{type="cache"}"#;
    // Does not compress.
    let words = (0..2_000).map(|it| format!("{:016x}", kiva_base::split_mix::mix(it)));
    let value = String::from_iter(words);
    let size = 0.9 * value.len() as f64;
    assert!(sum(flushed) < size);

    server.ctl(&["raw", "put", "fruit", &value]).done();
    // A split flushes.
    server.ctl(&["region", "split", "g"]).done();
    eventually(|| (sum("kiva_engine_level_bytes") > size).then_some(()));
    assert!(sum(flushed) > size && sum("kiva_engine_file_bytes") > size);
    assert!(sum("kiva_engine_level_tables") >= 1.0);
    assert!(sum(r#"kiva_engine_jobs_total{type="flush"}"#) >= 1.0);
    assert_eq!(sum("kiva_engine_stall") + sum("kiva_engine_compaction_debt_bytes"), 0.0);

    for _ in 0..2 {
        drop(server.ctl(&["raw", "get", "fruit"]).done());
    }
    assert!(sum(cached) > size);
    for result in ["hit", "miss"] {
        assert!(sum(&format!("kiva_engine_cache_reads_total{{result=\"{result}\"}}")) >= 1.0);
    }
}

#[test]
fn servers_answer_for_themselves_while_others_are_missing() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path().display();
    let [a, b, peer_a, peer_b, status] = [(); 5].map(|()| free_address());
    let member = |name, address, peer| {
        spawn(&format!(
            "scheduler --name {name} --data-dir {directory}/{name} --addr {address} --peer-addr \
             {peer} --initial-cluster a={peer_a},b={peer_b}"
        ))
    };
    let first = member("a", &a, &peer_a);
    is_alive_but_not_ready(&a, "[-]started failed: the member waits for the others");
    assert_eq!(get(&a, "/pd/ping").0, 503);
    assert_eq!(get(&a, "/pd/api/v2/ready?verbose"), (500, r#"{"region_loaded":false}"#.into()));
    let _store = spawn(&format!(
        "store --data-dir {directory}/store --schedulers {a} --addr 127.0.0.1:0 --status-addr \
         {status} --advertise-status-addr store.example:80"
    ));
    is_alive_but_not_ready(&status, "[-]started failed: the store waits for a scheduler");
    assert_eq!(get(&status, "/readyz?exclude=started").0, 200);
    assert_eq!(get(&status, "/health").0, 503);

    let second = member("b", &b, &peer_b);
    for address in [&a, &b, &status] {
        eventually(|| try_http(address, "GET /readyz", "").filter(|answer| answer.0 == 200));
    }
    for path in ["/pd/ping", "/pd/api/v2/ready"] {
        assert_eq!([get(&a, path), get(&b, path)], [(200, String::new()), (200, String::new())]);
    }
    assert!(get(&status, "/readyz?verbose").1.contains("[+]log_replayed ok\n"));
    assert_eq!(get(&status, "/readyz/scheduler"), (200, "ok\n".to_owned()));
    assert_eq!(get(&status, "/livez/scheduler").0, 404);
    assert!(get(&a, "/pd/api/v1/stores").1.contains(r#""status_address":"store.example:80""#));
    // PD's alerts need the cluster's figures from the member that says that it leads.
    let role = |address: &str| {
        let samples = scrape(address);
        (samples["etcd_server_is_leader"], samples.contains_key("# TYPE pd_cluster_status"))
    };
    let mut members = vec![(&a, first), (&b, second)];
    members.remove(eventually(|| match [role(&a), role(&b)] {
        [(1.0, true), (0.0, false)] => Some(0),
        [(0.0, false), (1.0, true)] => Some(1),
        _ => None,
    }));
    let follower = members[0].0;
    is_alive_but_not_ready(follower, "[-]leader failed");
    assert_eq!(scrape(follower)["etcd_server_has_leader"], 0.0);
    assert_eq!(get(&status, "/livez").0, 200);
}

#[test]
fn a_json_log_is_rotated_and_its_level_changed_while_the_server_runs() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("kiva.log");
    let rotated = directory.path().join("kiva.log.1");
    let flags = ["--stores", "1", "--log-format", "json", "--log-file", path.to_str().unwrap()];
    let server = Server::playground(&flags);
    let put = |body| {
        let (status, answer) = try_http(&server.address, "PUT /log-level", body).unwrap();
        (status, serde_json::from_str::<Value>(&answer).unwrap())
    };
    server.ctl(&["raw", "put", "secret-key", "secret-value"]).done();
    server.ctl(&["region", "split", "secret-key"]).done();
    fs::rename(&path, &rotated).unwrap();
    server.send(Signal::HUP);
    eventually(|| fs::read_to_string(&path).ok().filter(|log| log.contains("reopened")));

    for wrong in ["", "verbose", "kiva_server=loud", r#"{"level": "warn"}"#] {
        assert_eq!(put(wrong).0, 400, "{wrong}");
    }
    assert_eq!(get(&server.address, "/log-level").1, r#"{"log_level":"info"}"#);
    assert_eq!(put("warn, kiva_kv=DEBUG\r\n").1, json!({ "log_level": "kiva_kv=debug,warn" }));
    assert_eq!(put(r#"{"log_level": "warn"}"#), (200, json!({ "log_level": "warn" })));
    let stopped = server.signal(Signal::TERM);
    assert!(stopped.status.success() && !stopped.stderr.contains("INFO"), "{}", stopped.stderr);

    let [before, after] = [rotated, path].map(|path| fs::read_to_string(path).unwrap());
    assert!(before.contains(r#""level":"INFO""#), "{before}");
    assert!(after.contains("log level was changed") && !after.contains("shutting down after"));
    for line in before.lines().chain(after.lines()) {
        let object: Value = serde_json::from_str(line).unwrap();
        let fields = ["timestamp", "level", "target", "message"];
        assert!(fields.iter().all(|field| object[field].is_string()), "{line}");
        // Also in hexadecimal digits.
        assert!(!line.contains("secret") && !line.contains("736563726574"), "{line}");
    }
}

#[test]
fn a_log_file_that_cannot_be_opened_is_a_usage_error() {
    let refused = kiva(&["playground", "--log-file", "/dev/null/kiva.log"]);
    assert_eq!(refused.code, Some(2));
    assert!(refused.stderr.contains("cannot open the log file /dev/null/kiva.log"), "{refused:?}");
}
