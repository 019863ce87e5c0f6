//! Three hosts with their processes.

use std::process::Command;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use kiva_base::{Key, PeerRole};
use kiva_client::rpc::OperatorKind;
use kiva_client::{Client, KeyMode, Options, SchedulerClient};
use kiva_launcher::{Process, ProcessLog, READY, START_TIMEOUT};
use kiva_proto::etcdserverpb::StatusRequest;
use kiva_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use rustix::process::Signal;
use tempfile::TempDir;
use tonic::transport::Channel;

use super::HostScenario;
use super::shim::{self, ShimControl};
use crate::cluster::{TIMEOUT, binary};
use crate::net::Net;

pub(super) const HOSTS: usize = 3;
pub(super) const CLIENT_PORT: u16 = 2379;
pub(super) const PEER_PORT: u16 = 2380;
pub(super) const STORE_PORT: u16 = 20160;

/// Start keys of the regions that are written. The first has its leader on the host of the fault,
/// and each other host leads one: a store that leads nothing hardly calls the scheduler.
pub(super) const REGION_KEYS: [&str; HOSTS] = ["a", "b", "c"];

/// Timeout of a call to a member of `kiva etcd`, after which its client tries the next member.
const ETCD_TIMEOUT: Duration = Duration::from_secs(1);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Servers on each host.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Product {
    /// A scheduler member and a store.
    Kv,
    /// A member of `kiva etcd`.
    Etcd,
}

impl Product {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Kv => "kv",
            Self::Etcd => "etcd",
        }
    }
}

/// Running cluster.
pub(super) struct HostCluster {
    pub(super) product: Product,
    members: Vec<HostServer>,
    /// Empty for [`Product::Etcd`].
    stores: Vec<HostServer>,
    pub(super) net: Net,
    _directory: TempDir,
}

/// Server on a host, whose process may be down.
struct HostServer {
    name: String,
    /// Command that runs the binary on the host.
    prefix: Vec<String>,
    arguments: String,
    shim: ShimControl,
    process: Option<Process>,
    log: Arc<ProcessLog>,
}

impl HostCluster {
    /// Starts a cluster, or returns the reason why this machine does not allow it.
    pub(super) fn start(net: Net, scenario: HostScenario) -> Result<Self, String> {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path();
        let library = scenario.fault.needs_shim().then(|| shim::compile(path)).transpose()?;
        let server = |host: usize, name: String, arguments: String| {
            let shim = ShimControl::create(path.join(format!("{name}.shim")));
            let mut prefix = net.prefix(host);
            prefix.extend(library.iter().flat_map(|library| shim.prefix(library)));
            let arguments = format!("{arguments} --data-dir {}", path.join(&name).display());
            HostServer { log: ProcessLog::new(&name), name, prefix, arguments, shim, process: None }
        };
        let list = |entry: &dyn Fn(usize, String) -> String| {
            Vec::from_iter((0..HOSTS).map(|host| entry(host, net.store(host)))).join(",")
        };
        let mut members = Vec::new();
        let mut stores = Vec::new();
        for host in 0..HOSTS {
            let ip = net.store(host);
            let arguments = match scenario.product {
                Product::Kv => format!(
                    "scheduler --name m{host} --addr {ip}:{CLIENT_PORT} --peer-addr \
                     {ip}:{PEER_PORT} --initial-cluster {}",
                    list(&|host, ip| format!("m{host}={ip}:{PEER_PORT}"))
                ),
                Product::Etcd => format!(
                    "etcd --name m{host} --listen-client-urls http://{ip}:{CLIENT_PORT} \
                     --listen-peer-urls http://{ip}:{PEER_PORT} --initial-cluster {}",
                    list(&|host, ip| format!("m{host}=http://{ip}:{PEER_PORT}"))
                ),
            };
            members.push(server(host, format!("m{host}"), arguments));
            if scenario.product == Product::Kv {
                let schedulers = list(&|_, ip| format!("{ip}:{CLIENT_PORT}"));
                let arguments = format!("store --addr {ip}:{STORE_PORT} --schedulers {schedulers}");
                stores.push(server(host, format!("s{host}"), arguments));
            }
        }
        let mut cluster =
            Self { product: scenario.product, members, stores, net, _directory: directory };
        cluster.start_processes();
        Ok(cluster)
    }

