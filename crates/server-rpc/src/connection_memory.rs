//! Memory of requests and responses in transit: the limits of a port, and each connection's share.
//!
//! ```text
//!  a small request or response ──▶ allowance of the connection ──▶ used up ─┐
//!  a large one ─────────────────▶ share of the connection, limit of the port ◀┘
//! ```
//!
//! A port has a limit for [requests](crate::request_memory) and two for
//! [responses](crate::response_memory). On a store they are those of its admission control. Calls
//! between nodes and connections without a certificate have limits of their own.
//!
//! Invariants:
//!
//! - The share of a connection is half of a limit, or a single message if that is larger.
//! - The allowance involves no state that other connections use.
//! - A connection that leaves its responses unread while others are refused is closed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kiva_api::admission::{Admission, AdmissionClass, AdmissionPermit};
use kiva_base::clock::with_timeout;
use kiva_base::{Clock, Moment, RegionError};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use crate::limits::{
    ANONYMOUS_MEMORY_MAX, BUFFER_MEMORY_MIN, CONNECTION_ALLOWANCE, CONTENDED_TRANSFER_TIMEOUT,
    FIELD_WAIT_MAX, LARGE_MESSAGE_SIZE_MIN, TRANSFER_CHECK_INTERVAL, TRANSFER_TIMEOUT,
    UNREAD_FACTOR_MAX,
};

/// Memory limits of one port.
pub(crate) struct PortMemory {
    /// Limits for clients, unless the port is that of a store.
    clients: Admission,
    nodes: Admission,
    anonymous: Admission,
    /// Bytes in the buffers of handlers.
    buffers: Arc<AtomicUsize>,
    clock: Arc<dyn Clock>,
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

/// Memory that the calls of one connection take.
pub struct ConnectionMemory {
    kind: ConnectionKind,
    admission: Admission,
    nodes: Admission,
    clock: Arc<dyn Clock>,
    /// Used part of the allowance.
    small: AtomicUsize,
    /// Bytes that count towards the limits of the port.
    requests: AtomicUsize,
    point_reads: AtomicUsize,
    long_reads: AtomicUsize,
    buffers: AtomicUsize,
    port_buffers: Arc<AtomicUsize>,
    /// Queue of the large requests that are about to be decoded.
    field_bytes: Arc<Semaphore>,
    unread: Mutex<UnreadResponses>,
    has_unread: Notify,
    has_read: Notify,
}

/// Responses that count towards the limits of the port.
#[derive(Default)]
struct UnreadResponses {
    next_number: u64,
    /// Time and class of each, the oldest first.
    by_number: BTreeMap<u64, (Moment, AdmissionClass)>,
}

/// Memory that counts until this is dropped.
#[must_use = "dropped memory does not count"]
pub struct HeldMemory {
    connection: Arc<ConnectionMemory>,
    size: usize,
    source: MemorySource,
}

enum MemorySource {
    Allowance,
    Buffer,
    /// Share of a class. A response has its number among the unread ones.
    Share {
        class: AdmissionClass,
        number: Option<u64>,
        _permit: AdmissionPermit,
    },
    Nodes {
        _permit: AdmissionPermit,
    },
}

impl PortMemory {
    /// Creates limits of `size` bytes each for the requests of clients, for those of nodes, and for
    /// single responses. Streams of responses have twice as much.
    pub(crate) fn new(size: usize, clock: Arc<dyn Clock>) -> Self {
        Self {
            clients: Admission::new(size, 2 * size),
            nodes: Admission::new(size, 0),
            anonymous: Admission::new(ANONYMOUS_MEMORY_MAX, ANONYMOUS_MEMORY_MAX),
            buffers: Arc::default(),
            clock,
        }
    }

    /// Returns the clock of all deadlines of the port.
    pub(crate) fn clock(&self) -> &dyn Clock {
        &*self.clock
    }

