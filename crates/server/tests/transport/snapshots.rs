//! Snapshots, each on a connection of its own.

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use kiva_base::clock::BoxFuture;
use kiva_base::{Clock, Epoch, KeyRange, Moment, Region, RegionId, Timestamp};
use kiva_engine::EngineError;
use kiva_proto::kivapb::peers_client::PeersClient;
use kiva_proto::kivapb::peers_server::{Peers, PeersServer};
use kiva_proto::kivapb::{SendSnapshotRequest, SendSnapshotResponse};
use kiva_raft::{Body, EntryId, Index, Snapshot, Term};
use kiva_raftlog::disk::{Disk, DiskOperation, MemoryDisk};
use kiva_raftstore::meta::{RegionRecord, encode_region};
use kiva_raftstore::snapshot::{SnapshotBuilder, SnapshotId, SnapshotMeta};
use kiva_raftstore::transport::{Envelope, Feedback, OutgoingSnapshot, Transport};
use kiva_raftstore::wire::encode_frames;
use tokio::time::timeout;
use tonic::service::Routes;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::node::{
    AddressBook, Node, NodeSetup, PATIENCE, envelope, greeting, heartbeat, peer, serve_fake, store,
};
use crate::parts::{Gate, GeneratedView, WatchedDisk};

const MIB: usize = 1024 * 1024;

/// Region with peers on stores 1 and 2.
fn region(id: u64) -> Region {
    let peers = vec![peer(id * 10 + 1, 1), peer(id * 10 + 2, 2)];
    let id = RegionId::new(id).unwrap();
    Region { id, range: KeyRange::ALL, epoch: Epoch::FIRST, peers }
}

/// Snapshot of a region at an index, for its peer on store `to`.
fn snapshot(id: u64, index: u64, to: u64, view: &GeneratedView) -> OutgoingSnapshot {
    let record = RegionRecord::new(region(id));
    let snapshot = Snapshot {
        last: EntryId::new(Term(2), Index(index)),
        membership: record.membership.clone(),
        data: encode_region(&record).into(),
    };
    let envelope = envelope(id, to, Body::Snapshot(Box::new(snapshot)));
    let size = view.pairs * view.value_size as u64;
    OutgoingSnapshot { envelope, view: Arc::new(view.clone()), size }
}

fn ended(region: u64, to: u64, arrived: bool) -> Feedback {
    let to = peer(region * 10 + to, to);
    let region = RegionId::new(region).unwrap();
    Feedback::SnapshotSent { region, to, arrived }
}

/// Starts stores 1 and 2. The second receives snapshots on `disk`.
fn start_pair(address_book: &AddressBook, disk: Arc<dyn Disk>) -> (Node, Node) {
    let one = Node::start(1, address_book, NodeSetup::new(address_book));
    (one, Node::start(2, address_book, NodeSetup { disk, ..NodeSetup::new(address_book) }))
}

fn names(disk: &dyn Disk) -> Vec<String> {
    disk.list().unwrap().iter().map(|name| name.as_str().to_owned()).collect()
}

/// Covers OPT-snap-own-stream, OPT-snap-report, 2C-snapshot-big for 50 MiB: while the receiver's
/// disk is blocked, messages still arrive, and the sender reads only a few chunks ahead.
#[test]
fn a_snapshot_blocks_no_messages_and_takes_little_memory() {
    let address_book = AddressBook::default();
    let gate = Gate::default();
    let before = gate.clone();
    let disk = Arc::new(WatchedDisk::new(move |write| {
        if write == 3 {
            before.pass()
        }
    }));
    let (mut one, mut two) = start_pair(&address_book, disk);
    let view = GeneratedView::new(500, MIB / 10);

    let sent = snapshot(4, 17, 2, &view);
    one.transport.send_snapshot(store(2), sent.clone());
    gate.wait_for_arrival();
    for round in 0..2_000 {
        one.transport.send(store(2), heartbeat(4, 2, round));
        one.transport.flush();
        assert_eq!(two.events.envelope(), heartbeat(4, 2, round));
    }
    let read = view.bytes_read();
    let is_quiet = one.events.is_quiet();
    gate.open();
    assert!(read < 16 * MIB as u64, "{read} bytes were in transit");
    assert!(is_quiet);
    let (envelope, received) = two.events.snapshot();
    assert_eq!(envelope, sent.envelope);
    assert_eq!(received.totals().pairs, 500);
    assert!(received.totals().bytes > 500 * (MIB / 10) as u64);
    assert_eq!(received.meta().range, KeyRange::ALL);
    assert_eq!(one.events.feedback(), ended(4, 2, true));
}

