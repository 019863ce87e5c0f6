//! Configuration of a simulated cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use kiva_base::knob::KnobName;
use kiva_base::{Epoch, Peer, PeerId, PeerRole, Region, StoreId, fixtures};
use kiva_engine::tree::Compression;
use kiva_engine::{Size, tree};
use kiva_kv::ApiVersion;
use kiva_raftstore::options::Options;
use kiva_raftstore::split::check::SizeBounds;

use super::invariants::GcFilterFn;
use super::{REGION, knobs};
use crate::check::commit_log::CommitLog;
use crate::sim::{Probability, SimRng, StopMode};
use crate::workload::follow::FollowWorkload;

/// Memory for commands that no workload fills.
const AMPLE_COMMAND_MEMORY: usize = 64 << 20;

/// Incident to which a run can be narrowed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Incident {
    /// In `operations`, the scheduler's leader loses its majority, and keeps its streams open.
    DeposedLeader,
    /// In `operations`, the logs of one store, and then those of a majority, end in bad sectors.
    BadLogEnds,
    /// In `operations`, all replicas lose some keys, and then the survivors of a recovery. Needs
    /// the tree.
    LostKeys,
    /// In `members`, the founder comes back from a power failure of all with an empty directory.
    LostDirectory,
    /// In `members`, a voter is added to a lone member, and never started.
    UnstartedMember,
    /// In `members`, one member starts from an older copy, and one alone without its disk. Needs a
    /// calm run.
    WrongDirectories,
}

/// Configuration of a simulated cluster.
#[derive(Clone, Debug)]
pub struct SimConfig {
    /// Number of stores; each has a peer of every initial region.
    pub stores: u64,
    /// API version of the cluster.
    pub api: ApiVersion,
    /// Stored keys at which the key space is split initially.
    pub split_keys: Vec<Bytes>,
    /// Settings of all peers. Each start of a store draws its own seed.
    pub options: Options,
    /// Limits of the product that have their tiny values.
    pub tiny_knobs: BTreeSet<KnobName>,
    /// True if the workload has thousands of keys.
    pub has_many_keys: bool,
    /// Size of a log segment in bytes: small, so that segments are deleted and reused.
    pub segment_size: u64,
    /// Size of a snapshot chunk in bytes: small, so that a snapshot has many chunks.
    pub chunk_size: usize,
    /// Applies entries in a step separate from the store loop.
    pub applies_separately: bool,
    /// True if an operator restarts nodes by the status, after the faults.
    pub has_maintenance: bool,
    /// The only fault during those restarts, if any.
    pub only_trouble: Option<super::TroubleKind>,
    /// True if the nodes enforce users, whose rights an administrator changes.
    pub has_users: bool,
    /// True if that administrator also restores a backup with users. It needs all raw keys.
    pub restores_users: bool,
    /// Settings of the LSM tree, if stores run on it instead of the memory engine.
    pub tree: Option<tree::Options>,
    /// Lowest limit of flow control in bytes per second: by default a few of the simulated writes.
    pub write_rate_min: u64,
    /// True if bits flip in the files of these trees, on all stores.
    pub flips_bits: bool,
    /// True if reads of these files fail for a while, on any set of stores.
    pub fails_reads: bool,
    /// True if sectors of their files fail for good.
    pub has_bad_sectors: bool,
    /// True if sectors of their files read as zeros for a while, on all stores at once.
    pub reads_zeros: bool,
    /// True if bits flip in the Raft logs of all stores, and with bad sectors those too.
    pub damages_logs: bool,
    /// True if disks have only their reserve left for a while.
    pub fills_disks: bool,
    /// Engines report write pressure for some seconds after each start.
    pub is_overloaded: bool,
    /// The clock of a paused store stands still, as in some virtual machines. Leases do not hold.
    pub pauses_stop_clocks: bool,
    /// Clients use transactions.
    pub uses_transactions: bool,
    /// The stores host the scheduler's members, and clients send requests to the scheduler.
    pub hosts_scheduler: bool,
    /// The scheduler has three members on machines of their own, instead of a lone one.
    pub has_scheduler_group: bool,
    /// The cluster starts at the previous cluster version, which rises during the run.
    pub is_upgrading: bool,
    /// The stores host the members of etcd's group, with these settings.
    pub etcd: Option<kiva_etcd::Options>,
    /// Source that this group follows at first.
    pub followed: Option<FollowWorkload>,
    /// Log that gets the versions of its keys when they are applied.
    pub commit_log: Option<CommitLog>,
    /// Seeded bugs of the scheduler.
    pub scheduler_flaws: kiva_scheduler::flaw::SchedulerFlaws,
    /// The scheduler places the regions, instead of random draws.
    pub scheduler_places: bool,
    /// Time after which the scheduler replaces the peers of a silent store.
    pub store_down: Duration,
    /// Interval of store heartbeats.
    pub heartbeat_interval: Duration,
    /// Stores start from empty directories, and an administrator makes mistakes.
    pub has_administrator: bool,
    /// The administrator causes the only faults, so the status has time to become right.
    pub is_calm: bool,
    /// Incident that is certain to happen, before the random ones or in their place.
    pub only_incident: Option<Incident>,
    /// Probability that the task of a request is woken, and then not polled for a long time.
    pub task_stalls: Probability,
    /// True if a background task may take seconds. An ingestion stalls its region for so long.
    pub has_slow_tasks: bool,
    /// Regions are split, at random and when they have grown.
    pub splits: bool,
    /// Lifetime of old versions; `None` disables garbage collection.
    pub version_lifetime: Option<Duration>,
    /// Age up to which a snapshot in use holds the safe point.
    pub snapshot_lifetime: Duration,
    /// Time after which the scheduler gets another leader, again and again.
    pub scheduler_term: Option<Duration>,
    /// The scheduler loses its range journal and changes of users now and then, as in a recovery.
    pub loses_range_journal: bool,
    /// Memory of a store for the keys of recent commits, in bytes.
    pub recent_commits_size_max: usize,
    /// Largest response in bytes.
    pub response_size_max: usize,
    /// Memory of a store for writes in flight, and for results of long reads, in bytes.
    pub command_memory_max: usize,
    /// Probability that a placement change that splits no region merges it with a neighbour.
    pub merge_probability: Probability,
    /// Placement changes include membership changes, not only leader transfers.
    pub changes_members: bool,
    /// Probability that a request is delayed between its decision and the store loop, as when its
    /// thread is not scheduled for seconds.
    pub request_delays: Probability,
    /// Probability that the caller of a request disconnects.
    pub disconnects: Probability,
    /// Probability that a store crashes after the first event of a kind.
    pub injected_crashes: Probability,
    /// Injected crashes wait until clients are working, and leave a majority of stores running. All
    /// events are rare at the start, so otherwise the cluster would make no progress for seconds.
    pub spares_majority: bool,
    /// Stop modes of injected crashes.
    pub injected_crash_modes: Vec<StopMode>,
    /// Step of the scheduler's clock. Timestamps within one step are consecutive, as under load, so
    /// a calculated commit timestamp may equal the start timestamp of the next transaction.
    pub scheduler_clock_step: Duration,
}

