//! Configuration of a store.

mod memory;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use kiva_engine::Size;
use kiva_engine::tree::Compression;
use kiva_raftstore::options::Options;
use kiva_raftstore::split::check::SizeBounds;
use kiva_scheduler::limits::LABELS_MAX;
use kiva_server_rpc::config::{
    ConnectionConfig, ServerConfigError, addresses, advertised_address, check_address,
    check_advertised, invalid,
};
use kiva_server_rpc::limits::{STORE_MEMORY_BYTES, STORE_MEMORY_BYTES_MIN};
use kiva_server_rpc::resources::MemoryLimit;
use kiva_server_rpc::runtime::cores;
use serde::Deserialize;

use crate::limits::{
    SLOW_QUERY_MS, STORE_CACHE_BYTES_MIN, STORE_MEMTABLE_BYTES_MIN, SYNC_DELAY_US_MAX, THREADS_MAX,
};

pub use memory::MemoryBudget;

/// Configuration of a store.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub struct StoreConfig {
    /// Data directory, created if missing. Required; no default.
    pub data_dir: PathBuf,
    /// Client addresses of the schedulers. Required; no default.
    pub schedulers: Vec<String>,
    /// Listening address for clients and other stores. Default `127.0.0.1:20160`.
    pub addr: String,
    /// Address that clients dial; set it when it differs from `addr`. Default: `addr`.
    pub advertise_addr: Option<String>,
    /// Listening address of the status server, with probes, metrics and `/status`. Default
    /// `127.0.0.1:20180`.
    pub status_addr: String,
    /// Address of the status server that Prometheus and tools dial. Default: `status_addr`; for
    /// a wildcard, its port on the host that clients dial.
    pub advertise_status_addr: Option<String>,
    /// Location labels, for placement. Default: none.
    pub labels: BTreeMap<String, String>,
    /// Threads that serve clients; 0 means one per core. Lower it if other processes need the
    /// cores.
    pub grpc_threads: usize,
    /// Threads for scans and other long reads; 0 means one per core.
    pub read_threads: usize,
    /// Loops that replicate and apply, each for a share of the regions; 0 means one per four cores.
    pub raft_loops: usize,
    /// Threads for compactions; 0 means one per two cores, and at least three.
    pub compaction_threads: usize,
    /// Rate limit of all outgoing snapshots; 0 means none. Default 100 MiB.
    pub snapshot_bytes_per_second: u64,
    /// Total memory budget, without the binary, which takes some 16 MiB. The default, 0, is half
    /// of the cgroup's limit, or else a quarter of the machine's memory; for a cluster in one
    /// process 1 GiB at most. On a dedicated machine assign most of its memory.
    pub memory_bytes: u64,
    /// Size of the block cache. Default: about half of the memory budget, where at least 96 MiB of
    /// the budget remain for the rest. Frequently read data should fit.
    pub cache_bytes: Option<u64>,
    /// Size at which a memtable is flushed to a table. Default: 1/32 of the memory budget, up to
    /// 256 MiB; 1/64 of a budget below 512 MiB, or beside `cache-bytes`. Larger memtables make
    /// fewer tables and longer restarts.
    pub memtable_bytes: Option<u64>,
    /// Compression of the last level and of large values, from cluster version 5 on. Default
    /// `zstd`. Choose `lz4` if the processor limits reads that miss the cache.
    pub compression: EngineCompression,
    /// Time in which the scrub reads all data once; 0 disables it. Default 7 days.
    pub scrub_interval_ms: u64,
    /// Size in bytes above which a region is split. Default 384 MiB.
    pub region_max_bytes: u64,
    /// Size in bytes of the regions that such a split makes. Default 256 MiB. Choose it below
    /// `region_max_bytes`, or the remainder is split again soon.
    pub region_piece_bytes: u64,
    /// Number of keys above which a region is split, whatever its size in bytes. Default 3,840,000.
    pub region_max_keys: u64,
    /// Number of keys of the regions that such a split makes. Default 2,560,000.
    pub region_piece_keys: u64,
    /// Load-based split: above this many keys per second for ten seconds, a region is split at the
    /// median of its load. Default 10,000.
    pub region_max_load: u64,
    /// True if a pessimistic lock is replicated before it is granted. Otherwise the crash of a
    /// leader loses its locks, and may abort their transactions. Default false.
    pub replicate_pessimistic_locks: bool,
    /// True if the pessimistic locks of TiDB are replicated in any case, unless their region has a
    /// single replica. TiDB cannot retry a transaction that has lost a lock. Default true.
    pub replicate_sql_locks: bool,
    /// True if the leaders of this store confirm every read with a quorum instead of their lease.
    /// For a virtual machine that may be paused or migrated. Default false.
    pub quorum_reads: bool,
    /// Threshold of the slow-query log in milliseconds; 0 disables it. Default 1,000.
    pub slow_query_ms: u64,
    /// Artificial delay of every sync of the log in microseconds, for benchmarks: with a known
    /// latency of the disk, the number of writes per sync can be calculated. Default 0.
    pub sync_delay_us: u64,
    /// Artificial round-trip time of Raft messages between zones in milliseconds, for experiments.
    /// Default 0.
    pub zone_latency_ms: u16,
    /// Ceilings and keepalive of connections.
    pub connections: ConnectionConfig,
}

