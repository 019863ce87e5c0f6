//! SIGINT and SIGTERM, which both request a shutdown.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Receiver of both signals. It listens from its creation on, so that no signal is missed during
/// startup.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    /// Installs the signal handlers. Needs a tokio runtime.
    pub fn listen() -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
        })
    }

    /// Resolves after one of the signals.
    pub async fn received(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }

    /// True if a signal has arrived.
    pub async fn was_received(&mut self) -> bool {
        tokio::select! {
            biased;
            () = self.received() => true,
            // Lets the runtime process pending events once.
            () = tokio::task::yield_now() => false,
        }
    }
}