impl SimConfig {
    /// Draws a configuration: three or five stores, with short or long logs.
    pub fn random(rng: &SimRng) -> Self {
        let mut rng = rng.stream("setup");
        let mut options = Options::new(0);
        options.report_ticks = 4;
        options.stale_peer_check_ticks = [15, 60][rng.stream("stale peers").index(2)];
        options.safe_ts_ticks = 3;
        options.hibernate_ticks = 1 + rng.number(0..60);
        options.consistency_check_ticks = 20 + rng.number(0..200);
        options.apply_ring_slots = [1, 2, 5, 40][rng.index(4)];
        options.log_gc_ticks = 1 + rng.number(0..40);
        options.scrub_interval = Duration::from_secs([1, 60][rng.stream("log scrub").index(2)]);
        options.log_entries_max = [10, 100, 100, 128_000][rng.index(4)];
        if rng.stream("ingestions").happens(Probability::percent(15)) {
            // Every sixteenth write, more or less.
            options.is_bulk_write = |command| command.iter().fold(0, |sum, it| sum ^ it) % 16 == 0;
        }
        let mut limits = rng.stream("flow control");
        let is_overloaded = limits.happens(Probability::percent(25));
        if is_overloaded {
            options.entry_memory_max = [300, 3_000][limits.index(2)];
            options.log_bytes_max = [4_000, 100_000][limits.index(2)];
        }
        Self {
            stores: if rng.happens(Probability::percent(30)) { 5 } else { 3 },
            api: ApiVersion::V1,
            split_keys: Vec::new(),
            options,
            tiny_knobs: knobs::draw(&rng),
            has_many_keys: false,
            segment_size: [4096, 16_384, 65_536][rng.index(3)],
            chunk_size: [64, 300, 4096][rng.index(3)],
            applies_separately: rng.happens(Probability::percent(50)),
            has_maintenance: false,
            has_users: false,
            restores_users: false,
            only_trouble: None,
            tree: None,
            write_rate_min: 500,
            flips_bits: false,
            fails_reads: false,
            has_bad_sectors: false,
            reads_zeros: false,
            damages_logs: false,
            fills_disks: false,
            is_overloaded,
            pauses_stop_clocks: false,
            uses_transactions: false,
            hosts_scheduler: false,
            has_scheduler_group: false,
            is_upgrading: false,
            etcd: None,
            followed: None,
            commit_log: None,
            scheduler_flaws: kiva_scheduler::flaw::SchedulerFlaws::NONE,
            scheduler_places: false,
            store_down: Duration::from_secs(3),
            heartbeat_interval: Duration::from_secs(1),
            has_administrator: false,
            is_calm: false,
            only_incident: None,
            splits: false,
            version_lifetime: None,
            snapshot_lifetime: Duration::ZERO,
            scheduler_term: None,
            loses_range_journal: false,
            recent_commits_size_max: 1 << 20,
            response_size_max: kiva_kv::limits::RESPONSE_SIZE_MAX,
            command_memory_max: AMPLE_COMMAND_MEMORY,
            merge_probability: Probability::NEVER,
            changes_members: false,
            request_delays: Probability::percent([0, 0, 1, 10][rng.index(4)]),
            disconnects: Probability::percent([0, 3][rng.index(2)]),
            injected_crashes: Probability::NEVER,
            spares_majority: false,
            injected_crash_modes: Vec::new(),
            scheduler_clock_step: Duration::from_millis([1, 50, 50, 1_000][rng.index(4)]),
            task_stalls: Probability::percent([0, 0, 2][rng.index(3)]),
            has_slow_tasks: true,
        }
    }

