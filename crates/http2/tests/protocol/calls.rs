//! Calls between ends that follow the rules.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::join_all;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, Full};
use kiva_http2::{Http2Channel, Http2Settings, Keepalive};
use tokio::io::DuplexStream;
use tonic::Code;
use tonic::body::Body;

use crate::support::{bodies, call, channel_to, pipe_to, serve, turns, unless_stuck, until};

async fn read_h2(body: &mut h2::RecvStream) -> Bytes {
    let mut all = Vec::new();
    while let Some(data) = body.data().await {
        let data = data.expect("data");
        body.flow_control().release_capacity(data.len()).expect("received bytes");
        all.extend_from_slice(&data);
    }
    all.into()
}

/// Echoes, but refuses or resets the paths of these names.
async fn serve_h2(socket: DuplexStream) {
    let mut builder = h2::server::Builder::new();
    builder.max_concurrent_streams(5).initial_window_size(5000);
    let mut connection = builder.handshake(socket).await.expect("a handshake");
    while let Some(Ok((mut request, mut respond))) = connection.accept().await {
        tokio::spawn(async move {
            let body = read_h2(request.body_mut()).await;
            match request.uri().path() {
                "/refuse" => respond.send_reset(h2::Reason::REFUSED_STREAM),
                "/reset" => respond.send_reset(h2::Reason::INTERNAL_ERROR),
                _ => (respond.send_response(Response::new(()), false))
                    .and_then(|mut stream| stream.send_data(body, true))
                    .expect("an open stream"),
            }
        });
    }
}

#[tokio::test]
async fn the_client_keeps_to_the_windows_and_streams_of_either_server() {
    let settings = Http2Settings::MINIMAL;
    for channel in &[channel_to(serve, settings), channel_to(serve_h2, settings)] {
        // The server's limits are known after this.
        call(channel, "/", Bytes::new()).await.unwrap();
        let calls = bodies().map(async |body| {
            assert!(call(channel, "/", body.clone()).await.unwrap() == body);
        });
        unless_stuck(join_all(calls)).await.unwrap();
    }
}

#[tokio::test]
async fn h2_gets_its_headers_bodies_and_trailers_back() {
    for table_size in [4096, 0] {
        let mut builder = h2::client::Builder::new();
        builder.header_table_size(table_size).initial_max_send_streams(1).initial_window_size(999);
        let (client, connection) = builder.handshake(pipe_to(serve)).await.unwrap();
        tokio::spawn(connection);
        let calls = bodies().enumerate().map(async |(number, body)| {
            // Every byte that a value may have, and enough of them to evict entries.
            let bytes = (0x20..0x7f).chain(0x80..=0xff).chain([b'\t']).cycle().skip(1 + number / 2);
            let value = Vec::from_iter(bytes.take(300)).try_into().unwrap();
            let fields = HeaderMap::from_iter([("x-field".parse().unwrap(), value)]);
            let mut request = Request::post("http://host/").body(()).unwrap();
            request.headers_mut().clone_from(&fields);
            let mut client = client.clone().ready().await.unwrap();
            let (response, mut stream) = client.send_request(request, false).unwrap();
            stream.send_data(body.clone(), false).unwrap();
            stream.send_trailers(fields.clone()).unwrap();
            let mut response = response.await.unwrap();
            assert_eq!(*response.headers(), fields);
            assert!(read_h2(response.body_mut()).await == body);
            assert_eq!(response.body_mut().trailers().await.unwrap(), Some(fields));
        });
        unless_stuck(join_all(calls)).await.unwrap();
    }
}

#[tokio::test]
async fn cancelled_calls_and_panics_free_their_streams_and_windows() {
    let channel = channel_to(serve, Http2Settings::MINIMAL);
    let body = Bytes::from(vec![1; 50_000]);
    for _ in 0..40 {
        assert!(until(turns(100), call(&channel, "/hang", body.clone())).await.is_none());
        let failed = unless_stuck(call(&channel, "/panic", body.clone())).await.unwrap();
        assert_eq!(failed.unwrap_err().code(), Code::Internal);
    }
    assert!(unless_stuck(call(&channel, "/", body.clone())).await.unwrap().unwrap() == body);
}

/// Together the unread bodies have ten times the window of the connection.
#[tokio::test]
async fn requests_that_are_not_read_stop_no_other_call() {
    let channel = channel_to(serve, Http2Settings::MINIMAL);
    let body = Bytes::from(vec![1; 200_000]);
    let mut unread = pin!(join_all((0..10).map(|_| call(&channel, "/hang", body.clone()))));
    assert!(until(turns(1_000), &mut unread).await.is_none());
    assert!(unless_stuck(call(&channel, "/", body.clone())).await.unwrap().unwrap() == body);
}

#[tokio::test]
async fn responses_that_are_not_read_stop_no_other_call() {
    let channel = channel_to(serve, Http2Settings::MINIMAL);
    let body = Bytes::from(vec![1; 60_000]);
    let mut unread = Vec::new();
    for _ in 0..10 {
        let request = Request::new(Body::new(Full::new(body.clone())));
        unread.push(unless_stuck(channel.send(request)).await.unwrap().unwrap());
    }
    assert!(unless_stuck(call(&channel, "/", body.clone())).await.unwrap().unwrap() == body);
    for response in unread {
        assert!(unless_stuck(response.collect()).await.unwrap().unwrap().to_bytes() == body);
    }
}

#[tokio::test]
async fn a_shutdown_finishes_running_calls_while_later_ones_reconnect() {
    let channel = channel_to(serve, Http2Settings::MINIMAL);
    let later = turns(100).then(|()| call(&channel, "/", "b".into()));
    let (running, later) = tokio::join!(call(&channel, "/shutdown", "a".into()), later);
    assert_eq!([running.unwrap(), later.unwrap()], ["a", "b"]);
}

#[tokio::test]
async fn only_calls_that_no_handler_can_have_seen_count_as_unsent() {
    let settings = Http2Settings::MINIMAL;
    let refused = || async { Err(std::io::ErrorKind::ConnectionRefused.into()) }.boxed();
    let crashing = |socket| until(turns(100), serve(socket)).map(drop);
    for (channel, path, is_unsent) in [
        (Http2Channel::new("host", settings, refused), "/", true),
        (channel_to(serve_h2, settings), "/refuse", true),
        (channel_to(serve_h2, settings), "/reset", false),
        (channel_to(crashing, settings), "/hang", false),
    ] {
        let status = call(&channel, path, Bytes::new()).await.unwrap_err();
        assert_eq!(Http2Channel::is_unsent(&status), is_unsent, "{path}: {status}");
    }
}

#[tokio::test]
async fn an_unanswered_ping_ends_the_calls_to_a_dead_server() {
    let timeout = Duration::from_millis(1);
    let keepalive = Some(Keepalive { interval: timeout, timeout, while_idle: false });
    let settings = Http2Settings { keepalive, ..Http2Settings::MINIMAL };
    let dead = channel_to(|socket| std::future::pending().map(|()| drop(socket)), settings);
    let status = call(&dead, "/", Bytes::new()).await.unwrap_err();
    assert!(status.message().contains("keep-alive timed out"), "{status}");
}
