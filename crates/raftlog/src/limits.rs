//! Limits of the log and its disk, each with its reason.

use std::time::Duration;

/// Longest file name in bytes. Enough for three numbers of twenty digits with separators and a
/// suffix; every file system allows 255.
pub const FILE_NAME_SIZE_MAX: usize = 80;

/// Size of a log segment in bytes. A segment is the unit in which the log is freed, and the last
/// one is read completely on open: in a fraction of a second.
pub const SEGMENT_SIZE: u64 = 64 * 1024 * 1024;

/// Smallest size of a log segment in bytes, for tests: a memory page.
pub const SEGMENT_SIZE_MIN: u64 = 4096;

/// Number of prepared segments. One is enough for a log written at full speed; a second one saves
/// creating a file when two segments are freed in a row.
pub const SEGMENTS_PREPARED_MAX: usize = 2;

/// Zeros that are written ahead of the records in a new segment: a millisecond on a slow disk.
pub const ZERO_FILL_BYTES: u64 = 128 * 1024;

/// Least records that these zeros must serve. For larger ones, writing all bytes twice costs more
/// than it saves.
pub const ZERO_FILL_RECORDS_MIN: u64 = 4;

/// Largest log batch in bytes. Sizes and offsets in a segment have 30 and 32 bits; this is far more
/// than one iteration produces.
pub const LOG_BATCH_SIZE_MAX: usize = (1 << 30) - 1;

/// Format version of the log files, see `docs/formats.md`.
pub const LOG_FORMAT: u8 = 1;

/// Number of log syncs in flight. A second one increases the rate by a third on disks with latency;
/// a third one adds little.
pub const SYNCS_MAX: usize = 2;

/// Largest write buffer that is kept for reuse. A follower that catches up writes larger batches.
pub const WRITE_BUFFER_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Bytes of entries that GC rewrites at once. Writers wait for as long.
pub const LOG_REWRITE_BYTES: usize = 1024 * 1024;

/// Number of parts in which GC reads a segment: 4 MiB each at the usual size. Two of them are in
/// memory at a time, and each requires a scan of all regions.
pub const LOG_REWRITE_READ_PARTS: usize = 16;

/// Bytes of directories that are copied at once. Writers wait for as long.
pub const FOOTER_CHUNK_BYTES_MAX: usize = 256 * 1024;

/// Bytes that one step of the scrub reads, unless a record is larger.
pub const LOG_SCRUB_STEP_BYTES: usize = 1024 * 1024;

/// Longest time between the starts of two rounds of the scrub. A log is small, and the damage of
/// all replicas would otherwise show at once, after a power failure.
pub const LOG_SCRUB_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// Segments by which the log may grow while GC waits for an entry that cannot be read. Then GC goes
/// on without it, and only another replica can bring it back.
pub const HELD_SEGMENTS_MAX: u64 = 8;

/// Disk space that writes and snapshots leave free, in percent. The scheduler adds no peers to a
/// store with less; the log and compaction need it.
pub const DISK_RESERVE_PERCENT: u64 = 5;

/// Upper limit of this reserve in bytes. The log needs some segments, and compaction the size of
/// its output, however large the disk is.
pub const DISK_RESERVE_MAX: u64 = 4 * 1024 * 1024 * 1024;

/// Lower limit of the reserve for writes in bytes, unless the disk is tiny: the prepared segments
/// and one more, and space for a compaction, without which deletes free nothing.
pub const WRITE_RESERVE_MIN: u64 = (SEGMENTS_PREPARED_MAX as u64 + 2) * SEGMENT_SIZE + (1 << 30);

/// Duration above which a sync is slow: a hundred times the latency of a suitable disk, and as long
/// as an election takes.
pub const SLOW_SYNC: Duration = Duration::from_millis(500);

/// Duration of continuously slow syncs after which a store transfers its leaders away.
pub const SLOW_STORE_AFTER: Duration = Duration::from_secs(2);

/// Duration without a slow sync after which a store may lead again. Each change costs all of its
/// regions an election.
pub const SLOW_STORE_RECOVERY: Duration = Duration::from_secs(30);

/// Duration below which a sync is fast enough, however fast those of other stores are.
pub const OUTLIER_SYNC_MIN: Duration = Duration::from_millis(10);

/// Longest time for which an outlier gets no leaders. A retry slows clients for some seconds.
pub const OUTLIER_EVICTION_MAX: Duration = Duration::from_secs(8 * 60);

const _: () = assert!(LOG_BATCH_SIZE_MAX < 1 << 30);
