//! Ceilings and keepalive of the connections of clients.

use std::time::Duration;

use kiva_http2::Keepalive;
use serde::Deserialize;

use super::{ServerConfigError, invalid};
use crate::limits::{CONNECTIONS_MAX, KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT, STREAMS_MAX};

/// Sections `[store.connections]` and `[scheduler.connections]`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct ConnectionConfig {
    /// Most connections of clients to the process. Default 8192. They never get more than three
    /// eighths of its limit of open files.
    pub max_connections: u32,
    /// Most concurrent calls of one connection; the client holds back further ones. Default 16384.
    pub max_concurrent_streams: u32,
    /// Silence after which a client gets a ping, in milliseconds. Default 60000; 0 for no pings.
    pub keepalive_interval_ms: u64,
    /// Further silence after which its connection is closed, in milliseconds. Default 20000; 0 for
    /// no pings.
    pub keepalive_timeout_ms: u64,
}

impl Default for ConnectionConfig {
    fn default() -> Self {
        Self {
            max_connections: CONNECTIONS_MAX,
            max_concurrent_streams: STREAMS_MAX,
            keepalive_interval_ms: KEEPALIVE_INTERVAL.as_millis() as u64,
            keepalive_timeout_ms: KEEPALIVE_TIMEOUT.as_millis() as u64,
        }
    }
}

impl ConnectionConfig {
    /// Checks all fields.
    pub fn validate(&self) -> Result<(), ServerConfigError> {
        // Fewer would leave nodes and probes no reserve, which is a quarter.
        if self.max_connections < 16 {
            return Err(invalid("connections.max-connections", "must be at least 16"));
        }
        if self.max_concurrent_streams == 0 {
            return Err(invalid("connections.max-concurrent-streams", "must be at least 1"));
        }
        Ok(())
    }

    pub(crate) fn keepalive(&self) -> Option<Keepalive> {
        // Timers overflow after some centuries.
        let duration = |ms: u64| (ms > 0).then(|| Duration::from_millis(ms.min(u32::MAX.into())));
        Some(Keepalive {
            interval: duration(self.keepalive_interval_ms)?,
            timeout: duration(self.keepalive_timeout_ms)?,
            while_idle: true,
        })
    }
}