    /// Returns the initial regions, each with a peer on every store.
    pub(super) fn regions(&self, stores: &[StoreId]) -> Vec<Region> {
        let starts = [Bytes::new()].into_iter().chain(self.split_keys.iter().cloned());
        let ends = self.split_keys.iter().cloned().chain([Bytes::new()]);
        let region = |(number, (start, end))| {
            let peers_before = number as u64 * self.stores;
            let peer = |store: &StoreId| Peer {
                id: PeerId::new(peers_before + store.get()).expect("not zero"),
                store: *store,
                role: PeerRole::Voter,
            };
            let peers = stores.iter().map(peer).collect();
            fixtures::region(REGION.get() + number as u64, start, end, Epoch::FIRST, peers)
        };
        starts.zip(ends).enumerate().map(region).collect()
    }

    /// Makes the stores run on the LSM tree, with tiny memtables, tables and separated values.
    pub fn use_tree(&mut self, seed: u64) {
        let mut rng = SimRng::from_seed(seed).stream("tree");
        // Thousands of keys get hundreds of files, instead of tens of thousands.
        let scale = if self.has_many_keys { 16 } else { 1 };
        self.tree = Some(tree::Options {
            cache_bytes: [0, 1 << 20][rng.index(2)].max(u64::from(self.has_many_keys) << 23),
            memtable_bytes: scale * [1 << 10, 4 << 10][rng.index(2)],
            table_bytes: scale * [1 << 10, 8 << 10][rng.index(2)],
            blob_size_min: [1, 12, 1024][rng.index(3)],
            threads: [2, 5][rng.index(2)],
            open_files: 16,
            free_bytes: |_| None,
            compression: [Compression::Lz4, Compression::Zstd][rng.index(2)],
            quarantines_damage: true,
            scrub_interval: Duration::from_secs([1, 60][rng.index(2)]),
            ..tree::Options::default()
        });
    }

    /// Prepares for thousands of keys. They fill real pages and batches, and would need more round
    /// trips than a run has time for if those were tiny.
    pub fn expect_many_keys(&mut self) {
        self.tiny_knobs.retain(|knob| kiva_engine::knobs::ALL.contains(knob));
        self.tiny_knobs.remove(&kiva_engine::knobs::DEAD_STRETCHES_MAX.name());
        self.has_many_keys = true;
    }

