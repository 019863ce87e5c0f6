//! Store without loops: the tests take its messages out of a mailbox.

use std::collections::{BTreeMap, VecDeque};
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use axum::Router;
use kiva_base::clock::BoxFuture;
use kiva_base::{Clock, ClusterId, Epoch, Moment, Peer, PeerId, PeerRole, RegionId, StoreId};
use kiva_proto::kivapb::Greeting;
use kiva_raft::{Body, Index, Message, NodeId, Round, Term};
use kiva_raftlog::disk::{Disk, MemoryDisk};
use kiva_raftstore::mailbox::{Inbox, Mailbox, MailboxWaker};
use kiva_raftstore::message::StoreMsg;
use kiva_raftstore::snapshot::{ReceivedSnapshot, SnapshotDir};
use kiva_raftstore::transport::{Content, Envelope, Feedback};
use kiva_server_rpc::clock::SystemClock;
use kiva_server_rpc::runtime::{
    PortService, RunningServer, Shutdown, ShutdownTrigger, serve, shutdown,
};
use kiva_server_transport::network::{
    AddressResolver, GrpcTransport, LocalStore, Network, StoreAddressError, TransportOptions,
};
use tonic::service::Routes;

/// Longer than any operation here takes, so that a failing test ends.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

pub(crate) const CLUSTER: u64 = 7;

pub(crate) fn store(id: u64) -> StoreId {
    StoreId::new(id).unwrap()
}

pub(crate) fn peer(id: u64, at: u64) -> Peer {
    Peer { id: PeerId::new(id).unwrap(), store: store(at), role: PeerRole::Voter }
}

/// Envelope from store 1 to store `to`, for a region with a peer on each.
pub(crate) fn envelope(region: u64, to: u64, body: Body) -> Envelope {
    let from = peer(region * 10 + 1, 1);
    let to = peer(region * 10 + to, to);
    let node = |peer: Peer| NodeId::new(peer.id.get()).unwrap();
    let content = Content::Raft(Message { from: node(from), to: node(to), term: Term(2), body });
    Envelope::new(RegionId::new(region).unwrap(), from, to, Epoch::FIRST, content)
}

pub(crate) fn heartbeat(region: u64, to: u64, round: u64) -> Envelope {
    envelope(region, to, Body::Heartbeat { commit: Index(1), round: Round(round) })
}

pub(crate) fn greeting(from: u64, to: u64) -> Greeting {
    Greeting { cluster_id: CLUSTER, from_store: from, to_store: to, ..Greeting::default() }
}

/// Addresses of all stores. Lookups of other ids fail.
#[derive(Clone, Default)]
pub(crate) struct AddressBook(Arc<Mutex<BTreeMap<StoreId, SocketAddr>>>);

impl AddressBook {
    pub(crate) fn note(&self, id: u64, address: SocketAddr) {
        self.0.lock().unwrap().insert(store(id), address);
    }
}

impl AddressResolver for AddressBook {
    fn find(&self, store: StoreId) -> BoxFuture<'static, Result<String, StoreAddressError>> {
        let found = self.0.lock().unwrap().get(&store).map(SocketAddr::to_string);
        Box::pin(async move {
            found.ok_or_else(|| StoreAddressError {
                store,
                reason: "it is not in the address book".into(),
            })
        })
    }
}

/// Parts of a store, with defaults that a test can replace.
pub(crate) struct NodeSetup {
    pub(crate) cluster: u64,
    pub(crate) addresses: Arc<dyn AddressResolver>,
    pub(crate) options: TransportOptions,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) clock: Arc<dyn Clock>,
}

impl NodeSetup {
    pub(crate) fn new(address_book: &AddressBook) -> Self {
        Self {
            cluster: CLUSTER,
            addresses: Arc::new(address_book.clone()),
            options: TransportOptions::new(1),
            disk: Arc::new(MemoryDisk::new()),
            clock: Arc::new(SystemClock),
        }
    }

    pub(crate) fn in_zone(mut self, zone: &str) -> Self {
        self.options.zone = Some(zone.to_owned()).filter(|zone| !zone.is_empty());
        self
    }
}

/// Store that serves its peers.
pub(crate) struct Node {
    pub(crate) transport: GrpcTransport,
    pub(crate) address: SocketAddr,
    pub(crate) events: Events,
    pub(crate) network: Network,
    serving: Option<(ShutdownTrigger, RunningServer)>,
}

