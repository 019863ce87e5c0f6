//! Memory of the requests and responses that one connection has in transit.
//!
//! ```text
//!  a small request or response ──▶ allowance of the connection ──▶ used up ─┐
//!  a large one ─────────────────▶ share of the connection, limit of the port ◀┘
//! ```
//!
//! A [port](crate::memory::port) has limits for [requests](crate::memory::request), for
//! [responses](crate::memory::response), and for the buffers of handlers.
//!
//! Invariants:
//!
//! - The share of a connection is half of a limit, or a single message if that is larger.
//! - The allowance involves no state that other connections use.
//! - Whoever holds memory that others wait for makes progress, or is ended.

mod requests;
mod responses;
mod uploads;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use kiva_api::admission::{AdmissionClass, AdmissionPermit};
use kiva_base::{Clock, RegionError};
use tokio::sync::{Mutex, MutexGuard, Notify};

use crate::limits::CONNECTION_ALLOWANCE;
use crate::memory::port::{BackpressureCounts, ClientLimits, ConnectionKind, PortMemory};
use crate::memory::queue::{ConnectionQueue, QueuePermit, WaiterCount};

pub use requests::{QueuedBytes, RequestPart};
use uploads::Uploads;

/// Memory that the calls of one connection take.
pub struct ConnectionMemory {
    kind: ConnectionKind,
    port: Arc<ClientLimits>,
    pub(crate) counts: Arc<BackpressureCounts>,
    clock: Arc<dyn Clock>,
    /// Used part of the allowance.
    small: AtomicUsize,
    /// Shares of the limits for requests, by [`RequestPart`].
    requests: [ConnectionQueue; 4],
    pub(crate) uploads: Uploads,
    /// Bytes that count towards the other limits of the port.
    queued: AtomicUsize,
    point_reads: AtomicUsize,
    long_reads: AtomicUsize,
    buffers: AtomicUsize,
    /// Part of the buffers that streams keep between their messages.
    stream_buffers: AtomicUsize,
    /// Line of the calls that wait for room among the buffers.
    buffer_turn: Mutex<()>,
    /// Calls and streams that wait for the client to read other responses.
    paused_calls: WaiterCount,
    paused_streams: WaiterCount,
    has_unread: Notify,
    has_read: Notify,
    /// Bytes that the socket has read and written.
    pub(crate) bytes_received: AtomicU64,
    pub(crate) bytes_sent: AtomicU64,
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
    Request { _permit: QueuePermit },
    Queued,
    Response { class: AdmissionClass, _permit: AdmissionPermit },
    Buffer,
    StreamBuffer,
}

impl ConnectionMemory {
    /// Opens the account of a connection.
    pub(crate) fn open(port: &PortMemory, kind: ConnectionKind) -> Arc<Self> {
        let limits = port.limits(&kind).clone();
        let (clients, nodes) = (&limits.requests, &port.nodes);
        let queues = [&clients.messages, &clients.fields, &nodes.messages, &nodes.fields];
        Arc::new(Self {
            kind,
            requests: queues.map(|queue| queue.share()),
            uploads: Uploads::default(),
            port: limits,
            counts: port.counts.clone(),
            clock: port.clock.clone(),
            small: AtomicUsize::new(0),
            queued: AtomicUsize::new(0),
            point_reads: AtomicUsize::new(0),
            long_reads: AtomicUsize::new(0),
            buffers: AtomicUsize::new(0),
            stream_buffers: AtomicUsize::new(0),
            buffer_turn: Mutex::new(()),
            paused_calls: WaiterCount::default(),
            paused_streams: WaiterCount::default(),
            has_unread: Notify::new(),
            has_read: Notify::new(),
            bytes_received: AtomicU64::new(0),
            bytes_sent: AtomicU64::new(0),
        })
    }

    /// Returns true if the peer may make only the calls that need no certificate.
    pub(crate) fn is_anonymous(&self) -> bool {
        matches!(self.kind, ConnectionKind::Anonymous)
    }

    /// Returns the clock of the port.
    pub fn clock(&self) -> &dyn Clock {
        &*self.clock
    }

    /// Returns the limit of the port for requests, in bytes.
    pub(crate) fn request_limit(&self) -> usize {
        self.port.responses.bytes_max(AdmissionClass::Write)
    }

    /// Returns true if a large request or response is on its way.
    pub(crate) fn has_transfer(&self) -> bool {
        self.has_unread_responses() || self.requests.iter().any(|queue| queue.taken() > 0)
    }