#[test]
fn a_snapshot_between_zones_arrives_whole() {
    let address_book = AddressBook::default();
    let mut one = Node::start(1, &address_book, NodeSetup::new(&address_book).in_zone("a"));
    let mut two = Node::start(2, &address_book, NodeSetup::new(&address_book).in_zone("b"));
    for round in 0..100 {
        one.transport.send(store(2), heartbeat(4, 2, round));
        one.transport.flush();
        two.events.envelope();
    }
    one.transport.send_snapshot(store(2), snapshot(4, 17, 2, &GeneratedView::new(50, MIB / 10)));
    assert_eq!(two.events.snapshot().1.totals().pairs, 50);
    assert_eq!(one.events.feedback(), ended(4, 2, true));
}

/// One snapshot is stuck at the receiver's disk, and another waits for its slot.
#[test]
fn a_slow_receiver_pins_no_outdated_view() {
    let address_book = AddressBook::default();
    let gate = Gate::default();
    let before = gate.clone();
    let disk = Arc::new(WatchedDisk::new(move |write| {
        if write == 10 {
            before.pass()
        }
    }));
    let mut two =
        Node::start(2, &address_book, NodeSetup { disk, ..NodeSetup::new(&address_book) });
    let mut setup = NodeSetup::new(&address_book);
    setup.options.snapshots_sending_max = 1;
    setup.options.snapshot_stall_max = 2 * PATIENCE;
    let mut one = Node::start(1, &address_book, setup);
    // The channel closes with the last copy of the view.
    let (held, released) = mpsc::sync_channel::<()>(0);
    let before = Arc::new(move |_| Ok(&held).map(|_| ()));
    let view = GeneratedView { is_outdated: true, before, ..GeneratedView::new(300, MIB / 10) };
    one.transport.send_snapshot(store(2), snapshot(4, 17, 2, &view));
    gate.wait_for_arrival();
    one.transport.send_snapshot(store(2), snapshot(5, 17, 2, &view));
    drop(view);
    let released = released.recv_timeout(PATIENCE);
    gate.open();
    assert_eq!(released, Err(mpsc::RecvTimeoutError::Disconnected));
    assert_eq!(one.events.feedback(), ended(5, 2, false));
    assert_eq!(one.events.feedback(), ended(4, 2, true));
    assert_eq!(two.events.snapshot().1.totals().pairs, 300);
}

#[test]
fn a_snapshot_is_not_spooled_while_its_receiver_has_no_slot() {
    let address_book = AddressBook::default();
    let mut setup = NodeSetup::new(&address_book);
    setup.options.snapshots_receiving_max = 0;
    let _two = Node::start(2, &address_book, setup);
    let mut one = Node::start(1, &address_book, NodeSetup::new(&address_book));
    let view = GeneratedView { is_outdated: true, ..GeneratedView::new(300, MIB / 10) };
    one.transport.send_snapshot(store(2), snapshot(4, 17, 2, &view));
    assert_eq!(one.events.feedback(), ended(4, 2, false));
    assert!(view.bytes_read() < 16 * MIB as u64, "{}", view.bytes_read());
}

/// Covers 2C-send-lost, OPT-snap-report: the sender's engine fails half-way.
#[test]
fn a_snapshot_that_breaks_half_way_leaves_nothing_and_may_be_sent_again() {
    let address_book = AddressBook::default();
    let disk = Arc::new(MemoryDisk::new());
    let (mut one, mut two) = start_pair(&address_book, disk.clone());
    let broken = || Err(EngineError::Malformed("a block"));
    let view = GeneratedView::new(100, MIB / 10).with(60, broken);
    one.transport.send_snapshot(store(2), snapshot(4, 17, 2, &view));
    assert_eq!(one.events.feedback(), ended(4, 2, false));
    assert!(two.events.is_quiet());

    // The receiver may detect the end later than the sender, and refuses until then.
    let view = GeneratedView::new(100, MIB / 10);
    loop {
        one.transport.send_snapshot(store(2), snapshot(4, 18, 2, &view));
        if one.events.feedback() == ended(4, 2, true) {
            break;
        }
    }
    let (_, received) = two.events.snapshot();
    assert_eq!(received.id().last.index, Index(18));
    assert_eq!(names(&*disk), ["4-2-18.snapshot"]);
}

