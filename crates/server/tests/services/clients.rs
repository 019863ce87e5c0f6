//! Requests in the forms that TiKV's clients use: frames with many large commands, and compressed
//! messages.
#![expect(clippy::unwrap_used, reason = "what fails in a test fails the test")]

use std::future::poll_fn;
use std::io::Write;

use axum::body::Body;
use axum::http;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::StreamExt;
use futures_util::stream::{self, LocalBoxStream};
use http_body_util::BodyExt;
use kiva_proto::kvrpcpb::{RawGetResponse, RawPutResponse};
use kiva_proto::pdpb::{GetRegionRequest, GetRegionResponse, TsoRequest, TsoResponse};
use kiva_proto::tikvpb::batch_commands_request::Request as BatchRequest;
use kiva_proto::tikvpb::batch_commands_request::request::Cmd as Command;
use kiva_proto::tikvpb::batch_commands_response::response::Cmd as Reply;
use kiva_proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse};
use prost::Message;
use tonic::transport::Channel;
use tower::Service;

use crate::cluster::{Cluster, get, put};

/// Frame of commands, with their positions as ids.
pub(crate) fn frame(commands: impl IntoIterator<Item = Command>) -> BatchCommandsRequest {
    let requests: Vec<_> =
        commands.into_iter().map(|command| BatchRequest { cmd: Some(command) }).collect();
    BatchCommandsRequest { request_ids: (0..requests.len() as u64).collect(), requests }
}

/// Replies to `count` commands, in the order of their ids.
async fn replies(
    mut frames: impl StreamExt<Item = BatchCommandsResponse> + Unpin,
    count: usize,
) -> Vec<Reply> {
    let mut replies = Vec::new();
    while replies.len() < count {
        let frame = frames.next().await.expect("it goes on");
        replies.extend(frame.request_ids.into_iter().zip(frame.responses));
    }
    replies.sort_by_key(|(id, _)| *id);
    assert!(replies.iter().map(|(id, _)| *id).eq(0..count as u64), "each is answered once");
    replies.into_iter().map(|(_, reply)| reply.cmd.expect("it is served")).collect()
}

/// Clients put up to 128 commands into a frame, whatever their size.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frames_are_as_large_as_clients_like() {
    let cluster = Cluster::start("1");
    let mut store = cluster.store_client().await;
    let context = cluster.context().await;
    let key = |number: usize| format!("key {number}");
    let value = |number: usize| format!("{number:04}").repeat(50_000);
    let mut commands: Vec<_> =
        (0..126).map(|at| Command::RawPut(put(&context, &key(at), &value(at)))).collect();
    // A command above the size limit is refused alone.
    commands.push(Command::RawPut(put(&context, "large", &"x".repeat(17 << 20))));
    commands.push(Command::RawGet(get(&context, "nothing")));
    let frames = stream::iter([frame(commands)]).chain(stream::pending());
    let answers = store.batch_commands(frames).await.unwrap().into_inner();
    let replies = replies(answers.map(|frame| frame.expect("the stream goes on")), 128).await;
    let (served, rest) = replies.split_at(126);
    let done = Reply::RawPut(RawPutResponse::default());
    assert!(served.iter().all(|reply| *reply == done), "{served:?}");
    let [Reply::RawPut(large), Reply::RawGet(nothing)] = rest else { panic!("{rest:?}") };
    assert!(large.error.contains("is above the limit of 16777216 bytes"), "{large:?}");
    assert!(nothing.not_found);
    for at in [0, 7, 125] {
        let found = store.raw_get(get(&context, &key(at))).await.unwrap().into_inner();
        assert!(found.value == value(at), "{}", key(at));
    }
}

/// Compressed message with its gRPC header.
fn compressed(message: &impl Message) -> Bytes {
    let mut encoder = GzEncoder::new(vec![0; 5], Compression::fast());
    encoder.write_all(&message.encode_to_vec()).unwrap();
    let mut framed = encoder.finish().unwrap();
    let size = (framed.len() - 5) as u32;
    framed[0] = 1;
    framed[1..5].copy_from_slice(&size.to_be_bytes());
    framed.into()
}

/// Sends a compressed message, and returns the messages of the response. None of them is
/// compressed.
async fn ask<A: Message + Default + 'static>(
    channel: &mut Channel,
    method: &str,
    message: &impl Message,
) -> LocalBoxStream<'static, A> {
    let messages = stream::iter([Ok::<_, std::convert::Infallible>(compressed(message))]);
    let request = http::Request::post(format!("http://server/{method}"))
        .header("content-type", "application/grpc")
        .header("grpc-encoding", "gzip")
        .header("grpc-accept-encoding", "gzip")
        .body(tonic::body::Body::new(Body::from_stream(messages)))
        .expect("it is well formed");
    poll_fn(|context| channel.poll_ready(context)).await.expect("it is connected");
    let answer = channel.call(request).await.expect("it has headers");
    assert_eq!(answer.headers().get("grpc-status"), None, "{answer:?}");
    stream::unfold((answer.into_body(), Vec::new()), async |(mut body, mut rest)| {
        loop {
            if let Some((&[0, a, b, c, d], message)) = rest.split_first_chunk()
                && let size = u32::from_be_bytes([a, b, c, d]) as usize
                && let Some(message) = message.get(..size)
            {
                let answer = A::decode(message).expect("it is well formed");
                rest.drain(..5 + size);
                return Some((answer, (body, rest)));
            }
            let piece = body.frame().await?.expect("it goes on").into_data().ok()?;
            rest.extend(piece);
        }
    })
    .boxed_local()
}

/// Clients have an option to compress every request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compressed_requests_are_read() {
    let cluster = Cluster::start("1");
    let mut store = cluster.channel().await;
    let context = cluster.context().await;
    let store = &mut store;
    let value = "value ".repeat(100_000);
    let mut put_answers = ask(store, "tikvpb.Tikv/RawPut", &put(&context, "k", &value)).await;
    assert_eq!(put_answers.next().await, Some(RawPutResponse::default()));
    let mut found = ask::<RawGetResponse>(store, "tikvpb.Tikv/RawGet", &get(&context, "k")).await;
    assert!(found.next().await.expect("an answer").value == value);

    let batch = frame([
        Command::RawPut(put(&context, "a", &value)),
        Command::RawPut(put(&context, "b", "small")),
        Command::RawGet(get(&context, "k")),
    ]);
    let answers = ask(store, "tikvpb.Tikv/BatchCommands", &batch).await;
    let [Reply::RawPut(large), Reply::RawPut(small), Reply::RawGet(found)] =
        &replies(answers, 3).await[..]
    else {
        panic!("in their order");
    };
    assert_eq!([large, small], [&RawPutResponse::default(); 2]);
    assert!(found.value == value);

    let mut scheduler = cluster.scheduler_channel().await;
    let header = Some(cluster.header().await);
    let region = GetRegionRequest { header: header.clone(), ..Default::default() };
    let mut regions = ask(&mut scheduler, "pdpb.PD/GetRegion", &region).await;
    let region: GetRegionResponse = regions.next().await.expect("an answer");
    assert_eq!(region.region.expect("the first").id, context.region_id);
    let tso = TsoRequest { header, count: 3, ..Default::default() };
    let mut timestamps = ask::<TsoResponse>(&mut scheduler, "pdpb.PD/Tso", &tso).await;
    assert_eq!(timestamps.next().await.expect("an answer").count, 3);
}
