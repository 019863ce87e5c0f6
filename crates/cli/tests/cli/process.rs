//! Server processes that end with their test.
#![expect(clippy::disallowed_methods, reason = "a thread reads the output of a process")]

use std::io::{BufRead, BufReader, Read, Write};
use std::path::PathBuf;
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::{Arc, Condvar, Mutex, mpsc};
use std::time::Duration;
use std::{fs, thread};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

/// Timeout for the start of a server.
const START_MAX: Duration = Duration::from_secs(120);

/// Running server. Killed on drop.
pub(crate) struct Server {
    child: Child,
    /// Address from its ready line.
    pub(crate) address: String,
    stdout: BufReader<ChildStdout>,
    errors: Option<thread::JoinHandle<String>>,
    /// Log so far, and the signal of a new line.
    log: Arc<(Mutex<String>, Condvar)>,
    /// Temporary directory of the process, which a killed process cannot remove itself.
    temporary: TempDir,
}

impl Server {
    /// Starts `kiva` with these arguments and waits for its ready line.
    pub(crate) fn start(args: &[&str]) -> Self {
        Self::start_until(args, "ready ")
    }

    /// Starts `kiva` and waits for a first line that begins with `mark`.
    pub(crate) fn start_until(args: &[&str], mark: &str) -> Self {
        Self::spawn(command(args), args, mark)
    }

    /// Starts `kiva`, or the binary in `KIVA_BIN`, after commands of a shell that set its limits.
    pub(crate) fn start_after(script: &str, args: &[&str]) -> Self {
        let binary = std::env::var_os("KIVA_BIN").unwrap_or(env!("CARGO_BIN_EXE_kiva").into());
        let mut shell = Command::new("sh");
        shell.args(["-ec", &format!(r#"{script}; exec "$@""#), "sh"]).arg(binary).args(args);
        Self::spawn(shell, args, "ready ")
    }

    fn spawn(mut command: Command, args: &[&str], mark: &str) -> Self {
        let temporary = tempfile::tempdir().expect("a temporary directory");
        let mut child = command
            .env("TMPDIR", temporary.path())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the binary was built");
        let stderr = BufReader::new(child.stderr.take().expect("piped"));
        let log = Arc::<(Mutex<String>, Condvar)>::default();
        let shared = log.clone();
        let errors = thread::spawn(move || {
            for line in stderr.lines().map_while(Result::ok) {
                shared.0.lock().expect("no panic").extend([
                    &line, "
",
                ]);
                shared.1.notify_all();
            }
            shared.0.lock().expect("no panic").clone()
        });
        let mut stdout = BufReader::new(child.stdout.take().expect("piped"));
        let (first_line, receiver) = mpsc::channel();
        thread::spawn(move || {
            let mut line = String::new();
            let read = stdout.read_line(&mut line);
            // The receiver is gone after a timeout.
            let _ = first_line.send(read.map(|_| (line, stdout)));
        });
        let first_line = receiver.recv_timeout(START_MAX);
        let (line, stdout) = match first_line {
            Ok(Ok(first_line)) => first_line,
            other => {
                let _ = child.kill();
                let _ = child.wait();
                panic!("kiva {args:?} did not start: {other:?}");
            }
        };
        let Some(address) = line.strip_prefix(mark) else {
            let _ = child.kill();
            let status = child.wait();
            let errors = errors.join();
            panic!("kiva {args:?} printed {line:?}, {status:?}: {errors:?}");
        };
        let address = address.trim_end().to_owned();
        Self { child, address, stdout, errors: Some(errors), log, temporary }
    }

    /// Starts a playground on free ports.
    pub(crate) fn playground(more: &[&str]) -> Self {
        let free = ["playground", "--port", "0", "--store-port", "0", "--status-port", "0"];
        Self::start(&[&free[..], more].concat())
    }

    /// Waits until its log has these words.
    pub(crate) fn wait_for_log(&self, words: &str) {
        let (log, changed) = &*self.log;
        let lacks = |log: &mut String| !log.contains(words);
        let waited = changed.wait_timeout_while(log.lock().expect("no panic"), START_MAX, lacks);
        let log = waited.expect("no panic").0.clone();
        assert!(log.contains(words), "no `{words}` in: {log}");
    }

    /// Waits for the next line of its output; empty after its exit.
    pub(crate) fn next_line(&mut self) -> String {
        let mut line = String::new();
        self.stdout.read_line(&mut line).expect("a readable pipe");
        line
    }

    /// Returns the environment of the process.
    #[cfg(target_os = "linux")]
    pub(crate) fn environment(&self) -> String {
        let file = format!("/proc/{}/environ", self.child.id());
        fs::read_to_string(file).expect("a running process")
    }

    /// Returns the most memory that the process has had, in MiB.
    #[cfg(target_os = "linux")]
    pub(crate) fn peak_memory(&self) -> u64 {
        self.try_peak_memory().expect("a running process")
    }

    /// The same, or `None` if the process has ended.
    pub(crate) fn try_peak_memory(&self) -> Option<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id())).ok()?;
        let kib = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1)?;
        Some(kib.parse::<u64>().ok()? / 1024)
    }

    /// Makes every write beyond the first `bytes` of a file fail.
    #[cfg(target_os = "linux")]
    pub(crate) fn limit_files(&self, bytes: u64) {
        use rustix::process::{Resource, Rlimit, prlimit};

        let limit = Rlimit { current: Some(bytes), maximum: Some(bytes) };
        prlimit(Some(Pid::from_child(&self.child)), Resource::Fsize, limit)
            .expect("a running process");
    }

    /// Runs `kiva ctl` on this cluster.
    pub(crate) fn ctl(&self, args: &[&str]) -> CommandResult {
        kiva(&[&["ctl", "--schedulers", &self.address], args].concat())
    }

    /// Sends a signal and waits for the exit.
    pub(crate) fn signal(self, signal: Signal) -> StoppedServer {
        self.send(signal);
        self.wait()
    }

    /// Sends a signal.
    pub(crate) fn send(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("a running process");
    }

    /// Waits for the exit.
    pub(crate) fn wait(mut self) -> StoppedServer {
        let status = self.child.wait().expect("a child process");
        let mut stdout = String::new();
        self.stdout.read_to_string(&mut stdout).expect("a readable pipe");
        let errors = self.errors.take().expect("taken once only");
        let stderr = errors.join().expect("it reads to the end");
        StoppedServer { status, stdout, stderr, left: self.temporary() }
    }

    /// Returns the entries of its temporary directory.
    pub(crate) fn temporary(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.temporary.path()).expect("exported by this test");
        entries.map(|entry| entry.expect("exported by this test").path()).collect()
    }

    /// Kills the process with `kill -9`.
    pub(crate) fn kill(mut self) {
        self.child.kill().expect("a child process");
        self.child.wait().expect("a child process");
    }
}

