//! Flow control of received data (RFC 9113 §5.2), without a socket or a clock.
//!
//! Windows bound the bytes that have arrived and that no reader has taken. They have to be small
//! for a request that waits for memory, and large for a transfer over a distant link:
//!
//! | a stream | may have unread |
//! |---|---|
//! | is new | the initial window; on a distant link the full one, which saves a round trip |
//! | is read, and [expects](crate::IncomingBody::expect) more | that much, up to the full one |
//! | has been read for a whole window | the full one, doubled while the round trip limits it |
//! | is on a congested connection | [`CONGESTED_WINDOW`], plus what it has grown or expects |
//!
//! A connection is congested once unread streams take half of its window. The peer decides which
//! stream gets the rest, so they would soon take all, and stop the streams that are read. Therefore
//! the initial window of all streams shrinks (§6.9.2), and the connection gets room for them.
//!
//! Invariant: the unread bytes of a connection never exceed one and a half times its window, plus
//! `growth_max`, plus [`CONGESTED_WINDOW`] for each stream.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use crate::frame::{CONNECTION, ErrorCode, NUMBER_MAX, ensure, payload_size, setting};
use crate::limits::{CONGESTED_WINDOW, DISTANT_ROUND_TRIP};
use crate::output::OutputBuffer;
use crate::settings::Http2Settings;

/// Payload of the ping that measures the round trip.
pub(crate) const PROBE_PING: [u8; payload_size::PING] = *b"how far?";

/// An update of a connection's window is due when 1/16 of it has been read.
const UPDATE_SHARE: u32 = 16;

/// Part of a connection's window that the readers of its streams reach.
pub(crate) struct SharedWindow {
    /// Bytes that were read since the last round.
    released: AtomicU32,
    /// Released bytes that trigger a `WINDOW_UPDATE`. Unread streams may hold most of the window,
    /// so it is a small part of it.
    update_size: u32,
    /// Initial window of a stream, as last announced.
    initial: AtomicU32,
    /// Sum of the growth of all open streams.
    growth: AtomicU32,
}

/// Receive window of a connection.
pub(crate) struct ConnectionWindow {
    settings: Http2Settings,
    /// Data that the peer may still send.
    left: u32,
    unread: u32,
    is_congested: bool,
    is_distant: bool,
    /// Time of the latest read, since the start of the connection.
    pub(crate) now: Duration,
    /// Shortest round trip so far; longer ones include queues. Zero without a sample.
    round_trip: Duration,
    samples: u32,
    /// Time of the frame whose answer is the next sample.
    probed_at: Option<Duration>,
}

/// Position of the reader of a stream, in bytes from its start.
#[derive(Default)]
pub(crate) struct ReadPosition {
    consumed: AtomicU64,
    /// Position up to which the reader has memory.
    expected: AtomicU64,
    /// Position from which a `WINDOW_UPDATE` is due.
    update_at: AtomicU64,
}

/// Receive window of a stream.
pub(crate) struct StreamWindow {
    received: u64,
    /// Sum of its updates. The peer may send that much beyond the initial window.
    granted: u64,
    /// Size beyond the initial window.
    growth: u32,
    /// Time and position from which the reader's rate is measured.
    measured_since: Duration,
    measured_from: u64,
}

impl SharedWindow {
    pub(crate) fn new(settings: &Http2Settings) -> Self {
        Self {
            released: AtomicU32::new(0),
            update_size: settings.connection_window / UPDATE_SHARE,
            initial: settings.initial_window.into(),
            growth: AtomicU32::new(0),
        }
    }

    /// Notes that bytes have left the memory of the connection. Returns true if an update is due.
    pub(crate) fn release(&self, size: u32) -> bool {
        let before = self.released.fetch_add(size, Ordering::Relaxed);
        // Only the reader that crosses the threshold wakes the connection.
        before < self.update_size && before + size >= self.update_size
    }

    pub(crate) fn initial(&self) -> u32 {
        self.initial.load(Ordering::Relaxed)
    }

    fn growth(&self) -> u32 {
        self.growth.load(Ordering::Relaxed)
    }
}

