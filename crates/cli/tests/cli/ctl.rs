//! `kiva ctl`: commands, output and exit statuses.

use std::io::Write;

use crate::process::{Server, kiva, kiva_with_input};

#[test]
fn raw_keys_are_written_read_and_removed() {
    let server = Server::playground(&["--stores", "1"]);
    server.ctl(&["raw", "put", "a", "1"]).done();
    server.ctl(&["raw", "batch-put", "b", "2", "c", "3"]).done();
    assert_eq!(server.ctl(&["raw", "get", "a"]).done(), "1\n");
    assert_eq!(server.ctl(&["raw", "scan", "a", "d"]).done(), "a\t1\nb\t2\nc\t3\n");
    assert_eq!(server.ctl(&["raw", "scan", "--reverse", "--keys-only"]).done(), "c\nb\na\n");
    assert_eq!(server.ctl(&["raw", "batch-scan", "a", "b", "c", "d"]).done(), "a\t1\nc\t3\n");
    let json = server.ctl(&["raw", "scan", "--prefix", "b", "--json"]).done();
    assert_eq!(json, "{\"key\":\"b\",\"value\":\"2\"}\n");

    let cut = server.ctl(&["raw", "scan", "--limit", "2"]);
    assert!(cut.stderr.contains("there may be more"), "{cut:?}");
    assert_eq!(cut.done(), "a\t1\nb\t2\n");

    server.ctl(&["raw", "cas", "a", "9", "--previous", "1"]).done();
    let refused = server.ctl(&["raw", "cas", "a", "10", "--previous", "1"]);
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(refused.stderr.contains("its value is 9"), "{refused:?}");
    assert!(server.ctl(&["raw", "checksum"]).done().contains("3 pairs, 6 bytes"));

    server.ctl(&["raw", "delete", "a"]).done();
    server.ctl(&["raw", "batch-delete", "b"]).done();
    assert_eq!(server.ctl(&["raw", "scan"]).done(), "c\t3\n");

    // A missing or empty bound must not delete everything.
    server.ctl(&["raw", "batch-put", "app/1", "1", "app/2", "2", "zoo", "4"]).done();
    for (args, flag) in [
        (&["app/"][..], "--prefix app/"),
        (&["app/", ""], "--to-end"),
        (&["", "zoo"], "--from-start"),
        (&[], "--all"),
    ] {
        let refused = server.ctl(&[&["raw", "delete-range"], args].concat());
        assert_eq!(refused.code, Some(2), "{refused:?}");
        let first = refused.stderr.lines().next().expect("one line");
        assert!(first.contains(flag), "{refused:?}");
    }
    assert_eq!(server.ctl(&["raw", "scan", "--keys-only"]).done(), "app/1\napp/2\nc\nzoo\n");
    server.ctl(&["raw", "delete-range", "--prefix", "app/"]).done();
    assert_eq!(server.ctl(&["raw", "scan", "--keys-only"]).done(), "c\nzoo\n");
    server.ctl(&["raw", "delete-range", "a", "d"]).done();
    assert_eq!(server.ctl(&["raw", "scan", "--keys-only"]).done(), "zoo\n");
    server.ctl(&["raw", "delete-range", "--all"]).done();
    assert_eq!(server.ctl(&["raw", "scan"]).done(), "");
}

#[test]
fn transactions_write_all_their_keys_and_read_old_versions() {
    let server = Server::playground(&["--stores", "1"]);
    server.ctl(&["txn", "put", "alice", "90", "bob", "110"]).done();
    let before = server.ctl(&["tso"]).done();
    let before = before.lines().nth(1).and_then(|line| line.split_whitespace().next());
    let before = before.expect("a head and a row").to_owned();
    let committed = server.ctl(&["txn", "put", "alice", "80", "--json"]).done();
    let committed: serde_json::Value = serde_json::from_str(&committed).expect("one object");
    assert!(committed["commit_ts"].as_u64() > before.parse().ok(), "{committed}");

    assert_eq!(server.ctl(&["txn", "get", "alice"]).done(), "80\n");
    assert_eq!(server.ctl(&["txn", "get", "alice", "--at", &before]).done(), "90\n");

    // A timestamp from the future is refused, and must not affect later transactions.
    let refused = server.ctl(&["txn", "get", "alice", "--at", &(1_u64 << 62).to_string()]);
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(refused.stderr.contains("is in the future"), "{refused:?}");
    let committed_at = committed["commit_ts"].as_u64().expect("a number");
    for lead_ms in [900, 9_000] {
        let ahead = committed_at + lead_ms * kiva_base::Timestamp::PER_MS;
        server.ctl(&["txn", "get", "bob", "--at", &ahead.to_string()]);
        server.ctl(&["txn", "put", "alice", &lead_ms.to_string()]).done();
        assert_eq!(server.ctl(&["txn", "get", "alice"]).done(), format!("{lead_ms}\n"));
    }
    server.ctl(&["txn", "put", "alice", "80"]).done();
    assert_eq!(server.ctl(&["txn", "scan"]).done(), "alice\t80\nbob\t110\n");
    assert_eq!(server.ctl(&["txn", "scan", "--reverse", "--keys-only"]).done(), "bob\nalice\n");
    server.ctl(&["txn", "delete", "alice"]).done();
    assert_eq!(server.ctl(&["txn", "get", "alice"]).code, Some(1));
}