/// Result of a stopped server.
pub(crate) struct StoppedServer {
    pub(crate) status: ExitStatus,
    /// Output after the first line.
    pub(crate) stdout: String,
    pub(crate) stderr: String,
    /// Remaining entries of its temporary directory.
    pub(crate) left: Vec<PathBuf>,
}

impl Drop for Server {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Result of a finished command.
#[derive(Debug)]
pub(crate) struct CommandResult {
    pub(crate) code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl CommandResult {
    /// Returns its output. Fails unless the exit status is 0.
    #[track_caller]
    pub(crate) fn done(self) -> String {
        assert_eq!(self.code, Some(0), "{self:?}");
        self.stdout
    }
}

/// Runs `kiva` to its end.
pub(crate) fn kiva(args: &[&str]) -> CommandResult {
    kiva_with_input(args, |_| ())
}

/// Runs `kiva` to its end, with input from `write`.
pub(crate) fn kiva_with_input(args: &[&str], write: impl FnOnce(&mut ChildStdin)) -> CommandResult {
    let mut child = command(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary was built");
    let mut stdin = child.stdin.take().expect("piped");
    write(&mut stdin);
    stdin.flush().expect("a child that reads");
    drop(stdin);
    let output = child.wait_with_output().expect("a child process");
    CommandResult {
        code: output.status.code(),
        stdout: String::from_utf8(output.stdout).expect("tests ask for text only"),
        stderr: String::from_utf8(output.stderr).expect("messages are text"),
    }
}

/// Returns the command for `kiva`, started by a shell that ignores SIGXFSZ. The process inherits
/// that, so exceeding the file size limit is an error instead of a crash.
fn command(args: &[&str]) -> Command {
    let mut command = Command::new("sh");
    let script = r#"trap "" XFSZ; exec "$@""#;
    command.args(["-c", script, "sh", env!("CARGO_BIN_EXE_kiva")]);
    command.args(args).env_remove("RUST_LOG");
    command
}