    /// Starts the processes that are down. Members wait for each other.
    fn start_processes(&mut self) {
        for servers in [&mut self.members, &mut self.stores] {
            thread::scope(|scope| {
                for server in servers.iter_mut().filter(|server| server.process.is_none()) {
                    scope.spawn(move || {
                        let mut command = Command::new("env");
                        command
                            .args(&server.prefix)
                            .arg(binary())
                            .args(server.arguments.split(' '));
                        let started =
                            Process::start(&mut command, READY, START_TIMEOUT, Some(&server.log));
                        server.process = Some(started.expect("the server starts"));
                    });
                }
            });
        }
    }

    /// Returns the client addresses of the members.
    pub(super) fn addresses(&self) -> Vec<String> {
        (0..HOSTS).map(|host| format!("{}:{CLIENT_PORT}", self.net.store(host))).collect()
    }

    pub(super) async fn client(&self, options: Options) -> Client {
        Client::connect(self.addresses(), options).await.expect("the scheduler answers")
    }

    /// Returns a client that waits out any fault.
    pub(super) async fn admin(&self) -> Client {
        self.client(Options { timeout: TIMEOUT, ..Options::default() }).await
    }

    /// Returns new connections to the members of `kiva etcd`.
    pub(super) fn etcd_channels(&self) -> Vec<Channel> {
        let channel = |address| {
            let endpoint = Channel::from_shared(format!("http://{address}")).expect("an address");
            endpoint.connect_timeout(ETCD_TIMEOUT).timeout(ETCD_TIMEOUT).connect_lazy()
        };
        self.addresses().into_iter().map(channel).collect()
    }

