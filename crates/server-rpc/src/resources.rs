//! Memory and file descriptors that the system gives this process, and the defaults that follow.

use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::warn;

use crate::limits::{
    OPEN_FILES_MIN, OPEN_FILES_WANTED, PORT_MEMORY, STORE_MEMORY_BYTES, STORE_MEMORY_BYTES_MIN,
};

/// Memory that a process can use, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemoryLimit {
    /// Limit of its cgroup, which is meant for this process.
    Cgroup(u64),
    /// Memory of the machine, which other programs use too.
    Machine(u64),
    /// The system does not tell.
    Unknown,
}

impl MemoryLimit {
    /// Returns the limit of this process at its start.
    pub fn of_process() -> Self {
        static LIMIT: LazyLock<MemoryLimit> =
            LazyLock::new(|| MemoryLimit::read(|path| fs::read_to_string(path).ok()));
        *LIMIT
    }

    /// Returns the default budget of a store. The rest is for the system's cache of its files.
    pub fn store_budget(self) -> u64 {
        let budget = match self {
            Self::Cgroup(bytes) => bytes / 2,
            Self::Machine(bytes) => bytes / 4,
            Self::Unknown => STORE_MEMORY_BYTES,
        };
        budget.max(STORE_MEMORY_BYTES_MIN)
    }

    /// Returns the limit in bytes; `u64::MAX` if it is unknown.
    pub fn bytes(self) -> u64 {
        match self {
            Self::Cgroup(bytes) | Self::Machine(bytes) => bytes,
            Self::Unknown => u64::MAX,
        }
    }

    /// Logs a warning if a setting promises memory that the process cannot have.
    pub fn warn_if_above(self, setting: &str, bytes: u64) {
        let limit = self.bytes();
        if bytes > limit {
            let of = if matches!(self, Self::Cgroup(_)) { "cgroup" } else { "machine" };
            warn!(
                "`{setting}` is {bytes}, but the {of} has {limit} bytes of memory: lower it, or \
                 the system ends the server once its cache has filled"
            );
        }
    }

    /// Returns the memory for requests on a port that is not a store's.
    pub fn port_budget(self) -> usize {
        let sixteenth = usize::try_from(self.bytes() / 16).unwrap_or(usize::MAX);
        sixteenth.clamp(PORT_MEMORY.start, PORT_MEMORY.end)
    }

    fn read(file: impl Fn(&Path) -> Option<String>) -> Self {
        let machine = file(Path::new("/proc/meminfo")).and_then(|text| {
            let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
            total.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1024)
        });
        let groups = file(Path::new("/proc/self/cgroup")).unwrap_or_default();
        let cgroup = groups.lines().filter_map(|line| cgroup_limit(line, &file)).min();
        match (cgroup, machine) {
            (Some(cgroup), Some(machine)) if cgroup < machine => Self::Cgroup(cgroup),
            (_, Some(machine)) => Self::Machine(machine),
            (_, None) => Self::Unknown,
        }
    }
}

/// Returns the lowest limit of the group in a line of `/proc/self/cgroup` and of the groups above
/// it. A container may see only the last of them, as the root.
fn cgroup_limit(line: &str, file: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
    let (root, names) = if controllers.is_empty() {
        // Above the second, systemd's `MemoryHigh=`, the process is throttled.
        ("/sys/fs/cgroup", ["memory.max", "memory.high"])
    } else if controllers.split(',').any(|controller| controller == "memory") {
        // The second has the limit of the parents that a container does not see.
        ("/sys/fs/cgroup/memory", ["memory.limit_in_bytes", "memory.stat"])
    } else {
        return None;
    };
    let groups = Path::new(group.trim_start_matches('/')).ancestors();
    let paths = groups.flat_map(|group| names.map(|name| Path::new(root).join(group).join(name)));
    let limit = |text: String| {
        let inherited = text.lines().find_map(|it| it.strip_prefix("hierarchical_memory_limit "));
        inherited.unwrap_or(&text).trim().parse().ok()
    };
    paths.filter_map(|path| limit(file(&path)?)).min()
}