    /// Opens the account of a connection.
    pub(crate) fn connection(&self, kind: ConnectionKind) -> Arc<ConnectionMemory> {
        let admission = match &kind {
            ConnectionKind::Anonymous => &self.anonymous,
            ConnectionKind::Store(store) => &store.limits,
            ConnectionKind::Other => &self.clients,
        };
        Arc::new(ConnectionMemory {
            admission: admission.clone(),
            field_bytes: Semaphore::new(field_bytes_max(admission)).into(),
            kind,
            nodes: self.nodes.clone(),
            clock: self.clock.clone(),
            small: AtomicUsize::new(0),
            requests: AtomicUsize::new(0),
            point_reads: AtomicUsize::new(0),
            long_reads: AtomicUsize::new(0),
            buffers: AtomicUsize::new(0),
            port_buffers: self.buffers.clone(),
            unread: Mutex::default(),
            has_unread: Notify::new(),
            has_read: Notify::new(),
        })
    }
}

fn field_bytes_max(admission: &Admission) -> usize {
    (admission.bytes_max(AdmissionClass::IncomingRequest) / 4).min(u32::MAX as usize)
}

impl ConnectionMemory {
    /// Returns true if the peer may make only the calls that need no certificate.
    pub(crate) fn is_anonymous(&self) -> bool {
        matches!(self.kind, ConnectionKind::Anonymous)
    }

    /// Returns the clock of the port.
    pub fn clock(&self) -> &dyn Clock {
        &*self.clock
    }

    /// Returns the limits that the connection shares with others.
    pub fn admission(&self) -> &Admission {
        &self.admission
    }

    /// Takes memory from the allowance, if that much is left.
    pub(crate) fn take_allowance(self: &Arc<Self>, size: usize) -> Option<HeldMemory> {
        let before = self.small.fetch_add(size, Ordering::Relaxed);
        let held = self.held_memory(size, MemorySource::Allowance);
        (before + size <= CONNECTION_ALLOWANCE).then_some(held)
    }

    /// Returns true if a request of this size would not be refused.
    pub fn has_room_for_request(&self, size: usize) -> bool {
        let class = AdmissionClass::IncomingRequest;
        self.fits_share(class, size) && !self.admission.is_full(class)
    }

    /// Waits in line for memory for the fields of a request. The other half of the share stays for
    /// requests that arrive meanwhile. `None` after [`FIELD_WAIT_MAX`].
    pub(crate) async fn wait_for_fields(&self, size: usize) -> Option<OwnedSemaphorePermit> {
        let permits = size.min(field_bytes_max(&self.admission)) as u32;
        let turn = self.field_bytes.clone().acquire_many_owned(permits);
        with_timeout(&*self.clock, FIELD_WAIT_MAX, turn).await?.ok()
    }

    /// Returns true if others are refused for memory of a class, and this connection has some.
    pub(crate) fn is_in_the_way(&self, class: AdmissionClass) -> bool {
        self.held(class).load(Ordering::Relaxed) > 0 && self.admission.is_full(class)
    }

    /// Returns true if the requests of this connection take a quarter of its share.
    pub(crate) fn has_large_requests(&self) -> bool {
        let limit = self.admission.bytes_max(AdmissionClass::IncomingRequest);
        self.requests.load(Ordering::Relaxed) >= limit / 8
    }

    /// Reserves memory for a request of a client.
    pub fn reserve_request(self: &Arc<Self>, size: usize) -> Result<HeldMemory, RegionError> {
        let class = AdmissionClass::IncomingRequest;
        self.check_share(class, size)?;
        let permit = self.admit(class, size)?;
        Ok(self.hold(class, size, None, permit))
    }

    /// Counts memory of a request regardless of the limits.
    pub fn track_request(self: &Arc<Self>, size: usize) -> HeldMemory {
        let class = AdmissionClass::IncomingRequest;
        self.hold(class, size, None, self.admission.track(class, size))
    }

    /// Reserves memory for a request of another node, which no client can take.
    pub(crate) fn reserve_for_node(
        self: &Arc<Self>,
        size: usize,
    ) -> Result<HeldMemory, RegionError> {
        let _permit = self.nodes.admit(AdmissionClass::IncomingRequest, size)?;
        Ok(self.held_memory(size, MemorySource::Nodes { _permit }))
    }