    /// Takes memory from the allowance, if that much is left.
    pub(crate) fn take_allowance(self: &Arc<Self>, size: usize) -> Option<HeldMemory> {
        let before = self.small.fetch_add(size, Ordering::Relaxed);
        let held = self.held_memory(size, MemorySource::Allowance);
        (before + size <= CONNECTION_ALLOWANCE).then_some(held)
    }

    /// Reserves memory that a handler keeps for as long as the client takes: the decoded commands
    /// of an unfinished frame, or the pairs behind an unread list.
    pub fn reserve_buffer(self: &Arc<Self>, size: usize) -> Result<HeldMemory, RegionError> {
        self.try_reserve_buffer(size).ok_or_else(|| {
            let all = self.port.buffers.used.load(Ordering::Relaxed);
            self.refuse(format!("unfinished frames and unread lists take {all} bytes"))
        })
    }

    /// Like [`Self::reserve_buffer`], for a caller that can [wait](Self::wait_for_buffers).
    pub(crate) fn try_reserve_buffer(self: &Arc<Self>, size: usize) -> Option<HeldMemory> {
        self.has_room_for_buffers().then(|| self.hold_buffer(size, MemorySource::Buffer))
    }

    /// Counts the buffer that a stream keeps between its messages, regardless of the limits.
    pub(crate) fn track_stream_buffer(self: &Arc<Self>, size: usize) -> HeldMemory {
        let held = self.hold_buffer(size, MemorySource::StreamBuffer);
        self.stream_buffers.fetch_add(held.size, Ordering::Relaxed);
        held
    }

    pub(crate) fn has_room_for_buffers(&self) -> bool {
        self.port.buffers.has_room(&self.buffers)
    }

    /// Waits in line until there is room for a buffer. The next call waits until the guard is gone.
    pub(crate) async fn wait_for_buffers(&self) -> MutexGuard<'_, ()> {
        self.counts.waits.fetch_add(1, Ordering::Relaxed);
        let turn = self.buffer_turn.lock().await;
        self.room_for_buffers().await;
        turn
    }

    /// Waits until there is room for a buffer.
    pub(crate) async fn room_for_buffers(&self) {
        loop {
            let has_freed = self.port.has_freed_buffers.notified();
            if self.has_room_for_buffers() {
                return;
            }
            self.port.buffer_waiters.during(has_freed).await;
        }
    }

    /// Returns true if calls wait for buffers, and the idle streams of this connection keep many.
    pub(crate) fn has_stream_buffers_in_the_way(&self) -> bool {
        self.stream_buffers.load(Ordering::Relaxed) >= self.port.buffers.share() / 4
            && self.has_buffers_in_the_way()
    }

    fn has_buffers_in_the_way(&self) -> bool {
        self.port.buffer_waiters.is_any()
            && self.buffers.load(Ordering::Relaxed) > 0
            && !self.has_room_for_buffers()
    }

    fn hold_buffer(self: &Arc<Self>, size: usize, source: MemorySource) -> HeldMemory {
        // A single buffer of any size leaves the other half to other connections.
        let size = size.min(self.port.buffers.share());
        self.buffers.fetch_add(size, Ordering::Relaxed);
        self.port.buffers.used.fetch_add(size, Ordering::Relaxed);
        self.held_memory(size, source)
    }

    fn release_buffer(&self, size: usize) {
        self.buffers.fetch_sub(size, Ordering::Relaxed);
        self.port.buffers.used.fetch_sub(size, Ordering::Relaxed);
        self.port.has_freed_buffers.notify_waiters();
    }

    /// Counts a refusal, and returns its error.
    pub fn refuse(&self, reason: String) -> RegionError {
        let busy = self.port.responses.reject(reason);
        if let ConnectionKind::Store(store) = &self.kind {
            (store.count_refusal)(&busy);
        }
        busy
    }

    fn held_memory(self: &Arc<Self>, size: usize, source: MemorySource) -> HeldMemory {
        HeldMemory { connection: self.clone(), size, source }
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
        let Self { connection, size, source } = &*self;
        match source {
            MemorySource::Allowance => _ = connection.small.fetch_sub(*size, Ordering::Relaxed),
            MemorySource::Request { .. } => {}
            MemorySource::Queued => {
                connection.queued.fetch_sub(*size, Ordering::Relaxed);
                connection.port.queued.used.fetch_sub(*size, Ordering::Relaxed);
            }
            MemorySource::Response { class, .. } => connection.release_response(*class, *size),
            MemorySource::Buffer => connection.release_buffer(*size),
            MemorySource::StreamBuffer => {
                connection.stream_buffers.fetch_sub(*size, Ordering::Relaxed);
                connection.release_buffer(*size);
            }
        }
    }
}