#[test]
fn a_script_is_one_transaction_and_a_serializable_one_notices_a_phantom() {
    let server = Server::playground(&["--stores", "1"]);
    let command = ["ctl", "--schedulers", &server.address, "txn", "run", "--serializable"];
    let run = |script: &str| {
        kiva_with_input(&command, |input| input.write_all(script.as_bytes()).unwrap())
    };
    let shown = run("\u{feff}PUT a 'x y' b -1\r\n\n# note\nscan\ncommit").done();
    assert!(shown.starts_with("a\tx y\nb\t-1\n"), "{shown}");
    for (script, cause) in [
        ("delete a\n", "without `commit`"),
        ("delete a\npot b 2\ncommit\n", "line 2"),
        ("delete a\nput b 'open\ncommit\n", "quote"),
        ("commit\ndelete a\ncommit\n", "were not executed"),
    ] {
        let refused = run(script);
        assert!(refused.code == Some(2) && refused.stderr.contains(cause), "{refused:?}");
    }
    for (flags, phantom, code) in [(&command[..], "c", 1), (&command[..5], "d", 0)] {
        assert_eq!(server.ctl(&["txn", "get", "a"]).done(), "x y\n");
        let result = kiva_with_input(flags, |input| {
            // The comment is longer than a pipe holds, so the scan is over when it is written.
            writeln!(input, "scan\n{}", "#".repeat(2 << 20)).unwrap();
            server.ctl(&["txn", "put", phantom, "1"]).done();
            writeln!(input, "delete a\ncommit").unwrap();
        });
        assert_eq!(result.code, Some(code), "{result:?}");
        assert_eq!(result.stderr.contains("has changed"), code == 1, "{result:?}");
    }
}

#[test]
fn a_missing_key_exits_with_one_and_an_unreachable_cluster_with_three() {
    let server = Server::playground(&["--stores", "1"]);
    let missing = server.ctl(&["raw", "get", "nothing", "--json"]);
    assert_eq!(missing.code, Some(1), "{missing:?}");
    assert_eq!(missing.stdout, "{\"key\":\"nothing\",\"value\":null}\n");
    assert!(missing.stderr.contains("not found"), "{missing:?}");
    let refused = server.ctl(&["raw", "put", "k", "v", "--ttl", "5"]);
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(refused.stderr.contains("TTL"), "{refused:?}");
    let refused = server.ctl(&["raw", "put", "k", "v", "--cf", "nothing"]);
    assert_eq!(refused.code, Some(1), "{refused:?}");
    let region = server.ctl(&["region", "find", "k", "--json"]).done();
    let region: serde_json::Value = serde_json::from_str(&region).expect("one object");
    assert_eq!(region["start"], "", "{region}");
    assert!(region["leader"]["store"].as_u64().is_some_and(|store| store > 0), "{region}");

    server.kill();
    // Port 1 has no listener.
    let args = ["ctl", "--schedulers", "127.0.0.1:1", "--timeout", "0.2", "tso"];
    let silence = kiva(&args);
    assert_eq!(silence.code, Some(3), "{silence:?}");
    assert!(silence.stderr.contains("kiva playground"), "{silence:?}");
    let args = ["store", "--data-dir", "x", "--schedulers", "127.0.0.1:1"];
    let args = [&args[..], &["--addr", "127.0.0.1:0", "--status-addr", "127.0.0.1:0"]].concat();
    assert_eq!(kiva(&args).code, Some(3));
}