/// Covers OPT-snap-report: the receiver's disk fails, or the store is unknown.
#[test]
fn every_failure_is_reported() {
    let address_book = AddressBook::default();
    let disk = Arc::new(MemoryDisk::new());
    let (mut one, mut two) = start_pair(&address_book, disk.clone());
    let view = GeneratedView::new(10, MIB / 10);
    for operation in [DiskOperation::Write, DiskOperation::Sync, DiskOperation::SyncDirectory] {
        disk.fail_next(operation);
        one.transport.send_snapshot(store(2), snapshot(4, 17, 2, &view));
        assert_eq!(one.events.feedback(), ended(4, 2, false), "{operation:?}");
        assert_eq!(names(&*disk), [""; 0], "{operation:?}");
    }
    one.transport.send_snapshot(store(3), snapshot(4, 17, 3, &view));
    assert_eq!(one.events.feedback(), ended(4, 3, false), "the address of store 3 is unknown");
    address_book.note(3, two.address);
    one.transport.send_snapshot(store(3), snapshot(4, 17, 3, &view));
    assert_eq!(one.events.feedback(), ended(4, 3, false), "store 2 is not store 3");
    assert!(two.events.is_quiet());
}

/// A receiver without disk space refuses, and the sender retries for a while.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_waits_until_the_receiver_has_room() {
    let address_book = AddressBook::default();
    let disk = MemoryDisk::new();
    let (mut one, mut two) = start_pair(&address_book, Arc::new(disk.clone()));
    let view = GeneratedView::new(100, MIB / 10);
    let sent = snapshot(4, 17, 2, &view);
    // The snapshot needs 10 MiB twice: as a file, and in the engine.
    disk.set_capacity(15 * MIB as u64);
    let code = call(&two, messages(&sent.envelope, &view), false).await;
    assert_eq!(code, Code::ResourceExhausted);
    one.transport.send_snapshot(store(2), sent);
    assert!(one.events.is_quiet());
    disk.set_capacity(25 * MIB as u64);
    assert_eq!(one.events.feedback(), ended(4, 2, true));
    assert_eq!(two.events.snapshot().1.id().last.index, Index(17));
}

/// Covers 2C-receive-concurrent.
#[test]
fn of_two_senders_for_one_region_one_is_refused() {
    let address_book = AddressBook::default();
    let gate = Gate::default();
    let before_pair = gate.clone();
    let first_write = Gate::default();
    first_write.open();
    let on_write = first_write.clone();
    let disk = Arc::new(WatchedDisk::new(move |_| on_write.pass()));
    let (mut one, mut two) = start_pair(&address_book, disk);
    let mut three = Node::start(3, &address_book, NodeSetup::new(&address_book));
    let slow = GeneratedView::new(100, MIB / 10).with(60, move || {
        before_pair.pass();
        Ok(())
    });
    one.transport.send_snapshot(store(2), snapshot(4, 17, 2, &slow));
    first_write.wait_for_arrival();
    let other = GeneratedView::new(100, MIB / 10);
    three.transport.send_snapshot(store(2), snapshot(4, 18, 2, &other));
    assert_eq!(three.events.feedback(), ended(4, 2, false));
    three.transport.send_snapshot(store(2), snapshot(5, 18, 2, &other));
    assert_eq!(three.events.feedback(), ended(5, 2, true), "another region is not affected");

    gate.open();
    assert_eq!(one.events.feedback(), ended(4, 2, true));
    let arrived: Vec<_> = (0..2).map(|_| two.events.snapshot().1.id().to_string()).collect();
    assert_eq!(arrived, ["5-2-18", "4-2-17"]);
}

/// Covers OPT-snap-limits: at the sender, and at the receiver with independent senders.
#[test]
fn no_more_than_the_limit_travel_at_once_and_all_arrive() {
    for (sending_max, receiving_max) in [(2, 8), (4, 1)] {
        let address_book = AddressBook::default();
        let mut setup = NodeSetup::new(&address_book);
        let disk = WatchedDisk::new(|_| {});
        setup.disk = Arc::new(disk.clone());
        setup.options.snapshots_receiving_max = receiving_max;
        let mut two = Node::start(2, &address_book, setup);
        let mut senders: Vec<_> = [1, 3]
            .map(|id| {
                let mut setup = NodeSetup::new(&address_book);
                setup.options.snapshots_sending_max = sending_max;
                setup.options.seed = id;
                Node::start(id, &address_book, setup)
            })
            .into();
        let view = GeneratedView::new(10, MIB / 5);
        for (number, sender) in (0..).zip(&mut senders) {
            for id in 1..=25 {
                let sent = snapshot(number * 25 + id, 17, 2, &view);
                sender.transport.send_snapshot(store(2), sent);
            }
        }
        let arrived: BTreeSet<_> = (0..50).map(|_| two.events.snapshot().0.region).collect();
        assert_eq!(arrived.len(), 50);
        for sender in &mut senders {
            for _ in 0..25 {
                let feedback = sender.events.feedback();
                assert!(matches!(feedback, Feedback::SnapshotSent { arrived: true, .. }));
            }
        }
        let most = disk.unfinished_max();
        assert!(most <= receiving_max.min(2 * sending_max), "{most} at once");
    }
}

