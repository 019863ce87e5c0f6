//! `kiva ctl watch`: output, resumption, and garbage collection.

use serde_json::{Value, json};

use crate::process::Server;

fn now(server: &Server) -> String {
    parse(&server.ctl(&["tso", "--json"]).done())["timestamp"].to_string()
}

fn parse(line: &str) -> Value {
    serde_json::from_str(line).unwrap_or_else(|error| panic!("{line:?}: {error}"))
}

/// Runs `ctl txn`, and returns the start and commit timestamps.
fn commit(server: &Server, args: &[&str]) -> Value {
    parse(&server.ctl(&[&["txn", "--json"], args].concat()).done())
}

/// Starts a watch with JSON output, and waits for its first resolved timestamp.
fn watch(server: &Server, args: &[&str]) -> Server {
    let command = ["ctl", "--schedulers", &server.address, "watch", "--json"];
    Server::start_until(&[&command[..], args].concat(), r#"{"type":"resolved","ts":"#)
}

/// Returns the next event that is no resolved timestamp.
fn next_commit(watch: &mut Server) -> Value {
    loop {
        let event = parse(&watch.next_line());
        if event["type"] != "resolved" {
            return event;
        }
    }
}

#[test]
fn a_watch_shows_whole_transactions_of_its_range_across_splits() {
    let server = Server::playground(&["--stores", "3"]);
    commit(&server, &["put", "k/a", "0"]);
    let mut watch = watch(&server, &["--prefix", "k/", "--old-values"]);
    server.ctl(&["region", "split", "--mode", "txn", "k/m"]).done();
    server.ctl(&["raw", "put", "k/raw", "1"]).done();
    commit(&server, &["put", "other", "1"]);

    let txn = commit(&server, &["put", "k/z", "", "k/a", "1", "other", "2"]);
    let expected = json!({
        "type": "commit",
        "start_ts": txn["start_ts"],
        "commit_ts": txn["commit_ts"],
        "complete": true,
        "changes": [
            { "key": "k/a", "value": "1", "old_value": "0" },
            { "key": "k/z", "value": "", "old_value": null },
        ],
    });
    assert_eq!(next_commit(&mut watch), expected);

    let txn = commit(&server, &["delete", "k/z"]);
    let deleted = json!([{ "key": "k/z", "value": null, "old_value": "" }]);
    assert_eq!(next_commit(&mut watch)["changes"], deleted);
    // Resolved timestamps go on without changes.
    let resolved = [(); 2].map(|()| parse(&watch.next_line())["ts"].as_u64());
    assert!(txn["commit_ts"].as_u64() <= resolved[0] && resolved[0] < resolved[1], "{resolved:?}");
}

#[test]
fn a_watch_of_the_past_prints_a_snapshot_and_its_changes_and_exits() {
    let server = Server::playground(&["--stores", "1"]);
    commit(&server, &["put", "a", "1", "b", "2"]);
    let start = now(&server);
    let first = commit(&server, &["put", "b", "tab\t"])["commit_ts"].to_string();
    let second = commit(&server, &["delete", "a"])["commit_ts"].to_string();

    let shown = server.ctl(&["watch", "--snapshot", "--after", &start, "--until", &first]).done();
    let expected =
        format!("{start}\tsnapshot\ta\t1\n{start}\tsnapshot\tb\t2\n{first}\tput\tb\ttab\\t\n");
    assert_eq!(shown, expected);
    let resumed = server.ctl(&["watch", "--after", &first, "--until", "now", "--old-values"]);
    assert_eq!(resumed.done(), format!("{second}\tdelete\ta\t\t1\n"));
    let state = server.ctl(&["watch", "--snapshot", "--until", "now", "--json"]).done();
    let state: Vec<Value> = state.lines().map(parse).collect();
    let ts = &state[0]["ts"];
    let pair = json!({ "type": "snapshot", "ts": ts, "key": "b", "value": "tab\t" });
    assert_eq!(state, [pair, json!({ "type": "resolved", "ts": ts })]);

    let future = server.ctl(&["watch", "--after", &u64::MAX.to_string()]);
    assert_eq!(future.code, Some(2), "{future:?}");
}

#[test]
fn a_barrier_keeps_the_changes_until_it_is_released() {
    let server = Server::playground(&["--stores", "1"]);
    let lost = now(&server);
    let held = now(&server);
    let replay = |after: &str| server.ctl(&["watch", "--after", after, "--until", "now"]);
    server.ctl(&["watch", "--after", &held, "--until", &held, "--hold", "index"]).done();
    commit(&server, &["put", "a", "1"]);
    commit(&server, &["put", "a", "2"]);
    server.ctl(&["config", "set", "gc-life-ms", "1000"]).done();
    let refusal = |after| loop {
        let result = replay(after);
        if result.code != Some(0) {
            assert_eq!(result.code, Some(1), "{result:?}");
            return result.stderr;
        }
    };
    assert!(refusal(&lost).contains(&format!("garbage collection has passed timestamp {lost}")));
    assert_eq!(replay(&held).done().lines().count(), 2);

    server.ctl(&["watch", "--release", "index"]).done();
    assert!(refusal(&held).contains("--snapshot"));
}

#[test]
fn a_raw_watch_shows_what_has_changed_in_its_range() {
    let server = Server::playground(&[]);
    for key in ["k/a", "k/m", "k/z"] {
        server.ctl(&["raw", "put", key, "0"]).done();
    }
    server.ctl(&["region", "split", "--mode", "raw", "k/m"]).done();
    let mut watch = watch(&server, &["--prefix", "k/", "--raw-interval", "1s"]);
    server.ctl(&["raw", "put", "other", "1"]).done();
    server.ctl(&["raw", "put", "k/m", "1"]).done();
    assert_eq!(next_commit(&mut watch)["changes"], json!([{ "key": "k/m", "value": "1" }]));
    for key in ["k/a", "k/z"] {
        server.ctl(&["raw", "delete", key]).done();
        assert_eq!(next_commit(&mut watch)["changes"], json!([{ "key": key, "value": null }]));
    }
}

#[test]
fn a_watch_after_zero_shows_the_first_commit() {
    let server = Server::playground(&["--stores", "1"]);
    server.ctl(&["txn", "put", "first", "1"]).done();
    let shown = server.ctl(&["watch", "--after", "0", "--until", "now"]).done();
    assert!(shown.contains("first"), "{shown}");
}
