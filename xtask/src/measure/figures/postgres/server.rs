//! PostgreSQL's servers: a primary and its standbys, of which a commit needs a majority.

use std::fs;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use kiva_launcher::{Process, Signal, free_address, output};

use crate::servers;

/// Folder in which Debian has one for each major version.
const DEBIAN_VERSIONS: &str = "/usr/lib/postgresql";
/// Users that may run the servers in place of root, which PostgreSQL refuses.
const USERS: [&str; 2] = ["postgres", "nobody"];
/// Duration of a tick in `/proc`, which is the same on every Linux.
const TICK_US: f64 = 10_000.0;

/// Settings of all servers. The data fits into memory, and no checkpoint falls into a run.
/// Statements are planned once, and use the index: so all lock their rows in the same order, and
/// none waits for the detection of a deadlock.
const SETTINGS: [&str; 13] = [
    "listen_addresses=127.0.0.1",
    "unix_socket_directories=",
    "fsync=on",
    "synchronous_commit=on",
    "default_transaction_isolation=repeatable read",
    "shared_buffers=1GB",
    "max_wal_size=16GB",
    "wal_keep_size=1GB",
    "plan_cache_mode=force_generic_plan",
    "enable_seqscan=off",
    "enable_bitmapscan=off",
    "jit=off",
    // Otherwise each conflict is logged.
    "log_min_messages=fatal",
];

/// PostgreSQL's programs, and who runs them.
pub(crate) struct Installation {
    programs: PathBuf,
    /// Ids of user and group, if this process is root's.
    owner: Option<(u32, u32)>,
}

impl Installation {
    /// Uses the programs in a folder, or else Debian's newest.
    pub(crate) fn find(programs: Option<&Path>) -> Result<Self> {
        let hint = "install the package `postgresql`, or name its `bin` folder with --postgres";
        let programs = programs.map(Path::to_owned).or_else(newest_of_debian).context(hint)?;
        for program in ["postgres", "initdb", "pg_basebackup", "psql", "pgbench"] {
            ensure!(programs.join(program).exists(), "no {program} in {programs:?}: {hint}");
        }
        let id = |arguments: &[&str]| -> Result<u32> {
            Ok(output(Command::new("id").args(arguments))?.trim().parse()?)
        };
        let ids = |user| Some((id(&["-u", user]).ok()?, id(&["-g", user]).ok()?));
        let owner = match id(&["-u"])? {
            0 => Some(
                USERS.into_iter().find_map(ids).context("run this as another user than root")?,
            ),
            _ => None,
        };
        Ok(Self { programs: programs.canonicalize()?, owner })
    }

    /// Returns the name with the version.
    pub(super) fn name(&self) -> Result<String> {
        let line = output(self.command("postgres").arg("--version"))?;
        Ok(format!("PostgreSQL {}", line.split_whitespace().nth(2).context("no version")?))
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.programs.join(program));
        // Variables like `PGHOST` and `PGOPTIONS` would change what is measured, and the owner may
        // have no access to our directory.
        command.env_clear().current_dir("/").stdin(Stdio::null());
        if let Some((user, group)) = self.owner {
            command.uid(user).gid(group);
        }
        command
    }
}

fn newest_of_debian() -> Option<PathBuf> {
    let version = |entry: fs::DirEntry| {
        let programs = entry.path().join("bin");
        let number: u32 = entry.file_name().to_str()?.parse().ok()?;
        // A version may have only its clients installed.
        programs.join("postgres").exists().then_some((number, programs))
    };
    Some(fs::read_dir(DEBIAN_VERSIONS).ok()?.flatten().filter_map(version).max()?.1)
}

/// Running servers, which a drop stops.
pub(crate) struct PostgresCluster<'a> {
    installation: &'a Installation,
    folder: PathBuf,
    /// Port of the primary.
    pub(crate) port: String,
    /// Primary, then standbys.
    servers: Vec<Process>,
}

