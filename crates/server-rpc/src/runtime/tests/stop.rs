//! The end of an orderly shutdown.

use super::*;

const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
const PING: u8 = 6;

/// A closed socket would answer with a reset, which drops what the client has not received yet.
#[tokio::test]
async fn a_connection_takes_input_until_its_client_closes_it() {
    let TestPort { address, _trigger: trigger, .. } = TestPort::start();
    let mut socket = TcpStream::connect(address).await.unwrap();
    socket.write_all(&[&kiva_http2::PREFACE[..], &SETTINGS].concat()).await.unwrap();
    let mut head = [0; 9];
    while socket.read_exact(&mut head).await.is_ok() {
        trigger.request();
        let mut payload = vec![0; head[2].into()];
        socket.read_exact(&mut payload).await.unwrap();
        if head[3] == PING {
            head[4] = 1;
            socket.write_all(&[&head[..], &payload].concat()).await.unwrap();
        }
    }
    // More than the buffers of the kernel take.
    socket.write_all(&vec![0; 32 << 20]).await.unwrap();
}

#[test]
fn the_tasks_of_a_runtime_go_on_during_its_cleanup() {
    let (done, cleaned) = std::sync::mpsc::channel();
    let cleanup = move || {
        let done = done.clone();
        tokio::spawn(async move { done.send(()) }).map(drop).boxed()
    };
    let make = move || PortService::from_router(Router::new()).with_cleanup(cleanup.clone());
    let listener = Listener::from(TcpListener::bind("127.0.0.1:0").unwrap());
    let (trigger, stop) = shutdown();
    let server = serve("test", listener, 2, make, stop).unwrap();
    trigger.request();
    server.join();
    assert_eq!(cleaned.try_iter().count(), 2);
}
