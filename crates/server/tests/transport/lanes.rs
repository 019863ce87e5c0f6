//! Lanes of a link: heartbeats, votes and answers beside entries that are stuck.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;

use futures_util::stream;
use kiva_proto::kivapb::peers_server::{Peers, PeersServer};
use kiva_proto::kivapb::{FramesRequest, FramesResponse};
use kiva_raft::{Body, EntryId, Index, Round, Term, VoteReason};
use kiva_raftstore::transport::{Envelope, Feedback, Transport};
use kiva_raftstore::wire::decode_frame;
use kiva_server_rpc::runtime::ShutdownTrigger;
use tonic::codegen::BoxStream;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

use crate::frames::append;
use crate::node::{AddressBook, Node, NodeSetup, PATIENCE, envelope, heartbeat, serve_fake, store};

const MIB: usize = 1024 * 1024;

/// Reaction of a store to a stream on which an append has arrived.
#[derive(Clone, Copy)]
enum AfterAppend {
    StopReading,
    Fail,
}

/// Store that passes on its envelopes, each with the number of its stream.
struct FaultyStore {
    after_append: AfterAppend,
    arrivals: mpsc::Sender<(usize, Envelope)>,
    streams: AtomicUsize,
}

#[tonic::async_trait]
impl Peers for FaultyStore {
    async fn frames(
        &self,
        request: Request<Streaming<FramesRequest>>,
    ) -> Result<Response<BoxStream<FramesResponse>>, Status> {
        let mut frames = request.into_inner();
        let number = self.streams.fetch_add(1, Ordering::Relaxed);
        let arrivals = self.arrivals.clone();
        let after_append = self.after_append;
        let reading = async move {
            frames.message().await?.expect("a greeting");
            while let Some(message) = frames.message().await? {
                for envelope in decode_frame(message.frame).unwrap() {
                    let is_append = envelope.content.name() == "Append";
                    let _ = arrivals.send((number, envelope));
                    match after_append {
                        _ if !is_append => {}
                        AfterAppend::StopReading => std::future::pending().await,
                        AfterAppend::Fail => return Err(Status::internal("broken")),
                    }
                }
            }
            Ok(FramesResponse {})
        };
        Ok(Response::new(Box::pin(stream::once(reading))))
    }
}

/// Store 1, and a faulty store 2.
struct FaultyLink {
    one: Node,
    arrivals: mpsc::Receiver<(usize, Envelope)>,
    _two: ShutdownTrigger,
}

impl FaultyLink {
    fn new(after_append: AfterAppend) -> Self {
        let address_book = AddressBook::default();
        let (sender, arrivals) = mpsc::channel();
        let two = FaultyStore { after_append, arrivals: sender, streams: 0.into() };
        let two = PeersServer::new(two);
        let two = serve_fake(2, &address_book, Routes::new(two));
        let one = Node::start(1, &address_book, NodeSetup::new(&address_book));
        Self { one, arrivals, _two: two }
    }

    /// Sends an envelope, and returns the number of the stream on which it arrives next.
    fn pass(&mut self, envelope: Envelope) -> usize {
        self.one.transport.send(store(2), envelope.clone());
        self.one.transport.flush();
        let (stream, arrived) = self.arrivals.recv_timeout(PATIENCE).expect("an envelope");
        assert_eq!(arrived, envelope);
        stream
    }
}

#[test]
fn heartbeats_votes_and_answers_overtake_entries_that_are_stuck() {
    let mut link = FaultyLink::new(AfterAppend::StopReading);
    link.pass(append(1, 2, 1));
    // More than the windows and the queue hold.
    for region in 1..=60 {
        link.one.transport.send(store(2), append(region, 2, MIB));
    }
    let last = EntryId::new(Term(2), Index(1));
    let bodies = [
        Body::Heartbeat { commit: Index(1), round: Round(1) },
        Body::HeartbeatReply { round: Round(1) },
        Body::AppendAccepted { matched: last, round: Round(1) },
        Body::Vote { last, reason: VoteReason::Timeout },
        Body::VoteReply { granted: true },
    ];
    let streams = BTreeSet::from(bodies.map(|body| link.pass(envelope(1, 2, body))));
    assert_eq!(streams.len(), 1);
    assert!(link.one.events.is_quiet(), "nothing has failed");
}

#[test]
fn the_bulk_lane_fails_and_reconnects_alone() {
    let mut link = FaultyLink::new(AfterAppend::Fail);
    let control = link.pass(heartbeat(1, 2, 1));
    let bulk = link.pass(append(1, 2, 1));
    assert_eq!(link.one.events.feedback(), Feedback::Unreachable(store(2)));
    assert_eq!(link.pass(heartbeat(1, 2, 2)), control);
    assert!(![control, bulk].contains(&link.pass(append(1, 2, 2))));
}
