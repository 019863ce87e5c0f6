//! Raft messages in frames.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use kiva_base::StoreId;
use kiva_base::clock::BoxFuture;
use kiva_proto::kivapb::peers_client::PeersClient;
use kiva_proto::kivapb::peers_server::{Peers, PeersServer};
use kiva_proto::kivapb::{FramesRequest, FramesResponse, Greeting};
use kiva_raft::{Body, Entries, Entry, EntryId, Index, LogSlice, Message, Payload, Round, Term};
use kiva_raftstore::transport::{Content, Envelope, Feedback, Transport};
use kiva_raftstore::wire::{decode_frame, encode_frames};
use kiva_server_transport::network::{AddressResolver, StoreAddressError};
use tokio::sync::watch;
use tonic::codegen::BoxStream;
use tonic::service::Routes;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::node::{
    AddressBook, CLUSTER, Node, NodeSetup, envelope, greeting, heartbeat, serve_fake, store,
};

pub(crate) fn append(region: u64, to: u64, size: usize) -> Envelope {
    let payload = Payload::Command(Bytes::from(vec![7; size]));
    let entry = Entry { index: Index(2), term: Term(2), payload };
    let previous = EntryId::new(Term(2), Index(1));
    let slice = LogSlice::new(Term(2), previous, Entries::from(entry)).unwrap();
    envelope(region, to, Body::Append { slice, commit: Index(1), round: Round(1) })
}

/// Heartbeat round of an envelope.
fn round_of(envelope: &Envelope) -> u64 {
    match &envelope.content {
        Content::Raft(Message { body: Body::Heartbeat { round, .. }, .. }) => round.0,
        other => panic!("not a heartbeat: {other:?}"),
    }
}

#[test]
fn frames_are_compressed_only_between_zones() {
    for (zones, shrinks) in [(["a", "b"], true), (["a", "a"], false), (["a", ""], false)] {
        let address_book = AddressBook::default();
        let setup = |zone| NodeSetup::new(&address_book).in_zone(zone);
        let mut one = Node::start(1, &address_book, setup(zones[0]));
        let mut two = Node::start(2, &address_book, setup(zones[1]));
        // The first frames may leave before the receiver has asked for compression.
        for _ in 0..200 {
            one.transport.send(store(2), append(9, 2, 50_000));
            one.transport.flush();
            assert_eq!(two.events.envelope(), append(9, 2, 50_000));
        }
        let sent = one.network.traffic().sent.load(std::sync::atomic::Ordering::Relaxed);
        assert_eq!(sent < 200 * 50_000, shrinks, "{sent} bytes with {zones:?}");
    }
}

/// Covers OPT-msg-batch-wire.
#[test]
fn what_is_sent_arrives_in_order() {
    let address_book = AddressBook::default();
    let mut setup = NodeSetup::new(&address_book);
    // All 36 MiB may be queued before the link gets a core.
    setup.options.queue_bytes_max = 64 << 20;
    let mut one = Node::start(1, &address_book, setup);
    let mut two = Node::start(2, &address_book, NodeSetup::new(&address_book));
    for round in 0..500 {
        for region in 1..=4 {
            one.transport.send(store(2), heartbeat(region, 2, round));
        }
        one.transport.send(store(2), append(9, 2, 300 * round as usize));
        one.transport.flush();
    }
    let mut next = BTreeMap::new();
    let mut sizes = 0..500;
    for _ in 0..500 * 5 {
        let envelope = two.events.envelope();
        if envelope.region.get() == 9 {
            let expected = append(9, 2, 300 * sizes.next().unwrap());
            assert_eq!(envelope, expected);
            continue;
        }
        let expected = next.entry(envelope.region).or_insert(0);
        assert_eq!(envelope, heartbeat(envelope.region.get(), 2, *expected));
        *expected += 1;
    }
    assert!(two.events.is_quiet());
    assert!(one.events.is_quiet(), "nothing was lost");
}

/// Covers 2B-wire: a store returns under the same id at another address.
#[test]
fn a_store_that_comes_back_is_reached_again() {
    let address_book = AddressBook::default();
    let mut one = Node::start(1, &address_book, NodeSetup::new(&address_book));
    let mut two = Node::start(2, &address_book, NodeSetup::new(&address_book));
    one.transport.send(store(2), heartbeat(1, 2, 0));
    one.transport.flush();
    assert_eq!(round_of(&two.events.envelope()), 0);

    two.stop_serving();
    assert_eq!(one.events.feedback(), Feedback::Unreachable(store(2)));
    one.transport.send(store(2), heartbeat(1, 2, 1));
    one.transport.flush();
    let lost = one.events.feedback();
    assert_eq!(lost, Feedback::Unreachable(store(2)), "the old address is dead");

    two.serve_again(2, &address_book);
    // Messages during the backoff are lost or wait; Raft repeats them.
    let arrived = (2..2_000).any(|round| {
        one.transport.send(store(2), heartbeat(1, 2, round));
        one.transport.flush();
        two.events.has_event(Duration::from_millis(20))
    });
    assert!(arrived);
    assert!(round_of(&two.events.envelope()) >= 2);
}

