//! Client of the service in JSON. It speaks HTTP/1.0, in which a stream has no chunks.

use kiva_net::{Dialer, HttpVersion};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWriteExt, BufReader, Lines};

/// Service of one server.
pub(crate) struct JsonApi {
    dialer: Dialer,
    pub(crate) address: String,
}

/// Response whose body is still to be read.
pub(crate) struct JsonLines {
    status: u16,
    lines: Lines<BufReader<Box<dyn AsyncRead + Unpin>>>,
}

pub(crate) fn put(key: &str, value: &str) -> Value {
    json!({"op": "put", "key": key, "value": value})
}

impl JsonApi {
    pub(crate) fn new(dialer: Dialer, address: &str) -> Self {
        Self { dialer, address: address.to_owned() }
    }

    /// Sends `METHOD PATH` with the content type that `curl -d` has by default.
    pub(crate) async fn send(&self, line: &str, body: &str) -> JsonLines {
        let kind = "content-type: application/x-www-form-urlencoded";
        let size = body.len();
        let request = format!("{line} HTTP/1.0\r\n{kind}\r\ncontent-length: {size}\r\n\r\n{body}");
        let mut stream = self.dialer.open(&self.address, HttpVersion::Http1).await.unwrap();
        stream.write_all(request.as_bytes()).await.and(stream.flush().await).unwrap();
        let mut lines = BufReader::new(Box::new(stream) as Box<dyn AsyncRead + Unpin>).lines();
        let first = lines.next_line().await.unwrap().unwrap();
        while !lines.next_line().await.unwrap().unwrap().is_empty() {}
        JsonLines { status: first.split(' ').nth(1).unwrap().parse().unwrap(), lines }
    }

    pub(crate) async fn call(&self, method: &str, request: Value) -> (u16, Value) {
        self.send(&format!("POST /kiva/v1/txn/{method}"), &request.to_string()).await.whole().await
    }

    pub(crate) async fn ok(&self, method: &str, request: Value) -> Value {
        let (status, response) = self.call(method, request).await;
        assert_eq!(status, 200, "{method}: {response}");
        response
    }

    /// Returns the error of a call, after checking its code, its status and a part of its text.
    pub(crate) async fn refused(&self, method: &str, body: Value, code: &str, part: &str) -> Value {
        let (status, error) = self.call(method, body).await;
        let expected = match code {
            "invalid" => 400,
            "denied" => 403,
            "conflict" => 409,
            "too_old" => 410,
            "too_large" => 413,
            "unavailable" => 503,
            _ => 504,
        };
        assert_eq!((status, &error["code"]), (expected, &json!(code)), "{method}: {error}");
        assert!(error["error"].as_str().unwrap().contains(part), "{method}: {error}");
        error
    }

    /// Returns a start timestamp.
    pub(crate) async fn begin(&self) -> Value {
        self.ok("begin", json!({})).await["start_ts"].take()
    }

    /// Returns the current value of a key, or null.
    pub(crate) async fn value(&self, key: &str) -> Value {
        self.ok("get", json!({"keys": [key]})).await["pairs"][0]["value"].clone()
    }

    /// Commits a transaction that only writes, and returns its commit timestamp.
    pub(crate) async fn write(&self, mutations: Vec<Value>) -> Value {
        self.ok("commit", json!({"mutations": mutations})).await["commit_ts"].take()
    }

    pub(crate) async fn watch(&self, request: Value) -> JsonLines {
        let response = self.send("POST /kiva/v1/txn/watch", &request.to_string()).await;
        assert_eq!(response.status, 200);
        response
    }
}

impl JsonLines {
    pub(crate) async fn whole(mut self) -> (u16, Value) {
        (self.status, self.next().await)
    }

    /// Returns the next line, or null at the end.
    pub(crate) async fn next(&mut self) -> Value {
        let line = self.lines.next_line().await.unwrap();
        line.map_or(Value::Null, |line| serde_json::from_str(&line).unwrap())
    }

    /// Returns the next line that is no resolved timestamp.
    pub(crate) async fn next_change(&mut self) -> Value {
        loop {
            let line = self.next().await;
            if line["type"] != "resolved" {
                return line;
            }
        }
    }
}
