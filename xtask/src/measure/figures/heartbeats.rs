//! Client that sends heartbeats of a store to a scheduler, as gRPC messages over HTTP/1.1.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::servers::http_get;

/// Sends one heartbeat of the first store after the other. Returns a report like `kiva bench`.
#[expect(clippy::disallowed_methods, reason = "it measures real time")]
pub(super) fn measure(scheduler: &str, time: Duration) -> Result<Value> {
    let id = |path, pointer| {
        let found: Value = serde_json::from_str(&http_get(scheduler, path)?)?;
        found.pointer(pointer).and_then(Value::as_u64).with_context(|| format!("no id in {path}"))
    };
    let header = id_field(1, id("/pd/api/v1/cluster", "/id")?);
    let message = [header, id_field(2, id("/pd/api/v1/stores", "/stores/0/store/id")?)].concat();
    let head = format!(
        "POST /pdpb.PD/StoreHeartbeat HTTP/1.1\r\nhost: {scheduler}\r\n\
         content-type: application/grpc\r\nte: trailers\r\ncontent-length: {}\r\n\r\n",
        5 + message.len()
    );
    let request = [head.as_bytes(), &[0, 0, 0, 0, message.len() as u8], &message].concat();
    let mut socket = BufReader::new(TcpStream::connect(scheduler)?);
    let (start, mut latencies) = (Instant::now(), Vec::new());
    while start.elapsed() < time {
        let sent = Instant::now();
        socket.get_mut().write_all(&request)?;
        read_response(&mut socket)?;
        latencies.push(sent.elapsed());
    }
    latencies.sort_unstable();
    Ok(json!({
        "per_second": latencies.len() as f64 / time.as_secs_f64(),
        "p99_us": latencies[latencies.len() * 99 / 100].as_secs_f64() * 1e6,
    }))
}

/// Reads a response, which a refusal makes longer than a cluster id and a version.
fn read_response(socket: &mut impl BufRead) -> Result<()> {
    let mut response = Vec::new();
    for end in [&b"\r\n\r\n"[..], b"\r\n0\r\n\r\n"] {
        response.clear();
        while !response.ends_with(end) {
            ensure!(socket.read_until(b'\n', &mut response)? > 0, "the scheduler has hung up");
        }
    }
    ensure!(response.len() < 48, "refused: {}", response.escape_ascii());
    Ok(())
}

/// Encodes a field with a message that has `id` as its first field.
fn id_field(number: u8, mut id: u64) -> Vec<u8> {
    let mut field = vec![number << 3 | 2, 0, 1 << 3];
    while id >= 0x80 {
        field.push(id as u8 | 0x80);
        id >>= 7;
    }
    field.push(id as u8);
    field[1] = field.len() as u8 - 2;
    field
}
