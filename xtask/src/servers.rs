//! Servers that are measured, each a process of its own.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

/// Attempts to find something that was started, with [`PAUSE`] in between.
const ATTEMPTS: usize = 100;
const PAUSE: Duration = Duration::from_millis(100);

/// Added duration of a sync in microseconds, where sharing of syncs is measured: the result then
/// does not depend on the disk of the machine.
pub(crate) const SYNC_US: u64 = 2_000;

/// Settings of all stores of a cluster, where there are any, in its folder.
const STORE_CONFIG: &str = "store.toml";

/// A process that is ended with its owner.
pub(crate) struct Server(Child);

impl Server {
    /// Process id.
    pub(crate) fn id(&self) -> u32 {
        self.0.id()
    }

    /// Resident memory (`VmRSS`) or its peak (`VmHWM`), in MiB.
    pub(crate) fn memory(&self, what: &str) -> Result<f64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.id()))?;
        let mut lines = status.lines().filter_map(|line| line.split_once(':'));
        let (_, size) = lines.find(|(name, _)| *name == what).context("it is not told")?;
        let kib: f64 = size.trim().trim_end_matches(" kB").parse()?;
        Ok(kib / 1024.0)
    }

    /// Processor time so far.
    pub(crate) fn processor_time(&self) -> Result<Duration> {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.id()))?;
        let (_, fields) = stat.rsplit_once(')').context("no name")?;
        let mut times = fields.split_whitespace().skip(11).take(2).map(str::parse::<u64>);
        let (user, system) = (times.next().context("no times")??, times.next().context("one")??);
        // In hundredths of a second, on every Linux.
        Ok(Duration::from_millis(10 * (user + system)))
    }

    /// Starts a command.
    pub(crate) fn spawn(command: &mut Command) -> Result<Self> {
        let child = command.spawn();
        let name = || format!("start {}", command.get_program().display());
        child.with_context(name).map(Self)
    }

    /// Waits until it has ended by itself.
    pub(crate) fn wait(mut self) -> Result<()> {
        self.0.wait()?;
        Ok(())
    }

    /// Waits until it has ended by itself, and returns true for exit status 0.
    pub(crate) fn succeeds(mut self) -> Result<bool> {
        Ok(self.0.wait()?.success())
    }

    /// True until it has ended.
    pub(crate) fn is_running(&mut self) -> Result<bool> {
        Ok(self.0.try_wait()?.is_none())
    }

    /// Starts a command that prints `ready ADDR` when it serves. Of its log only warnings are shown
    /// beside the figures.
    pub(crate) fn ready(mut command: Command) -> Result<(Self, String)> {
        let mut server = Self::spawn(command.env("RUST_LOG", "warn").stdout(Stdio::piped()))?;
        let stdout = server.0.stdout.take().context("its output is piped")?;
        let mut line = String::new();
        BufReader::new(stdout).read_line(&mut line)?;
        let address = line.trim().strip_prefix("ready ").context("it did not become ready")?;
        Ok((server, address.to_owned()))
    }

    /// Starts a cluster of etcd on free ports, and waits until its members listen. Their addresses
    /// come with commas in between. `arguments` precede the flags of a member.
    #[expect(clippy::disallowed_methods, reason = "processes that do not say when they are ready")]
    pub(crate) fn etcd(
        binary: &Path,
        arguments: &[&str],
        members: usize,
        data_dir: &Path,
    ) -> Result<(Vec<Self>, String)> {
        let url = |port: u16| format!("http://127.0.0.1:{port}");
        let ports = (0..members).map(|_| Ok((free_port()?, free_port()?)));
        let ports = ports.collect::<Result<Vec<_>>>()?;
        let named = ports.iter().enumerate();
        let cluster = named.map(|(number, (_, peer))| format!("m{number}={}", url(*peer)));
        let cluster = cluster.collect::<Vec<_>>().join(",");
        let mut servers = Vec::new();
        fs::create_dir_all(data_dir)?;
        for (number, (client, peer)) in ports.iter().enumerate() {
            let server = Self::spawn(
                Command::new(binary)
                    .args(arguments)
                    .arg("--data-dir")
                    .arg(data_dir.join(format!("etcd-{number}")))
                    .args(["--log-level", "error", "--name", &format!("m{number}")])
                    .args(["--listen-client-urls", &url(*client)])
                    .args(["--advertise-client-urls", &url(*client)])
                    .args(["--listen-peer-urls", &url(*peer)])
                    .args(["--initial-advertise-peer-urls", &url(*peer)])
                    .args(["--initial-cluster", &cluster])
                    .stdout(Stdio::null())
                    .stderr(fs::File::create(data_dir.join(format!("etcd-{number}.log")))?),
            )?;
            servers.push(server);
        }
        for _ in 0..ATTEMPTS {
            let listens = |(client, _): &(u16, u16)| TcpStream::connect(("127.0.0.1", *client));
            if ports.iter().all(|port| listens(port).is_ok()) {
                let addresses: Vec<_> =
                    ports.iter().map(|(client, _)| format!("127.0.0.1:{client}")).collect();
                return Ok((servers, addresses.join(",")));
            }
            thread::sleep(PAUSE);
        }
        let log = |number| fs::read_to_string(data_dir.join(format!("etcd-{number}.log")));
        let logs: String = (0..members).filter_map(|number| log(number).ok()).collect();
        bail!("{} does not listen:\n{logs}", binary.display())
    }
}

