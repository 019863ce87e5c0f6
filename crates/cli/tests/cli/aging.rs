//! Damaged files and dead data: repair from replicas, salvage, and manual compaction.

pub(crate) mod logs;
mod remedies;

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use kiva_engine::tree::{Options, TreeEngine};
use kiva_proto::kvrpcpb::{Context, DeleteRangeRequest, UnsafeDestroyRangeRequest};
use kiva_proto::metapb::{Peer, RegionEpoch};
use kiva_proto::tikvpb::tikv_client::TikvClient;
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::cluster::{objects, replicated};
use crate::monitoring::eventually;
use crate::process::{CommandResult, Server, kiva};

/// Number of keys with each prefix.
pub(crate) const KEYS: usize = 40;

fn text(path: &Path) -> &str {
    path.to_str().expect("a name that we chose")
}

fn playground(directory: &TempDir, stores: &str) -> Server {
    Server::playground(&["--stores", stores, "--data-dir", text(directory.path())])
}

/// Returns 32 KiB of digits that hardly repeat.
pub(crate) fn value(number: usize) -> String {
    let word = |position| kiva_base::split_mix::mix((number << 20 | position) as u64);
    (0..2_048).map(|position| format!("{:016x}", word(position))).collect()
}

/// Writes large values below a prefix, and returns them as CSV.
fn import(server: &Server, directory: &TempDir, mode: &str, prefix: &str) -> String {
    let rows = (0..KEYS).map(|number| format!("{prefix}{number:02},{}\n", value(number)));
    let rows: String = ["key,value\n".to_owned()].into_iter().chain(rows).collect();
    let file = directory.path().join("rows.csv");
    fs::write(&file, &rows).expect("writes");
    server.ctl(&["import", mode, "--format", "csv", text(&file)]).done();
    rows
}

fn compact(server: &Server, more: &[&str]) -> Vec<Value> {
    objects(&server.ctl(&[&["store", "compact", "--json"], more].concat()).done())
}

/// Returns the files of a stopped server with data of clients, the largest first.
pub(crate) fn files_by_size(directory: &Path) -> Vec<PathBuf> {
    let engine = TreeEngine::open_for_salvage(&directory.join("data"), Options::default());
    let mut files = engine.expect("the server has stopped").client_files();
    files.sort_by_key(|file| std::cmp::Reverse(fs::metadata(file).expect("exists").len()));
    files
}

/// Returns the blob file of a stopped store.
fn largest_file(store: &Path) -> PathBuf {
    files_by_size(store).remove(0)
}

/// Flips a bit in the value with this number, of a blob file with all values. The file stays open
/// in a running server.
pub(crate) fn flip_bit(path: &Path, number: usize) {
    let file = fs::File::options().read(true).write(true).open(path).expect("opens");
    let position =
        file.metadata().expect("exists").len() * (2 * number as u64 + 1) / (2 * KEYS as u64);
    let mut byte = [0];
    file.read_exact_at(&mut byte, position).expect("reads");
    file.write_all_at(&[byte[0] ^ 1], position).expect("writes");
}

/// Starts a playground that soon finds all damage: only the scrub reads the files of a follower.
fn scrubbing_playground(directory: &TempDir, stores: &str) -> Server {
    let config = directory.path().join("kiva.toml");
    fs::write(&config, "[store]\nscrub-interval-ms = 2000").expect("writes");
    Server::playground(&[
        "--stores",
        stores,
        "--data-dir",
        text(directory.path()),
        "--config",
        text(&config),
    ])
}

/// Returns the ids of the voters of the first region.
fn voters(server: &Server) -> Vec<Value> {
    let region = objects(&server.ctl(&["region", "find", "a/", "--json"]).done()).remove(0);
    let peers = region["peers"].as_array().expect("a list").iter();
    peers.filter(|peer| peer["is_learner"] == false).map(|peer| peer["id"].clone()).collect()
}