    /// Reserves memory of the port that is no part of the share.
    pub fn admit(
        &self,
        class: AdmissionClass,
        size: usize,
    ) -> Result<AdmissionPermit, RegionError> {
        self.admission.admit(class, size).inspect_err(|busy| self.count_refusal(busy))
    }

    /// Reserves memory that a handler keeps for as long as the client takes: the decoded commands
    /// of an unfinished frame, or the pairs behind an unread list. A refusal ends the call, so the
    /// limit is generous.
    pub fn reserve_buffer(self: &Arc<Self>, size: usize) -> Result<HeldMemory, RegionError> {
        let share = self.buffer_share();
        // A single buffer of any size leaves the other half to other connections.
        let size = size.min(share);
        let own = self.buffers.fetch_add(size, Ordering::Relaxed);
        let all = self.port_buffers.fetch_add(size, Ordering::Relaxed);
        let held = self.held_memory(size, MemorySource::Buffer);
        if own >= share || all >= 2 * share {
            return Err(self.refuse(format!("unfinished frames and unread lists take {all} bytes")));
        }
        Ok(held)
    }

    fn buffer_share(&self) -> usize {
        let requests = self.admission.bytes_max(AdmissionClass::IncomingRequest);
        requests.saturating_mul(UNREAD_FACTOR_MAX).max(BUFFER_MEMORY_MIN) / 2
    }

    /// Reserves memory for the response to a read that the client repeats if the server is busy.
    /// The work is done by now, so it is refused only beyond the share, or at twice the port's
    /// limit.
    pub fn reserve_read(
        self: &Arc<Self>,
        class: AdmissionClass,
        size: usize,
    ) -> Result<HeldMemory, RegionError> {
        if let Some(held) = self.small_response(size) {
            return Ok(held);
        }
        self.check_share(class, size)?;
        self.check_unread(class, self.admission.bytes_max(class).saturating_mul(2))?;
        Ok(self.large_response(class, size))
    }

    /// Reserves memory for any other response. Its loss looks like a failure of the call, so it is
    /// refused only if the process would run out of memory otherwise.
    pub fn reserve_response(
        self: &Arc<Self>,
        class: AdmissionClass,
        size: usize,
    ) -> Result<HeldMemory, RegionError> {
        if let Some(held) = self.small_response(size) {
            return Ok(held);
        }
        let limit = self.admission.bytes_max(AdmissionClass::PointRead);
        self.check_unread(class, limit.saturating_mul(UNREAD_FACTOR_MAX))?;
        Ok(self.large_response(class, size))
    }

    /// Counts a response until the client has read it, regardless of the limits.
    pub fn track_response(self: &Arc<Self>, class: AdmissionClass, size: usize) -> HeldMemory {
        self.small_response(size).unwrap_or_else(|| self.large_response(class, size))
    }

    /// Returns true if the connection has used up its share of a class.
    pub fn is_at_share(&self, class: AdmissionClass) -> bool {
        !self.fits_share(class, 1)
    }

    /// Waits until the client has read enough responses of a class to be below its share.
    pub async fn below_share(self: Arc<Self>, class: AdmissionClass) {
        loop {
            let has_read = self.has_read.notified();
            if !self.is_at_share(class) {
                return;
            }
            has_read.await;
        }
    }

    /// Resolves when a response has been unread for too long. Only the end of the connection frees
    /// its memory. A paused reader, such as that of a watch, is left alone while it harms nobody.
    pub(crate) async fn overdue(&self) {
        loop {
            self.has_unread.notified().await;
            while !self.unread().by_number.is_empty() {
                self.clock.sleep(TRANSFER_CHECK_INTERVAL).await;
                if self.has_overdue_response() {
                    return;
                }
            }
        }
    }