    /// Waits until all replicas are healthy, and returns the host for the next fault: that of the
    /// leading member, or another one. Moves the leaders of the regions accordingly.
    pub(super) async fn prepare(&self, spares_the_scheduler: bool) -> usize {
        let began = Instant::now();
        loop {
            let host = match self.product {
                Product::Kv => self.prepare_kv(spares_the_scheduler).await,
                Product::Etcd => self.etcd_leader().await,
            };
            match host {
                Ok(host) => return host,
                Err(reason) => assert!(began.elapsed() < TIMEOUT, "not healthy: {reason}"),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn prepare_kv(&self, spares_the_scheduler: bool) -> Result<usize, axum::BoxError> {
        let scheduler = self.admin().await.scheduler();
        let members = scheduler.list_members().await?;
        if members.len() < HOSTS || !members.iter().all(|it| it.is_heard && it.is_voter) {
            return Err(format!("{members:?}").into());
        }
        let leader = members.iter().find(|member| member.is_leader).ok_or("no leading member")?;
        let host = self.addresses().iter().position(|address| *address == leader.client_address);
        let host = (host.ok_or("unknown member")? + usize::from(spares_the_scheduler)) % HOSTS;

        // All leaders move at once: the scheduler undoes a single move that leaves stores uneven.
        let mut moved = Ok(());
        for (step, key) in REGION_KEYS.into_iter().enumerate() {
            moved = moved.and(self.lead_from((host + step) % HOSTS, key.into(), &scheduler).await);
        }
        moved.map(|()| host)
    }

    /// Succeeds if a healthy region starts at `key` and has its leader on `host`. Otherwise takes
    /// the next step towards that.
    async fn lead_from(
        &self,
        host: usize,
        key: Key,
        scheduler: &SchedulerClient,
    ) -> Result<(), axum::BoxError> {
        let region = scheduler.region_of(&key, KeyMode::Txn).await?.ok_or("no region")?.region;
        let detail = scheduler.describe_region(region.id).await?.ok_or("no region")?;
        let voters = region.peers.iter().filter(|peer| peer.role == PeerRole::Voter);
        if voters.count() < HOSTS || !detail.down.is_empty() || !detail.pending.is_empty() {
            return Err(format!("{detail:?}").into());
        }
        if *region.range.start() != scheduler.boundary_at(&key, KeyMode::Txn) {
            scheduler.split(&[key], KeyMode::Txn).await?;
            return Err("the region has not split".into());
        }
        let address = format!("{}:{STORE_PORT}", self.net.store(host));
        let stores = scheduler.stores().await?;
        let store = stores.iter().find(|store| store.address == address).ok_or("no store")?.id;
        if detail.info.leader.is_none_or(|leader| leader.store != store) {
            scheduler.add_operator(OperatorKind::TransferLeader, region.id, store).await?;
            return Err(format!("the leader has not moved to store {store}").into());
        }
        Ok(())
    }

    async fn etcd_leader(&self) -> Result<usize, axum::BoxError> {
        let mut statuses = Vec::new();
        for channel in self.etcd_channels() {
            let status = MaintenanceClient::new(channel).status(StatusRequest::default()).await?;
            statuses.push(status.into_inner());
        }
        let leader = statuses[0].leader;
        if statuses.iter().any(|status| status.leader != leader) {
            return Err("the members name different leaders".into());
        }
        let mut ids = statuses.iter().map(|status| status.header.map(|header| header.member_id));
        Ok(ids.position(|id| id == Some(leader)).ok_or("no leader")?)
    }

    fn servers_on(&mut self, host: usize) -> impl Iterator<Item = &mut HostServer> {
        self.members.get_mut(host).into_iter().chain(self.stores.get_mut(host))
    }

    pub(super) fn kill(&mut self, host: usize) {
        self.servers_on(host).for_each(|server| server.process = None);
    }

    pub(super) fn signal(&mut self, host: usize, signal: Signal) {
        for process in self.servers_on(host).filter_map(|server| server.process.as_ref()) {
            process.send(signal);
        }
    }

    pub(super) fn shift_clock(&self, host: usize, seconds: i64) {
        for server in self.members.get(host).into_iter().chain(self.stores.get(host)) {
            server.shim.shift_clock(seconds);
        }
    }

    pub(super) fn hang_disk(&mut self, host: usize) {
        self.servers_on(host).for_each(|server| server.shim.hang_syncs());
    }

    pub(super) fn hang_disk_of_store(&self, host: usize) {
        self.stores[host].shim.hang_syncs();
    }

    pub(super) fn restart_store(&mut self, host: usize) {
        if let Some(store) = self.stores.get_mut(host) {
            store.process = None;
            self.start_processes();
        }
    }

    /// Repairs network, clocks and disks, and starts the processes that were killed.
    pub(super) fn repair(&mut self) {
        self.net.repair();
        self.members.iter().chain(&self.stores).for_each(|server| server.shim.repair());
        self.start_processes();
    }

    /// Returns the first line of `kiva ctl status`.
    pub(super) fn status(&self) -> String {
        let schedulers = self.addresses().join(",");
        let arguments = ["ctl", "--schedulers", &schedulers, "status"];
        let output = Command::new(binary()).args(arguments).output().expect("the binary runs");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8");
        format!("status: {}", text.lines().next().unwrap_or_default())
    }

    /// Returns how far a new timestamp is ahead of this machine's clock.
    pub(super) async fn timestamp_lead_s(&self) -> i64 {
        let timestamp = self.admin().await.timestamp().await.expect("the scheduler answers");
        let now = SystemTime::UNIX_EPOCH.elapsed().expect("a clock after 1970");
        (timestamp.physical_ms() / 1_000) as i64 - now.as_secs() as i64
    }

    /// Checks that no process has exited.
    pub(super) fn check(&mut self) {
        for server in self.members.iter_mut().chain(&mut self.stores) {
            let is_running = server.process.as_mut().is_some_and(Process::is_running);
            assert!(is_running, "{} has ended by itself", server.name);
        }
    }
}