fn salvage(store: &Path, more: &[&str]) -> CommandResult {
    kiva(&[&["ctl", "data", "salvage", "--data-dir", text(store)], more].concat())
}

#[test]
fn a_manual_compaction_frees_the_deleted_keys_with_its_prefix() {
    let directory = TempDir::new().unwrap();
    let server = playground(&directory, "1");
    let kept = import(&server, &directory, "--txn", "kept/");
    compact(&server, &[]);
    import(&server, &directory, "--raw", "gone/");
    let size = |more: &[&str]| compact(&server, more)[0]["bytes_after"].as_u64().unwrap();
    let full = size(&[]);
    for number in 0..KEYS {
        server.ctl(&["raw", "delete", &format!("gone/{number:02}")]).done();
    }
    let half = size(&["--prefix", "gone/"]);
    assert!((full * 2 / 5..full * 3 / 5).contains(&half), "{half} of {full}");
    assert_eq!(server.ctl(&["export", "--txn", "--format", "csv", "-"]).done(), kept);
    assert_eq!(server.ctl(&["store", "compact", "99"]).code, Some(1));
    assert_eq!(server.ctl(&["store", "compact", "--prefix", ""]).code, Some(2));
}

#[test]
fn ten_flipped_bits_on_each_replica_fail_no_call_and_heal_in_place() {
    let directory = TempDir::new().unwrap();
    let server = playground(&directory, "3");
    replicated(&server, 3);
    let rows = import(&server, &directory, "--raw", "a/");
    // Waits for the followers. With other values in their files, the bits could hit the same ones.
    eventually(|| (server.ctl(&["region", "check"]).code == Some(0)).then_some(()));
    assert_eq!(compact(&server, &[]).len(), 3);
    let before = voters(&server);
    server.signal(Signal::TERM);
    let damaged = ["store-0", "store-1", "store-2"].map(|store| directory.path().join(store));
    let files = damaged.each_ref().map(|store| largest_file(store));
    for number in 0..30 {
        flip_bit(&files[number % 3], number);
    }

    let server = scrubbing_playground(&directory, "3");
    eventually(|| {
        assert!(server.ctl(&["export", "--raw", "--format", "csv", "-"]).done() == rows);
        files.iter().all(|file| !file.exists()).then_some(())
    });
    assert_eq!(voters(&server), before);
    server.signal(Signal::TERM);
    for store in &damaged {
        assert!(salvage(store, &["--dry-run"]).done().contains("all data is intact"));
    }
}

