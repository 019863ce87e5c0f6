//! Import and export: byte-exact round trips, and errors with line numbers.

use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::process::{Server, kiva_with_input};

/// Returns a csv file in key order, with quotes in some rows.
fn csv(rows: usize) -> String {
    let mut text = "key,value\n".to_owned();
    for row in 0..rows {
        text += &match row % 4 {
            0 => format!("city-{row:06},plain {row}\n"),
            1 => format!("city-{row:06},\"comma, {row}\"\n"),
            2 => format!("city-{row:06},\"quote \"\"{row}\"\"\"\n"),
            _ => format!("city-{row:06},\"ünïcode\r\nline {row}\"\n"),
        };
    }
    text
}

#[test]
fn an_imported_file_is_exported_byte_for_byte() {
    let server = Server::playground(&["--stores", "1"]);
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    let input = path("cities.csv");
    let output = path("again.csv");
    fs::write(&input, csv(5_000)).unwrap();
    for mode in ["--raw", "--txn"] {
        let printed = server.ctl(&["import", &input, mode]).done();
        assert_eq!(printed, "5,000 rows written\n", "{mode}");
        let printed = server.ctl(&["export", &output, mode, "--prefix", "city-", "--force"]).done();
        assert_eq!(printed, "5,000 rows exported\n", "{mode}");
        assert!(fs::read(&input).unwrap() == fs::read(&output).unwrap(), "{mode}");
    }

    // Another format, standard input and output, and a column family that transactions leave empty,
    // because raw and transactional keys share one key space under version 1.
    let jsonl = server.ctl(&["export", "-", "--format", "jsonl", "--prefix", "city-"]).done();
    assert_eq!(jsonl.lines().count(), 5_000);
    let args = ["ctl", "--schedulers", &server.address, "import", "-", "--format", "jsonl"];
    let args = [&args[..], &["--cf", "lock", "--json"]].concat();
    let printed = kiva_with_input(&args, |stdin| stdin.write_all(jsonl.as_bytes()).unwrap()).done();
    assert_eq!(printed, "{\"rows\":5000,\"written\":true}\n");
    let args = ["export", &output, "--cf", "lock", "--prefix", "city-", "--force"];
    server.ctl(&args).done();
    assert!(fs::read(&input).unwrap() == fs::read(&output).unwrap());

    let exists = server.ctl(&["export", &output]);
    assert_eq!(exists.code, Some(1), "{exists:?}");
    assert!(exists.stderr.contains("--force"), "{exists:?}");
}

