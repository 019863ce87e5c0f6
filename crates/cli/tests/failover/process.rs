//! Process of the `kiva` binary, with its log for failed tests.
#![expect(clippy::disallowed_methods, reason = "a thread reads the output of a process")]
#![expect(clippy::print_stdout, reason = "shows the log of a failed test")]

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

/// Timeout for the start of a process.
const READY_MAX: Duration = Duration::from_secs(120);

/// Number of log lines printed for a failed test.
const LOG_LINES_SHOWN: usize = 60;

/// Running server. Killed on drop; the end of its log is printed if the test fails.
pub(crate) struct Process {
    child: Child,
    log: PathBuf,
    /// Address from its ready line.
    pub(crate) address: String,
}

/// Returns the binary to test: that of this build, or `KIVA_BIN`.
pub(crate) fn binary() -> OsString {
    std::env::var_os("KIVA_BIN").unwrap_or_else(|| env!("CARGO_BIN_EXE_kiva").into())
}

impl Process {
    /// Starts `kiva` after `prefix`, which may select a network namespace, and waits for its ready
    /// line. Appends its log to the file `log`.
    pub(crate) fn start(prefix: &[String], args: &[&str], log: &Path) -> Self {
        let errors = File::options().create(true).append(true).open(log).expect("a log file");
        let mut command = prefix.iter().map(OsString::from).collect::<Vec<_>>();
        command.push(binary());
        let mut child = Command::new(&command[0])
            .args(&command[1..])
            .args(args)
            .env_remove("RUST_LOG")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(errors)
            .spawn()
            .unwrap_or_else(|error| panic!("start {command:?}: {error}"));
        let stdout = child.stdout.take().expect("piped");
        let (sender, receiver) = mpsc::channel();
        thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                // The receiver reads only the first line.
                let _ = sender.send(line);
            }
        });
        let line = receiver.recv_timeout(READY_MAX);
        let address = line.as_ref().ok().and_then(|line| line.strip_prefix("ready "));
        let address = address.map(str::to_owned);
        let mut process = Self { child, log: log.to_owned(), address: String::new() };
        match address {
            Some(address) => process.address = address,
            None => {
                let result = process.child.try_wait();
                panic!("kiva {args:?} is not ready: printed {line:?}, exited {result:?}");
            }
        }
        process
    }

    /// Sends a signal, for example to pause or resume the process.
    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("a child process");
    }

    /// Kills the process with `kill -9`.
    pub(crate) fn kill(mut self) {
        self.child.kill().expect("a child process");
        self.child.wait().expect("a child process");
    }

    /// True while the process runs.
    pub(crate) fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if thread::panicking() {
            let log = fs::read_to_string(&self.log).unwrap_or_default();
            let lines: Vec<_> = log.lines().collect();
            let shown = &lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..];
            println!("--- the end of {}\n{}", self.log.display(), shown.join("\n"));
        }
    }
}
