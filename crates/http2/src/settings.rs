//! Settings of a connection.

use std::time::Duration;

/// Limits on what one end of a connection receives.
#[derive(Clone, Copy, Debug)]
pub struct Http2Settings {
    /// Flow-control window of a new stream in bytes, from 64 KiB.
    pub initial_window: u32,
    /// Flow-control window of a stream that is being read, from `initial_window`.
    pub stream_window: u32,
    /// Most bytes by which all streams together grow beyond the initial window.
    pub growth_max: u32,
    /// Flow-control window over all streams in bytes, from 64 KiB.
    pub connection_window: u32,
    /// Largest frame in bytes, from 16 KiB.
    pub frame_size_max: u32,
    /// Most concurrent requests.
    pub streams_max: u32,
    /// Largest decoded headers in bytes.
    pub headers_size_max: u32,
    /// Pings, if there are any.
    pub keepalive: Option<Keepalive>,
}

impl Http2Settings {
    /// Smallest windows and frames of the protocol, with few streams.
    pub const MINIMAL: Self = Self {
        initial_window: 64 * 1024,
        stream_window: 64 * 1024,
        growth_max: 0,
        connection_window: 64 * 1024,
        frame_size_max: 16 * 1024,
        streams_max: 16,
        headers_size_max: 16 * 1024,
        keepalive: None,
    };

    /// Settings of a client, with windows that hold a page of a scan. It has asked for all that it
    /// receives, so the window of the connection is rarely a limit.
    pub const CLIENT: Self = Self {
        initial_window: 4 * 1024 * 1024,
        stream_window: 4 * 1024 * 1024,
        growth_max: 64 * 1024 * 1024,
        connection_window: 256 * 1024 * 1024,
        frame_size_max: 64 * 1024,
        ..Self::MINIMAL
    };
}

/// Pings that detect a peer which has disappeared.
#[derive(Clone, Copy, Debug)]
pub struct Keepalive {
    /// Silence after which a ping is sent.
    pub interval: Duration,
    /// Further silence after which the connection is closed.
    pub timeout: Duration,
    /// True if a connection without streams sends pings too.
    pub while_idle: bool,
}
