//! Memory of a connection's unread responses, and the patience with a client that reads none.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use kiva_api::admission::AdmissionClass::{self, LongRead, PointRead};
use kiva_base::RegionError;

use super::{ConnectionMemory, HeldMemory, MemorySource};
use crate::limits::{
    CONTENDED_TRANSFER_TIMEOUT, LARGE_MESSAGE_SIZE_MIN, PAUSED_STREAM_TIMEOUT, TRANSFER_TIMEOUT,
    UNREAD_FACTOR_MAX,
};

impl ConnectionMemory {
    /// Reserves memory for the response to a store's read. The store holds back further reads once
    /// its limit is reached, so this rarely fails.
    pub fn reserve_read(
        self: &Arc<Self>,
        class: AdmissionClass,
        size: usize,
    ) -> Result<HeldMemory, RegionError> {
        // A single scan on a slow link must not hold back those of other connections.
        self.reserve_counting(class, size, size.min(self.share(class)))
    }

    /// Reserves memory for any other response.
    pub fn reserve_response(
        self: &Arc<Self>,
        class: AdmissionClass,
        size: usize,
    ) -> Result<HeldMemory, RegionError> {
        self.reserve_counting(class, size, size)
    }

    /// Counts a response until the client has read it, regardless of the limits.
    pub fn track_response(self: &Arc<Self>, class: AdmissionClass, size: usize) -> HeldMemory {
        self.small_response(size).unwrap_or_else(|| self.large_response(class, size, size))
    }

    /// Returns true if the connection has used up its share of a class.
    pub fn is_at_share(&self, class: AdmissionClass) -> bool {
        self.has_unread_bytes(class, self.share(class))
    }

    /// Waits until the client has read enough responses of a class to be below its share.
    pub async fn below_share(self: Arc<Self>, class: AdmissionClass) {
        self.below(class, self.share(class)).await;
    }

    /// Like [`Self::below_share`] for a new call, which waits for the responses of other ones.
    pub(crate) async fn pause_call(&self, class: AdmissionClass) {
        self.counts.waits.fetch_add(1, Ordering::Relaxed);
        self.paused_calls.during(self.below(class, self.share(class))).await;
    }

    /// Returns the wait of a stream for its next chunk, if it has to wait. Streams of small chunks
    /// have the last quarter of the share for themselves, so bulk data cannot silence them.
    pub(crate) fn pause_stream(
        self: &Arc<Self>,
        last_chunk_size: usize,
    ) -> Option<impl Future<Output = ()> + use<>> {
        let share = self.share(LongRead);
        let limit = if last_chunk_size < LARGE_MESSAGE_SIZE_MIN { share } else { share / 4 * 3 };
        let this = self.has_unread_bytes(LongRead, limit).then(|| self.clone())?;
        Some(async move { this.paused_streams.during(this.below(LongRead, limit)).await })
    }

    /// Waits until the connection has a large unread response.
    pub(crate) async fn until_unread(&self) {
        while !self.has_unread_responses() {
            self.has_unread.notified().await;
        }
    }

    /// Returns the time for which the client may leave a large response unread. Without a limit it
    /// harms nobody, like a paused reader of a watch.
    pub(crate) fn read_timeout(&self) -> Option<Duration> {
        let is_in_the_way =
            |class| self.has_unread_bytes(class, 1) && self.port.responses.is_full(class);
        let has_limit = |class| self.has_unread_bytes(class, 2 * self.share(class));
        let blocks_all = |class| has_limit(class) && is_in_the_way(class);
        if self.paused_streams.is_any() || [PointRead, LongRead].into_iter().any(blocks_all) {
            Some(PAUSED_STREAM_TIMEOUT)
        } else if self.paused_calls.is_any()
            || self.has_buffers_in_the_way()
            || [PointRead, LongRead].into_iter().any(is_in_the_way)
        {
            Some(CONTENDED_TRANSFER_TIMEOUT)
        } else {
            let is_at_share = self.is_at_share(PointRead)
                || self.is_at_share(LongRead)
                || !self.has_room_for_buffers();
            is_at_share.then_some(TRANSFER_TIMEOUT)
        }
    }

    /// Returns the memory that the unread responses of all clients take.
    #[cfg(test)]
    pub(crate) fn response_bytes_of_port(&self, class: AdmissionClass) -> usize {
        self.port.responses.bytes(class)
    }

    pub(crate) fn has_unread_responses(&self) -> bool {
        self.has_unread_bytes(PointRead, 1) || self.has_unread_bytes(LongRead, 1)
    }

    pub(super) fn release_response(&self, class: AdmissionClass, size: usize) {
        self.unread(class).fetch_sub(size, Ordering::Relaxed);
        if !self.is_at_share(class) {
            self.has_read.notify_waiters();
        }
    }

    async fn below(&self, class: AdmissionClass, limit: usize) {
        loop {
            let has_read = self.has_read.notified();
            if !self.has_unread_bytes(class, limit) {
                return;
            }
            has_read.await;
        }
    }

    fn small_response(self: &Arc<Self>, size: usize) -> Option<HeldMemory> {
        if size < LARGE_MESSAGE_SIZE_MIN { self.take_allowance(size) } else { None }
    }

    fn large_response(
        self: &Arc<Self>,
        class: AdmissionClass,
        size: usize,
        port_size: usize,
    ) -> HeldMemory {
        if self.unread(class).fetch_add(size, Ordering::Relaxed) == 0 {
            self.has_unread.notify_one();
        }
        let _permit = self.port.responses.track(class, port_size);
        self.held_memory(size, MemorySource::Response { class, _permit })
    }

    /// Counts `size` bytes for the connection, and `port_size` for its port. The work is done by
    /// now, so a response is refused only if the process would run out of memory otherwise.
    fn reserve_counting(
        self: &Arc<Self>,
        class: AdmissionClass,
        size: usize,
        port_size: usize,
    ) -> Result<HeldMemory, RegionError> {
        if let Some(held) = self.small_response(size) {
            return Ok(held);
        }
        let bytes = self.port.responses.bytes(class);
        if bytes >= self.port.responses.bytes_max(PointRead).saturating_mul(UNREAD_FACTOR_MAX) {
            return Err(self.refuse(format!("unread responses take {bytes} bytes")));
        }
        Ok(self.large_response(class, size, port_size))
    }

    fn share(&self, class: AdmissionClass) -> usize {
        self.port.responses.bytes_max(class) / 2
    }

    fn has_unread_bytes(&self, class: AdmissionClass, size: usize) -> bool {
        self.unread(class).load(Ordering::Relaxed) >= size
    }

    fn unread(&self, class: AdmissionClass) -> &AtomicUsize {
        if class == PointRead { &self.point_reads } else { &self.long_reads }
    }
}
