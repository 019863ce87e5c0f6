//! Server commands: ready lines, ports, signals and configuration.

use std::fs;
use std::net::TcpListener;
use std::path::Path;

use rustix::process::Signal;

use crate::monitoring::{eventually, get};
use crate::process::{Server, StoppedServer, kiva};

/// Creates a directory for one test.
fn directory() -> tempfile::TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

#[test]
fn a_playground_exits_with_zero_on_a_signal_and_leaves_no_files() {
    for signal in [Signal::TERM, Signal::INT] {
        let server = Server::playground(&[]);
        let stores = server.ctl(&["store", "list", "--json"]).done();
        assert_eq!(stores.lines().count(), 3, "{stores}");
        server.ctl(&["raw", "put", "k", "v"]).done();
        let directory = server.temporary().pop().expect("a data directory");
        assert!(directory.join("store-2").is_dir());
        let command = format!("tidb-server --store tikv --path {} ", server.address);
        let StoppedServer { status, stdout, stderr, left } = server.signal(signal);
        assert!(stderr.contains(&command) && stderr.contains("mysql -h"), "{stderr}");
        let has_warned = stderr.contains("`cargo run --release -- playground`");
        assert_eq!(has_warned, cfg!(debug_assertions), "{stderr}");
        assert!(left.is_empty(), "what is temporary is removed at the end: {left:?}");
        assert_eq!(status.code(), Some(0), "{stderr}");
        assert_eq!(stdout, "", "the ready line is all it prints");
        assert!(!stderr.contains("ERROR") && !stderr.contains('\x1b'), "{stderr}");
    }
}

/// The process id must stay the same, so that a supervisor can stop it.
#[test]
#[cfg(target_os = "linux")]
fn a_server_configures_its_allocator_to_return_memory() {
    let server = Server::playground(&["--stores", "1"]);
    let environment = server.proc_file("environ").expect("a running process");
    assert!(environment.contains("MIMALLOC_PURGE_DELAY=10\0"), "{environment:?}");
}

#[test]
fn a_given_data_directory_is_kept() {
    let directory = directory();
    let path = directory.path().join("kept");
    let server = Server::playground(&["--stores", "1", "--data-dir", path.to_str().unwrap()]);
    server.ctl(&["raw", "put", "k", "v"]).done();
    server.ctl(&["txn", "put", "t", "w"]).done();
    server.signal(Signal::TERM);
    assert!(path.join("scheduler-0").is_dir() && path.join("store-0").is_dir());

    // The data is independent of the ports.
    let server = Server::playground(&["--stores", "1", "--data-dir", path.to_str().unwrap()]);
    assert_eq!(server.ctl(&["raw", "get", "k"]).done(), "v\n");
    assert_eq!(server.ctl(&["txn", "get", "t"]).done(), "w\n");
}

