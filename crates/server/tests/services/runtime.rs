//! Runtime of the server over real sockets: shared ports, and isolation of connections.
#![expect(
    clippy::disallowed_methods,
    reason = "clients of a real server live on threads of their own"
)]
#![expect(clippy::unwrap_used, reason = "what fails in a test fails the test")]

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Barrier, mpsc};

use axum::Router;
use axum::routing::get;
use kiva_proto::keyspacepb::LoadKeyspaceRequest;
use kiva_proto::keyspacepb::keyspace_client::KeyspaceClient;
use kiva_server_rpc::runtime::{self, PortService, RunningServer, ShutdownTrigger};
use tokio::sync::Notify;
use tonic::service::Routes;
use tonic::transport::Channel;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;
use tonic_health::pb::health_server::HealthServer;
use tonic_health::server::HealthService;

fn start(threads: usize, http: Router) -> (RunningServer, ShutdownTrigger) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("loopback has free ports");
    let (trigger, shutdown) = runtime::shutdown();
    let make = move || {
        let (reporter, _) = tonic_health::server::health_reporter();
        let health = HealthService::from_health_reporter(reporter);
        PortService::new(Routes::new(HealthServer::new(health)), http.clone())
    };
    let serving = runtime::serve("test", listener, threads, make, shutdown);
    (serving.expect("all ports are free"), trigger)
}

/// Response to an HTTP/1.1 request on a new connection.
pub(crate) fn http_get(address: SocketAddr, path: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

async fn health(address: SocketAddr) -> HealthClient<Channel> {
    HealthClient::new(channel(address).await)
}

async fn channel(address: SocketAddr) -> Channel {
    let endpoint = Channel::from_shared(format!("http://{address}")).expect("an address is a URI");
    endpoint.connect().await.expect("it listens")
}

async fn check(client: &mut HealthClient<Channel>) -> i32 {
    let request = HealthCheckRequest::default();
    client.check(request).await.expect("it serves").into_inner().status
}

#[tokio::test]
async fn http_and_grpc_share_a_port() {
    let (serving, trigger) = start(2, Router::new().route("/here", get(|| async { "over HTTP" })));
    let address = serving.address();
    let answer = tokio::task::spawn_blocking(move || http_get(address, "/here")).await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    assert!(answer.ends_with("over HTTP"), "{answer}");
    assert_eq!(check(&mut health(address).await).await, 1);
    drop(trigger);
    tokio::task::spawn_blocking(|| serving.join()).await.unwrap();
}

#[tokio::test]
async fn an_unknown_method_keeps_the_connection() {
    let (serving, _trigger) = start(1, Router::new());
    let channel = channel(serving.address()).await;
    let mut unknown = KeyspaceClient::new(channel.clone());
    let refused = unknown.load_keyspace(LoadKeyspaceRequest::default()).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::Unimplemented);
    assert_eq!(check(&mut HealthClient::new(channel)).await, 1);
}

#[tokio::test]
async fn malformed_input_on_one_connection_affects_no_other() {
    let (serving, _trigger) = start(1, Router::new());
    let address = serving.address();
    let mut client = health(address).await;
    let preface: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    let malformed: [Vec<u8>; 5] = [
        b"\0\x01\x02 no protocol at all".to_vec(),
        // Frame of an unknown type that claims 16 MiB.
        [preface, b"\xFF\xFF\xFF\x77\0\0\0\0\0"].concat(),
        // Headers on stream 0, where none are allowed.
        [preface, b"\0\0\0\x04\0\0\0\0\0\0\0\x01\x01\x05\0\0\0\0\xFF"].concat(),
        // Window update by zero.
        [preface, b"\0\0\0\x04\0\0\0\0\0\0\0\x04\x08\0\0\0\0\0\0\0\0\0"].concat(),
        // Truncated settings.
        [preface, b"\0\0\x06\x04\0\0"].concat(),
    ];
    for bytes in malformed {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.write_all(&bytes).unwrap();
        assert_eq!(check(&mut client).await, 1);
        stream.shutdown(std::net::Shutdown::Write).unwrap();
        assert_eq!(check(&mut client).await, 1);
    }
}