impl ConnectionWindow {
    /// Creates the window of a connection that sends its settings now.
    pub(crate) fn new(settings: Http2Settings) -> Self {
        Self {
            settings,
            left: settings.connection_window,
            unread: 0,
            is_congested: false,
            is_distant: false,
            now: Duration::ZERO,
            round_trip: Duration::ZERO,
            samples: 0,
            probed_at: Some(Duration::ZERO),
        }
    }

    pub(crate) fn on_data(&mut self, size: u32) -> Result<(), ErrorCode> {
        self.left = self.left.checked_sub(size).ok_or(ErrorCode::FlowControl)?;
        self.unread += size;
        Ok(())
    }

    /// Takes the acknowledgement of the first settings as the first sample of the round trip.
    pub(crate) fn on_settings_ack(&mut self) {
        if self.samples == 0 {
            self.on_probe_ack();
        }
    }

    pub(crate) fn on_probe_ack(&mut self) {
        let Some(sent) = self.probed_at.take() else { return };
        let sample = self.now - sent;
        self.round_trip = if self.samples == 0 { sample } else { self.round_trip.min(sample) };
        self.samples += 1;
    }

    /// Sends the updates that are due. Returns true if the initial window has changed.
    pub(crate) fn update(
        &mut self,
        shared: &SharedWindow,
        streams: usize,
        output: &mut OutputBuffer,
    ) -> bool {
        let window = self.settings.connection_window;
        self.unread -= shared.released.swap(0, Ordering::Relaxed);
        // Two thresholds, so that a connection near one does not send settings in every round.
        self.is_congested = self.unread >= if self.is_congested { window / 4 } else { window / 2 };

        // The settings go first, so that the peer cannot give the new room to unread streams.
        let initial = if self.is_congested { CONGESTED_WINDOW } else { self.uncongested_initial() };
        let has_changed = initial != shared.initial();
        if has_changed {
            shared.initial.store(initial, Ordering::Relaxed);
            output.settings(&[(setting::INITIAL_WINDOW_SIZE, initial)]);
        }

        // Grown streams bring their own room, or they would take that of the others.
        let mut size = u64::from(window + shared.growth());
        if self.is_congested {
            // Shrinking takes back nothing that has arrived, and unread streams may have filled the
            // whole window by now. The others need room beyond it.
            size += u64::from(window / 2) + streams as u64 * u64::from(CONGESTED_WINDOW);
        }
        // The peer would end the connection at a larger one (§6.9.1).
        let size = size.min(NUMBER_MAX.into()) as u32;
        // A grant cannot be revoked. A window that has become smaller only gets no update for a
        // while.
        let due = size.saturating_sub(self.unread + self.left);
        if due >= shared.update_size {
            self.left += due;
            output.window_update(CONNECTION, due);
        }
        has_changed
    }

    fn uncongested_initial(&self) -> u32 {
        if self.is_distant { self.settings.stream_window } else { self.settings.initial_window }
    }

    /// Notes that a message has to wait for an update of its window.
    fn on_large_message(&mut self, output: &mut OutputBuffer) {
        if self.is_distant || self.round_trip < DISTANT_ROUND_TRIP {
            return;
        }
        // The first sample includes the start of the client, so it takes a second one.
        self.is_distant = self.samples > 1;
        if !self.is_distant {
            self.probe(output);
        }
    }

    fn probe(&mut self, output: &mut OutputBuffer) {
        // One at a time: all have the same payload, so their answers could not be told apart.
        if self.probed_at.is_none() {
            self.probed_at = Some(self.now);
            output.ping(PROBE_PING);
        }
    }
}

impl ReadPosition {
    pub(crate) fn new(shared: &SharedWindow) -> Self {
        Self { update_at: u64::from(shared.initial() / 4).into(), ..Self::default() }
    }

    /// Advances the position. Returns true if an update is due.
    pub(crate) fn consume(&self, size: u32) -> bool {
        let consumed = self.consumed.fetch_add(size.into(), Ordering::SeqCst) + u64::from(size);
        consumed >= self.update_at.load(Ordering::SeqCst)
    }

