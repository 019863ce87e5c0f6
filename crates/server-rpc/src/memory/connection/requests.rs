//! Memory of a connection's requests, and the wait for it.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{Either, select};
use kiva_base::RegionError;
use kiva_http2::CONGESTED_WINDOW;

use super::{ConnectionMemory, HeldMemory, MemorySource};
use crate::limits::{CONNECTION_WINDOW, PAUSED_STREAM_TIMEOUT};

/// Part of a request with a limit of its own. Who holds fields must not wait for a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RequestPart {
    /// Encoded message of a client.
    Message,
    /// Its decoded fields.
    Fields,
    /// Encoded message of another node.
    NodeMessage,
    /// Its decoded fields.
    NodeFields,
}

/// Bytes of a request that nothing else counts while it waits.
#[derive(Clone, Copy, Default)]
pub struct QueuedBytes {
    /// Bytes that its handler has already.
    pub received: usize,
    /// Bytes that its client may send meanwhile.
    pub window: usize,
}

impl ConnectionMemory {
    /// Reserves memory for a part of a request, if that takes no wait.
    pub fn try_reserve(self: &Arc<Self>, part: RequestPart, size: usize) -> Option<HeldMemory> {
        let _permit = self.requests[part as usize].try_take(size)?;
        Some(self.held_memory(size, MemorySource::Request { _permit }))
    }

    /// Waits for memory for a part of a request. Fails only if the queued bytes of all waiting
    /// requests are too many, or if it may be [blocking](super::uploads) the admitted ones.
    pub async fn reserve(
        self: &Arc<Self>,
        part: RequestPart,
        size: usize,
        queued: QueuedBytes,
    ) -> Result<HeldMemory, RegionError> {
        if let Some(held) = self.try_reserve(part, size) {
            return Ok(held);
        }
        // Nodes are few, and must not be refused for what clients have sent.
        let _queued =
            (part == RequestPart::Message).then(|| self.reserve_queued(queued)).transpose()?;
        self.counts.waits.fetch_add(1, Ordering::Relaxed);
        let mut in_line = pin!(self.requests[part as usize].take(size));
        let held = |_permit| self.held_memory(size, MemorySource::Request { _permit });
        if part != RequestPart::Message {
            return Ok(held(in_line.await));
        }
        let mut silence = Duration::ZERO;
        loop {
            let silent_check = pin!(self.uploads.next_silent_check());
            if let Some(held) = self.try_reserve_out_of_turn(size) {
                return Ok(held);
            }
            if silence >= PAUSED_STREAM_TIMEOUT {
                let reason = "the connection's other requests do not arrive, and fill the memory";
                return Err(self.refuse(reason.to_owned()));
            }
            match select(in_line.as_mut(), silent_check).await {
                Either::Left((permit, _)) => return Ok(held(permit)),
                Either::Right(_) => silence = self.uploads.silence(),
            }
        }
    }

    /// Admits a request with the memory of those that wait, if its client may need that. Most of
    /// that memory remains for them.
    fn try_reserve_out_of_turn(self: &Arc<Self>, size: usize) -> Option<HeldMemory> {
        let queued = &self.port.queued;
        let has_room = queued.used.load(Ordering::Relaxed) + size <= queued.share() / 8 * 7;
        (has_room && self.uploads.have_been_silent()).then(|| self.hold_queued(size))
    }

    /// Returns true if the connection holds memory of requests while those of others wait.
    pub(crate) fn has_requests_in_the_way(&self) -> bool {
        self.requests.iter().any(|queue| queue.is_in_the_way())
    }

    /// Returns the memory that the requests of all clients take.
    #[cfg(test)]
    pub(crate) fn request_bytes_of_port(&self) -> usize {
        self.requests[..2].iter().map(|queue| queue.taken_of_port()).sum()
    }

    fn reserve_queued(self: &Arc<Self>, bytes: QueuedBytes) -> Result<HeldMemory, RegionError> {
        let queued = &self.port.queued;
        if !queued.has_room(&self.queued) {
            let all = queued.used.load(Ordering::Relaxed);
            return Err(self.refuse(format!("requests that wait for memory take {all} bytes")));
        }
        // The window of the connection stops a burst, and later streams find it congested.
        let is_congested = self.queued.load(Ordering::Relaxed) >= CONNECTION_WINDOW as usize;
        let window_max = if is_congested { CONGESTED_WINDOW as usize } else { usize::MAX };
        Ok(self.hold_queued(bytes.received + bytes.window.min(window_max)))
    }

    fn hold_queued(self: &Arc<Self>, size: usize) -> HeldMemory {
        self.queued.fetch_add(size, Ordering::Relaxed);
        self.port.queued.used.fetch_add(size, Ordering::Relaxed);
        self.held_memory(size, MemorySource::Queued)
    }
}
