//! Transport between stores over gRPC: Raft messages in frames, snapshots on connections of their
//! own.
//!
//! ```text
//!   store loop ─ send* ─ flush ┬▶ control queue   ─▶ link ═══ frames ═══▶ service ─▶ inbox
//!        │                     └▶ bulk queue      ─▶ link ═══ frames ═══▶ service ─▶ inbox
//!        └────── send_snapshot ─▶ slots, rate     ─▶ call ═══ chunks ═══▶ folder  ─▶ inbox
//! ```
//!
//! A store loop never waits here: a flush moves its envelopes to the queues of each store, and a
//! separate thread sends them. One [link] per store keeps a stream open for each [`Lane`], so
//! heartbeats, votes and answers never wait behind entries. Envelopes that arrive while a frame is
//! being sent travel in the next one, so frames grow with the load and no timer delays them. A slow
//! store fills only its own queues. A small flush is written to the sockets by the loop itself,
//! which costs it less than waking that thread.
//!
//! The bulk queue holds all that Raft's windows let the leaders have in flight, so a slow link
//! slows them down. If it overflows all the same, it drops new envelopes without a report, which
//! would make every leader send again what is still queued. The follower finds the gap instead.
//!
//! A broken link drops the envelopes it has, and is reported, so that leaders probe instead of
//! replicating further. A store that was unreachable is tried again after at most
//! [`LINK_BACKOFF_MAX`](crate::limits::LINK_BACKOFF_MAX), and at once when it calls this store.
//!
//! A snapshot travels on a connection of its own, so that heartbeats never wait behind it. The
//! number of concurrent snapshots is limited at both ends, and so is the sending rate; further ones
//! wait. Both ends hold a few chunks in memory, whatever the size of the snapshot, and the leader
//! gets a report of every outcome.
//!
//! Every stream begins with a greeting: a store refuses streams from another cluster, and streams
//! meant for another store, as they occur when an address is reused. Frames and
//! snapshots between [zones] are compressed.

mod addresses;
mod backoff;
mod link;
mod queue;
mod runtime;
mod service;
mod snapshot;
mod zones;

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use std::{fmt, io};

use kiva_base::{Clock, ClusterId, IgnorePoison, StoreId};
use kiva_metrics::LabelledCounters;
use kiva_net::Dialer;
use kiva_proto::kivapb::Greeting;
use kiva_raftstore::limits::{SNAPSHOT_TIMEOUT, SNAPSHOTS_RECEIVING_MAX, SNAPSHOTS_SENDING_MAX};
use kiva_raftstore::mailbox::Inbox;
use kiva_raftstore::snapshot::{RateLimiter, RateOverride, SnapshotDir};
use kiva_raftstore::transport::{Envelope, Lane, OutgoingSnapshot, Transport};
use kiva_raftstore::wire::size_estimate;
use kiva_server_rpc::runtime::{Shutdown, Supervisor};
use tokio::sync::Semaphore;

use crate::limits::{
    INLINE_BYTES_MAX, INLINE_STORES_MAX, PEER_QUEUE_MAX, SNAPSHOT_BYTES_PER_SECOND,
};
use link::StoreLink;
use runtime::{TaskSpawner, TransportRuntime};

pub use addresses::{AddressResolver, StoreAddressError};
pub use service::PeersService;

pub use link::connect;

/// Header that names the Raft group of a call.
pub const GROUP_HEADER: &str = "kiva-group";

/// Identity of this store on the network.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LocalStore {
    /// Cluster of the store.
    pub cluster: ClusterId,
    /// Id of the store.
    pub store: StoreId,
}

/// Role of the nodes that a transport connects, by which the log names them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RemoteRole {
    /// Stores.
    Store,
    /// Members of the scheduler, or of etcd's group.
    Member,
}

impl RemoteRole {
    /// Returns the log fields `store` and `member`, of which one is set.
    fn log_fields(self, id: StoreId) -> (Option<u64>, Option<u64>) {
        match self {
            Self::Store => (Some(id.get()), None),
            Self::Member => (None, Some(id.get())),
        }
    }
}

impl fmt::Display for RemoteRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Store => "store",
            Self::Member => "member",
        })
    }
}