    /// Switches each kind of damage on in a third of the seeds.
    pub fn draw_damage(&mut self, rng: &SimRng) {
        let mut rng = rng.stream("damage");
        let [logs, bits, sectors, zeros] = [(); 4].map(|()| rng.index(3) == 0);
        self.damages_logs = logs;
        self.flips_bits = bits;
        self.has_bad_sectors = sectors;
        self.reads_zeros = zeros;
    }

    /// Returns true if tables and blob files get damage that stays.
    pub(super) fn damages_files(&self) -> bool {
        self.tree.is_some() && (self.flips_bits || self.has_bad_sectors)
    }

    /// Returns true if reads of these files can fail for any reason.
    pub(super) fn has_file_faults(&self) -> bool {
        self.damages_files() || self.tree.is_some() && (self.fails_reads || self.reads_zeros)
    }

    /// Returns true if commands may fill their memory, and the line of those that wait for it.
    pub(super) fn is_short_of_memory(&self) -> bool {
        self.command_memory_max < AMPLE_COMMAND_MEMORY
    }

    /// Makes the stores host the scheduler's members.
    pub fn host_scheduler(&mut self) {
        self.hosts_scheduler = true;
        self.options.hibernate_ticks = 1 << 40;
        // A member saves one record after the other, each under its write lock, so its writes are
        // never reordered.
        self.request_delays = Probability::NEVER;
    }

    /// Makes the stores host etcd's group. Its sizes are often tiny, so that revisions span
    /// entries, watches fall out of the ring, and responses have fragments.
    pub fn host_etcd(&mut self, rng: &SimRng) {
        let mut rng = rng.stream("etcd");
        let default = kiva_etcd::Options::default();
        self.options.hibernate_ticks = 1 << 40;
        self.etcd = Some(kiva_etcd::Options {
            request_size_max: 2_000,
            gather_from: [2, default.gather_from][rng.index(2)],
            progress_interval: Duration::from_millis(150),
            entry_size: [1, 300, default.entry_size, default.entry_size][rng.index(4)],
            ring_size: [1, 4_000, default.ring_size][rng.index(3)],
            watch_step_size: [1, 1_000, default.watch_step_size][rng.index(3)],
            pipeline_delay: [Duration::ZERO, default.pipeline_delay][rng.index(2)],
            count_block_keys: [1, 2, 3][rng.index(3)],
            compare_page_size: [150, default.compare_page_size][rng.index(2)],
            ..default
        });
    }

    /// Adds an administrator. Half of the clusters have the product's own intervals.
    pub fn add_administrator(&mut self, rng: &SimRng, is_calm: bool) {
        self.has_administrator = true;
        self.scheduler_places = true;
        self.spares_majority = true;
        self.is_calm = is_calm;
        self.options.region_bounds = key_bounds(100);
        self.options.safe_ts_ticks = Options::new(0).safe_ts_ticks;
        // Simulated streams lose reports on poor links, and real ones do not.
        self.options.report_ticks = if is_calm { Options::new(0).report_ticks } else { 40 };
        if rng.stream("intervals").happens(Probability::percent(50)) {
            self.store_down = kiva_scheduler::ScheduleConfig::default().store_down;
            self.heartbeat_interval = kiva_control::limits::STORE_HEARTBEAT_INTERVAL;
        }
    }

    /// Enables garbage collection with a short version lifetime, so that reads of collected
    /// versions occur.
    pub fn enable_gc(&mut self, rng: &SimRng) {
        let mut rng = rng.stream("collection");
        self.version_lifetime = Some(Duration::from_millis([100, 500, 3_000][rng.index(3)]));
    }

    /// Returns the filter for data that some replicas may have dropped by themselves. Without such
    /// data, replicas are compared in full.
    pub(super) fn garbage_filter(&self) -> GcFilterFn {
        let has_garbage = self.version_lifetime.is_some() || self.api == ApiVersion::V2;
        if has_garbage { kiva_kv::digest_filter(self.api) } else { |_| None }
    }

    /// Enables splits, with a random limit on the keys of a region.
    pub fn enable_splits(&mut self, rng: &SimRng) {
        let mut rng = rng.stream("splits");
        let keys = [10, 40, 1_000_000][rng.index(3)];
        self.splits = true;
        self.options.region_bounds = key_bounds(keys);
    }
}

fn key_bounds(keys: u64) -> SizeBounds {
    SizeBounds {
        max: Size { bytes: u64::MAX, keys },
        piece: Size { bytes: u64::MAX, keys: keys * 7 / 10 },
    }
}
