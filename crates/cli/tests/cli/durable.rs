//! Syncs of the files and folders that commands and servers create. A test cannot cut the power, so
//! it checks the order of their system calls.

use std::fs;
use std::path::Path;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::process::{Server, kiva_after, preload};

/// Returns the new files and folders in a log that a power failure could lose or leave empty.
fn unsynced(log: &str) -> Vec<String> {
    let log = fs::read_to_string(log).expect("the process has made calls");
    let calls = Vec::from_iter(log.lines().map(|line| Vec::from_iter(line.split('\t'))));
    let has_sync = |calls: &[Vec<&str>], path: &Path| {
        calls.iter().any(|call| call[0] == "sync" && Path::new(call[1]) == path)
    };
    let mut unsynced = Vec::new();
    for (at, call) in calls.iter().enumerate().filter(|(_, call)| call[0] != "sync") {
        let path = Path::new(call[1]);
        let has_contents = !path.is_file() || has_sync(&calls[..at], Path::new(call[2]));
        let has_name = has_sync(&calls[at..], path.parent().expect("an absolute path"));
        if path.exists() && !(has_contents && has_name) {
            unsynced.push(call.join(" "));
        }
    }
    unsynced
}

#[test]
fn finished_files_and_folders_are_synced_with_their_names() {
    let folder = TempDir::new().unwrap();
    let root = folder.path().canonicalize().unwrap().display().to_string();
    let preload = preload("log_syncs", folder.path());
    let script = |log: &str| format!("{preload}; export SYNC_LOG='{log}'");
    let server_log = format!("{root}/server.log");
    let ports = "--port 0 --store-port 0 --status-port 0";
    let line = format!("playground {ports} --stores 1 --data-dir {root}/new/data");
    let server = Server::start_after(&script(&server_log), &Vec::from_iter(line.split(' ')));
    server.ctl(&["raw", "put", "k", "v"]).done();

    let ctl = format!("ctl --schedulers {}", server.address);
    let cert = format!("cert --dir {root}/tls/certs");
    let lines = [
        format!("{ctl} export --raw {root}/keys.csv"),
        format!("{ctl} backup create {root}/backups/nightly --via command"),
        format!("man {root}/share/man"),
        format!("{cert} ca"),
        format!("{cert} client ann"),
        format!("{cert} revoke {root}/tls/certs/ann.pem"),
    ];
    let mut found = Vec::new();
    for (number, line) in lines.iter().enumerate() {
        let log = format!("{root}/{number}.log");
        kiva_after(&script(&log), &Vec::from_iter(line.split(' '))).done();
        found.extend(unsynced(&log));
    }
    server.signal(Signal::TERM);
    found.extend(unsynced(&server_log));
    assert_eq!(found, [""; 0]);
}
