//! Wrong addresses: the error names the problem without a long wait.
//!
//! All commands have a timeout of an hour, so a useless wait would be noticed.
#![expect(clippy::disallowed_methods, reason = "spawns servers in threads")]

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;

use rustix::process::Signal;

use crate::process::{CommandResult, Server, StoppedServer, kiva};

const HOUR: &str = "3600";

/// Starts a server of another kind, with a greeting and one reply.
fn foreign(greeting: &'static [u8], answer: &'static [u8]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("loopback has free ports");
    let address = listener.local_addr().expect("a bound socket").to_string();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let talk = |mut stream: TcpStream| -> std::io::Result<()> {
                stream.write_all(greeting)?;
                if stream.read(&mut [0; 1024])? > 0 {
                    stream.write_all(answer)?;
                }
                Ok(())
            };
            // The client may close the connection early.
            let _ = stream.and_then(talk);
        }
    });
    address
}

/// Returns message and hint of a command that has found no scheduler.
#[track_caller]
fn unreachable(result: &CommandResult) -> (&str, &str) {
    assert_eq!(result.code, Some(3), "{result:?}");
    assert_eq!(result.stdout, "");
    result.stderr.trim_end().split_once('\n').unwrap_or((&result.stderr, ""))
}

fn members(address: &str) -> CommandResult {
    kiva(&["ctl", "--timeout", HOUR, "--schedulers", address, "member", "list"])
}

#[test]
fn another_server_at_the_address_is_named() {
    const HTTP: &[u8] = b"HTTP/1.1 200 OK\r\nServer: nginx\r\n\r\n<html>";
    const ETCD: &[u8] = b"HTTP/1.1 404 Not Found\r\n\r\n{\"etcdserver\":\"3.5.9\"}";
    const TLS: &[u8] = b"\x15\x03\x01\x00\x02\x02\x46";
    const REDIS: &[u8] = b"-ERR wrong number of arguments for 'get' command\r\n";
    for (greeting, answer, what) in [
        (&b"\x4a\0\0\0\x0a8.0.36\0and more"[..], &b""[..], "a MySQL server (8.0.36)"),
        (b"", REDIS, "a Redis server"),
        (b"", HTTP, "an HTTP server (nginx)"),
        (b"", ETCD, "an etcd"),
        (b"", TLS, "a server that speaks TLS"),
    ] {
        let address = foreign(greeting, answer);
        let result = members(&address);
        let (first, then) = unreachable(&result);
        assert!(first.contains(&address) && first.contains(what), "{result:?}");
        assert!(then.contains("--schedulers"), "{result:?}");
    }
    // The error lists every address.
    let one = foreign(b"", REDIS);
    let other = foreign(b"", HTTP);
    let result = members(&format!("{one},{other}"));
    let (first, _) = unreachable(&result);
    assert!(first.contains(&one) && first.contains(&other), "{result:?}");
    let address = foreign(b"", REDIS);
    let result = kiva(&["bench", "--timeout", HOUR, "--schedulers", &address, "--seconds", "1"]);
    assert!(unreachable(&result).0.contains("a Redis server"), "{result:?}");
}

/// Without the probe a server would wait for half a minute.
#[test]
fn servers_name_an_address_that_is_no_scheduler() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().join("data");
    let path = path.to_str().expect("UTF-8 paths");
    let address = foreign(b"", b"-ERR unknown command\r\n");
    let free = ["--addr", "127.0.0.1:0", "--data-dir", path];
    let store = ["store", "--status-addr", "127.0.0.1:0", "--schedulers", &address];
    let result = kiva(&[&store[..], &free].concat());
    assert_eq!(result.code, Some(3), "{result:?}");
    assert!(result.stderr.contains(&format!("{address} is a Redis server")), "{result:?}");
    let member = ["scheduler", "--name", "a", "--peer-addr", "127.0.0.1:0", "--join", &address];
    let result = kiva(&[&member[..], &free].concat());
    assert_eq!(result.code, Some(1), "{result:?}");
    assert!(result.stderr.contains("a Redis server"), "{result:?}");
}

#[test]
fn a_store_is_not_taken_for_a_scheduler() {
    let server = Server::playground(&["--stores", "1"]);
    let store = server.ctl(&["store", "list", "--json"]).done();
    let store: serde_json::Value = serde_json::from_str(&store).expect("one object");
    for (field, what) in [("address", "a store"), ("status_address", "the status page")] {
        let address = store[field].as_str().expect("the address is a string");
        let result = members(address);
        let (first, _) = unreachable(&result);
        assert!(first.contains(address) && first.contains(what), "{result:?}");
    }
}

#[test]
fn addresses_are_accepted_in_common_forms_or_refused() {
    let server = Server::playground(&["--stores", "1"]);
    let address = &server.address;
    for written in [
        format!("http://{address}/"),
        format!("{address},"),
        format!(" {address} , {address}"),
        format!("127.0.0.1:1,{address}"),
    ] {
        members(&written).done();
    }
    for (written, words) in [
        (format!("https://{address}"), "TLS"),
        ("localhost".into(), "localhost:2379"),
        ("::1:2379".into(), "[::1]:2379"),
        ("db 1:2379".into(), "`db 1`"),
        (",".into(), "no address"),
    ] {
        let result = members(&written);
        assert_eq!(result.code, Some(2), "{result:?}");
        assert!(result.stderr.contains(words), "{result:?}");
        let store = ["store", "--data-dir", "x", "--schedulers", &written];
        let result = kiva(&store);
        assert_eq!(result.code, Some(2), "{result:?}");
    }
}

#[test]
fn a_tls_client_is_logged() {
    let server = Server::playground(&["--stores", "1"]);
    let mut stream = TcpStream::connect(&server.address).expect("an open pipe");
    // Beginning of a TLS ClientHello.
    let greeting = [&[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3][..], &[7; 506]].concat();
    stream.write_all(&greeting).expect("an open pipe");
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).expect("it hangs up");
    // Reply that TLS libraries recognise as plain HTTP.
    assert!(answer.starts_with(b"HTTP/1.1 400"), "{}", answer.escape_ascii());
    let StoppedServer { stderr, .. } = server.signal(Signal::TERM);
    assert_eq!(stderr.matches("a client speaks TLS").count(), 1, "{stderr}");
}

/// Starts only one of two members.
#[test]
fn missing_scheduler_members_are_named() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let start = |name: &str, more: &[&str]| {
        let path = directory.path().join(name);
        let path = path.to_str().expect("UTF-8 paths");
        let free = ["--addr", "127.0.0.1:0", "--peer-addr", "127.0.0.1:0"];
        let named = ["scheduler", "--name", name, "--data-dir", path];
        Server::start(&[&named[..], &free, more].concat())
    };
    let one = start("one", &[]);
    let two = start("two", &["--join", &one.address]);
    while !two.ctl(&["member", "list"]).done().contains("follower") {}
    let missing = format!("start two at {}", two.address);
    drop((one, two));

    let one = start("one", &[]);
    let result = one.ctl(&["--timeout", "4", "member", "list"]);
    let (first, _) = unreachable(&result);
    assert!(first.contains(&one.address) && first.contains(&missing), "{result:?}");
    let StoppedServer { stderr, .. } = one.signal(Signal::TERM);
    assert!(
        stderr.contains("the scheduler has no leader") && stderr.contains(&missing),
        "{stderr}"
    );
}