/// Clients with short deadlines cancel many calls while the server is busy. The other calls on the
/// same connection continue.
#[test]
fn many_cancelled_requests_leave_the_connection_open() {
    let (serving, _trigger) = start(1, Router::new().route("/", get(|| async { "here" })));
    let frame = |kind: u8, flags: u8, stream: u32, payload: &[u8]| {
        let size = (payload.len() as u32).to_be_bytes();
        [&size[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
    };
    // Complete headers of `GET http://x/`.
    let request = |stream| frame(1, 5, stream, b"\x82\x84\x86\x41\x01x");
    let mut sent = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(4, 0, 0, b"")].concat();
    let last = 601;
    for stream in (1..last).step_by(2) {
        sent.extend(request(stream));
        sent.extend(frame(3, 0, stream, &8_u32.to_be_bytes()));
    }
    sent.extend(request(last));
    // Sent at once, so that the server reads all requests before it starts the first.
    let mut connection = TcpStream::connect(serving.address()).unwrap();
    connection.write_all(&sent).unwrap();
    loop {
        let mut head = [0; 9];
        connection.read_exact(&mut head).unwrap();
        let [a, b, c, kind, _, stream @ ..] = head;
        let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        connection.read_exact(&mut payload).unwrap();
        assert_ne!(kind, 7, "GOAWAY: {}", String::from_utf8_lossy(&payload));
        if kind == 0 && u32::from_be_bytes(stream) == last && !payload.is_empty() {
            assert_eq!(payload, b"here");
            break;
        }
    }
}

#[tokio::test]
async fn a_handler_that_panics_ends_its_own_request() {
    async fn panics() {
        panic!("as the test asks");
    }
    let (serving, _trigger) = start(1, Router::new().route("/panics", get(panics)));
    let address = serving.address();
    let mut client = health(address).await;
    let answer = tokio::task::spawn_blocking(move || http_get(address, "/panics")).await.unwrap();
    assert_eq!(answer, "");
    assert_eq!(check(&mut client).await, 1);
}

#[test]
fn connections_are_distributed_evenly() {
    // Each handler blocks its runtime until the other runtime is blocked too. With both connections
    // on one runtime, neither would ever be answered.
    let both = Arc::new(Barrier::new(2));
    let wait = get(move || {
        let both = Arc::clone(&both);
        async move {
            both.wait();
        }
    });
    let (serving, _trigger) = start(2, Router::new().route("/wait", wait));
    let address = serving.address();
    std::thread::scope(|scope| {
        let answers = [(); 2].map(|()| scope.spawn(move || http_get(address, "/wait")));
        for answer in answers {
            assert!(answer.join().unwrap().starts_with("HTTP/1.1 200"));
        }
    });
}

#[test]
fn a_shutdown_waits_for_the_answer_of_a_request() {
    let (entered, is_inside) = mpsc::channel();
    let go_on = Arc::new(Notify::new());
    let handler = {
        let go_on = Arc::clone(&go_on);
        get(move || {
            let (entered, go_on) = (entered.clone(), Arc::clone(&go_on));
            async move {
                entered.send(()).unwrap();
                go_on.notified().await;
                "answered"
            }
        })
    };
    let (serving, trigger) = start(1, Router::new().route("/slow", handler));
    let address = serving.address();
    let mut idle = TcpStream::connect(address).unwrap();
    let asking = std::thread::spawn(move || http_get(address, "/slow"));
    is_inside.recv().unwrap();
    trigger.request();
    // The shutdown closes the idle connection, so the server has noticed the request by now.
    assert_eq!(idle.read(&mut [0; 8]).unwrap_or(0), 0);
    go_on.notify_one();
    assert!(asking.join().unwrap().ends_with("answered"));
    serving.join();
    TcpStream::connect(address).expect_err("the listener is closed");
}