#[test]
fn a_playground_without_a_majority_of_its_servers_is_refused() {
    let directory = directory();
    let data = ["--data-dir", directory.path().to_str().unwrap()];
    let server = Server::playground(&[&data[..], &["--schedulers", "3"]].concat());
    server.ctl(&["raw", "put", "k", "v"]).done();
    eventually(|| {
        let (_, regions) = get(server.address.split(',').next()?, "/pd/api/v1/regions");
        (regions.matches(r#""role_name":"Voter""#).count() == 2 * (3 + 1)).then_some(())
    });
    server.signal(Signal::TERM);
    let free = ["playground", "--port", "0", "--store-port", "0", "--status-port", "0"];
    for (flag, words) in [("--stores=1", "use --stores 3"), ("--schedulers=1", "has 3 scheduler")] {
        let refused = kiva(&[&free[..], &data, &[flag]].concat());
        assert!(refused.code == Some(1) && refused.stderr.contains(words), "{refused:?}");
    }
    let server = Server::playground(&[&data[..], &["--stores", "2"]].concat());
    assert_eq!(server.address.split(',').count(), 3, "the members of the directory");
    assert_eq!(server.ctl(&["raw", "get", "k"]).done(), "v\n");
}

/// Starts a server with its directory and its log named after `path`.
fn start_at(path: &Path, args: &str) -> Server {
    let path = path.display();
    let args = format!("{args} --data-dir {path} --log-file {path}.log");
    Server::start(&Vec::from_iter(args.split(' ')))
}

#[test]
fn a_host_name_is_advertised_as_a_name() {
    let directory = directory();
    let scheduler = start_at(
        &directory.path().join("scheduler"),
        "scheduler --name one --addr localhost:0 --peer-addr localhost:0",
    );
    let store = start_at(
        &directory.path().join("store"),
        &format!(
            "store --schedulers {} --addr localhost:0 --status-addr localhost:0",
            scheduler.address
        ),
    );
    let named =
        |server: &Server| format!("localhost:{}", server.address.rsplit(':').next().unwrap());
    let listed = |kind| -> serde_json::Value {
        serde_json::from_str(&scheduler.ctl(&[kind, "list", "--json"]).done()).unwrap()
    };
    assert_eq!(listed("store")["address"], named(&store));
    assert!(listed("store")["status_address"].as_str().unwrap().starts_with("localhost:"));
    let member = listed("member").to_string();
    assert!(member.contains(&named(&scheduler)), "{member}");
    assert_eq!(member.matches("localhost:").count(), 2, "{member}");
    scheduler.ctl(&["raw", "put", "k", "v"]).done();
    drop((store, scheduler));
    for log in ["scheduler.log", "store.log"] {
        let log = fs::read_to_string(directory.path().join(log)).unwrap();
        assert!(!log.contains("advertised"), "{log}");
    }
}

#[test]
fn a_server_warns_if_its_advertised_address_does_not_lead_to_it() {
    let directory = directory();
    // Nobody else can listen on the port, and it refuses connections.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let closed = socket.local_addr().unwrap().to_string();
    let start_and_await = |name: &str, args: &str, words: &[&str]| {
        let path = directory.path().join(name);
        let server = start_at(&path, &format!("{args} --addr 127.0.0.1:0"));
        let warning = eventually(|| {
            let log = fs::read_to_string(path.with_extension("log")).ok()?;
            let mut lines = log.split_inclusive('\n').filter(|line| line.ends_with('\n'));
            lines.find(|line| line.contains("does not answer at its advertised")).map(str::to_owned)
        });
        assert!(words.iter().all(|word| warning.contains(word)), "{warning}");
        server
    };
    let member = "scheduler --name one --peer-addr 127.0.0.1:0";
    let args = format!("{member} --advertise-addr {closed}");
    start_and_await("lost", &args, &[&closed, "refused", "set --advertise-addr"]);
    let args = format!("{member} --advertise-peer-addr {closed}");
    let scheduler = start_and_await("scheduler", &args, &[&closed, "set --advertise-peer-addr"]);
    for (name, advertised, reason) in
        [("first", &closed, "refused"), ("second", &scheduler.address, "another kind of server")]
    {
        let args = format!(
            "store --schedulers {} --status-addr 127.0.0.1:0 --advertise-addr {advertised}",
            scheduler.address
        );
        start_and_await(name, &args, &[advertised, reason, "set --advertise-addr"]);
    }
}

#[test]
fn a_port_in_use_is_named() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("loopback has free ports");
    let port = taken.local_addr().unwrap().port().to_string();
    for flag in ["--port", "--store-port", "--status-port"] {
        let mut args = vec!["playground", "--stores", "1"];
        for other in ["--port", "--store-port", "--status-port"] {
            args.extend([other, if other == flag { &port } else { "0" }]);
        }
        let result = kiva(&args);
        assert_eq!(result.code, Some(1), "{result:?}");
        assert!(result.stderr.contains(&format!("127.0.0.1:{port}")), "{result:?}");
        assert!(result.stderr.contains(flag), "{result:?}");
        assert_eq!(result.stdout, "");
    }
}

#[test]
fn scheduler_and_store_run_as_separate_processes() {
    let directory = directory();
    let path = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    let file = path("kiva.toml");
    fs::write(&file, "[scheduler]\nname = \"one\"\naddr = \"127.0.0.1:1\"\n").unwrap();
    let scheduler = Server::start(&[
        "scheduler",
        "--config",
        &file,
        "--data-dir",
        &path("scheduler"),
        // A flag overrides the configuration file, whose port cannot be bound.
        "--addr",
        "127.0.0.1:0",
        "--peer-addr",
        "127.0.0.1:0",
        "--api-version",
        "2",
    ]);
    let store = Server::start(&[
        "store",
        "--data-dir",
        &path("store"),
        "--schedulers",
        &scheduler.address,
        "--addr",
        "127.0.0.1:0",
        "--status-addr",
        "127.0.0.1:0",
        "--labels",
        "zone=a,rack=3",
    ]);
    let members = scheduler.ctl(&["member", "list"]).done();
    assert!(members.contains("one") && members.contains("leader"), "{members}");
    let stores = scheduler.ctl(&["store", "list", "--json"]).done();
    let stores: serde_json::Value = serde_json::from_str(&stores).expect("one object");
    assert_eq!(stores["address"], store.address.as_str());
    assert_eq!(stores["labels"]["zone"], "a");

    // The status page uses HTTP.
    let status = stores["status_address"].as_str().expect("the address is a string");
    let page = crate::status::get(status, "/status");
    assert!(page.starts_with("HTTP/1.1 200") && page.contains("store_id"), "{page}");

    // Clients have to use the API version of the cluster.
    scheduler.ctl(&["--api-version", "2", "raw", "put", "k", "v", "--ttl", "1000"]).done();
    assert_eq!(scheduler.ctl(&["raw", "get", "k"]).done(), "v\n");
    let refused = scheduler.ctl(&["--api-version", "1", "raw", "get", "k"]);
    assert_eq!(refused.code, Some(1), "{refused:?}");
    let ttl = scheduler.ctl(&["--api-version", "2", "raw", "ttl", "k"]).done();
    assert!(ttl.ends_with(" s\n"), "{ttl}");
    scheduler.ctl(&["--api-version", "2", "raw", "put", "k", "v"]).done();
    assert_eq!(scheduler.ctl(&["--api-version", "2", "raw", "ttl", "k"]).done(), "no expiration\n");

    for server in [store, scheduler] {
        let StoppedServer { status, stderr, .. } = server.signal(Signal::TERM);
        assert_eq!(status.code(), Some(0), "{stderr}");
    }
}

#[test]
fn an_address_others_cannot_reach_is_refused() {
    for args in [
        &["scheduler", "--name", "a", "--data-dir", "x", "--addr", "0.0.0.0:0"][..],
        &["store", "--data-dir", "x", "--schedulers", "127.0.0.1:1", "--addr", "0.0.0.0:0"],
        &["playground", "--host", "0.0.0.0"],
    ] {
        let result = kiva(args);
        assert_eq!(result.code, Some(2), "{result:?}");
        assert!(result.stderr.contains("dial"), "{result:?}");
    }
}

#[test]
fn a_file_with_an_unknown_field_is_refused_by_name() {
    let directory = directory();
    let file = directory.path().join("kiva.toml");
    fs::write(&file, "[store]\ndata-dri = \"x\"\n").unwrap();
    for command in ["store", "scheduler", "playground"] {
        let result = kiva(&[command, "--config", file.to_str().unwrap()]);
        assert_eq!(result.code, Some(2), "{result:?}");
        assert!(result.stderr.contains("data-dri"), "{result:?}");
    }
}

/// A store that cannot write exits, because a supervisor can restart it.
#[test]
#[cfg(target_os = "linux")]
fn a_store_that_cannot_write_its_log_stops() {
    let directory = directory();
    let path = directory.path().join("data");
    let server = Server::playground(&["--stores", "1", "--data-dir", path.to_str().unwrap()]);
    server.ctl(&["raw", "put", "k", "v"]).done();
    // From now on every write to a file fails.
    server.limit_files(0);
    let result = server.ctl(&["--timeout", "2", "raw", "put", "k", "w"]);
    assert_ne!(result.code, Some(0), "this write must not be acknowledged: {result:?}");
    let StoppedServer { status, stderr, .. } = server.wait();
    assert_eq!(status.code(), Some(1), "{stderr}");
    assert!(stderr.contains("the server has failed"), "{stderr}");

    let server = Server::playground(&["--stores", "1", "--data-dir", path.to_str().unwrap()]);
    assert_eq!(server.ctl(&["raw", "get", "k"]).done(), "v\n");
}
