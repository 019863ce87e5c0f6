//! JSON gateway and health checks, and the API on a playground.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::{self, ClientRequestBuilder, WebSocket};

use super::members::Members;
use crate::monitoring::eventually;
use crate::process::{Server, kiva};

/// Sends a request, and returns the status with the reader of the body.
fn send(address: &str, line: &str, body: &str) -> (u16, BufReader<TcpStream>) {
    let mut socket = TcpStream::connect(address).unwrap();
    write!(socket, "{line} HTTP/1.0\r\ncontent-length: {}\r\n\r\n{body}", body.len()).unwrap();
    let mut reader = BufReader::new(socket);
    let head: Vec<_> =
        (&mut reader).lines().map(Result::unwrap).take_while(|it| !it.is_empty()).collect();
    (head[0][9..12].parse().unwrap(), reader)
}

pub(super) fn call(address: &str, line: &str, body: &str) -> (u16, Value) {
    let (status, mut reader) = send(address, line, body);
    let mut text = String::new();
    reader.read_to_string(&mut text).unwrap();
    (status, serde_json::from_str(&text).unwrap_or(text.into()))
}

#[test]
fn a_playground_has_the_json_gateway() {
    let server = Server::playground(&["--stores", "1"]);
    let post = |path: &str, body| call(&server.address, &format!("POST {path}"), body);
    let (_, watch) =
        send(&server.address, "POST /v3/watch", r#"{"create_request": {"key": "YQ=="}}"#);
    let mut results = watch.lines().map(|it| serde_json::from_str::<Value>(&it.unwrap()).unwrap());
    assert_eq!(results.next().unwrap()["result"]["created"], true);

    assert_eq!(post("/v3/lease/grant", r#"{"TTL": 60, "ID": "7"}"#).1["TTL"], "60");
    let (_, put) = post("/v3/kv/put", r#"{"key": "YQ==", "value": "Yg==", "lease": 7, "new": 1}"#);
    let revision = &put["header"]["revision"];
    let version = json!({
        "key": "YQ==", "value": "Yg==", "lease": "7", "version": "1",
        "create_revision": revision, "mod_revision": revision,
    });
    let range = r#"{"key": "YQ==", "rangeEnd": "Yg==", "sort_order": "DESCEND"}"#;
    assert_eq!(post("/v3beta/kv/range", range).1["kvs"], json!([version]));
    assert_eq!(results.next().unwrap()["result"]["events"], json!([{ "kv": version }]));

    for (body, text) in
        [("", "key is not provided"), ("{", "no complete JSON"), (r#"{"key": 1}"#, "invalid")]
    {
        let (status, error) = post("/v3/kv/put", body);
        assert_eq!((status, &error["code"]), (400, &json!(3)));
        assert!(error["message"].as_str().unwrap().contains(text), "{error}");
    }
    assert_eq!(call(&server.address, "GET /v3/kv/range", "").0, 405);
    assert_eq!(call(&server.address, "GET /version", "").1["etcdcluster"], "3.6.0");
}

/// Opens a WebSocket as a page of an origin does, and sends a message.
fn websocket(address: &str, path: &str, origin: &str, first: &str) -> WebSocket<TcpStream> {
    let request = ClientRequestBuilder::new(format!("ws://{address}{path}").parse().unwrap());
    let socket = TcpStream::connect(address).unwrap();
    let (mut socket, _) =
        tungstenite::client(request.with_header("origin", origin), socket).unwrap();
    // A refusal may have closed the socket already.
    let _ = socket.send(first.into());
    socket
}

fn receive(socket: &mut WebSocket<TcpStream>) -> Option<Value> {
    serde_json::from_slice(&socket.read().ok()?.into_data()).ok()
}

#[test]
fn a_websocket_carries_streams_and_single_calls() {
    let server = Server::playground(&["--stores", "1"]);
    let own = format!("http://{}", server.address);
    let open = |path, first: &str| websocket(&server.address, path, &own, first);
    let mut watch = open("/v3/watch", r#"{"create_request": {"key": "YQ=="}}"#);
    assert_eq!(receive(&mut watch).unwrap()["result"]["created"], true);

    let value = |size| "A".repeat(size);
    let put =
        |size| open("/v3/kv/put", &json!({ "key": "YQ==", "value": value(size) }).to_string());
    assert_eq!(receive(&mut put(200_000)), None);
    assert!(receive(&mut put(100_000)).unwrap()["header"]["revision"].is_string());
    assert_eq!(receive(&mut watch).unwrap()["result"]["events"][0]["kv"]["value"], value(100_000));
    watch.send(r#"{"cancel_request": {}}"#.into()).unwrap();
    assert_eq!(receive(&mut watch).unwrap()["result"]["canceled"], true);
}

#[test]
fn only_pages_of_the_named_origins_use_the_gateway() {
    let members = Members::start(1, "--cors https://app.example/");
    let address = members.address(0);
    let key = r#"{"key":"YQ=="}"#;
    for (origin, is_named) in [("https://app.example", true), ("https://app.example.org", false)] {
        for (method, body) in [("OPTIONS", ""), ("POST", key)] {
            let mut socket = TcpStream::connect(&address).unwrap();
            let mut text = String::new();
            let headers = format!("origin: {origin}\r\ncontent-length: {}", body.len());
            let request = format!("{method} /v3/kv/range HTTP/1.0\r\n{headers}\r\n\r\n{body}");
            socket.write_all(request.as_bytes()).and(socket.read_to_string(&mut text)).unwrap();
            assert_eq!(&text[9..12], if is_named { "200" } else { "403" }, "{text}");
            assert_eq!(text.contains(&format!("allow-origin: {origin}")), is_named, "{text}");
        }
        let answer = receive(&mut websocket(&address, "/v3/kv/range", origin, key));
        assert_eq!(answer.is_some_and(|it| it["header"].is_object()), is_named);
    }
}

#[test]
fn the_flags_for_streams_and_keepalive_take_effect() {
    const SETTINGS: u8 = 4;
    const PING: u8 = 6;
    const SEVEN_STREAMS: [u8; 6] = [0, 3, 0, 0, 0, 7];
    let flags = "--max-concurrent-streams 7 --grpc-keepalive-interval 50ms \
                 --grpc-keepalive-timeout 50ms";
    let members = Members::start(1, flags);
    let mut socket = TcpStream::connect(members.address(0)).unwrap();
    // Less than the default interval.
    socket.set_read_timeout(Some(Duration::from_secs(50))).unwrap();
    socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").unwrap();
    let mut received = Vec::new();
    socket.read_to_end(&mut received).expect("the server closes a connection that does not answer");

    let mut frames = Vec::new();
    let mut rest = &received[..];
    while let Some((header, after)) = rest.split_first_chunk::<9>() {
        let payload;
        (payload, rest) = after.split_at(header[2].into());
        frames.push((header[3], payload));
    }
    assert_eq!(frames[0].0, SETTINGS);
    assert!(frames[0].1.chunks(6).any(|setting| setting == SEVEN_STREAMS), "{frames:?}");
    assert!(frames.iter().any(|(kind, _)| *kind == PING), "{frames:?}");
}

#[test]
fn health_follows_the_alarms() {
    let members = Members::start(1, "");
    let ask = |line, body| call(&members.address(0), line, body);
    assert_eq!(ask("GET /health", ""), (200, json!({ "health": "true", "reason": "" })));
    // It follows the answer to the member's first report.
    let ready = eventually(|| Some(ask("GET /readyz", "")).filter(|it| it.0 == 200));
    assert_eq!(ready.1, "ok\n");
    ask("POST /v3/maintenance/alarm", r#"{"action": "ACTIVATE", "alarm": "CORRUPT"}"#);
    assert_eq!(
        ask("GET /health", ""),
        (503, json!({ "health": "false", "reason": "ALARM CORRUPT" }))
    );
    let probes = ["GET /health?exclude=CORRUPT", "GET /readyz", "GET /livez"];
    assert_eq!(probes.map(|line| ask(line, "").0), [200, 503, 200]);
}

#[test]
fn the_benchmarks_of_etcd_verify_their_data() {
    let members = Members::start(1, "");
    for workload in ["update", "update", "list"] {
        let line = format!(
            "bench --json --target etcd --endpoints {} --workload {workload} --clients 2 --keys 50 \
             --rate 100 --warmup 0 --seconds 1",
            members.address(0)
        );
        let output = kiva(&Vec::from_iter(line.split(' '))).done();
        let report: Value = serde_json::from_str(output.lines().last().unwrap()).unwrap();
        assert!(report["verification"]["checked"].as_u64() > Some(0), "{report}");
    }
}