#[test]
fn the_only_replica_serves_its_intact_keys_and_a_salvage_names_the_others() {
    let directory = TempDir::new().unwrap();
    let store = directory.path().join("store-0");
    let server = playground(&directory, "1");
    import(&server, &directory, "--raw", "a/");
    compact(&server, &[]);
    server.signal(Signal::TERM);
    flip_bit(&largest_file(&store), 20);

    let server = playground(&directory, "1");
    let get = |server: &Server, number| server.ctl(&["raw", "get", &format!("a/{number:02}")]);
    let failed = Vec::from_iter((0..KEYS).filter(|number| {
        let read = get(&server, *number);
        assert!(
            read.stdout.trim() == value(*number) || read.stderr.contains("damaged"),
            "{read:?}"
        );
        read.code != Some(0)
    }));
    let [lost] = failed[..] else { panic!("one bit costs one value: {failed:?}") };
    server.wait_for_log("kiva ctl region salvage");
    assert!(salvage(&store, &[]).stderr.contains("stop the store first"));
    let commit = objects(&server.ctl(&["txn", "put", "t/1", "v", "--json"]).done()).remove(0);
    // No transaction has this timestamp, so none has left a record.
    let txn = (commit["start_ts"].as_u64().unwrap() - 1).to_string();
    let settle = |server: &Server| server.ctl(&["txn", "settle", &txn, "t/2"]);
    assert_eq!(settle(&server).done(), "rolled back\n");
    server.signal(Signal::TERM);

    let refused = salvage(&store, &[]);
    assert!(refused.code == Some(1) && refused.stderr.contains("--yes"), "{refused:?}");
    assert!(refused.stdout.contains(&format!("a/{lost:02}")), "{refused:?}");
    let lines = objects(&salvage(&store, &["--yes", "--json"]).done());
    assert_eq!((lines.len(), &lines[1]["salvaged"]), (2, &Value::from(true)), "{lines:?}");
    let server = playground(&directory, "1");
    let keys = server.ctl(&["export", "--raw", "--format", "csv", "-"]).done().lines().count();
    assert_eq!(keys, KEYS, "the head, and all keys but one");
    assert!(settle(&server).stderr.contains("no longer known"));
    server.signal(Signal::TERM);

    // A missing file costs its keys only until it is back.
    let file = largest_file(&store);
    let away = directory.path().join("away");
    fs::rename(&file, &away).unwrap();
    let server = playground(&directory, "1");
    let kept = (lost + 1) % KEYS;
    eventually(|| get(&server, kept).stderr.contains("is missing").then_some(()));
    fs::rename(&away, &file).unwrap();
    eventually(|| (get(&server, kept).stdout.trim() == value(kept)).then_some(()));
    server.signal(Signal::TERM);

    fs::remove_file(largest_file(&store)).unwrap();
    salvage(&store, &["--yes"]).done();
    playground(&directory, "1").ctl(&["raw", "put", "a/00", "again"]).done();
}

/// Starts a single store that has lost all files with the keys `a/…` of this mode.
fn with_lost_files(directory: &TempDir, mode: &str) -> Server {
    let server = playground(directory, "1");
    import(&server, directory, mode, "a/");
    compact(&server, &[]);
    server.signal(Signal::TERM);
    for file in files_by_size(&directory.path().join("store-0")) {
        fs::remove_file(file).expect("it exists");
    }
    let server = playground(directory, "1");
    server.wait_for_log("kiva ctl region salvage");
    server
}

#[test]
fn the_only_replica_deletes_a_range_that_it_cannot_read() {
    let directory = TempDir::new().unwrap();
    let server = with_lost_files(&directory, "--raw");
    server.ctl(&["raw", "delete-range", "--prefix", "a/", "--yes"]).done();
    server.wait_for_log("this replica is whole again");
    assert_eq!(server.ctl(&["export", "--raw", "--format", "csv", "-"]).done(), "key,value\n");
}

#[tokio::test]
async fn the_only_replica_deletes_transactional_records_that_it_cannot_read() {
    for is_replicated in [true, false] {
        let directory = TempDir::new().unwrap();
        let server = with_lost_files(&directory, "--txn");
        server.ctl(&["txn", "put", "b", "kept"]).done();
        let region = objects(&server.ctl(&["region", "find", "a/", "--json"]).done()).remove(0);
        let store = objects(&server.ctl(&["store", "list", "--json"]).done()).remove(0);
        let address = format!("http://{}", store["address"].as_str().unwrap());
        let mut tikv = TikvClient::connect(address).await.unwrap();
        let [start_key, end_key] = ["a", "b"].map(Into::into);
        if is_replicated {
            let epoch = ["conf_ver", "version"].map(|it| region["epoch"][it].as_u64().unwrap());
            let context = Some(Context {
                region_id: region["id"].as_u64().unwrap(),
                region_epoch: Some(RegionEpoch { conf_ver: epoch[0], version: epoch[1] }),
                peer: Some(Peer {
                    id: region["peers"][0]["id"].as_u64().unwrap(),
                    store_id: store["id"].as_u64().unwrap(),
                    ..Peer::default()
                }),
                ..Context::default()
            });
            let request = DeleteRangeRequest { context, start_key, end_key, ..Default::default() };
            let reply = tikv.kv_delete_range(request).await.unwrap().into_inner();
            assert_eq!(reply, Default::default());
        } else {
            let request = UnsafeDestroyRangeRequest { start_key, end_key, ..Default::default() };
            assert_eq!(tikv.unsafe_destroy_range(request).await.unwrap().into_inner().error, "");
        }
        let rows = server.ctl(&["export", "--txn", "--format", "csv", "-"]).done();
        assert_eq!(rows, "key,value\nb,kept\n");
    }
}