    /// Notes that the reader has memory for `size` more bytes. Returns true if an update may be
    /// due.
    pub(crate) fn expect(&self, size: usize) -> bool {
        let expected = self.consumed.load(Ordering::SeqCst).saturating_add(size as u64);
        self.expected.swap(expected, Ordering::SeqCst) != expected
            && expected > self.update_at.load(Ordering::SeqCst)
    }
}

impl StreamWindow {
    pub(crate) fn new(connection: &ConnectionWindow) -> Self {
        Self {
            received: 0,
            granted: 0,
            growth: 0,
            measured_since: connection.now,
            measured_from: 0,
        }
    }

    /// Counts a frame. A shrunk window is not enforced: Go's client acknowledges the settings ahead
    /// of frames that it has counted against the old ones.
    pub(crate) fn on_data(
        &mut self,
        size: u32,
        connection: &ConnectionWindow,
    ) -> Result<(), ErrorCode> {
        self.received += u64::from(size);
        let limit = self.granted + u64::from(connection.uncongested_initial());
        ensure(self.received <= limit, ErrorCode::FlowControl)
    }

    /// Sends an update if a quarter of the window has been read, or the reader expects more.
    pub(crate) fn update(
        &mut self,
        id: u32,
        position: &ReadPosition,
        shared: &SharedWindow,
        connection: &mut ConnectionWindow,
        output: &mut OutputBuffer,
    ) {
        loop {
            let consumed = position.consumed.load(Ordering::SeqCst);
            let expected = position.expected.load(Ordering::SeqCst);
            self.grow(consumed, shared, connection, output);
            let limit = self.granted + u64::from(shared.initial());
            let own_size = u64::from(shared.initial() + self.growth);
            // The memory for a message that exceeds the window is reserved already, so it may come
            // in a full window that takes nothing from `growth_max`.
            let size = if expected > limit {
                own_size.max(connection.settings.stream_window.into())
            } else {
                own_size
            };
            // Early enough that the sender can go on while the update travels (§5.2.3), and late
            // enough to avoid many tiny ones (§6.9.1).
            let update_at = limit.saturating_sub(size / 4 * 3);
            if consumed >= update_at {
                if expected > limit {
                    connection.on_large_message(output);
                }
                // Up to the end of the message at most. What follows it has no memory yet, and gets
                // only the stream's own window.
                let new_limit = expected.clamp(consumed + own_size, consumed + size);
                self.granted += new_limit - limit;
                output.window_update(id, (new_limit - limit) as u32);
                continue;
            }
            position.update_at.store(update_at, Ordering::SeqCst);
            // A reader on another thread may have passed it, and compared with the former value.
            if position.consumed.load(Ordering::SeqCst) < update_at {
                return;
            }
        }
    }

    /// Enlarges the window each time that a whole one has been read, if it is what limits the rate.
    fn grow(
        &mut self,
        consumed: u64,
        shared: &SharedWindow,
        connection: &mut ConnectionWindow,
        output: &mut OutputBuffer,
    ) {
        let size = connection.uncongested_initial() + self.growth;
        if consumed - self.measured_from < size.into() {
            return;
        }
        let took = connection.now - self.measured_since;
        self.measured_since = connection.now;
        self.measured_from = consumed;
        let room = connection.settings.growth_max - shared.growth();
        if connection.is_congested || room == 0 {
            return;
        }
        // A stream that is read gets the full window at once. Beyond that it doubles only if a
        // whole window took less than two round trips: then the link is the limit, and not the
        // reader.
        let wanted = if size < connection.settings.stream_window {
            connection.settings.stream_window - size
        } else if took < 2 * connection.round_trip {
            // An estimate that is too long would let it grow to the limit.
            connection.probe(output);
            size
        } else {
            0
        };
        self.growth += wanted.min(room);
        shared.growth.fetch_add(wanted.min(room), Ordering::Relaxed);
    }

    /// Returns the growth of a stream that ends to its connection.
    pub(crate) fn close(&self, shared: &SharedWindow) {
        if self.growth > 0 {
            shared.growth.fetch_sub(self.growth, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests;