/// Raises the soft limit of open files as far as the system allows, and warns if it stays low.
/// Shells and container runtimes set it to 1,024 for the sake of programs that use `select`.
pub fn raise_open_files_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let mut wanted = maximum.unwrap_or(u64::MAX).min(OPEN_FILES_WANTED);
    // macOS refuses more than a maximum of its own, which is below the hard limit.
    while wanted > current.unwrap_or(u64::MAX)
        && setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum }).is_err()
    {
        wanted /= 2;
    }
    let files = open_files_max();
    if files < OPEN_FILES_MIN {
        warn!(
            "the limit of open files is {files}, which leaves room for {} connections of clients: \
             raise it to {OPEN_FILES_MIN} or more (`ulimit -n`, or `LimitNOFILE` of systemd)",
            client_connections_max()
        );
    }
}

/// Returns the most connections of clients that the limit of open files allows. With the reserve
/// for nodes they take less than half of the file descriptors.
pub(crate) fn client_connections_max() -> usize {
    usize::try_from(open_files_max() / 8 * 3).unwrap_or(usize::MAX)
}

/// Returns the number of files that an engine may keep open. A process may have several engines.
pub fn engine_open_files() -> usize {
    (open_files_max() / 16).clamp(256, 65_536) as usize
}

fn open_files_max() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    /// Returns the limit on a machine with 16 GiB, with these files below `/sys/fs/cgroup`.
    fn limit(groups: &str, files: &[(&str, &str)]) -> MemoryLimit {
        MemoryLimit::read(|path| match path.to_str()? {
            "/proc/meminfo" => Some("MemTotal:       16777216 kB\nMemFree: 1 kB\n".to_owned()),
            "/proc/self/cgroup" => Some(groups.to_owned()),
            _ => {
                let name = path.strip_prefix("/sys/fs/cgroup").ok()?;
                files.iter().find(|file| Path::new(file.0) == name).map(|file| file.1.to_owned())
            }
        })
    }

    #[test]
    fn the_lowest_limit_of_a_group_and_its_parents_counts() {
        let files = [("a/b/memory.max", "max\n"), ("a/memory.max", "1073741824\n")];
        assert_eq!(limit("0::/a/b\n", &files), MemoryLimit::Cgroup(GIB));
        assert_eq!(limit("0::/\n", &[("memory.max", "1073741824\n")]), MemoryLimit::Cgroup(GIB));
        assert_eq!(limit("0::/a/b\n", &files[..1]), MemoryLimit::Machine(16 * GIB));
    }

    #[test]
    fn a_container_with_cgroups_of_version_1_sees_its_group_as_the_root() {
        let groups = "5:cpu,cpuacct:/docker/1\n4:memory:/docker/1\n0::/\n";
        let with = |bytes| limit(groups, &[("memory/memory.limit_in_bytes", bytes)]);
        assert_eq!(with("1073741824\n"), MemoryLimit::Cgroup(GIB));
        assert_eq!(with("9223372036854771712\n"), MemoryLimit::Machine(16 * GIB));
    }

    #[test]
    fn a_soft_limit_and_that_of_an_unseen_parent_count() {
        let files = [("a/memory.max", "max\n"), ("a/memory.high", "1073741824\n")];
        assert_eq!(limit("0::/a\n", &files), MemoryLimit::Cgroup(GIB));
        let files = [
            ("memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("memory/memory.stat", "cache 7\nhierarchical_memory_limit 1073741824\ntotal_rss 9\n"),
        ];
        assert_eq!(limit("4:memory:/docker/1\n", &files), MemoryLimit::Cgroup(GIB));
    }

    #[test]
    fn the_default_budget_follows_the_limit() {
        assert_eq!(MemoryLimit::Cgroup(GIB / 2).store_budget(), GIB / 4);
        assert_eq!(MemoryLimit::Cgroup(GIB / 8).store_budget(), STORE_MEMORY_BYTES_MIN);
        assert_eq!(MemoryLimit::Machine(16 * GIB).store_budget(), 4 * GIB);
        assert_eq!(MemoryLimit::read(|_| None).store_budget(), GIB);
    }
}