/// Value of the setting `compression`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EngineCompression {
    /// LZ4, the faster one.
    Lz4,
    /// Zstandard, the stronger one.
    Zstd,
}

impl From<EngineCompression> for Compression {
    fn from(setting: EngineCompression) -> Self {
        match setting {
            EngineCompression::Lz4 => Self::Lz4,
            EngineCompression::Zstd => Self::Zstd,
        }
    }
}

impl Default for StoreConfig {
    fn default() -> Self {
        Self {
            data_dir: PathBuf::new(),
            schedulers: Vec::new(),
            addr: "127.0.0.1:20160".to_owned(),
            advertise_addr: None,
            status_addr: "127.0.0.1:20180".to_owned(),
            advertise_status_addr: None,
            labels: BTreeMap::new(),
            grpc_threads: 0,
            read_threads: 0,
            raft_loops: 0,
            compaction_threads: 0,
            snapshot_bytes_per_second: kiva_server_transport::limits::SNAPSHOT_BYTES_PER_SECOND,
            memory_bytes: 0,
            cache_bytes: None,
            memtable_bytes: None,
            compression: EngineCompression::Zstd,
            scrub_interval_ms: kiva_engine::limits::SCRUB_INTERVAL.as_millis() as u64,
            region_max_bytes: DEFAULTS.region_bounds.max.bytes,
            region_piece_bytes: DEFAULTS.region_bounds.piece.bytes,
            region_max_keys: DEFAULTS.region_bounds.max.keys,
            region_piece_keys: DEFAULTS.region_bounds.piece.keys,
            region_max_load: DEFAULTS.region_load_max,
            replicate_pessimistic_locks: false,
            replicate_sql_locks: true,
            quorum_reads: false,
            slow_query_ms: SLOW_QUERY_MS,
            sync_delay_us: 0,
            zone_latency_ms: 0,
            connections: ConnectionConfig::default(),
        }
    }
}

/// Default options of the replicas.
const DEFAULTS: Options = Options::new(0);

impl StoreConfig {
    /// Checks all fields before anything is opened.
    pub fn validate(&self) -> Result<(), ServerConfigError> {
        if self.data_dir.as_os_str().is_empty() {
            return Err(invalid("store.data-dir", "is missing: set a directory"));
        }
        self.scheduler_addresses()?;
        self.connections.validate()?;
        check_address("store.addr", &self.addr)?;
        check_address("store.status-addr", &self.status_addr)?;
        check_advertised("store.addr", &self.addr, self.advertise_addr.as_deref())?;
        if let Some(advertised) = &self.advertise_status_addr {
            check_advertised("store.status-addr", &self.status_addr, Some(advertised))?;
        }
        if self.labels.len() > LABELS_MAX {
            return Err(invalid("store.labels", format!("has more than {LABELS_MAX} labels")));
        }
        if self.labels.keys().any(String::is_empty) {
            return Err(invalid("store.labels", "has a label without a name"));
        }
        for (field, threads) in [
            ("store.grpc-threads", self.grpc_threads),
            ("store.read-threads", self.read_threads),
            ("store.raft-loops", self.raft_loops),
            ("store.compaction-threads", self.compaction_threads),
        ] {
            if threads > THREADS_MAX {
                return Err(invalid(field, format!("is {threads}, expected 0 to {THREADS_MAX}")));
            }
        }
        if self.sync_delay_us > SYNC_DELAY_US_MAX {
            let reason = format!("is {}, expected 0 to {SYNC_DELAY_US_MAX}", self.sync_delay_us);
            return Err(invalid("store.sync-delay-us", reason));
        }
        self.memory()?;
        let pieces = [
            ("store.region-piece-bytes", self.region_piece_bytes, self.region_max_bytes),
            ("store.region-piece-keys", self.region_piece_keys, self.region_max_keys),
        ];
        for (field, piece, most) in pieces {
            if piece == 0 || piece > most {
                let reason = format!("is {piece}, expected 1 to {most}, the maximum of a region");
                return Err(invalid(field, reason));
            }
        }
        Ok(())
    }

