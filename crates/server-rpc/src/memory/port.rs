//! Memory limits that the connections of one port share.
//!
//! On a store they follow from its admission control. Calls between nodes and connections without a
//! certificate have limits of their own, so that no client can take their memory.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use kiva_api::admission::{Admission, AdmissionClass};
use kiva_base::{Clock, RegionError};
use tokio::sync::Notify;

use crate::limits::{
    ANONYMOUS_MEMORY_MAX, BUFFER_MEMORY_MIN, QUEUED_FACTOR, QUEUED_MEMORY_MIN, UNREAD_FACTOR_MAX,
};
use crate::memory::queue::{PortQueue, WaiterCount};

/// Memory limits of one port.
pub(crate) struct PortMemory {
    /// Limits for clients, unless the port is that of a store.
    clients: Arc<ClientLimits>,
    /// Set by the first connection to a store.
    store: OnceLock<Arc<ClientLimits>>,
    anonymous: Arc<ClientLimits>,
    pub(crate) nodes: RequestLimits,
    pub(crate) counts: Arc<BackpressureCounts>,
    pub(crate) clock: Arc<dyn Clock>,
}

/// Admission control of a store, which its port shares.
#[derive(Clone)]
pub struct StoreAdmission {
    /// Limits of the store.
    pub limits: Admission,
    /// Counts a refusal in the store's metrics.
    pub count_refusal: Arc<dyn Fn(&RegionError) + Send + Sync>,
}

/// Other end of a connection, as far as it determines the limits.
pub(crate) enum ConnectionKind {
    /// Has no accepted certificate on a port that requires one.
    Anonymous,
    /// Connection to a store.
    Store(StoreAdmission),
    /// Connection to any other port.
    Other,
}

/// Limits for one kind of connection.
pub(crate) struct ClientLimits {
    pub(crate) requests: RequestLimits,
    pub(crate) responses: Admission,
    /// Bytes that waiting requests may have sent.
    pub(crate) queued: PortBytes,
    /// Bytes in the buffers of handlers, and the calls that wait for them to be freed.
    pub(crate) buffers: PortBytes,
    pub(crate) buffer_waiters: WaiterCount,
    pub(crate) has_freed_buffers: Notify,
}

/// Memory of requests. A request takes that for its message first, and that for its decoded fields
/// second. With a single limit, the requests that have filled it could all wait for more.
pub(crate) struct RequestLimits {
    pub(crate) messages: PortQueue,
    pub(crate) fields: PortQueue,
}

/// Bytes of all connections, and their limit.
pub(crate) struct PortBytes {
    pub(crate) used: AtomicUsize,
    pub(crate) limit: usize,
}

/// Counters of a port's metrics.
#[derive(Debug, Default)]
pub(crate) struct BackpressureCounts {
    /// Requests that had to wait for memory.
    pub(crate) waits: AtomicU64,
    /// Requests, streams and connections that were ended for making no progress.
    pub(crate) stalls: AtomicU64,
}

impl PortMemory {
    /// Creates limits of `size` bytes each for the requests of clients, for those of nodes, and for
    /// single responses. Streams of responses have twice as much.
    pub(crate) fn new(size: usize, clock: Arc<dyn Clock>) -> Self {
        let anonymous = Admission::new(ANONYMOUS_MEMORY_MAX, ANONYMOUS_MEMORY_MAX);
        Self {
            // Unlike those of a store, the clients of these ports do not repeat a refused call.
            clients: ClientLimits::new(Admission::new(size, 2 * size), QUEUED_FACTOR),
            store: OnceLock::new(),
            anonymous: ClientLimits::new(anonymous, 1),
            nodes: RequestLimits::new(size),
            counts: Arc::default(),
            clock,
        }
    }

    /// Returns the limits for a kind of connection.
    pub(crate) fn limits(&self, kind: &ConnectionKind) -> &Arc<ClientLimits> {
        match kind {
            ConnectionKind::Anonymous => &self.anonymous,
            ConnectionKind::Store(store) => {
                self.store.get_or_init(|| ClientLimits::new(store.limits.clone(), 1))
            }
            ConnectionKind::Other => &self.clients,
        }
    }
}

impl ClientLimits {
    /// Creates limits under which requests have as much memory as writes.
    fn new(responses: Admission, queued_factor: usize) -> Arc<Self> {
        let size = responses.bytes_max(AdmissionClass::Write);
        let bytes = |limit| PortBytes { used: AtomicUsize::new(0), limit };
        Arc::new(Self {
            requests: RequestLimits::new(size),
            responses,
            queued: bytes(size.saturating_mul(queued_factor).max(QUEUED_MEMORY_MIN)),
            buffers: bytes(size.saturating_mul(UNREAD_FACTOR_MAX).max(BUFFER_MEMORY_MIN)),
            buffer_waiters: WaiterCount::default(),
            has_freed_buffers: Notify::new(),
        })
    }
}

impl RequestLimits {
    fn new(size: usize) -> Self {
        Self { messages: PortQueue::new(size), fields: PortQueue::new(size) }
    }
}

impl PortBytes {
    /// Returns the share of one connection.
    pub(crate) fn share(&self) -> usize {
        self.limit / 2
    }

    /// Returns true if a connection that has `own` of the bytes may take more.
    pub(crate) fn has_room(&self, own: &AtomicUsize) -> bool {
        own.load(Ordering::Relaxed) < self.share() && self.used.load(Ordering::Relaxed) < self.limit
    }
}