/// Special characters of the formats, and TTLs.
#[test]
fn every_key_and_value_is_restored_with_its_ttl() {
    let server = Server::playground(&["--stores", "1", "--api-version", "2"]);
    let ctl = |args: &[&str]| server.ctl(&[&["--api-version", "2"], args].concat());
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    let pairs = [
        "", "", "00", "0a", "20", "2c", "2261", "220a", "303037", "316535", "c3bc", "efbbbf", "ff",
        "ef", "efbbbf61", "fffe6100", "fffe", "feff",
    ];
    ctl(&[&["raw", "batch-put", "--hex"], &pairs[..]].concat()).done();
    ctl(&["txn", "put", "transactional", "beside them"]).done();
    let ordinary = ctl(&["raw", "scan", "--json"]).done();

    // Each format includes all raw keys and no transactional ones.
    for (name, flags) in
        [("all.jsonl", &[][..]), ("all.csv", &[]), ("all.tsv", &[]), ("bare.csv", &["--no-header"])]
    {
        let file = path(name);
        let printed = ctl(&[&["export", &file], flags].concat());
        assert!(printed.stderr.contains("--txn exports"), "{printed:?}");
        printed.done();
        ctl(&["raw", "delete-range", "--all"]).done();
        ctl(&[&["import", &file], flags].concat()).done();
        assert_eq!(ctl(&["raw", "scan", "--json"]).done(), ordinary, "{name}");
    }
    assert_eq!(ctl(&["txn", "scan"]).done(), "transactional\tbeside them\n");

    ctl(&["raw", "delete-range", "--all"]).done();
    ctl(&["raw", "put", "brief", "1", "--ttl", "100000"]).done();
    ctl(&["raw", "put", "long", "2"]).done();
    let jsonl = path("ttl.jsonl");
    let csv = path("ttl.csv");
    ctl(&["export", &jsonl]).done();
    let lost_ttls = ctl(&["export", &csv]);
    assert_eq!(lost_ttls.code, Some(1), "{lost_ttls:?}");
    assert!(lost_ttls.stderr.contains("use --ttl-column ttl_seconds"), "{lost_ttls:?}");
    ctl(&["export", &csv, "--ttl-column", "ttl_seconds", "--force"]).done();
    for file in [&jsonl, &csv] {
        ctl(&["raw", "delete-range", "--all"]).done();
        ctl(&["import", file]).done();
        let left = ctl(&["raw", "ttl", "brief", "--json"]).done();
        let left: serde_json::Value = serde_json::from_str(&left).expect("one object");
        // Allows for a slow test machine.
        assert!(left["ttl_seconds"].as_u64().is_some_and(|left| left > 50_000), "{file}: {left}");
        assert_eq!(ctl(&["raw", "ttl", "long"]).done(), "no expiration\n", "{file}");
    }
    let refused = ctl(&["import", &jsonl, "--txn"]);
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(refused.stderr.starts_with("kiva: line 1: "), "{refused:?}");
    assert!(refused.stderr.contains("--no-ttl"), "{refused:?}");
    ctl(&["import", &jsonl, "--txn", "--no-ttl"]).done();
}

#[test]
fn an_export_writes_to_pipes_and_links_and_keeps_permissions() {
    use std::os::unix::fs::{FileTypeExt, PermissionsExt, symlink};
    let server = Server::playground(&["--stores", "1"]);
    server.ctl(&["raw", "put", "k", "v"]).done();
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| directory.path().join(name);
    let private = path("private.csv");
    let link = path("link.csv");
    fs::write(&private, "").unwrap();
    fs::set_permissions(&private, fs::Permissions::from_mode(0o600)).unwrap();
    symlink(&private, &link).unwrap();
    server.ctl(&["export", link.to_str().unwrap(), "--force"]).done();
    assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
    assert_eq!(fs::read_to_string(&private).unwrap(), "key,value\nk,v\n");
    assert_eq!(fs::metadata(&private).unwrap().permissions().mode() & 0o777, 0o600);

    let pipe = path("pipe.csv");
    assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    std::thread::scope(|scope| {
        let reads = scope.spawn(|| fs::read_to_string(&pipe).unwrap());
        server.ctl(&["export", pipe.to_str().unwrap()]).done();
        assert_eq!(reads.join().unwrap(), "key,value\nk,v\n");
    });
    assert!(fs::metadata(&pipe).unwrap().file_type().is_fifo());
}

#[test]
fn files_of_other_programs_are_read_or_the_error_names_a_flag() {
    let server = Server::playground(&["--stores", "1"]);
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| directory.path().join(name).to_str().unwrap().to_owned();
    let wide = |text: &str| -> Vec<u8> { text.encode_utf16().flat_map(u16::to_le_bytes).collect() };
    let words = path("Words.TXT");
    fs::write(&words, wide("\u{FEFF}apple\r\nZürich\r\n")).unwrap();
    assert_eq!(server.ctl(&["import", &words]).done(), "2 rows written\n");
    assert_eq!(server.ctl(&["raw", "scan"]).done(), "Zürich\t\napple\t\n");

    fs::write(&words, wide("apple\r\npear\r\n")).unwrap();
    let table = path("table.csv");
    fs::write(&table, "id;name\n1;apple\n").unwrap();
    let dump = path("dump.xls");
    fs::write(&dump, "").unwrap();
    for (file, code, flag) in
        [(&words, 1, "--charset"), (&table, 1, "--key-column"), (&dump, 2, "--format")]
    {
        let refused = server.ctl(&["import", file]);
        assert_eq!(refused.code, Some(code), "{refused:?}");
        let first = refused.stderr.lines().next().expect("one line");
        assert!(first.contains(flag), "{refused:?}");
    }
}