/// Starts three stores with values, whose reads go wrong as `read_errors.c` says while the file
/// `switch` exists. Returns the values as CSV.
#[cfg(target_os = "linux")]
fn with_read_errors(directory: &TempDir, switch: &Path, settings: &str) -> (Server, String) {
    let preload = crate::process::preload("read_errors", directory.path());
    let script = format!("{preload}; export FAIL_READS_IF='{}' {settings}", text(switch));
    let config = directory.path().join("kiva.toml");
    fs::write(&config, "[store]\nscrub-interval-ms = 3000").expect("writes");
    let free = ["playground", "--port", "0", "--store-port", "0", "--status-port", "0"];
    let flags = ["--data-dir", text(directory.path()), "--config", text(&config)];
    let server = Server::start_after(&script, &[&free[..], &flags].concat());
    replicated(&server, 3);
    let rows = import(&server, directory, "--raw", "a/");
    // Waits for the followers, so that each store has all values in one file.
    eventually(|| (server.ctl(&["region", "check"]).code == Some(0)).then_some(()));
    compact(&server, &[]);
    (server, rows)
}

#[cfg(target_os = "linux")]
#[test]
fn read_errors_and_zeros_on_all_replicas_cost_no_key() {
    for settings in ["FAIL_READS_AT=100000", "FAIL_READS_AT=100000 FAIL_READS_WITH_ZEROS=1"] {
        let directory = TempDir::new().unwrap();
        let switch = directory.path().join("failing");
        let (server, rows) = with_read_errors(&directory, &switch, settings);
        let before = voters(&server);

        fs::write(&switch, "").unwrap();
        server.wait_for_log("no replica has a good copy");
        eventually(|| server.ctl(&["status"]).stdout.contains("cannot read some").then_some(()));
        fs::remove_file(&switch).unwrap();

        server.wait_for_log("this replica is whole again");
        assert!(server.ctl(&["export", "--raw", "--format", "csv", "-"]).done() == rows);
        assert_eq!(voters(&server), before);
        server.signal(Signal::TERM);
        for store in ["store-0", "store-1", "store-2"] {
            let checked = salvage(&directory.path().join(store), &["--dry-run"]);
            assert!(checked.done().contains("all data is intact"));
        }
    }
}

#[cfg(target_os = "linux")]
#[test]
fn a_sector_that_stays_bad_is_repaired_from_the_others() {
    let directory = TempDir::new().unwrap();
    let switch = directory.path().join("failing");
    let (server, rows) = with_read_errors(&directory, &switch, "FAIL_READS_AT=100000");
    let region = objects(&server.ctl(&["region", "find", "a/", "--json"]).done()).remove(0);
    let stores = objects(&server.ctl(&["store", "list", "--json"]).done());
    let leader = stores.iter().position(|it| it["id"] == region["leader"]["store"]).unwrap();
    let files = fs::read_dir(directory.path().join(format!("store-{leader}/data/tree/tables")));
    let files = files.unwrap().map(|file| file.unwrap().path());
    let file = files.max_by_key(|file| fs::metadata(file).map_or(0, |it| it.len())).unwrap();

    let named = directory.path().join("named");
    fs::write(&named, text(&file.canonicalize().unwrap())).unwrap();
    fs::rename(named, switch).unwrap();
    server.wait_for_log("Input/output error");
    eventually(|| {
        assert!(server.ctl(&["export", "--raw", "--format", "csv", "-"]).done() == rows);
        (!file.exists()).then_some(())
    });
    server.ctl(&["region", "check"]).done();
}