impl<'a> PostgresCluster<'a> {
    /// Starts servers in an empty folder, and waits until all standbys confirm commits.
    pub(crate) fn start(
        installation: &'a Installation,
        replicas: usize,
        folder: &Path,
    ) -> Result<Self> {
        let folder = folder.canonicalize()?;
        if let Some((user, group)) = installation.owner {
            chown(&folder, Some(user), Some(group))?;
        }
        let mut cluster = Self { installation, folder, port: free_port(), servers: Vec::new() };
        let mut initdb = installation.command("initdb");
        initdb.args(["--username=postgres", "--auth=trust", "--locale=C", "--encoding=SQL_ASCII"]);
        output(initdb.arg(cluster.folder.join("primary")))
            .context("PostgreSQL's user needs access to --data-dir")?;
        let standbys = Vec::from_iter((1..replicas).map(|at| format!("standby{at}")));
        let quorum = match replicas / 2 {
            0 => String::new(),
            count => format!("ANY {count} ({})", standbys.join(", ")),
        };
        cluster.start_server("primary", &cluster.port.clone(), &quorum)?;
        cluster.wait_until("SELECT true")?;
        for name in &standbys {
            let mut copy = cluster.client("pg_basebackup");
            copy.args(["--write-recovery-conf", "--checkpoint=fast", "--pgdata"]);
            output(copy.arg(cluster.folder.join(name)))?;
            cluster.start_server(name, &free_port(), "")?;
        }
        cluster.wait_until(&format!(
            "SELECT count(*) = {} FROM pg_stat_replication \
             WHERE state = 'streaming' AND sync_state = 'quorum'",
            standbys.len()
        ))?;
        Ok(cluster)
    }

    /// Returns the folder, which the clients can read.
    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    /// Returns the command of a client program that connects to the primary.
    pub(super) fn client(&self, program: &str) -> Command {
        let mut command = self.installation.command(program);
        command.args(["--host", "127.0.0.1", "--port", &self.port, "--username", "postgres"]);
        // Otherwise `pgbench` takes the name of the user who runs it.
        command.env("PGDATABASE", "postgres");
        command
    }

    /// Runs a statement, and returns its rows.
    pub(crate) fn query(&self, statement: &str) -> Result<String> {
        let flags = ["--no-psqlrc", "--tuples-only", "--no-align", "--command", statement];
        Ok(output(self.client("psql").args(flags))?.trim().to_owned())
    }

    /// Returns the CPU time so far of all servers and their children, also of those that have
    /// ended, in microseconds.
    pub(super) fn cpu_us(&self) -> Result<f64> {
        let ids = self.servers.iter().map(|it| it.id().as_raw_nonzero().to_string());
        let ids = Vec::from_iter(ids);
        let mut ticks = 0;
        for entry in fs::read_dir("/proc")?.flatten() {
            // Not every entry is a process, and a process may end at any time.
            let stat = fs::read_to_string(entry.path().join("stat")).unwrap_or_default();
            ticks += ticks_of_family(&stat, &ids).unwrap_or(0);
        }
        Ok(ticks as f64 * TICK_US)
    }

    fn start_server(&mut self, name: &str, port: &str, quorum: &str) -> Result<()> {
        let mut command = self.installation.command("postgres");
        command.arg("-D").arg(self.folder.join(name)).args(["-p", port]);
        // A standby reports its `cluster_name` to the primary.
        let own = [format!("cluster_name={name}"), format!("synchronous_standby_names={quorum}")];
        for setting in SETTINGS.into_iter().chain(own.iter().map(String::as_str)) {
            command.args(["-c", setting]);
        }
        let log = fs::File::options().create(true).append(true).open(self.log())?;
        self.servers.push(Process::spawn(command.stdout(Stdio::null()).stderr(log))?);
        Ok(())
    }

    fn wait_until(&self, query: &str) -> Result<()> {
        if servers::attempts().any(|_| self.query(query).is_ok_and(|rows| rows == "t")) {
            return Ok(());
        }
        bail!("PostgreSQL does not start: `{query}`\n{}", fs::read_to_string(self.log())?)
    }

    fn log(&self) -> PathBuf {
        self.folder.join("servers.log")
    }
}

impl Drop for PostgresCluster<'_> {
    fn drop(&mut self) {
        for server in self.servers.iter_mut().rev() {
            // After a kill, its children would outlive it, and its shared memory would remain.
            if server.is_running() {
                server.send(Signal::QUIT);
                let _ = server.wait();
            }
        }
    }
}

fn free_port() -> String {
    free_address().rsplit(':').next().unwrap_or_default().to_owned()
}

/// Returns the ticks in a line of `/proc/ID/stat`, if the process or its parent has one of the ids.
fn ticks_of_family(stat: &str, ids: &[String]) -> Option<u64> {
    let (own, _) = stat.split_once(' ')?;
    let fields = Vec::from_iter(stat.rsplit_once(')')?.1.split_whitespace());
    let parent = *fields.get(1)?;
    ids.iter().find(|id| *id == own || *id == parent)?;
    // User and system time, of the process and of its ended children.
    fields.get(11..15)?.iter().map(|ticks| ticks.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_a_server_includes_its_children_and_no_others() {
        let stat = "71 (post) gres) S 70 71 71 0 -1 4194368 9 0 0 0 1 20 300 4000 20 0 1";
        let ticks = ["70", "71", "72"].map(|id| ticks_of_family(stat, &[id.to_owned()]));
        assert_eq!(ticks, [Some(4321), Some(4321), None]);
    }
}