#[test]
fn regions_and_stores_are_shown_and_operators_run() {
    let server = Server::playground(&["--stores", "1"]);
    let object = |args: &[&str]| -> serde_json::Value {
        let args = [args, &["--json"]].concat();
        serde_json::from_str(&server.ctl(&args).done()).expect("one object")
    };
    let found = object(&["region", "find", "k"]);
    let region = found["id"].to_string();
    let store = found["leader"]["store"].to_string();
    let shown = object(&["region", "show", &region]);
    assert_eq!(shown["peers"], found["peers"]);
    assert_eq!((&shown["down"], &shown["pending"]), (&serde_json::json!([]), &shown["down"]));
    assert!(server.ctl(&["region", "show", &region]).done().contains("operator  none"));
    let shown = object(&["store", "show", &store]);
    assert_eq!(
        (shown["state"].as_str(), shown["health"].as_str()),
        (Some("up"), Some("connected"))
    );
    assert!(shown["leaders"].as_u64() >= Some(1), "{shown}");
    assert!(server.ctl(&["store", "show", &store]).done().contains("up, connected"));
    let kept = object(&["store", "remove", &store, "--cancel"]);
    assert_eq!((&kept["state"], &kept["id"]), (&shown["state"], &shown["id"]));
    let whole = object(&["cluster"]);
    assert_eq!(whole["stores"][0]["leaders"], whole["regions_led"]);
    assert!(
        server
            .ctl(&["cluster"])
            .done()
            .contains(&format!("regions    {} with a leader", shown["leaders"]))
    );
    let listed = object(&["store", "list"]);
    assert_eq!((&listed["leaders"], &listed["peers"]), (&shown["leaders"], &shown["peers"]));

    // The peer already is the leader, so the operator succeeds at once.
    let done = object(&["region", "transfer-leader", &region, &store]);
    assert_eq!((&done["region"], done["status"].as_str()), (&found["id"], Some("success")));
    let list = server.ctl(&["operator", "list", "--ended"]).done();
    assert!(list.contains("transfer-leader  success"), "{list}");
    assert_eq!(server.ctl(&["operator", "list", "--json"]).done(), "");

    for (refused, reason) in [
        (&["region", "add-peer", &region, &store][..], "has a peer of region"),
        (&["region", "add-peer", &region, "99"], "cannot take another peer"),
        (&["region", "remove-peer", &region, &store], "would have no majority"),
        (&["region", "transfer-leader", &region, "99"], "has no peer of region"),
        (&["region", "show", "999999"], "no region has the id 999999"),
        (&["store", "show", "999999"], "no store has the id 999999"),
        (&["store", "remove", "999999"], "not found"),
        (&["store", "remove", &store], "add a store first"),
    ] {
        let refused = server.ctl(refused);
        assert_eq!(refused.code, Some(1), "{refused:?}");
        assert!(refused.stderr.contains(reason), "{refused:?}");
    }
    assert_eq!(server.ctl(&["region", "show", "0"]).code, Some(2));
}

/// Shows and changes the dynamic configuration of the scheduler.
#[test]
fn administrators_change_the_scheduler_configuration() {
    let server = Server::playground(&["--stores", "1"]);
    let store = server.ctl(&["store", "list", "--json"]).done();
    let store: serde_json::Value = serde_json::from_str(&store).expect("one store");
    let store = store["id"].to_string();
    for (args, shown) in [
        (&["config", "set", "store-down-ms", "60000"][..], "store-down-ms  60000  1800000"),
        (&["config", "show"], "replicas                   as born"),
        (&["scheduler", "pause", "data"], "data       paused"),
        (&["scheduler", "resume", "data"], "data       on"),
        (
            &["rule", "put", "far", "--count", "1", "--role", "learner", "--on", "zone=b"],
            "1 learner",
        ),
        (&["rule", "list"], "zone=b"),
        (&["rule", "remove", "far"], "constraints"),
        (&["store", "label", &store, "zone=a"], "labels    zone=a"),
        (&["store", "label", &store, "zone="], "connected"),
        (&["store", "weight", &store, "--leaders", "0", "--data", "0.5"], "0.5 times the data"),
        (&["store", "weight", &store, "--leaders", "all"], "as many leaders as possible"),
        (&["store", "limit", &store, "3"], "at most 3 incoming peers"),
        (&["keyspace", "add", "orders"], "1   orders  enabled"),
        (&["keyspace", "list"], "DEFAULT"),
        (&["hot", "read"], "hottest regions"),
        (&["hot", "write"], "hottest regions"),
        (&["region", "why", "2"], "it has 1 of 3 voters, but every store in service"),
        (&["operator", "add", "transfer-leader", "2", &store], "success"),
        (&["operator", "history"], "source"),
    ] {
        let found = server.ctl(args).done();
        assert!(found.contains(shown), "{args:?}: {found}");
        server.ctl(&[args, &["--json"]].concat());
    }
    for (args, reason) in [
        (&["config", "set", "speed", "9"][..], "there are store-down-ms"),
        (&["scheduler", "pause", "time"], "there are replicas"),
        (&["rule", "put", "x", "--count", "1", "--on", "a=b=c"], "no valid constraint"),
        (&["rule", "remove", "x"], "no rule is called `x`"),
        (&["store", "limit", "99", "1"], "no store has the id 99"),
        (&["operator", "cancel", "2"], "region 2 has no operator"),
    ] {
        let refused = server.ctl(args);
        assert_eq!(refused.code, Some(1), "{refused:?}");
        assert!(refused.stderr.contains(reason), "{refused:?}");
    }
}

