//! Sizes of the histories and the document, and the thresholds of the diagnosis.

/// Time for which load is remembered, in milliseconds. Longer histories are Prometheus's job.
pub const HISTORY_MS: u64 = 3_600_000;

/// Reports of one store that are remembered: an hour of heartbeats, and as many out of turn.
pub const REPORTS_MAX: usize = 720;

/// Interval of store heartbeats and of samples of the regions' load, in milliseconds.
pub const SAMPLE_MS: u64 = 10_000;

/// Age from which a report no longer describes the present: two heartbeats were missed.
pub const REPORT_AGE_MAX_MS: u64 = 25_000;

/// Time over which the stages of commands are added up, in milliseconds.
pub const STAGES_MS: u64 = 60_000;

/// Points of a curve, and columns of the heat map. More would not show on a phone.
pub const COLUMNS_MAX: u64 = 60;

/// Key ranges of the heat map; each has a line of text.
pub const HEAT_ROWS_MAX: usize = 16;

/// Key ranges of one sample. Finer than the rows, whose boundaries move with splits.
pub const HEAT_RANGES_MAX: usize = 64;

/// Bytes of a key that are kept and shown. Keys may have kilobytes.
pub const KEY_SIZE_MAX: usize = 64;

/// Rows of the tables of regions, operators and slow commands.
pub const ROWS_MAX: usize = 10;

/// Fewest voters of a group that keeps its majority without one of them.
pub const VOTERS_MIN: usize = 3;

/// Causes that a refusal to stop names.
pub const OBSTACLES_NAMED_MAX: usize = 5;

/// Nodes in a matrix of links. More would not fit on a screen.
pub const MATRIX_NODES_MAX: usize = 16;

/// Share of a disk below which its free space is a warning, in percent. Writes stop at about 5.
pub const DISK_LOW_PERCENT: u64 = 10;

/// Used share of a disk from which a store may lack the room to catch up, in percent.
pub const RESTART_DISK_PERCENT_MAX: u64 = 80;

/// Free space that is never a warning: large disks keep at most 4 GiB in reserve.
pub const DISK_AMPLE_BYTES: u64 = 50 << 30;

/// Mean time of a log sync from which a disk is slow, in microseconds. Rotating disks need 10 ms.
pub const SYNC_SLOW_US: u64 = 50_000;

/// Share of its cores from which a store is limited by them, in percent.
pub const CPU_BUSY_PERCENT: u64 = 85;

/// Keys per second from which a region can be a bottleneck.
pub const HOT_KEYS_PER_S: u64 = 500;

/// 99th percentile below which no waiting is worth a diagnosis, in microseconds.
pub const LATENCY_NOTABLE_US: u64 = 20_000;

/// Time before the expiry of a certificate from which it is a warning, in seconds.
pub const CERTIFICATE_WARNING_S: u64 = 30 * 86_400;
