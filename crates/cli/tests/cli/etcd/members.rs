//! Processes of a cluster.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;

use rustix::process::Signal;
use tempfile::TempDir;

use super::client::{Etcd, eventually};
use crate::process::{Server, StoppedServer};

/// Members with fixed addresses, so that they can restart.
pub(super) struct Members {
    servers: Vec<Option<Server>>,
    /// Command line of each member.
    commands: Vec<String>,
    host: Ipv4Addr,
    pub(super) directory: TempDir,
}

impl Members {
    /// Starts `kiva etcd` alone, and connects to it.
    pub(super) async fn one(flags: &str) -> (Self, Etcd) {
        let members = Self::start(1, flags);
        let client = members.client(0).await;
        (members, client)
    }

    /// Starts members of `kiva etcd`.
    pub(super) fn start(count: usize, flags: &str) -> Self {
        Self::start_each(count, |members, at| members.etcd_command(at, count, flags))
    }

    /// Starts members of the scheduler.
    pub(super) fn schedulers(count: usize) -> Self {
        Self::start_each(count, |members, at| {
            let all = (0..count).map(|at| format!("m{at}={}", members.peer_address(at)));
            format!(
                "scheduler --name m{at} --data-dir {}/{at} --addr {} --peer-addr {} \
                 --initial-cluster {}",
                members.directory.path().display(),
                members.address(at),
                members.peer_address(at),
                Vec::from_iter(all).join(",")
            )
        })
    }

    fn start_each(count: usize, command: impl Fn(&Self, usize) -> String) -> Self {
        // Each cluster has a loopback address of its own, with ports below those that the system
        // assigns.
        static CLUSTERS: AtomicU32 = AtomicU32::new(1);
        let number =
            (std::process::id() % 0xFF00 + 1) << 8 | CLUSTERS.fetch_add(1, Ordering::Relaxed);
        let host = Ipv4Addr::from(127 << 24 | number);
        let directory = tempfile::tempdir().unwrap();
        let mut members = Self { servers: Vec::new(), commands: Vec::new(), host, directory };
        members.commands = (0..count).map(|at| command(&members, at)).collect();
        members.servers = (0..count).map(|_| None).collect();
        members.restart();
        members
    }

    fn etcd_command(&self, at: usize, count: usize, flags: &str) -> String {
        let all = (0..count).map(|at| format!("m{at}=http://{}", self.peer_address(at)));
        format!(
            "etcd --name m{at} --data-dir {}/{at} --listen-client-urls http://{} \
             --listen-peer-urls http://{} --initial-cluster {} {flags}",
            self.directory.path().display(),
            self.address(at),
            self.peer_address(at),
            Vec::from_iter(all).join(",")
        )
    }

    pub(super) fn address(&self, at: usize) -> String {
        format!("{}:{}", self.host, 12_000 + at)
    }

    pub(super) fn peer_address(&self, at: usize) -> String {
        format!("{}:{}", self.host, 13_000 + at)
    }

    /// Starts one more member, which the cluster expects.
    pub(super) fn join(&mut self) {
        let at = self.servers.len();
        self.commands.push(self.etcd_command(at, at + 1, "--initial-cluster-state existing"));
        self.servers.push(None);
        self.restart();
    }

    /// Starts all members that are down.
    pub(super) fn restart(&mut self) {
        thread::scope(|scope| {
            for (server, command) in self.servers.iter_mut().zip(&self.commands) {
                scope.spawn(move || {
                    let words: Vec<_> = command.split_whitespace().collect();
                    server.get_or_insert_with(|| Server::start(&words));
                });
            }
        });
    }

    /// Returns the command line of a member, for its next start.
    pub(super) fn command(&mut self, at: usize) -> &mut String {
        &mut self.commands[at]
    }

    /// Starts one member that is down.
    pub(super) fn start_one(&mut self, at: usize) {
        let words: Vec<_> = self.commands[at].split_whitespace().collect();
        self.servers[at] = Some(Server::start(&words));
    }

    /// Starts one member that is down, after commands of a shell.
    #[cfg(target_os = "linux")]
    pub(super) fn start_after(&mut self, at: usize, script: &str) {
        let words: Vec<_> = self.commands[at].split_whitespace().collect();
        self.servers[at] = Some(Server::start_after(script, &words));
    }

    /// Starts a member that is down, and waits until its log has these words.
    pub(super) fn start_until_log(&self, at: usize, words: &str) -> Server {
        Server::start_until_log(&Vec::from_iter(self.commands[at].split_whitespace()), words)
    }

    /// Starts a member that is down, and checks that it ends with this reason.
    pub(super) fn assert_refused(&self, at: usize, reason: &str) -> StoppedServer {
        let stopped = self.start_until_log(at, reason).wait();
        assert_eq!(stopped.status.code(), Some(1), "{}", stopped.stderr);
        stopped
    }

    /// Returns a path in the directory of the test. A member's is named by its position.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(super) fn take(&mut self, at: usize) -> Server {
        self.servers[at].take().unwrap()
    }

    pub(super) fn kill(&mut self, at: usize) {
        self.take(at).kill();
    }

    pub(super) fn send(&self, members: &[usize], signal: Signal) {
        for at in members.iter() {
            self.servers[*at].as_ref().unwrap().send(signal);
        }
    }

    pub(super) async fn client(&self, at: usize) -> Etcd {
        Etcd::connect(&self.address(at)).await
    }

    /// Returns the positions of the leader and of the two followers.
    pub(super) async fn roles(&self) -> [usize; 3] {
        eventually(async || {
            let mut statuses = Vec::new();
            for at in 0..3 {
                statuses.push(self.client(at).await.status().await);
            }
            let id = statuses[0].leader;
            let leader = statuses.iter().position(|it| it.header.unwrap().member_id == id)?;
            let agree = statuses.iter().all(|it| it.leader == id);
            agree.then_some([leader, (leader + 1) % 3, (leader + 2) % 3])
        })
        .await
    }
}
