//! SIGINT and SIGTERM, which both request a shutdown, and SIGHUP, which makes a server reload.

use std::io::{self, IsTerminal};

use kiva_console::signals::Signals;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Signals of a server, which also gets SIGHUP from log rotation and supervisors.
pub(crate) struct ServerSignals {
    stop: Signals,
    hangup: Signal,
    had_terminal: bool,
}

impl ServerSignals {
    /// Installs the signal handlers. Needs a tokio runtime.
    pub(crate) fn listen() -> io::Result<Self> {
        let stop = Signals::listen()?;
        let hangup = signal(SignalKind::hangup())?;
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