/// A cluster of Kiva, each member a process of its own. They end in this order: a store that is
/// left without a scheduler says so.
pub(crate) struct Cluster {
    /// In the order of their ids.
    pub(crate) stores: Vec<Server>,
    scheduler_process: Server,
    /// Address for clients.
    pub(crate) scheduler: String,
}

impl Cluster {
    /// Starts it, and waits until every region has all its replicas.
    pub(crate) fn start(binary: &Path, stores: usize, data_dir: &Path) -> Result<Self> {
        Self::start_with(binary, stores, data_dir, None)
    }

    /// The same, where a store that is silent for so many milliseconds is replaced.
    #[expect(clippy::disallowed_methods, reason = "replicas come when the scheduler says so")]
    pub(crate) fn start_with(
        binary: &Path,
        stores: usize,
        data_dir: &Path,
        down_ms: Option<u32>,
    ) -> Result<Self> {
        let mut command = scheduler_command(binary, "127.0.0.1:0", data_dir);
        if let Some(down_ms) = down_ms {
            fs::create_dir_all(data_dir)?;
            let config = data_dir.join("scheduler.toml");
            fs::write(&config, format!("[scheduler]\nstore-down-ms = {down_ms}\n"))?;
            command.arg("--config").arg(config);
        }
        let (server, scheduler) = Server::ready(command)?;
        let started = (0..stores).map(|number| store(binary, &scheduler, number, data_dir));
        let cluster =
            Self { stores: started.collect::<Result<_>>()?, scheduler, scheduler_process: server };
        for _ in 0..ATTEMPTS {
            let listed = cluster.ctl(binary, &["--json", "region", "list"])?;
            let is_whole = |line: &str| {
                let region: Value = serde_json::from_str(line).unwrap_or_default();
                let peers = region["peers"].as_array().map(Vec::as_slice).unwrap_or_default();
                peers.iter().filter(|peer| peer["is_learner"] == false).count() == stores
            };
            if !listed.is_empty() && listed.lines().all(is_whole) {
                return Ok(cluster);
            }
            thread::sleep(PAUSE);
        }
        bail!("the regions do not get {stores} replicas")
    }

    /// Kills the scheduler, and starts it again at its address.
    pub(crate) fn restart_scheduler(&mut self, binary: &Path, data_dir: &Path) -> Result<()> {
        self.scheduler_process.0.kill()?;
        self.scheduler_process.0.wait()?;
        let command = scheduler_command(binary, &self.scheduler, data_dir);
        self.scheduler_process = Server::ready(command)?.0;
        Ok(())
    }

    /// `kiva ctl`, to be run.
    pub(crate) fn ctl_command(&self, binary: &Path, arguments: &[&str]) -> Command {
        let mut command = Command::new(binary);
        command.args(["ctl", "--timeout", "60", "--schedulers", &self.scheduler]).args(arguments);
        command
    }