/// Resolver that finds store 2 only after a signal.
#[derive(Clone)]
struct DelayedAddresses(AddressBook, watch::Receiver<bool>);

impl AddressResolver for DelayedAddresses {
    fn find(&self, store: StoreId) -> BoxFuture<'static, Result<String, StoreAddressError>> {
        let Self(address_book, mut known) = self.clone();
        Box::pin(async move {
            if store.get() == 2 {
                known.wait_for(|known| *known).await.unwrap();
            }
            address_book.find(store).await
        })
    }
}

/// Covers OPT-msg-batch-wire: a slow store does not block others.
#[test]
fn a_full_queue_drops_entries_and_blocks_no_other_store() {
    let address_book = AddressBook::default();
    let (tell, known) = watch::channel(false);
    let mut setup = NodeSetup::new(&address_book);
    setup.addresses = Arc::new(DelayedAddresses(address_book.clone(), known));
    setup.options.queue_bytes_max = 10_000;
    let mut one = Node::start(1, &address_book, setup);
    let mut two = Node::start(2, &address_book, NodeSetup::new(&address_book));
    let mut three = Node::start(3, &address_book, NodeSetup::new(&address_book));

    for region in 1..=20 {
        one.transport.send(store(2), append(region, 2, 1_000));
    }
    one.transport.send(store(3), heartbeat(1, 3, 5));
    one.transport.flush();
    assert_eq!(round_of(&three.events.envelope()), 5);
    assert!(two.events.is_quiet());

    tell.send(true).unwrap();
    // Messages that fit into the queue arrive, in their order.
    for region in 1..=9 {
        assert_eq!(two.events.envelope(), append(region, 2, 1_000));
    }
    one.transport.send(store(2), append(77, 2, 1));
    one.transport.flush();
    assert_eq!(two.events.envelope(), append(77, 2, 1), "the other eleven were dropped");
    assert!(one.events.is_quiet(), "a report would make leaders repeat the first nine");
}

/// Covers 2B-wire: a message above the size limit breaks neither the connection nor later messages.
#[test]
fn an_envelope_beyond_the_wire_limit_is_dropped_and_the_next_one_arrives() {
    let address_book = AddressBook::default();
    let mut one = Node::start(1, &address_book, NodeSetup::new(&address_book));
    let mut two = Node::start(2, &address_book, NodeSetup::new(&address_book));
    const MIB: usize = 1024 * 1024;
    for size in [4 * MIB, 25 * MIB, 22 * MIB] {
        one.transport.send(store(2), append(1, 2, size));
    }
    one.transport.flush();
    assert_eq!(two.events.envelope(), append(1, 2, 4 * MIB));
    assert_eq!(two.events.envelope(), append(1, 2, 22 * MIB));
    assert!(one.events.is_quiet(), "the link did not break");
}

#[test]
fn a_store_of_another_cluster_is_refused() {
    let address_book = AddressBook::default();
    let mut setup = NodeSetup::new(&address_book);
    setup.cluster = CLUSTER + 1;
    let mut other_cluster = Node::start(1, &address_book, setup);
    let mut two = Node::start(2, &address_book, NodeSetup::new(&address_book));
    other_cluster.transport.send(store(2), heartbeat(1, 2, 0));
    other_cluster.transport.flush();
    assert_eq!(other_cluster.events.feedback(), Feedback::Unreachable(store(2)));
    assert!(two.events.is_quiet());
}

