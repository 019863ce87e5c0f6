//! `kiva ctl status` and the status page.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::Value;

use crate::cluster::{POLLS_MAX, TestDir, replicated};
use crate::monitoring::eventually;
use crate::process::{Server, kiva};

/// Polls the status until it has a property.
fn status_when(scheduler: &Server, is_reached: impl Fn(&Value) -> bool) -> Value {
    let mut status = Value::Null;
    for _ in 0..POLLS_MAX {
        status = serde_json::from_str(&scheduler.ctl(&["status", "--json"]).stdout).expect("JSON");
        if is_reached(&status) {
            return status;
        }
    }
    panic!("the status stays {status:#}");
}

fn has_message(status: &Value, name: &str) -> bool {
    status["messages"].as_array().expect("a list").iter().any(|message| message["name"] == name)
}

/// Returns the head and the body of a response.
pub(crate) fn get(address: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(address).expect("a connection");
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        .expect("a request");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    response
}

#[test]
fn the_status_follows_the_loss_of_stores() {
    let dir = TestDir::new();
    let scheduler = dir.scheduler("one");
    let result = scheduler.ctl(&["status"]);
    assert!(result.stdout.starts_with("Unavailable: no store has joined yet.\n"), "{result:?}");
    let mut stores = Vec::from(["a", "b", "c"].map(|name| dir.store(name, &scheduler)));
    replicated(&scheduler, 3);
    let summary = "Healthy. It can lose 1 store, but no scheduler member.";
    // A follower may lag at any moment.
    let text =
        eventually(|| Some(scheduler.ctl(&["status"])).filter(|it| it.stdout.starts_with(summary)));
    assert_eq!(text.code, Some(0));
    let heading = format!("<h1>{summary}</h1>");
    let page = eventually(|| Some(get(&scheduler.address, "/")).filter(|it| it.contains(&heading)));
    assert!(page.contains("content-security-policy: default-src 'none'"), "{page}");
    assert!(stores.iter().all(|store| page.contains(&store.address)), "{page}");

    let lost = stores.remove(0);
    let address = lost.address.clone();
    lost.kill();
    let status = status_when(&scheduler, |it| has_message(it, "store_disconnected"));
    assert_eq!(
        (&status["health"], &status["fault_tolerance"]["stores"]),
        (&"degraded".into(), &0.into())
    );
    let result = scheduler.ctl(&["status"]);
    assert!(result.stdout.contains(&format!("at {address} is disconnected")), "{result:?}");
    assert_eq!(result.code, Some(1));
}

#[test]
fn a_slow_disk_is_named_with_the_commands_that_wait_for_it() {
    let dir = TestDir::new();
    let config = dir.path("kiva.toml");
    fs::write(&config, "[store]\nsync-delay-us = 100000\nslow-query-ms = 50\n").unwrap();
    let cluster = Server::playground(&["--stores", "1", "--config", &config]);
    cluster.ctl(&["raw", "put", "secret", "value"]).done();
    let status = status_when(&cluster, |it| it["slow_commands"][0].is_object());
    let slow = &status["slow_commands"][0];
    assert_eq!((&slow["command"], &slow["stage"]), (&"raw_put".into(), &"replication".into()));
    assert_eq!(status["stages"][0]["stage"], "replication");
    assert_eq!(status["limited_by"]["name"], "disk_slow", "{status:#}");
    assert!(!status.to_string().contains("secret"));
}

#[test]
fn a_follower_serves_the_page_with_and_without_a_leader() {
    let dir = TestDir::new();
    let leader = dir.scheduler("one");
    let follower = dir.scheduler_with("two", &["--join", &leader.address]);
    status_when(&follower, |it| it["members"][1]["state"] == "follower");
    assert!(get(&follower.address, "/").contains("no store has joined yet"));

    let dead = leader.address.clone();
    let alive = &follower.address;
    leader.kill();
    let page = get(&follower.address, "/");
    assert!(page.starts_with("HTTP/1.1 200") && page.contains("has no leader"), "{page}");
    let result = kiva(&["ctl", "status", "--schedulers", &format!("{dead},{alive}")]);
    assert!(result.stdout.contains("An election needs 2 of the 2 members"), "{result:?}");
    assert_eq!(result.code, Some(1));
    assert_eq!(kiva(&["ctl", "status", "--schedulers", &dead]).code, Some(3));
}