    /// Runs `kiva ctl` and returns its output.
    pub(crate) fn ctl(&self, binary: &Path, arguments: &[&str]) -> Result<String> {
        let output = self.ctl_command(binary, arguments).output()?;
        let said = String::from_utf8_lossy(&output.stderr);
        // The arguments may include a thousand keys, so only the first ones are named.
        let asked = arguments.iter().take(3).copied().collect::<Vec<_>>().join(" ");
        ensure!(output.status.success(), "kiva ctl {asked}: {said}");
        Ok(String::from_utf8(output.stdout)?)
    }
}

fn scheduler_command(binary: &Path, address: &str, data_dir: &Path) -> Command {
    let mut command = Command::new(binary);
    command.args(["scheduler", "--name", "one", "--addr", address]);
    command.args(["--peer-addr", "127.0.0.1:0", "--data-dir"]).arg(data_dir.join("scheduler"));
    command
}

/// Runs `kiva bench` and returns its final report. Its errors go to our standard error.
pub(crate) fn bench(binary: &Path, arguments: &[&str]) -> Result<Value> {
    RunningBench::start(binary, arguments)?.reports()?.pop().context("no figures")
}

/// Process of `kiva bench`.
pub(crate) struct RunningBench(Server, String);

impl RunningBench {
    pub(crate) fn start(binary: &Path, arguments: &[&str]) -> Result<Self> {
        let mut command = Command::new(binary);
        command.args(["bench", "--json"]).args(arguments).stdout(Stdio::piped());
        Ok(Self(Server::spawn(&mut command)?, arguments.join(" ")))
    }

    /// Waits for its end, and returns the report of each second, then the final one.
    pub(crate) fn reports(self) -> Result<Vec<Value>> {
        let Self(mut process, arguments) = self;
        let said =
            std::io::read_to_string(process.0.stdout.take().context("its output is piped")?)?;
        let status = process.0.wait()?;
        ensure!(status.success(), "kiva bench {arguments}: {status}");
        Ok(said.lines().map(serde_json::from_str).collect::<Result<_, _>>()?)
    }
}

/// Starts a store, or starts it again.
pub(crate) fn store(
    binary: &Path,
    scheduler: &str,
    number: usize,
    data_dir: &Path,
) -> Result<Server> {
    let mut command = Command::new(binary);
    command.args(["store", "--schedulers", scheduler, "--addr", "127.0.0.1:0"]);
    command.args(["--status-addr", "127.0.0.1:0", "--data-dir"]);
    command.arg(data_dir.join(format!("store-{number}")));
    let config = data_dir.join(STORE_CONFIG);
    if config.exists() {
        command.arg("--config").arg(config);
    }
    Ok(Server::ready(command)?.0)
}

/// Has the stores that are started in this folder from now on take [`SYNC_US`] longer for a sync.
pub(crate) fn slow_syncs(data_dir: &Path) -> Result<()> {
    configure_stores(data_dir, &format!("sync-delay-us = {SYNC_US}"))
}

/// Gives the stores that are started in this folder from now on these settings, a line each.
pub(crate) fn configure_stores(data_dir: &Path, settings: &str) -> Result<()> {
    fs::create_dir_all(data_dir)?;
    Ok(fs::write(data_dir.join(STORE_CONFIG), format!("[store]\n{settings}\n"))?)
}

/// Runs `work` with a new folder in `parent`, and removes the folder in every case.
pub(crate) fn in_folder<T>(
    parent: &Path,
    name: &str,
    work: impl FnOnce(&Path) -> Result<T>,
) -> Result<T> {
    let folder = parent.join(format!("kiva-{name}-{}", std::process::id()));
    fs::create_dir_all(&folder).with_context(|| format!("create {}", folder.display()))?;
    let outcome = work(&folder);
    let _ = fs::remove_dir_all(&folder);
    outcome
}

/// Returns a port below those that the system gives to outgoing connections, and never one twice.
fn free_port() -> Result<u16> {
    static NEXT: AtomicU16 = AtomicU16::new(24_000);
    let ports = std::iter::repeat_with(|| NEXT.fetch_add(1, Ordering::Relaxed));
    let mut ports = ports.take_while(|port| *port < 32_768);
    ports.find(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok()).context("no free port")
}

impl Drop for Server {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