/// Settings of the transport between stores.
#[derive(Clone, Debug)]
pub struct TransportOptions {
    /// Opener of connections to other stores. Default: over TCP.
    pub dialer: Dialer,
    /// Address of this store, sent with each greeting, so that the other store can answer without
    /// asking the scheduler.
    pub address: Option<String>,
    /// Value of [`GROUP_HEADER`], for a second Raft group behind the same port. Default: none.
    pub group: Option<&'static str>,
    /// Zone of this node. Default: none.
    pub zone: Option<String>,
    /// Artificial round-trip time of frames between zones, for experiments. Default: none.
    pub zone_latency: Duration,
    /// Role of the other nodes. Default: stores.
    pub remote_role: RemoteRole,
    /// Capacity of the bulk queue per store, in bytes; envelopes beyond it are dropped. It should
    /// exceed the entries that all leaders have in flight. Default 40 MiB, enough for one region.
    pub queue_bytes_max: usize,
    /// Rate limit for all outgoing snapshots together. Default 100 MiB per second.
    pub snapshot_bytes_per_second: Option<NonZeroU64>,
    /// Rate that replaces it while it is set.
    pub snapshot_rate: RateOverride,
    /// Concurrent outgoing snapshots. Default 4.
    pub snapshots_sending_max: usize,
    /// Concurrent incoming snapshots. Default 8.
    pub snapshots_receiving_max: usize,
    /// Time without progress after which either end gives up a snapshot. Default 30 s.
    pub snapshot_stall_max: Duration,
    /// Seed of the jitter between connection attempts.
    pub seed: u64,
    /// Supervisor of the links.
    pub supervisor: Supervisor,
}

impl TransportOptions {
    /// Default settings with a seed.
    pub fn new(seed: u64) -> Self {
        Self {
            dialer: Dialer::Tcp,
            address: None,
            group: None,
            zone: None,
            zone_latency: Duration::ZERO,
            remote_role: RemoteRole::Store,
            queue_bytes_max: PEER_QUEUE_MAX,
            snapshot_bytes_per_second: NonZeroU64::new(SNAPSHOT_BYTES_PER_SECOND),
            snapshot_rate: RateOverride::default(),
            snapshots_sending_max: SNAPSHOTS_SENDING_MAX,
            snapshots_receiving_max: SNAPSHOTS_RECEIVING_MAX,
            snapshot_stall_max: SNAPSHOT_TIMEOUT,
            seed,
            supervisor: Supervisor::default(),
        }
    }
}

/// Transport of one store. Dropping it ends all links; unsent messages are lost.
#[must_use = "dropping it closes all links"]
pub struct Network {
    shared: Arc<Shared>,
    /// Thread that runs all sending tasks.
    _tasks: TransportRuntime,
}

/// Bytes of frames since the start, without snapshots.
#[derive(Default)]
pub struct PeerTraffic {
    /// Bytes to other stores.
    pub sent: AtomicU64,
    /// Bytes from them.
    pub received: AtomicU64,
}

/// State shared by links, snapshot tasks and the service.
struct Shared {
    local: LocalStore,
    addresses: Arc<dyn AddressResolver>,
    inbox: Inbox,
    snapshot_dir: SnapshotDir,
    clock: Arc<dyn Clock>,
    options: TransportOptions,
    spawner: TaskSpawner,
    /// One link per store that was ever sent a message. Locked only for a lookup or an insertion.
    links: Mutex<BTreeMap<StoreId, Arc<StoreLink>>>,
    link_failures: Arc<LabelledCounters<StoreId>>,
    traffic: Arc<PeerTraffic>,
    /// Slots of outgoing snapshots, granted in order.
    send_slots: Semaphore,
    /// Slots of incoming snapshots. After a short wait the sender is asked to retry.
    receive_slots: Semaphore,
    /// Rate limiter of all outgoing snapshots.
    throttle: Mutex<RateLimiter>,
}

impl Network {
    /// Starts the sending thread. Incoming messages and reports of lost ones go to `inbox`.
    pub fn start(
        local: LocalStore,
        addresses: Arc<dyn AddressResolver>,
        inbox: Inbox,
        snapshot_dir: SnapshotDir,
        clock: Arc<dyn Clock>,
        options: TransportOptions,
    ) -> io::Result<Self> {
        let tasks = TransportRuntime::start()?;
        let shared = Shared {
            local,
            addresses,
            inbox,
            snapshot_dir,
            clock,
            spawner: tasks.spawner(options.supervisor.clone()),
            links: Mutex::default(),
            link_failures: Arc::default(),
            traffic: Arc::default(),
            send_slots: Semaphore::new(options.snapshots_sending_max),
            receive_slots: Semaphore::new(options.snapshots_receiving_max),
            throttle: Mutex::new(
                RateLimiter::new(options.snapshot_bytes_per_second)
                    .with_override(options.snapshot_rate.clone()),
            ),
            options,
        };
        Ok(Self { shared: Arc::new(shared), _tasks: tasks })
    }

