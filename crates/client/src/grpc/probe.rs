//! Identifies the server at an address where no scheduler answers.
//!
//! If the address belongs to another kind of server, waiting for a scheduler is useless, and the
//! error should name the server. The probe sends a harmless request for the version, by HTTP/1.0
//! over a separate connection. Most servers can be recognised by their reply, and some by their
//! greeting.

use std::io::{self, ErrorKind};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use kiva_net::{
    ByteStream, ConnectionDeadlines, Dialer, HttpVersion, MaybeTlsStream, TlsHandshakeError,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::lookup_host;
use tokio::time::{sleep, timeout};

/// Version endpoints of a scheduler and of etcd.
const VERSIONS: [&str; 2] = ["/pd/api/v1/version", "/version"];
/// Timeout for the reply. A greeting arrives immediately.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of reply bytes to read.
const ANSWER_MAX: usize = 1024;
/// Delay before each probe. A running scheduler answers faster than that.
const PROBE_INTERVAL: Duration = Duration::from_millis(300);
/// Number of failed name lookups before an error. When many machines start together, DNS entries
/// may appear late.
const UNRESOLVED_MAX: u32 = 4;

/// Result of probing an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeResult {
    /// Possibly a scheduler that is starting: worth waiting for.
    Waiting(String),
    /// Unknown host name. It may appear while machines start.
    Nameless(String),
    /// Another kind of server: waiting is useless.
    Other(String),
}

impl ProbeResult {
    /// Returns a description to follow the address in a sentence.
    pub fn description(&self) -> &str {
        match self {
            Self::Waiting(words) | Self::Nameless(words) | Self::Other(words) => words,
        }
    }
}

/// Probes an address at which no scheduler has answered.
pub async fn probe_address(address: &str) -> ProbeResult {
    probe_address_over(&Dialer::Tcp, address).await
}

/// Probes like [`probe_address`], over the connections of `dialer`.
pub fn probe_address_over<'a>(dialer: &'a Dialer, address: &'a str) -> BoxFuture<'a, ProbeResult> {
    Box::pin(async move {
        let bare = match kiva_base::address::parse(dialer.strip_https(address)) {
            Ok(bare) => bare,
            Err(error) => return ProbeResult::Other(error.to_string()),
        };
        if let Err(error) = lookup_host(bare).await {
            let name = bare.rsplit_once(':').map_or(bare, |(host, _)| host);
            return ProbeResult::Nameless(format!("has the unknown host name {name}: {error}"));
        }
        let mut result = ProbeResult::Waiting("accepts connections but does not answer".into());
        for path in VERSIONS {
            let opening = dialer.open(bare, HttpVersion::Http1);
            let stream = match timeout(ConnectionDeadlines::CLIENT.connect, opening).await {
                Ok(Ok(stream)) => stream,
                Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => {
                    return ProbeResult::Waiting("refuses connections".into());
                }
                Ok(Err(error)) => {
                    let unreachable =
                        || ProbeResult::Waiting(format!("cannot be reached: {error}"));
                    return failed_handshake(&error).unwrap_or_else(unreachable);
                }
                Err(_) => {
                    return ProbeResult::Waiting("does not answer; check for a firewall".into());
                }
            };
            let Ok(answer) = timeout(ANSWER_TIMEOUT, request_version(stream, path)).await else {
                break;
            };
            let answer = match answer {
                Ok(answer) => answer,
                Err(refused) => return refused,
            };
            result = identify_server(&answer);
            if status(&answer) != Some(404) {
                break;
            }
        }
        result
    })
}

fn failed_handshake(error: &io::Error) -> Option<ProbeResult> {
    Some(ProbeResult::Other(format!("fails the TLS handshake: {}", TlsHandshakeError::of(error)?)))
}

/// Requests a path and returns the beginning of the reply; empty if the server closes the
/// connection. Fails if the server refuses the client's certificate.
async fn request_version(
    mut stream: MaybeTlsStream<ByteStream>,
    path: &str,
) -> Result<Vec<u8>, ProbeResult> {
    let mut answer = Vec::new();
    // A server with a greeting may close the connection before the write.
    let _ = stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await;
    let _ = stream.flush().await;
    let mut buffer = [0; ANSWER_MAX];
    while answer.len() < ANSWER_MAX {
        match stream.read(&mut buffer).await {
            Ok(0) => break,
            Err(error) => return failed_handshake(&error).map_or(Ok(answer), Err),
            Ok(read) => answer.extend_from_slice(&buffer[..read]),
        }
        // Other protocols are recognised by their first line.
        if !answer.starts_with(b"HTTP/") || is_complete(&answer) {
            break;
        }
    }
    Ok(answer)
}

/// Returns true if an HTTP reply has its announced body. The peer port of etcd stays open after it.
fn is_complete(answer: &[u8]) -> bool {
    let text = String::from_utf8_lossy(answer);
    let Some((head, body)) = text.split_once("\r\n\r\n") else { return false };
    let length = header(head, "content-length").and_then(|length| length.parse().ok());
    length.is_some_and(|length: usize| body.len() >= length)
}

/// Returns the value of a field in the head of an HTTP reply.
fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    let mut fields = head.lines().filter_map(|line| line.split_once(':'));
    fields.find(|field| field.0.eq_ignore_ascii_case(name)).map(|field| field.1.trim())
}

/// Returns the status code of an HTTP reply.
fn status(answer: &[u8]) -> Option<u16> {
    let line = answer.strip_prefix(b"HTTP/")?.split(|byte| *byte == b' ').nth(1)?;
    std::str::from_utf8(line.get(..3)?).ok()?.parse().ok()
}

