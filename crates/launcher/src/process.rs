//! Processes that end with their owner, and their logs.

use std::fs;
use std::io::{self, BufRead, BufReader};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::{Arc, Condvar, Mutex, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rustix::io::retry_on_intr;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

/// Prefix of the line that a server prints when it serves.
pub const READY: &str = "ready ";
/// Default timeout for a start. Generous, because debug builds start on busy machines.
pub const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Number of log lines that a failure shows.
const LOG_LINES_SHOWN: usize = 80;

/// Standard error of a server, across restarts. A failing test prints its end.
pub struct ProcessLog {
    name: String,
    text: Mutex<String>,
    changed: Condvar,
}

impl ProcessLog {
    /// Returns an empty log.
    pub fn new(name: &str) -> Arc<Self> {
        Arc::new(Self { name: name.into(), text: Mutex::default(), changed: Condvar::new() })
    }

    /// Returns the text so far.
    pub fn text(&self) -> String {
        self.text.lock().expect("no panic").clone()
    }

    /// Waits for these words. Returns false after [`START_TIMEOUT`].
    pub fn wait_for(&self, words: &str) -> bool {
        let text = self.text.lock().expect("no panic");
        let waited = self.changed.wait_timeout_while(text, START_TIMEOUT, |it| !it.contains(words));
        waited.expect("no panic").0.contains(words)
    }

    pub(crate) fn tail(&self) -> String {
        let text = self.text();
        let lines = Vec::from_iter(text.lines());
        let shown = &lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..];
        format!("--- end of the log of {}\n{}", self.name, shown.join("\n"))
    }
}

impl Drop for ProcessLog {
    #[expect(clippy::print_stderr, reason = "explains a failed test")]
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("{}", self.tail());
        }
    }
}

/// Child process, killed on drop.
pub struct Process {
    /// Rest of the first line: a server's addresses, separated by commas.
    pub address: String,
    child: Child,
    /// Shell that kills the child when our pipe to it closes. This covers an owner that ends
    /// without running destructors, as after an abort or Ctrl-C.
    watchdog: Child,
    stdout: Option<BufReader<ChildStdout>>,
    log_reader: Option<JoinHandle<()>>,
}

impl Process {
    /// Starts a command without waiting for it.
    pub fn spawn(command: &mut Command) -> Result<Self> {
        let mut child = command.spawn().with_context(|| format!("cannot start {command:?}"))?;
        let watchdog = Command::new("sh")
            .args(["-c", &format!("exec >/dev/null 2>&1; read _; kill -9 {}", child.id())])
            .stdin(Stdio::piped())
            .process_group(0)
            .spawn()
            .inspect_err(|_| drop(child.kill()))?;
        let stdout = child.stdout.take().map(BufReader::new);
        Ok(Self { address: String::new(), child, watchdog, stdout, log_reader: None })
    }

    /// Starts a command and waits for its first line, which must begin with `mark`. Its standard
    /// error goes to `log`, or else to ours.
    pub fn start(
        command: &mut Command,
        mark: &str,
        timeout: Duration,
        log: Option<&Arc<ProcessLog>>,
    ) -> Result<Self> {
        command.stderr(if log.is_some() { Stdio::piped() } else { Stdio::inherit() });
        let mut process = Self::spawn(command.stdin(Stdio::null()).stdout(Stdio::piped()))?;
        process.log_reader = process.child.stderr.take().zip(log.cloned()).map(|(stderr, log)| {
            thread::spawn(move || {
                for line in BufReader::new(stderr).split(b'\n').map_while(Result::ok) {
                    let line = String::from_utf8_lossy(&line);
                    log.text.lock().expect("no panic").extend([&*line, "\n"]);
                    log.changed.notify_all();
                }
            })
        });
        let mut stdout = process.stdout.take().expect("piped above");
        let (sender, receiver) = mpsc::channel();
        thread::spawn(move || {
            let mut line = String::new();
            stdout.read_line(&mut line).map(|_| sender.send((line, stdout)))
        });
        let (line, stdout) = receiver.recv_timeout(timeout).ok().unzip();
        let Some(address) = line.as_ref().and_then(|line| line.strip_prefix(mark)) else {
            process.child.kill()?;
            let status = process.wait()?;
            let log = log.map(|log| log.tail()).unwrap_or_default();
            bail!("{command:?} did not start: printed {line:?}, {status}\n{log}");
        };
        process.address = address.trim_end().to_owned();
        process.stdout = stdout;
        Ok(process)
    }