/// Calls a store with `greeting` and `frames`, and returns the final status.
async fn call(two: &Node, greeting: Option<Greeting>, frames: Vec<Bytes>) -> Code {
    let mut client = PeersClient::connect(format!("http://{}", two.address)).await.unwrap();
    let hello = FramesRequest { greeting, ..Default::default() };
    let frames = frames.into_iter().map(|frame| FramesRequest { frame, ..Default::default() });
    let requests: Vec<_> = std::iter::once(hello).chain(frames).collect();
    let mut answers = match client.frames(stream::iter(requests)).await {
        Ok(answers) => answers.into_inner(),
        Err(status) => return status.code(),
    };
    match answers.message().await {
        Ok(_) => Code::Ok,
        Err(status) => status.code(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_for_another_store_is_refused() {
    let address_book = AddressBook::default();
    let mut two = Node::start(2, &address_book, NodeSetup::new(&address_book));
    let frame = encode_frames(&[heartbeat(1, 2, 0)], usize::MAX).remove(0);
    let foreign = Greeting { cluster_id: CLUSTER + 1, ..greeting(1, 2) };
    for (greeting, code) in [
        (Some(foreign), Code::FailedPrecondition),
        (Some(greeting(1, 3)), Code::FailedPrecondition),
        (Some(greeting(0, 2)), Code::InvalidArgument),
        (None, Code::InvalidArgument),
    ] {
        assert_eq!(call(&two, greeting, vec![frame.clone()]).await, code);
        assert!(two.events.is_quiet());
    }
    assert_eq!(call(&two, Some(greeting(1, 2)), vec![frame]).await, Code::Ok);
    assert_eq!(two.events.envelope(), heartbeat(1, 2, 0));
}

/// Both stores may have new addresses: one successful call is enough for both directions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_caller_is_answered_at_its_announced_address() {
    let mut one = Node::start(1, &AddressBook::default(), NodeSetup::new(&AddressBook::default()));
    let mut two = Node::start(2, &AddressBook::default(), NodeSetup::new(&AddressBook::default()));
    let answer = |two: &mut Node| {
        two.transport.send(store(1), heartbeat(1, 1, 4));
        two.transport.flush();
    };
    answer(&mut two);
    assert_eq!(two.events.feedback(), Feedback::Unreachable(store(1)), "the address is unknown");
    let hello = Greeting { from_address: one.address.to_string(), ..greeting(1, 2) };
    assert_eq!(call(&two, Some(hello), Vec::new()).await, Code::Ok);
    answer(&mut two);
    assert_eq!(one.events.envelope(), heartbeat(1, 1, 4));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_malformed_frame_ends_only_its_stream() {
    let address_book = AddressBook::default();
    let mut two = Node::start(2, &address_book, NodeSetup::new(&address_book));
    let frame = encode_frames(&[heartbeat(1, 2, 0)], usize::MAX).remove(0);
    let mut damaged = frame.to_vec();
    *damaged.last_mut().unwrap() ^= 1;
    let frames = vec![frame.clone(), damaged.into(), frame.clone()];
    let code = call(&two, Some(greeting(1, 2)), frames).await;
    assert_eq!(code, Code::InvalidArgument);
    assert_eq!(two.events.envelope(), heartbeat(1, 2, 0));
    assert!(two.events.is_quiet(), "what follows a damaged frame is not read");
    assert_eq!(call(&two, Some(greeting(1, 2)), vec![frame]).await, Code::Ok);
}

/// Service that counts frames and envelopes.
#[derive(Clone)]
struct Counter(Arc<watch::Sender<(usize, usize)>>);

#[tonic::async_trait]
impl Peers for Counter {
    async fn frames(
        &self,
        request: Request<Streaming<FramesRequest>>,
    ) -> Result<Response<BoxStream<FramesResponse>>, Status> {
        let mut frames = request.into_inner();
        let Self(counts) = self.clone();
        let count = async move {
            while let Some(message) = frames.message().await? {
                if message.greeting.is_none() {
                    let envelopes = decode_frame(message.frame).unwrap().len();
                    counts.send_modify(|(frames, total)| {
                        *frames += 1;
                        *total += envelopes;
                    });
                }
            }
            Ok(FramesResponse {})
        };
        Ok(Response::new(Box::pin(stream::once(count))))
    }
}

/// Covers OPT-msg-batch-wire: the heartbeats of one round are one message.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_flush_is_sent_as_one_frame() {
    let address_book = AddressBook::default();
    let (sender, mut counts) = watch::channel((0, 0));
    let counter = PeersServer::new(Counter(Arc::new(sender)));
    let _fake = serve_fake(5, &address_book, Routes::new(counter));
    let mut one = Node::start(1, &address_book, NodeSetup::new(&address_book));
    for region in 1..=5_000 {
        one.transport.send(store(5), heartbeat(region, 5, 0));
    }
    one.transport.flush();
    let (frames, _) = *counts.wait_for(|(_, envelopes)| *envelopes == 5_000).await.unwrap();
    assert_eq!(frames, 1);
}