#[test]
fn a_bad_line_is_named_and_the_rows_before_it_are_written() {
    let server = Server::playground(&["--stores", "1"]);
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().join("bad.csv").to_str().unwrap().to_owned();
    let rows = |range: std::ops::Range<u32>| -> String {
        range.map(|row| format!("bad-{row:06},{row}\n")).collect()
    };
    let text = format!("key,value\n{}broken\n{}", rows(0..2_500), rows(2_500..3_000));
    fs::write(&path, text).unwrap();

    let checked = server.ctl(&["import", &path, "--check"]);
    assert_eq!(checked.code, Some(1), "{checked:?}");
    assert!(checked.stderr.contains("line 2502") && checked.stderr.contains("nothing was written"));
    assert_eq!(server.ctl(&["raw", "scan", "--prefix", "bad-"]).done(), "");

    let failed = server.ctl(&["import", &path]);
    assert_eq!(failed.code, Some(1), "{failed:?}");
    assert!(failed.stderr.contains("line 2502: 1 field"), "{failed:?}");
    assert!(failed.stderr.contains("2,500 rows before it are written"), "{failed:?}");
    let args = ["raw", "scan", "--prefix", "bad-", "--limit", "9999", "--keys-only"];
    assert_eq!(server.ctl(&args).done().lines().count(), 2_500);
}

#[test]
fn a_row_refused_by_the_store_is_named() {
    let server = Server::playground(&["--stores", "1"]);
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().join("words.txt").to_str().unwrap().to_owned();
    // Keys may have 8 KiB.
    let long = "x".repeat(8 * 1024 + 1);
    for mode in ["--raw", "--txn"] {
        fs::write(&path, format!("a\nb\n{long}\nd\n")).unwrap();
        let failed = server.ctl(&["import", &path, mode]);
        assert_eq!(failed.code, Some(1), "{failed:?}");
        assert!(failed.stderr.contains("line 3"), "{mode}: {failed:?}");
        assert!(failed.stderr.contains("the 2 rows before it are written"), "{mode}: {failed:?}");
        fs::write(&path, "a\nb\nd\n").unwrap();
        server.ctl(&["import", &path, mode]).done();
        let args = ["export", "-", "--format", "lines", mode, "--start", "a", "--end", "e"];
        assert_eq!(server.ctl(&args).done(), "a\nb\nd\n", "{mode}");
    }
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("an existing file").permissions().mode() & 0o777
}

fn assert_private(path: &Path) {
    assert_eq!(mode(path), if path.is_dir() { 0o700 } else { 0o600 }, "{}", path.display());
    for entry in fs::read_dir(path).into_iter().flatten() {
        assert_private(&entry.expect("a readable directory").path());
    }
}

#[test]
fn data_backups_and_exports_are_private() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let [data, backups, export, log, plain] = ["data", "backups", "all.csv", "kiva.log", "plain"]
        .map(|name| directory.path().join(name).to_str().unwrap().to_owned());
    let flags = ["--stores", "1", "--data-dir", &data, "--log-file", &log];
    let server = Server::playground(&flags);
    server.ctl(&["txn", "put", "k", "v"]).done();
    server.ctl(&["export", &export, "--txn"]).done();
    server.ctl(&["backup", "create", &backups]).done();
    server.kill();
    for path in [&data, &backups, &export] {
        assert_private(Path::new(path));
    }
    fs::write(&plain, "").unwrap();
    assert_eq!(mode(Path::new(&log)), mode(Path::new(&plain)));

    let folders = ["store-0/data", "store-0/log", "scheduler-0/data", "scheduler-0/snapshots"];
    let folders = folders.map(|folder| Path::new(&data).join(folder));
    for folder in &folders {
        fs::set_permissions(folder, fs::Permissions::from_mode(0o755)).unwrap();
    }
    let _server = Server::playground(&flags);
    assert_eq!(folders.map(|folder| mode(&folder)), [0o750; 4]);
}
