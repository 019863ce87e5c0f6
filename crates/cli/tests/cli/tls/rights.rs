//! Calls that each kind of certificate may make.

use std::net::TcpStream;

use kiva_net::{Dialer, HttpVersion};
use kiva_proto::kivapb::DigestRequest;
use kiva_proto::kivapb::replicas_client::ReplicasClient;
use kiva_proto::pdpb::PutStoreRequest;
use kiva_proto::pdpb::pd_client::PdClient;
use rustix::process::Signal;
use serde_json::Value;
use tokio::io::AsyncReadExt;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};

use super::{CertDir, free_addresses, http, words};
use crate::process::Server;

const SETTINGS: &str = "POST /pd/api/v1/config\ncontent-type: application/json";
const CHANGE: &str = r#"{"max-replicas":3}"#;

pub(super) fn channel(dialer: &Dialer, address: &str) -> Channel {
    dialer.connect_lazy(&Endpoint::from_shared(format!("http://{address}")).unwrap())
}

#[tokio::test]
async fn rights_are_the_same_on_the_leader_and_on_its_followers() {
    let dir = CertDir::new(&["ann", "app"]);
    let server = dir.playground(&["--schedulers", "3", "--stores", "1"], "admin-cert-cn = ['ann']");
    let anonymous = dir.anonymous();
    let [app, ann, node] = ["app", "ann", "node"].map(|name| dir.dialer(name));
    for address in server.address.split(',') {
        // Connections that never speak keep nobody out.
        let _silent = Vec::from_iter((0..50).map(|_| TcpStream::connect(address).unwrap()));
        for (request, body, expected) in [
            ("GET /metrics", "", [200, 200, 200]),
            ("GET /pd/api/v1/stores", "", [401, 200, 200]),
            (SETTINGS, CHANGE, [401, 403, 200]),
            (
                "GET /pd/api/v1/stores\nkiva-handed-on: 1\nkiva-identity: node YQ==",
                "",
                [401, 403, 403],
            ),
            ("GET /unknown", "", [401, 404, 404]),
        ] {
            for (dialer, expected) in [&anonymous, &app, &ann].into_iter().zip(expected) {
                let (status, text) = http(dialer, address, request, body).await;
                assert_eq!(status, expected, "{request} by {dialer:?}: {text}");
            }
        }
        assert_eq!(http(&Dialer::Tcp, address, "GET /metrics", "").await.0, 400);
        // The handler refuses the empty request of a node.
        for (dialer, expected) in [
            (&anonymous, Code::Unauthenticated),
            (&ann, Code::PermissionDenied),
            (&node, Code::FailedPrecondition),
        ] {
            let mut scheduler = PdClient::new(channel(dialer, address));
            let refusal = scheduler.put_store(PutStoreRequest::default()).await.unwrap_err();
            assert_eq!(refusal.code(), expected, "{refusal}");
        }
    }

    let address = server.address.split(',').next().unwrap();
    let get =
        async |path| serde_json::from_str::<Value>(&http(&app, address, path, "").await.1).unwrap();
    let peers = get("GET /pd/api/v1/leader").await["peer_urls"][0].clone();
    let peers = peers.as_str().unwrap().strip_prefix("https://").expect("URLs have https");
    let mut stream = anonymous.open(peers, HttpVersion::Http2).await.unwrap();
    assert!(stream.read_u8().await.unwrap_err().to_string().contains("is missing"));

    let store = get("GET /pd/api/v1/stores").await["stores"][0]["store"].clone();
    let status = store["status_address"].as_str().unwrap();
    assert_eq!(http(&anonymous, status, "GET /health", "").await.0, 200);
    assert_eq!(http(&anonymous, status, "GET /status", "").await.0, 401);
    let mut replicas = ReplicasClient::new(channel(&app, store["address"].as_str().unwrap()));
    let refusal = replicas.digest(DigestRequest::default()).await.unwrap_err();
    assert_eq!(refusal.code(), Code::PermissionDenied);

    let log = server.signal(Signal::TERM).stderr;
    let audited = |line: &&str| line.contains("name=\"ann\"") && line.contains("/api/v1/config");
    assert_eq!(log.lines().filter(audited).count(), 3, "{log}");
}

#[tokio::test]
async fn a_page_of_another_origin_changes_nothing_even_without_tls() {
    let server = Server::playground(&["--schedulers", "2", "--stores", "1"]);
    for address in server.address.split(',') {
        for (origin, expected) in [("other.example", 403), (address, 200)] {
            let request = format!("{SETTINGS}\norigin: http://{origin}");
            assert_eq!(http(&Dialer::Tcp, address, &request, CHANGE).await.0, expected, "{origin}");
        }
    }
}

#[tokio::test]
async fn etcd_takes_its_flags_and_the_common_name_for_the_user() {
    let dir = CertDir::new(&["root", "ann", "eve"]);
    let peers = free_addresses::<2>();
    let [ca, cert, key] = dir.files("node");
    let start = |position: usize| {
        let mut args = vec![
            "etcd".to_owned(),
            format!("--name=m{position}"),
            format!("--data-dir={}", dir.path(&format!("m{position}"))),
            format!("--listen-peer-urls=https://{}", peers[position]),
            format!("--initial-cluster=m0=https://{},m1=https://{}", peers[0], peers[1]),
            "--listen-client-urls=https://127.0.0.1:0".to_owned(),
            "--peer-cert-allowed-cn=kiva-node".to_owned(),
            "--bcrypt-cost=4".to_owned(),
        ];
        for prefix in ["--", "--peer-"] {
            args.push(format!("{prefix}client-cert-auth"));
            args.push(format!("{prefix}trusted-ca-file={ca}"));
            args.extend([format!("{prefix}cert-file={cert}"), format!("{prefix}key-file={key}")]);
        }
        Server::start(&words(&args))
    };
    let members = std::thread::scope(|scope| {
        [0, 1].map(|position| scope.spawn(move || start(position))).map(|it| it.join().unwrap())
    });
    let call = async |name: &str, member: usize, path: &str, body: &str| {
        http(&dir.dialer(name), &members[member].address, &format!("POST /v3/{path}"), body).await
    };
    for (path, body) in [
        ("auth/user/add", r#"{"name":"root","password":"secret"}"#),
        ("auth/user/add", r#"{"name":"ann","options":{"no_password":true}}"#),
        ("auth/user/grant", r#"{"user":"root","role":"root"}"#),
        ("auth/enable", ""),
    ] {
        let (status, text) = call("root", 0, path, body).await;
        assert_eq!(status, 200, "{path}: {text}");
    }
    let pair = r#"{"key":"aw==","value":"dg=="}"#;
    for member in [0, 1] {
        // A linearizable read, after which the member knows the users.
        call("root", member, "kv/range", pair).await;
        for (name, path, expected) in [
            ("root", "kv/put", 200),
            ("ann", "kv/put", 403),
            ("eve", "kv/put", 403),
            ("ann", "kv/put\ngrpc-metadata-kiva-certificate-user: root", 403),
        ] {
            let (status, text) = call(name, member, path, pair).await;
            assert_eq!(status, expected, "{name} {path}: {text}");
        }
    }
    let (_, listed) = call("root", 1, "cluster/member/list", "").await;
    assert!(listed.contains("https://") && !listed.contains("http://"), "{listed}");
    assert_eq!(http(&dir.dialer("root"), &peers[0], "GET /pd/api/v1/members", "").await.0, 403);
    let mut stream = dir.anonymous().open(&members[0].address, HttpVersion::Http2).await.unwrap();
    assert!(stream.read_u8().await.unwrap_err().to_string().contains("is missing"));
}