    /// Addresses of the schedulers as `HOST:PORT`; at least one.
    pub fn scheduler_addresses(&self) -> Result<Vec<String>, ServerConfigError> {
        const FIELD: &str = "store.schedulers";
        let found = addresses(FIELD, self.schedulers.iter().map(String::as_str))?;
        if found.is_empty() {
            let reason = "is missing: set the client address of at least one scheduler";
            return Err(invalid(FIELD, reason));
        }
        Ok(found)
    }

    /// Address of the status server for others, given the `bound` one and the address that clients
    /// dial.
    pub(crate) fn advertised_status(&self, bound: SocketAddr, client_address: &str) -> String {
        let bare = |address: &str| address.rsplit("://").next().unwrap_or(address).to_owned();
        match (&self.advertise_status_addr, bare(client_address).rsplit_once(':')) {
            (Some(advertised), _) => bare(advertised),
            (None, Some((host, _))) if bound.ip().is_unspecified() => {
                format!("{host}:{}", bound.port())
            }
            (None, _) => advertised_address(None, &self.status_addr, bound),
        }
    }

    /// Configuration of one of `stores` stores that share a process and its memory budget.
    #[must_use]
    pub fn for_one_of(&self, stores: u64) -> Self {
        let part = |bytes: u64, least: u64| (bytes / stores.max(1)).max(least);
        let total = match self.memory_bytes {
            // The process has other work too: the scheduler, or a program that embeds the cluster.
            0 => self.memory_bytes().min(STORE_MEMORY_BYTES),
            bytes => bytes,
        };
        Self {
            memory_bytes: part(total, STORE_MEMORY_BYTES_MIN),
            cache_bytes: self.cache_bytes.map(|bytes| part(bytes, STORE_CACHE_BYTES_MIN)),
            memtable_bytes: self.memtable_bytes.map(|bytes| part(bytes, STORE_MEMTABLE_BYTES_MIN)),
            ..self.clone()
        }
    }

    /// Memory budget in bytes.
    pub fn memory_bytes(&self) -> u64 {
        match self.memory_bytes {
            0 => MemoryLimit::of_process().store_budget().max(self.memory_for_parts()),
            bytes => bytes,
        }
    }

    /// Returns the least budget with room for the parts whose sizes are set, up to the budget that
    /// earlier versions had on every machine.
    fn memory_for_parts(&self) -> u64 {
        let cache = self.cache_bytes.unwrap_or(0).div_ceil(3).saturating_mul(4);
        let memtables = self.memtable_bytes.unwrap_or(0).saturating_mul(16);
        cache.max(memtables).min(STORE_MEMORY_BYTES)
    }

    /// Logs a warning if `stores` stores with this budget need more memory than the process has.
    pub fn warn_of_memory(&self, stores: u64) {
        let total = self.memory_bytes().saturating_mul(stores);
        MemoryLimit::of_process().warn_if_above("store.memory-bytes", total);
    }

    /// Memory limits of the store's parts.
    pub fn memory(&self) -> Result<MemoryBudget, ServerConfigError> {
        MemoryBudget::split(self.memory_bytes(), self.cache_bytes, self.memtable_bytes)
    }

    /// Region sizes that trigger and result from a split.
    pub fn region_bounds(&self) -> SizeBounds {
        SizeBounds {
            max: Size { bytes: self.region_max_bytes, keys: self.region_max_keys },
            piece: Size { bytes: self.region_piece_bytes, keys: self.region_piece_keys },
        }
    }

    /// Threshold of the slow-query log; `None` when it is disabled.
    pub fn slow_query_threshold(&self) -> Option<Duration> {
        (self.slow_query_ms > 0).then(|| Duration::from_millis(self.slow_query_ms))
    }

    /// Number of threads that serve clients.
    pub fn grpc_threads(&self) -> usize {
        if self.grpc_threads == 0 { cores() } else { self.grpc_threads }
    }

    /// Number of cores available to this process.
    pub fn cores(&self) -> usize {
        cores()
    }

