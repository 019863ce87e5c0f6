//! Server processes that end with their test.

use std::fs;
use std::io::{self, BufRead, Write};
use std::path::PathBuf;
use std::process::{ChildStdin, Command, ExitStatus, Stdio};
use std::sync::Arc;

use kiva_launcher::{Process, ProcessLog, READY, START_TIMEOUT, Signal};
use tempfile::TempDir;

/// Running server. Killed on drop.
pub(crate) struct Server {
    process: Process,
    log: Arc<ProcessLog>,
    /// Temporary directory of the process, which a killed process cannot remove itself.
    temporary: TempDir,
}

impl Server {
    /// Starts `kiva` with these arguments and waits for its ready line.
    pub(crate) fn start(args: &[&str]) -> Self {
        Self::start_until(args, READY)
    }

    /// Starts `kiva` and waits for a first line that begins with `mark`.
    pub(crate) fn start_until(args: &[&str], mark: &str) -> Self {
        Self::spawn(command(args), args, mark)
    }

    /// Starts `kiva`, and waits until its log has these words, whether it gets ready or not.
    pub(crate) fn start_until_log(args: &[&str], words: &str) -> Self {
        let mut shell = clean_shell();
        shell.args(["-c", r#"echo started; exec "$@""#, "sh", env!("CARGO_BIN_EXE_kiva")]);
        shell.args(args);
        let server = Self::spawn(shell, args, "started");
        server.wait_for_log(words);
        server
    }

    /// Starts `kiva`, or the binary in `KIVA_BIN`, after commands of a shell that set its limits.
    pub(crate) fn start_after(script: &str, args: &[&str]) -> Self {
        Self::spawn(command_after(script, args), args, READY)
    }

    fn spawn(mut command: Command, args: &[&str], mark: &str) -> Self {
        let temporary = tempfile::tempdir().expect("a temporary directory");
        command.env("TMPDIR", temporary.path());
        let log = ProcessLog::new(&args.join(" "));
        let process = Process::start(&mut command, mark, START_TIMEOUT, Some(&log));
        Self { process: process.expect("the server starts"), log, temporary }
    }

    /// Starts a playground on free ports.
    pub(crate) fn playground(more: &[&str]) -> Self {
        let free = ["playground", "--port", "0", "--store-port", "0", "--status-port", "0"];
        Self::start(&[&free[..], more].concat())
    }

    /// Returns its log so far.
    pub(crate) fn log(&self) -> String {
        self.log.text()
    }

    /// Waits until its log has these words.
    pub(crate) fn wait_for_log(&self, words: &str) {
        assert!(self.log.wait_for(words), "no `{words}` in: {}", self.log.text());
    }

    /// Waits for the next line of its output; empty after its exit.
    pub(crate) fn next_line(&mut self) -> String {
        let mut line = String::new();
        self.process.stdout().read_line(&mut line).expect("a readable pipe");
        line
    }

    /// Returns the most memory that the process has had, in MiB.
    #[cfg(target_os = "linux")]
    pub(crate) fn peak_memory(&self) -> u64 {
        self.try_peak_memory().expect("a running process")
    }

    /// The same, or `None` if the process has ended.
    pub(crate) fn try_peak_memory(&self) -> Option<u64> {
        self.memory("VmHWM").ok().map(|mib| mib as u64)
    }

    /// Makes every write beyond the first `bytes` of a file fail.
    #[cfg(target_os = "linux")]
    pub(crate) fn limit_files(&self, bytes: u64) {
        use rustix::process::{Resource, Rlimit, prlimit};

        let limit = Rlimit { current: Some(bytes), maximum: Some(bytes) };
        prlimit(Some(self.id()), Resource::Fsize, limit).expect("a running process");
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

    /// Waits for the exit.
    pub(crate) fn wait(mut self) -> StoppedServer {
        let status = self.process.wait().expect("a child process");
        let stdout = io::read_to_string(self.process.stdout()).expect("a readable pipe");
        StoppedServer { status, stdout, stderr: self.log.text(), left: self.temporary() }
    }

    /// Returns the entries of its temporary directory.
    pub(crate) fn temporary(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.temporary.path()).expect("exported by this test");
        entries.map(|entry| entry.expect("exported by this test").path()).collect()
    }

    /// Kills the process with `kill -9`.
    pub(crate) fn kill(self) {
        drop(self);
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

impl std::ops::Deref for Server {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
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

/// Compiles `NAME.c` of this folder into `folder`, and returns commands of a shell that preload it.
#[cfg(target_os = "linux")]
pub(crate) fn preload(name: &str, folder: &std::path::Path) -> String {
    let source = format!("{}/tests/cli/{name}.c", env!("CARGO_MANIFEST_DIR"));
    let library = format!("{}/{name}.so", folder.display());
    let compiled = Command::new("cc").args(["-shared", "-fPIC", "-o", &library, &source]).status();
    assert!(compiled.expect("a C compiler").success());
    format!("export LD_PRELOAD='{library}'")
}

/// Runs `kiva` to its end, like [`Server::start_after`].
#[cfg(target_os = "linux")]
pub(crate) fn kiva_after(script: &str, args: &[&str]) -> CommandResult {
    let output = command_after(script, args).output().expect("the binary was built");
    let [stdout, stderr] =
        [output.stdout, output.stderr].map(|it| String::from_utf8_lossy(&it).into());
    CommandResult { code: output.status.code(), stdout, stderr }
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

fn command_after(script: &str, args: &[&str]) -> Command {
    let binary = std::env::var_os("KIVA_BIN").unwrap_or(env!("CARGO_BIN_EXE_kiva").into());
    let mut shell = clean_shell();
    shell.args(["-ec", &format!(r#"{script}; exec "$@""#), "sh"]).arg(binary).args(args);
    shell
}

/// Returns the command for `kiva`, started by a shell that ignores SIGXFSZ. The process inherits
/// that, so exceeding the file size limit is an error instead of a crash.
pub(crate) fn command(args: &[&str]) -> Command {
    let mut command = clean_shell();
    let script = r#"trap "" XFSZ; exec "$@""#;
    command.args(["-c", script, "sh", env!("CARGO_BIN_EXE_kiva")]);
    command.args(args);
    command
}

/// Returns a shell without the variables that a developer may have exported for another cluster.
fn clean_shell() -> Command {
    let mut shell = Command::new("sh");
    let of_tls = ["KIVA_TLS", "KIVA_CA_PATH", "KIVA_CERT_PATH", "KIVA_KEY_PATH"];
    for variable in ["RUST_LOG", "KIVA_SCHEDULERS"].into_iter().chain(of_tls) {
        shell.env_remove(variable);
    }
    shell
}
