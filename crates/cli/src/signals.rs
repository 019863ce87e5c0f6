//! SIGINT and SIGTERM, which both request a shutdown, and SIGHUP, which makes a server reload.

use std::io::{self, IsTerminal};

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Receiver of both signals. It listens from its creation on, so that no signal is missed during
/// startup.
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    /// Installs the signal handlers. Needs a tokio runtime.
    pub(crate) fn listen() -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
        })
    }

    /// Resolves after one of the signals.
    pub(crate) async fn received(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }

    /// True if a signal has arrived.
    pub(crate) async fn was_received(&mut self) -> bool {
        tokio::select! {
            biased;
            () = self.received() => true,
            // Lets the runtime process pending events once.
            () = tokio::task::yield_now() => false,
        }
    }
}

/// Signals of a server, which also gets SIGHUP from log rotation and supervisors.
pub(crate) struct ServerSignals {
    stop: Signals,
    hangup: Signal,
    had_terminal: bool,
}

impl ServerSignals {
    /// Installs the signal handlers. Needs a tokio runtime.
    pub(crate) fn listen() -> io::Result<Self> {
        let (stop, hangup) = (Signals::listen()?, signal(SignalKind::hangup())?);
        Ok(Self { stop, hangup, had_terminal: io::stderr().is_terminal() })
    }

    /// Resolves when the server should stop. Until then each SIGHUP reopens the log file and calls
    /// `reload`, except that of a closed terminal, which must not leave the server behind.
    pub(crate) async fn stop_requested(&mut self, reload: impl Fn()) {
        loop {
            tokio::select! {
                () = self.stop.received() => return,
                _ = self.hangup.recv() => {}
            }
            if self.had_terminal && !io::stderr().is_terminal() {
                return;
            }
            crate::logs::reopen();
            reload();
        }
    }
}