    fn has_overdue_response(&self) -> bool {
        let now = self.clock.now();
        let unread = self.unread();
        let has_full_buffers = self.buffers.load(Ordering::Relaxed) >= self.buffer_share();
        let ages = unread.by_number.values().map(|&(since, class)| (now.since(since), class));
        ages.take_while(|(age, _)| *age >= CONTENDED_TRANSFER_TIMEOUT).any(|(age, class)| {
            self.is_in_the_way(class)
                || (age >= TRANSFER_TIMEOUT && (has_full_buffers || self.is_at_share(class)))
        })
    }

    fn small_response(self: &Arc<Self>, size: usize) -> Option<HeldMemory> {
        if size < LARGE_MESSAGE_SIZE_MIN { self.take_allowance(size) } else { None }
    }

    fn large_response(self: &Arc<Self>, class: AdmissionClass, size: usize) -> HeldMemory {
        let mut unread = self.unread();
        if unread.by_number.is_empty() {
            self.has_unread.notify_one();
        }
        let number = unread.next_number;
        unread.next_number += 1;
        unread.by_number.insert(number, (self.clock.now(), class));
        self.hold(class, size, Some(number), self.admission.track(class, size))
    }

    fn fits_share(&self, class: AdmissionClass, size: usize) -> bool {
        let held = self.held(class).load(Ordering::Relaxed);
        held == 0 || held + size <= self.admission.bytes_max(class) / 2
    }

    fn check_share(&self, class: AdmissionClass, size: usize) -> Result<(), RegionError> {
        if self.fits_share(class, size) {
            return Ok(());
        }
        let held = self.held(class).load(Ordering::Relaxed);
        let what = match class {
            AdmissionClass::IncomingRequest => "requests",
            _ => "unread responses",
        };
        Err(self.refuse(format!("the {what} of this connection take {held} bytes")))
    }

    fn check_unread(&self, class: AdmissionClass, limit: usize) -> Result<(), RegionError> {
        let bytes = self.admission.bytes(class);
        if bytes < limit {
            return Ok(());
        }
        Err(self.refuse(format!("unread responses take {bytes} bytes")))
    }

    fn refuse(&self, reason: String) -> RegionError {
        let busy = self.admission.reject(reason);
        self.count_refusal(&busy);
        busy
    }

    fn count_refusal(&self, busy: &RegionError) {
        if let ConnectionKind::Store(store) = &self.kind {
            (store.count_refusal)(busy);
        }
    }

    fn hold(
        self: &Arc<Self>,
        class: AdmissionClass,
        size: usize,
        number: Option<u64>,
        _permit: AdmissionPermit,
    ) -> HeldMemory {
        self.held(class).fetch_add(size, Ordering::Relaxed);
        self.held_memory(size, MemorySource::Share { class, number, _permit })
    }

    fn held_memory(self: &Arc<Self>, size: usize, source: MemorySource) -> HeldMemory {
        HeldMemory { connection: self.clone(), size, source }
    }

    fn held(&self, class: AdmissionClass) -> &AtomicUsize {
        match class {
            AdmissionClass::PointRead => &self.point_reads,
            AdmissionClass::LongRead => &self.long_reads,
            _ => &self.requests,
        }
    }

    fn unread(&self) -> MutexGuard<'_, UnreadResponses> {
        self.unread.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl HeldMemory {
    /// Returns the size in bytes.
    pub fn size(&self) -> usize {
        self.size
    }
}

impl Drop for HeldMemory {
    fn drop(&mut self) {
        let connection = &self.connection;
        match self.source {
            MemorySource::Allowance => _ = connection.small.fetch_sub(self.size, Ordering::Relaxed),
            MemorySource::Share { class, number, .. } => {
                connection.held(class).fetch_sub(self.size, Ordering::Relaxed);
                if let Some(number) = number {
                    connection.unread().by_number.remove(&number);
                    if !connection.is_at_share(class) {
                        connection.has_read.notify_waiters();
                    }
                }
            }
            MemorySource::Buffer => {
                connection.buffers.fetch_sub(self.size, Ordering::Relaxed);
                connection.port_buffers.fetch_sub(self.size, Ordering::Relaxed);
            }
            MemorySource::Nodes { .. } => {}
        }
    }
}