/// Covers OPT-snap-existing: a snapshot that the receiver has is not sent again.
#[test]
fn a_present_snapshot_is_delivered_without_its_data() {
    let address_book = AddressBook::default();
    let mut one = Node::start(1, &address_book, NodeSetup::new(&address_book));
    let mut two = Node::start(2, &address_book, NodeSetup::new(&address_book));
    let view = GeneratedView::new(100, MIB / 10);
    one.transport.send_snapshot(store(2), snapshot(4, 17, 2, &view));
    assert_eq!(one.events.feedback(), ended(4, 2, true));
    let gate = Gate::default();
    let before = gate.clone();
    let endless = GeneratedView::new(100, MIB / 10).with(60, move || {
        before.pass();
        Ok(())
    });
    one.transport.send_snapshot(store(2), snapshot(4, 17, 2, &endless));
    assert_eq!(one.events.feedback(), ended(4, 2, true));
    gate.open();
    let ids: Vec<_> = (0..2).map(|_| two.events.snapshot().1.id().to_string()).collect();
    assert_eq!(ids, ["4-2-17", "4-2-17"]);
}

/// Service that accepts calls and reads nothing.
#[derive(Clone)]
struct Stalled;

#[tonic::async_trait]
impl Peers for Stalled {
    async fn send_snapshot(
        &self,
        request: Request<Streaming<SendSnapshotRequest>>,
    ) -> Result<Response<SendSnapshotResponse>, Status> {
        let _unread = request.into_inner();
        std::future::pending().await
    }
}

/// Covers OPT-snap-timeout for the sender.
#[test]
fn a_receiver_that_stalls_is_given_up() {
    let address_book = AddressBook::default();
    let _fake = serve_fake(2, &address_book, Routes::new(PeersServer::new(Stalled)));
    let mut setup = NodeSetup::new(&address_book);
    setup.options.snapshot_stall_max = Duration::from_millis(50);
    let mut one = Node::start(1, &address_book, setup);
    let view = GeneratedView::new(500, MIB / 10);
    one.transport.send_snapshot(store(2), snapshot(4, 17, 2, &view));
    assert_eq!(one.events.feedback(), ended(4, 2, false));
    assert!(view.bytes_read() < 16 * MIB as u64);
}

/// Messages of a valid snapshot: the announcement, then the chunks.
fn messages(envelope: &Envelope, view: &GeneratedView) -> Vec<SendSnapshotRequest> {
    let id = SnapshotId { region: envelope.region, last: EntryId::new(Term(2), Index(17)) };
    let size = view.pairs * view.value_size as u64;
    let range = KeyRange::ALL;
    let record = Bytes::new();
    let collected = Timestamp::ZERO;
    let meta = SnapshotMeta { id, range, record, size, gc_watermark: collected };
    let mut builder = SnapshotBuilder::new(Arc::new(view.clone()), meta);
    let announcement = SendSnapshotRequest {
        greeting: Some(greeting(1, 2)),
        envelope: encode_frames(std::slice::from_ref(envelope), usize::MAX).remove(0),
        ..Default::default()
    };
    let mut messages = vec![announcement];
    while let Some(chunk) = builder.next_chunk().unwrap() {
        let chunk = chunk.encoded().clone();
        messages.push(SendSnapshotRequest { chunk, ..Default::default() });
    }
    messages
}

async fn call(two: &Node, messages: Vec<SendSnapshotRequest>, then_hang: bool) -> Code {
    let mut client = PeersClient::connect(format!("http://{}", two.address)).await.unwrap();
    let messages = stream::iter(messages);
    let messages =
        if then_hang { messages.chain(stream::pending()).boxed() } else { messages.boxed() };
    let answer = timeout(PATIENCE, client.send_snapshot(messages)).await;
    answer.expect("an answer in time").map_or_else(|status| status.code(), |_| Code::Ok)
}