    /// Returns the process id.
    pub fn id(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Returns the unread output. Panics unless it is piped.
    pub fn stdout(&mut self) -> &mut BufReader<ChildStdout> {
        self.stdout.as_mut().expect("piped output")
    }

    /// Sends a signal, and waits for the effect of `STOP`. The exit must not have been awaited.
    pub fn send(&self, signal: Signal) {
        kill_process(self.id(), signal).expect("a child process");
        // Other threads keep serving until the one that got the signal is scheduled.
        if signal == Signal::STOP {
            let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            retry_on_intr(|| waitid(WaitId::Pid(self.id()), options)).expect("a child process");
        }
    }

    /// Returns true until the process exits.
    pub fn is_running(&mut self) -> bool {
        let is_running = matches!(self.child.try_wait(), Ok(None));
        if !is_running {
            let _ = self.wait();
        }
        is_running
    }

    /// Waits for the exit, and for the end of the log.
    pub fn wait(&mut self) -> io::Result<ExitStatus> {
        let status = self.child.wait()?;
        // The id may be reused from now on.
        self.watchdog.kill()?;
        self.watchdog.wait()?;
        self.log_reader.take().map(JoinHandle::join);
        Ok(status)
    }

    /// Sends SIGKILL and waits. Fails if the process had exited by itself.
    pub fn kill(&mut self) -> Result<()> {
        self.child.kill()?;
        let status = self.wait()?;
        ensure!(status.signal() == Some(Signal::KILL.as_raw()), "exited by itself: {status}");
        Ok(())
    }

    /// Reads a file in the process's `/proc` directory.
    pub fn proc_file(&self, name: &str) -> io::Result<String> {
        fs::read_to_string(format!("/proc/{}/{name}", self.child.id()))
    }

    /// Returns the resident memory (`VmRSS`) or its peak (`VmHWM`), in MiB.
    pub fn memory(&self, field: &str) -> Result<f64> {
        let status = self.proc_file("status")?;
        let kib = status.split_whitespace().skip_while(|word| !word.starts_with(field)).nth(1);
        Ok(kib.context("the process has ended")?.parse::<f64>()? / 1024.0)
    }

    /// Returns the user and system time so far.
    pub fn processor_time(&self) -> Result<Duration> {
        let stat = self.proc_file("stat")?;
        let (_, fields) = stat.rsplit_once(')').context("no name")?;
        let ticks = fields.split_whitespace().skip(11).take(2).map(str::parse::<u64>);
        // A tick is 10 ms on every Linux.
        Ok(Duration::from_millis(10 * ticks.sum::<Result<u64, _>>()?))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.kill();
    }
}

/// Runs a command and returns its output. Fails with its standard error unless it succeeds.
pub fn output(command: &mut Command) -> Result<String> {
    // The arguments may include a thousand keys.
    let name = format!("{:.300}", format!("{command:?}").as_str());
    let output = command.output().with_context(|| format!("cannot start {name}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{name}: {}, {errors}", output.status);
    Ok(String::from_utf8(output.stdout)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(script: &str) -> Result<Process> {
        let log = ProcessLog::new("sh");
        Process::start(Command::new("sh").args(["-c", script]), READY, START_TIMEOUT, Some(&log))
    }

    #[test]
    fn early_exits_are_errors() {
        assert!(start("echo full >&2").err().unwrap().to_string().ends_with("\nfull"));
        let mut process = start("echo ready a:1").unwrap();
        assert_eq!(process.address, "a:1");
        process.wait().unwrap();
        assert!(process.kill().is_err());
    }

    #[test]
    fn a_process_is_killed_when_its_owner_is_gone() {
        let mut process = start("echo ready a:1; exec sleep 60").unwrap();
        process.watchdog.stdin = None;
        assert_eq!(process.wait().unwrap().signal(), Some(9));
    }
}