/// Recognises a server by its reply.
fn identify_server(answer: &[u8]) -> ProbeResult {
    let text = String::from_utf8_lossy(answer);
    let other = |what: &str| ProbeResult::Other(format!("is {what}, not a scheduler"));
    if let Some(status) = status(answer) {
        let (head, body) = text.split_once("\r\n\r\n").unwrap_or((&text, ""));
        let server = header(head, "server").unwrap_or_default();
        return match server {
            "kiva-store" => other("a store of Kiva"),
            "kiva-status" => other("the status page of a store"),
            "kiva-tls" => ProbeResult::Other("requires TLS".into()),
            _ if status >= 500 => {
                ProbeResult::Waiting(format!("answers with HTTP status {status}"))
            }
            _ if status == 200 && body.contains("\"version\"") => {
                ProbeResult::Waiting("is a scheduler without a leader".into())
            }
            // The caller's own request is refused too, and has the reason.
            "" if matches!(status, 401 | 403) && body.starts_with("{\"error\"") => {
                ProbeResult::Waiting(format!("refuses this client with HTTP status {status}"))
            }
            _ if body.contains("etcdserver") => other("an etcd server"),
            _ if text.contains("HTTPS") => other("a server that speaks TLS"),
            "" => other("an HTTP server"),
            name => other(&format!("an HTTP server ({})", printable(name))),
        };
    }
    match answer {
        // Typical of a proxy in front of a server that is still starting.
        [] => ProbeResult::Waiting("closes the connection without an answer".into()),
        // HTTP/2 SETTINGS frame, sent first by servers without HTTP/1.
        [0, _, _, 4, 0, 0, 0, 0, 0, ..] => {
            ProbeResult::Waiting("speaks gRPC, but no scheduler answers".into())
        }
        // TLS alert record.
        [0x15, 3, ..] => other("a server that speaks TLS"),
        // MySQL greeting: packet length, sequence number, protocol version.
        [_, _, 0, 0, 10, version @ ..] => {
            let version = version.split(|byte| *byte == 0).next().unwrap_or_default();
            other(&format!("a MySQL server ({})", printable(&String::from_utf8_lossy(version))))
        }
        [b'-' | b'+', ..] => other("a Redis server"),
        _ => {
            let first = text.lines().next().unwrap_or_default();
            other(&format!("a server that says `{}`", printable(first)))
        }
    }
}

/// Removes control characters and truncates the text.
fn printable(text: &str) -> String {
    text.chars().filter(|letter| !letter.is_control()).take(40).collect()
}

/// Resolves, with a description, once it is certain that no scheduler will answer at any of the
/// addresses. Otherwise it never does. Probes only after a delay.
pub(crate) async fn no_scheduler_found(dialer: Dialer, addresses: Vec<String>) -> String {
    let mut nameless = 0;
    loop {
        sleep(PROBE_INTERVAL).await;
        let probes = addresses.iter().map(|address| probe_address_over(&dialer, address));
        let results = join_all(probes).await;
        if results.iter().any(|result| matches!(result, ProbeResult::Waiting(_))) {
            // A scheduler may still answer: leave the result to the caller's own request.
            return std::future::pending().await;
        }
        nameless += 1;
        let is_certain = |result: &ProbeResult| matches!(result, ProbeResult::Other(_));
        if nameless >= UNRESOLVED_MAX || results.iter().all(is_certain) {
            let descriptions = addresses.iter().zip(&results);
            let descriptions: Vec<_> = descriptions
                .map(|(address, result)| format!("{address} {}", result.description()))
                .collect();
            return descriptions.join("; ");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_identified_by_their_response() {
        let mysql = b"\x4a\0\0\0\x0a8.0.36\0rest";
        for (answer, words) in [
            (&mysql[..], "a MySQL server (8.0.36)"),
            (b"-ERR wrong number of arguments for 'get' command\r\n", "a Redis server"),
            (b"\x15\x03\x01\0\x02\x02\x46", "TLS"),
            (b"SSH-2.0-OpenSSH_9.2\r\n", "says `SSH-2.0-OpenSSH_9.2`"),
            (b"HTTP/1.1 200 OK\r\nServer: nginx\r\n\r\n", "an HTTP server (nginx)"),
            (b"HTTP/1.1 404 Not Found\r\nserver: kiva-store\r\n\r\n", "a store of Kiva"),
            (b"HTTP/1.1 200 OK\r\n\r\n{\"etcdserver\":\"3.5.9\"}", "an etcd"),
            (
                b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.",
                "TLS",
            ),
        ] {
            let ProbeResult::Other(result) = identify_server(answer) else { panic!("{words}") };
            assert!(result.contains(words) && result.contains("not a scheduler"), "{result}");
        }
        for scheduler in [
            &b""[..],
            b"\0\0\x06\x04\0\0\0\0\0\0\x03\0\0\0\x64",
            b"HTTP/1.1 503 Service Unavailable\r\n\r\n",
            b"HTTP/1.1 200 OK\r\n\r\n{\"version\":\"8.5.0\"}",
        ] {
            assert!(matches!(identify_server(scheduler), ProbeResult::Waiting(_)));
        }
    }

    #[test]
    fn any_response_of_a_server_is_printable() {
        for answer in
            [&b"\xff"[..], b"HTTP/", b"HTTP/1.1 20", b"\0\0\0\0\x0a", b"\x1b[31m\r\n", b"\x15"]
        {
            let result = identify_server(answer);
            assert!(!result.description().chars().any(char::is_control), "{result:?}");
        }
    }
}