#[test]
fn binary_keys_and_values_round_trip() {
    let server = Server::playground(&["--stores", "1"]);
    server.ctl(&["raw", "put", "--hex", "0x00ff1b", "0a"]).done();
    assert_eq!(server.ctl(&["raw", "scan"]).done(), "\\x00\\xff\\x1b\t\\n\n");
    assert_eq!(server.ctl(&["raw", "get", "--hex", "00FF1B"]).done(), "0a\n");
    let escaped = ["raw", "get", "--encoding", "escaped", r"\x00\xff\x1b"];
    assert_eq!(server.ctl(&escaped).done(), "\\n\n");
    let json = server.ctl(&["raw", "scan", "--json"]).done();
    assert_eq!(json, "{\"key_hex\":\"00ff1b\",\"value\":\"\\n\"}\n");
}

#[test]
fn a_value_round_trips_through_files_and_pipes() {
    let server = Server::playground(&["--stores", "1"]);
    let path = "C:\\temp\n";
    let put = |args: &[&str]| {
        let args = [&["ctl", "--schedulers", &server.address], args].concat();
        kiva_with_input(&args, |stdin| stdin.write_all(path.as_bytes()).unwrap()).done()
    };
    put(&["raw", "put", "path", "--value-file", "-"]);
    put(&["txn", "put", "path", "--value-file", "-"]);
    for mode in ["raw", "txn"] {
        // The default output has escapes, with a hint at `--raw`.
        let escaped = server.ctl(&[mode, "get", "path"]);
        assert!(escaped.stderr.contains("--raw"), "{escaped:?}");
        assert_eq!(escaped.done(), "C:\\\\temp\\n\n");
        assert_eq!(server.ctl(&[mode, "get", "path", "--raw"]).done(), path);
        assert_eq!(server.ctl(&[mode, "scan", "--raw"]).done(), format!("path\t{path}\n"));
        let chosen = server.ctl(&[mode, "get", "path", "--encoding", "text"]);
        assert_eq!((chosen.stderr.as_str(), chosen.code), ("", Some(0)));
    }
    let missing = server.ctl(&["raw", "put", "path", "--value-file", "/there/is/none"]);
    assert_eq!(missing.code, Some(1), "{missing:?}");
    assert_eq!(server.ctl(&["raw", "put", "path"]).code, Some(2));
    assert_eq!(server.ctl(&["txn", "put", "a", "b", "--value-file", "-"]).code, Some(2));
}

#[test]
fn without_the_flag_the_cluster_tells_its_api_version() {
    for version in ["1ttl", "2"] {
        let server = Server::playground(&["--stores", "1", "--api-version", version]);
        server.ctl(&["raw", "put", "k", "v", "--ttl", "1000"]).done();
        assert_eq!(server.ctl(&["--api-version", version, "raw", "ls"]).done(), "k\tv\n");
        assert!(server.ctl(&["export", "--format", "jsonl", "-"]).done().contains("ttl"));
    }
}