    /// Number of threads for long reads.
    pub fn read_threads(&self) -> usize {
        if self.read_threads == 0 { cores() } else { self.read_threads }
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::limits::STORE_WORKING_BYTES;

    #[test]
    fn a_wildcard_is_never_advertised_for_the_status_server() {
        let of = |config: &StoreConfig, bound: &str, clients| {
            config.advertised_status(bound.parse().unwrap(), clients)
        };
        assert_eq!(of(&good(), "10.0.0.1:80", "db1:20160"), "10.0.0.1:80");
        assert_eq!(of(&good(), "0.0.0.0:80", "http://db1:20160"), "db1:80");
        assert_eq!(of(&good(), "[::]:80", "[fd00::1]:20160"), "[fd00::1]:80");
        let with = |it: &str| StoreConfig { advertise_status_addr: Some(it.into()), ..good() };
        assert_eq!(of(&with("proxy:81"), "0.0.0.0:80", "db1:20160"), "proxy:81");
        assert!(with("proxy:81").validate().is_ok() && with("0.0.0.0:81").validate().is_err());
    }

    #[test]
    fn the_default_budget_of_a_small_machine_has_room_for_configured_parts() {
        for (cache_bytes, memtable_bytes) in [(Some(512 << 20), None), (None, Some(64 << 20))] {
            let config = StoreConfig { cache_bytes, memtable_bytes, ..good() };
            MemoryBudget::split(config.memory_for_parts(), cache_bytes, memtable_bytes).unwrap();
        }
    }

    fn good() -> StoreConfig {
        StoreConfig {
            data_dir: "data".into(),
            schedulers: vec!["http://localhost:2379".to_owned()],
            ..StoreConfig::default()
        }
    }

    #[test]
    fn a_small_store_receives_fewer_snapshots_at_a_time() {
        let memory = |mib: u64| StoreConfig { memory_bytes: mib << 20, ..good() }.memory().unwrap();
        assert_eq!([128, 512, 65_536].map(|mib| memory(mib).snapshots_receiving_max()), [1, 2, 8]);
    }

    #[test]
    fn the_parts_are_less_than_the_whole() {
        for mebibytes in [[128, 32, 2], [192, 96, 3], [1024, 448, 32], [65_536, 32_768, 256]] {
            let budget = mebibytes[0] << 20;
            let config = StoreConfig { memory_bytes: budget, ..good() };
            let MemoryBudget { cache, memtable, writes, requests, long_reads, recent_commits } =
                config.memory().unwrap();
            assert!(cache + STORE_WORKING_BYTES <= budget);
            assert_eq!([budget, cache, memtable], mebibytes.map(|it| it << 20));
            let data = cache + 4 * memtable;
            assert!(
                data + 2 * writes + 3 * requests + long_reads + long_reads / 2 <= budget / 32 * 31
            );
            assert!(recent_commits < budget / 32, "it leaves room for regions and connections");
            // Commands that finish transactions must always find room in the proposal queue.
            assert!(requests < 2 * writes);
        }
    }

    #[test]
    fn stores_of_one_process_share_its_memory() {
        let config = StoreConfig { memory_bytes: 1 << 30, cache_bytes: Some(300 << 20), ..good() };
        let one = config.for_one_of(3);
        assert_eq!((one.memory_bytes, one.cache_bytes), ((1 << 30) / 3, Some(100 << 20)));
        one.validate().unwrap();
        // So many stores that each has the minimum.
        config.for_one_of(64).validate().unwrap();
        assert_eq!(config.for_one_of(1), config);
        assert_eq!(good().for_one_of(2).memory_bytes, good().memory_bytes().min(1 << 30) / 2);
    }

    #[test]
    fn a_bad_value_names_its_field() {
        good().validate().unwrap();
        type Change = fn(&mut StoreConfig);
        let cases: [(&str, Change); 17] = [
            ("`store.data-dir`", |c| c.data_dir = PathBuf::new()),
            ("`store.schedulers`", |c| c.schedulers.clear()),
            ("`store.schedulers`", |c| c.schedulers = vec![",".into()]),
            ("`nowhere`, which has no port", |c| c.schedulers.push("nowhere".into())),
            ("asks for TLS", |c| c.schedulers.push("https://db1:2379".into())),
            ("no brackets", |c| c.schedulers.push("::1:2379".into())),
            ("`store.addr`", |c| c.addr = "20160".into()),
            ("`store.addr` is the wildcard 0.0.0.0:1", |c| c.addr = "0.0.0.0:1".into()),
            ("`store.status-addr`", |c| c.status_addr = String::new()),
            ("`store.labels`", |c| drop(c.labels.insert(String::new(), "x".into()))),
            ("`store.read-threads`", |c| c.read_threads = 10_000),
            ("`store.memory-bytes`", |c| c.memory_bytes = 1),
            ("`store.cache-bytes`", |c| c.cache_bytes = Some(1)),
            ("`store.cache-bytes`", |c| c.cache_bytes = Some(c.memory_bytes())),
            ("`store.region-piece-bytes`", |c| c.region_max_bytes = 1),
            ("`store.region-piece-keys` is 0", |c| c.region_piece_keys = 0),
            ("`store.sync-delay-us`", |c| c.sync_delay_us = u64::MAX),
        ];
        for (words, change) in cases {
            let mut config = good();
            change(&mut config);
            let error = config.validate().unwrap_err().to_string();
            assert!(error.contains(words), "{words}: {error}");
        }
    }
}