/// Covers 2C-receive-corrupt, OPT-snap-checksum for the transport between stores.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn chunks_that_are_not_the_snapshot_are_refused() {
    let address_book = AddressBook::default();
    let mut setup = NodeSetup::new(&address_book);
    let disk = Arc::new(MemoryDisk::new());
    setup.disk = disk.clone();
    let mut two = Node::start(2, &address_book, setup);
    let view = GeneratedView::new(50, MIB / 10);
    let good = snapshot(4, 17, 2, &view).envelope;
    let messages = messages(&good, &view);
    assert!(messages.len() > 5, "an announcement, a head, pairs, a tail");

    let mut flipped = messages.clone();
    let mut bytes = flipped[3].chunk.to_vec();
    bytes[5_000] ^= 1;
    flipped[3].chunk = bytes.into();
    let mut missing = messages.clone();
    missing.remove(3);
    let mut repeated = messages.clone();
    repeated.insert(3, messages[3].clone());
    let cut = messages[..messages.len() - 1].to_vec();
    for refused in [flipped, missing, repeated, cut] {
        assert_eq!(call(&two, refused, false).await, Code::DataLoss);
        assert_eq!(names(&*disk), [""; 0]);
    }

    let announce = |envelopes: &[Envelope]| {
        let mut messages = messages.clone();
        messages[0].envelope = encode_frames(envelopes, usize::MAX).remove(0);
        messages
    };
    let elsewhere = snapshot(4, 17, 3, &view).envelope;
    let newer = snapshot(4, 18, 2, &view).envelope;
    for wrong in [
        vec![elsewhere],
        vec![newer],
        vec![heartbeat(4, 2, 1)],
        vec![good.clone(), heartbeat(4, 2, 1)],
    ] {
        assert_eq!(call(&two, announce(&wrong), false).await, Code::InvalidArgument);
    }
    let mut stranger = messages.clone();
    stranger[0].greeting = Some(greeting(1, 3));
    assert_eq!(call(&two, stranger, false).await, Code::FailedPrecondition);
    assert!(two.events.is_quiet());

    assert_eq!(call(&two, messages, false).await, Code::Ok);
    assert_eq!(two.events.snapshot().0, good);
    assert_eq!(names(&*disk), ["4-2-17.snapshot"]);
}

/// Covers OPT-snap-timeout for the receiver.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sender_that_stalls_is_given_up() {
    let address_book = AddressBook::default();
    let mut setup = NodeSetup::new(&address_book);
    let disk = Arc::new(MemoryDisk::new());
    setup.disk = disk.clone();
    setup.options.snapshot_stall_max = Duration::from_millis(50);
    let mut two = Node::start(2, &address_book, setup);
    let view = GeneratedView::new(50, MIB / 10);
    let envelope = snapshot(4, 17, 2, &view).envelope;
    let begun = messages(&envelope, &view)[..3].to_vec();
    assert_eq!(call(&two, begun, true).await, Code::DeadlineExceeded);
    assert_eq!(names(&*disk), [""; 0]);
    assert!(two.events.is_quiet());
}

/// Clock that stands still, and records the requested waits.
#[derive(Default)]
struct StoppedClock {
    waits: Mutex<Vec<Duration>>,
}

impl Clock for StoppedClock {
    fn now(&self) -> Moment {
        Moment::after_start(Duration::from_secs(1_000))
    }

    fn wall_ms(&self) -> u64 {
        0
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.waits.lock().unwrap().push(duration);
        Box::pin(std::future::ready(()))
    }
}

/// Covers OPT-snap-rate: no chunk is sent before the rate allows it.
#[test]
fn a_snapshot_waits_for_the_rate() {
    let address_book = AddressBook::default();
    let clock = Arc::new(StoppedClock::default());
    let mut setup = NodeSetup::new(&address_book);
    setup.clock = clock.clone();
    setup.options.snapshot_bytes_per_second = NonZeroU64::new(MIB as u64);
    let mut one = Node::start(1, &address_book, setup);
    let _two = Node::start(2, &address_book, NodeSetup::new(&address_book));
    let view = GeneratedView::new(100, MIB / 10);
    one.transport.send_snapshot(store(2), snapshot(4, 17, 2, &view));
    assert_eq!(one.events.feedback(), ended(4, 2, true));
    // Ten chunks and the end, each after the wait for all before it; the clock stands still.
    let waits = clock.waits.lock().unwrap();
    assert!(waits.is_sorted());
    assert_eq!(waits.last().unwrap().as_secs(), 9);
    assert!(waits.len() >= 9, "{waits:?}");
}
