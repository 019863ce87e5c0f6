//! Calls that were admitted before a revocation, and go on after it.

use kiva_net::HttpVersion;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::super::http;
use super::WithUsers;
use crate::txn_service::http::JsonApi;

/// `/kiva/a` in Base64.
const RESERVED: &str = "L2tpdmEvYQ==";

#[tokio::test]
async fn the_watch_of_a_former_administrator_delivers_no_reserved_key() {
    let it = WithUsers::start(&["--stores", "1"], "");
    it.ctl("root", "user grant ann admin").done();
    let ann = JsonApi::new(it.dir.dialer("ann"), &it.cluster.address);
    let request = format!(r#"{{"create_request": {{"key": "{RESERVED}"}}}}"#);
    let mut watch = ann.send("POST /v3/watch", &request).await;
    assert_eq!(watch.next().await["result"]["created"], true);
    let put = async || {
        let pair = format!(r#"{{"key": "{RESERVED}"}}"#);
        let put = http(&it.dir.dialer("root"), &it.cluster.address, "POST /v3/kv/put", &pair).await;
        assert_eq!(put.0, 200, "{put:?}");
    };
    // Changes that leave its rights do not end it.
    it.ctl("root", "user add bob").done();
    put().await;
    assert_eq!(watch.next().await["result"]["events"][0]["kv"]["key"], RESERVED);

    it.ctl("root", "user revoke ann admin").done();
    put().await;
    let last = watch.next().await.to_string();
    assert!(last.contains("rights have changed") && !last.contains(RESERVED), "{last}");
}

#[tokio::test]
async fn a_request_whose_body_was_held_back_is_judged_when_that_arrives() {
    let it = WithUsers::start(&["--stores", "1"], "");
    it.ctl("root", "user grant ann admin").done();
    let body = r#"{"change": "grant_role", "user": "ann", "role": "admin"}"#;
    let headers = format!("content-type: application/json\r\ncontent-length: {}", body.len());
    let head = format!("POST /kiva/v1/auth HTTP/1.0\r\n{headers}\r\n\r\n");
    let ann = it.dir.dialer("ann");
    let mut stream = ann.open(&it.cluster.address, HttpVersion::Http1).await.unwrap();
    stream.write_all(head.as_bytes()).await.and(stream.flush().await).unwrap();
    it.cluster.wait_for_log("admitted a call of class operate name=\"ann\"");

    it.ctl("root", "user revoke ann admin").done();
    stream.write_all(body.as_bytes()).await.and(stream.flush().await).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(!response.contains(" 200 "), "{response}");
    it.refused("ann", "user add bob", "needs the role \"admin\"");
}