impl Node {
    /// Starts a store and registers its address.
    pub(crate) fn start(id: u64, address_book: &AddressBook, setup: NodeSetup) -> Self {
        let mailbox = Mailbox::new();
        let bell = Arc::new(MailboxSignal::default());
        mailbox.set_waker(bell.clone());
        let NodeSetup { cluster, addresses, options, disk, clock } = setup;
        let me = LocalStore { cluster: ClusterId::new(cluster).unwrap(), store: store(id) };
        let inbox = Inbox::new(Arc::from([mailbox.clone()]));
        let folder = SnapshotDir::open(disk, Moment::default()).unwrap();
        let network = Network::start(me, addresses, inbox, folder, clock, options).unwrap();
        let (trigger, stop) = shutdown();
        let service = network.service(stop.clone());
        let (address, serving) = listen(Routes::new(service.into_server()), stop);
        address_book.note(id, address);
        Self {
            transport: network.transport(),
            address,
            events: Events { mailbox, bell, taken: VecDeque::new() },
            network,
            serving: Some((trigger, serving)),
        }
    }

    /// Stops the server and closes its connections.
    pub(crate) fn stop_serving(&mut self) {
        if let Some((trigger, serving)) = self.serving.take() {
            trigger.request();
            serving.join();
        }
    }

    /// Starts the server again on another port.
    pub(crate) fn serve_again(&mut self, id: u64, address_book: &AddressBook) {
        let (trigger, stop) = shutdown();
        let service = self.network.service(stop.clone());
        let (address, serving) = listen(Routes::new(service.into_server()), stop);
        address_book.note(id, address);
        self.address = address;
        self.serving = Some((trigger, serving));
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.stop_serving();
    }
}

pub(crate) fn listen(routes: Routes, stop: Shutdown) -> (SocketAddr, RunningServer) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let make = move || PortService::new(routes.clone(), Router::new());
    let serving = serve("peers", listener, 1, make, stop).unwrap();
    (serving.address(), serving)
}

/// Starts another service under the id of a store. It ends with the trigger.
pub(crate) fn serve_fake(id: u64, address_book: &AddressBook, routes: Routes) -> ShutdownTrigger {
    let (trigger, stop) = shutdown();
    let (address, _) = listen(routes, stop);
    address_book.note(id, address);
    trigger
}

/// Messages to the loops of a store.
pub(crate) struct Events {
    mailbox: Mailbox,
    bell: Arc<MailboxSignal>,
    taken: VecDeque<StoreMsg>,
}

/// Signal that the mailbox has new messages.
#[derive(Default)]
struct MailboxSignal {
    is_rung: Mutex<bool>,
    changed: Condvar,
}

impl MailboxWaker for MailboxSignal {
    fn wake(&self) {
        *self.is_rung.lock().unwrap() = true;
        self.changed.notify_one();
    }
}

impl MailboxSignal {
    /// Waits up to `patience` for a signal; true if there was one since the last call.
    fn wait(&self, patience: Duration) -> bool {
        let rung = self.is_rung.lock().unwrap();
        let (mut rung, _) =
            self.changed.wait_timeout_while(rung, patience, |is_rung| !*is_rung).unwrap();
        std::mem::take(&mut rung)
    }
}

impl Events {
    pub(crate) fn next(&mut self) -> StoreMsg {
        self.has_event(PATIENCE);
        self.taken.pop_front().expect("no event in time")
    }

    /// True if there is no event yet.
    pub(crate) fn is_quiet(&mut self) -> bool {
        !self.has_event(Duration::ZERO)
    }

    /// Waits up to `patience` for an event; true if there is one.
    pub(crate) fn has_event(&mut self, patience: Duration) -> bool {
        while self.taken.is_empty() && self.bell.wait(patience) {
            self.mailbox.take(&mut self.taken);
        }
        !self.taken.is_empty()
    }

    /// Next envelope; other events before it are skipped.
    pub(crate) fn envelope(&mut self) -> Envelope {
        loop {
            if let StoreMsg::Envelope(envelope) = self.next() {
                return envelope;
            }
        }
    }

    /// Next feedback; other events before it are skipped.
    pub(crate) fn feedback(&mut self) -> Feedback {
        loop {
            if let StoreMsg::Feedback(feedback) = self.next() {
                return feedback;
            }
        }
    }

    /// Next snapshot; other events before it are skipped.
    pub(crate) fn snapshot(&mut self) -> (Envelope, ReceivedSnapshot) {
        loop {
            if let StoreMsg::Snapshot(envelope, received) = self.next() {
                return (envelope, received);
            }
        }
    }
}