    /// Sending end for one store loop.
    pub fn transport(&self) -> GrpcTransport {
        GrpcTransport { shared: Arc::clone(&self.shared), outgoing: BTreeMap::new() }
    }

    /// Numbers of broken connections and failed attempts, by the other store.
    pub fn link_failures(&self) -> Arc<LabelledCounters<StoreId>> {
        Arc::clone(&self.shared.link_failures)
    }

    /// Bytes of Raft messages to and from all other stores.
    pub fn traffic(&self) -> Arc<PeerTraffic> {
        Arc::clone(&self.shared.traffic)
    }

    /// gRPC service for the port that other stores call. Its streams end with `shutdown`.
    pub fn service(&self, shutdown: Shutdown) -> PeersService {
        PeersService::new(Arc::clone(&self.shared), shutdown)
    }
}

impl Shared {
    /// Request to the same group on another store.
    fn request<T>(&self, messages: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(messages);
        if let Some(group) = self.options.group {
            request
                .metadata_mut()
                .insert(GROUP_HEADER, tonic::metadata::MetadataValue::from_static(group));
        }
        request
    }

    /// Link to a store, opened on first use.
    fn link(self: &Arc<Self>, store: StoreId) -> Arc<StoreLink> {
        let mut links = self.links();
        let link = links.entry(store).or_insert_with(|| {
            let link = Arc::new(StoreLink::new(store, self.options.queue_bytes_max));
            self.spawner.spawn(link::run(Arc::clone(&link), Arc::clone(self)));
            link
        });
        Arc::clone(link)
    }

    /// Ends the backoff of a store that has just called from `address`.
    fn mark_reachable(self: &Arc<Self>, store: StoreId, address: String) {
        self.link(store).mark_reachable(address);
    }

    fn greeting(&self, to: StoreId) -> Greeting {
        Greeting {
            cluster_id: self.local.cluster.get(),
            from_store: self.local.store.get(),
            to_store: to.get(),
            from_address: self.options.address.clone().unwrap_or_default(),
            from_zone: self.options.zone.clone().unwrap_or_default(),
        }
    }

    fn links(&self) -> MutexGuard<'_, BTreeMap<StoreId, Arc<StoreLink>>> {
        self.links.lock().ignore_poison()
    }
}

/// Sending end of one store loop.
pub struct GrpcTransport {
    shared: Arc<Shared>,
    outgoing: BTreeMap<StoreId, PendingEnvelopes>,
}

/// Envelopes of one loop for one store, until the next flush.
struct PendingEnvelopes {
    link: Arc<StoreLink>,
    /// Envelopes with their approximate sizes, by lane.
    lanes: [Vec<(usize, Envelope)>; Lane::ALL.len()],
}

impl PendingEnvelopes {
    fn size(&self) -> usize {
        self.lanes.iter().flatten().map(|(size, _)| size).sum()
    }
}

impl Transport for GrpcTransport {
    fn send(&mut self, to: StoreId, envelope: Envelope) {
        let shared = &self.shared;
        let outgoing = self.outgoing.entry(to).or_insert_with(|| PendingEnvelopes {
            link: shared.link(to),
            lanes: Default::default(),
        });
        let lane = envelope.content.lane();
        outgoing.lanes[lane as usize].push((size_estimate(&envelope), envelope));
    }

    fn flush(&mut self) {
        let sizes = self.outgoing.values().map(PendingEnvelopes::size).filter(|size| *size > 0);
        let is_small =
            sizes.clone().count() <= INLINE_STORES_MAX && sizes.sum::<usize>() <= INLINE_BYTES_MAX;
        for (store, outgoing) in &mut self.outgoing {
            for lane in Lane::ALL {
                let envelopes = &mut outgoing.lanes[lane as usize];
                if envelopes.is_empty() {
                    continue;
                }
                let sender = outgoing.link.lane(lane);
                let dropped = if is_small {
                    sender.push_inline(envelopes.drain(..))
                } else {
                    sender.push(envelopes.drain(..))
                };
                if dropped > 0 {
                    let store = store.get();
                    tracing::debug!(store, ?lane, dropped, "send queue full: dropped messages");
                }
            }
        }
    }

    fn send_snapshot(&mut self, to: StoreId, snapshot: OutgoingSnapshot) {
        snapshot::send(&self.shared, to, snapshot);
    }
}