#[test]
fn tuple_keys_are_typed_and_shown_as_tuples() {
    let server = Server::playground(&["--stores", "1"]);
    // The value is also the encoding of a versionstamp.
    for key in [r#"("a", 10)"#, r#"("a", 9)"#, r#"("a\0b", 1)"#] {
        server.ctl(&["txn", "put", "--tuple", key, "3000000000000"]).done();
    }
    let shown = server.ctl(&["txn", "scan", "--tuple", "--prefix", r#"("a")"#]).done();
    assert_eq!(shown, "(\"a\", 9)\t3000000000000\n(\"a\", 10)\t3000000000000\n");
    server.ctl(&["txn", "get", "--hex", "0261001509"]).done();
    assert!(server.ctl(&["txn", "scan"]).stderr.contains("--tuple"));
    assert_eq!(server.ctl(&["txn", "get", "--tuple", "(a, 9)"]).code, Some(2));
}

#[test]
fn common_mistakes_get_a_hint() {
    let server = Server::playground(&["--stores", "1", "--api-version", "2"]);
    let first_line = |args: &[&str], code| {
        let result = server.ctl(args);
        assert_eq!(result.code, Some(code), "{result:?}");
        result.stderr.lines().next().unwrap_or_default().to_owned()
    };
    assert!(first_line(&["get", "k"], 2).contains("kiva ctl raw get"));
    assert!(first_line(&["put", "k", "-v"], 2).contains("kiva ctl raw get"));
    for mode in ["raw", "txn"] {
        let wrong = first_line(&["--api-version=1", mode, "get", "k"], 1);
        assert!(wrong.ends_with("use --api-version 2"));
    }
    let ignored = first_line(&["--api-version=1", "--keyspace", "orders", "tso"], 0);
    assert!(ignored.contains("--api-version 2"));
    assert!(first_line(&["member", "remove", "5"], 1).contains("no member has the id 5"));
    server.ctl(&["--api-version", "2", "raw", "set", "k", "v"]).done();
    assert_eq!(server.ctl(&["--api-version", "2", "raw", "ls"]).done(), "k\tv\n");
    let tree = server.ctl(&["region", "tree", "--limit", "1", "--json"]);
    assert!(tree.stderr.contains("--limit N"), "{tree:?}");
    let tree: serde_json::Value = serde_json::from_str(&tree.done()).expect("one object");
    assert_eq!(tree["start"], "", "{tree}");
    assert!(first_line(&["rule", "put", "near", "--count", "1"], 0).contains("at most 1 voting"));
    let nowhere = kiva(&["ctl", "log", "inspect", "--data-dir", "/there/is/none"]);
    assert_eq!((nowhere.code, nowhere.stdout.as_str()), (Some(2), ""));
}

/// An empty argument, as from `"$UNSET"`, must not turn a part into the whole unnoticed.
#[test]
fn an_empty_limit_is_refused_or_pointed_out() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("out").display().to_string();
    let server = Server::playground(&["--stores", "1"]);
    let ctl = |command: &str| {
        let words = command.split(' ').map(|word| if word == "''" { "" } else { word });
        server.ctl(&Vec::from_iter(words))
    };
    ctl("role add r").done();
    for command in [
        "role grant r readwrite --prefix ''",
        "role grant r readwrite --hex --prefix 0x",
        "role grant r readwrite ''",
        "role grant r readwrite a ''",
        "role grant r readwrite --before ''",
        &format!("restore {path} --prefix ''"),
    ] {
        let refused = ctl(command);
        assert!(refused.code == Some(2) && refused.stderr.contains("is empty"), "{refused:?}");
    }
    assert!(ctl("role list").done().contains("nothing"));
    ctl("role grant r read --raw --before b").done();
    let roles = ctl("role list").done();
    assert!(roles.ends_with("raw   -∞     b\n"), "{roles}");
    assert!(ctl("role grant r read").stderr.contains("covers all keys"));

    ctl("raw put k v").done();
    for (command, flag) in [
        ("rule put r --count 1 --to a", "--from"),
        ("export - --format csv", "--start"),
        (&format!("backup create {path}"), "--prefix"),
        (&format!("restore {path} --start x --dry-run"), "--end"),
    ] {
        let result = ctl(&format!("{command} {flag} ''"));
        assert!(result.stderr.contains(&format!("{flag} is empty")), "{result:?}");
        result.done();
    }
    ctl(&format!("restore {path} --to-prefix old/")).done();
    assert_eq!(ctl("raw get old/k").done(), "v\n");
    ctl(&format!("restore {path} --prefix '' --to-prefix older/")).done();

    let dir = crate::cluster::TestDir::new();
    dir.scheduler("used").kill();
    for flag in ["--join", "--initial-cluster"] {
        let check = |name| {
            kiva(&[
                "scheduler",
                "--name=a",
                "--check-config",
                "--data-dir",
                &dir.path(name),
                flag,
                "",
            ])
        };
        let refused = check("new");
        assert!(refused.code == Some(2) && refused.stderr.contains("of its own"), "{refused:?}");
        check("used").done();
    }
}
