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
        self.next().await;
    }

    /// Returns the result of `work`, or drops it at a signal.
    pub async fn interrupt<T>(&mut self, work: impl Future<Output = T>) -> Result<T, StopSignal> {
        tokio::select! {
            biased;
            signal = self.next() => Err(signal),
            result = work => Ok(result),
        }
    }

    async fn next(&mut self) -> StopSignal {
        tokio::select! {
            _ = self.interrupt.recv() => StopSignal(SignalKind::interrupt()),
            _ = self.terminate.recv() => StopSignal(SignalKind::terminate()),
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

/// Signal that has interrupted a command.
#[derive(Debug, Clone, Copy)]
pub struct StopSignal(SignalKind);

impl StopSignal {
    /// Ends the process with the status that a shell shows for this signal. Unlike a return from
    /// `main`, it does not wait for a thread that reads standard input.
    pub fn exit(self) -> ! {
        std::process::exit(128 + self.0.as_raw_value())
    }
}
