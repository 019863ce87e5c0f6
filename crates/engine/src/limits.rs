//! Limits of the engine, and the thresholds of flushes and compactions.

use std::time::Duration;

/// Largest key in bytes, without the family byte: blocks count in 16 bits.
pub const KEY_SIZE_MAX: usize = 64 * 1024 - 2;

/// Largest value in bytes. Bounds the memory allocated while one record is decoded.
pub const VALUE_SIZE_MAX: usize = 64 * 1024 * 1024;

/// Largest frame of a file: a block that ends with the largest pair.
pub const FRAME_SIZE_MAX: usize = VALUE_SIZE_MAX + 1024 * 1024;

/// Default memtable size: about one output table of a compaction.
pub const MEMTABLE_BYTES: u64 = 64 * 1024 * 1024;

/// Bytes of a memtable for each 64 bits of its Bloom filter. The smallest entries get 16 bits.
pub const MEMTABLE_BYTES_PER_FILTER_WORD: u64 = 512;

/// Largest Bloom filter of a memtable, in words of 64 bits: 32 MiB with its hash index.
pub const MEMTABLE_FILTER_WORDS_MAX: u64 = 2 * 1024 * 1024;

/// Range tombstones that fill a memtable. Every read compares its key with them.
pub const RANGE_TOMBSTONES_MAX: u64 = 64;

/// Least bytes that a key counts for when a range delete is compared with the size of a table. So
/// more than 4,096 keys get a range tombstone, however small they are.
pub const RANGE_DELETE_KEY_WEIGHT: u64 = 1024;

/// Versions of a key that a scan of a memtable steps over, at about the cost of one search.
pub const STEPS_BEFORE_SEEK: usize = 8;

/// Sealed memtables at which the engine reports a slowdown. Writes block when the active one is
/// full, too.
pub const SEALED_MEMTABLES_MAX: u64 = 3;

/// Size at which a data block ends: a page, the least that a disk reads.
pub const BLOCK_SIZE: usize = 4096;

/// Data blocks that share an index and a filter, which then are about as large as one of them.
pub const PARTITION_BLOCKS: usize = 64;

/// A partition repeats the newest versions of its keys if they are at most 1/8 of it. A scan steps
/// over shorter histories.
pub const HEADS_SHARE: usize = 8;

/// Bits per key in the filter of a table: one false positive in a hundred.
pub const FILTER_BITS_PER_KEY: usize = 10;

/// Most frames written between two attempts to compress data that does not compress.
pub const COMPRESSION_BACKOFF_MAX: u32 = 16;

/// Default size of a table in a large tree.
pub const TABLE_BYTES_TARGET: u64 = 64 * 1024 * 1024;

/// Largest new table in the legacy format, which is built in memory.
pub const LEGACY_TABLE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// A table also ends when its pairs have this many times its target size before compression and
/// separation. Bounds the work of one garbage collection.
pub const TABLE_DATA_FACTOR: u64 = 8;

/// Number of tables in a medium-sized tree. A compaction needs the space of its tables twice: with
/// few tables that is a large part of the tree.
pub const LAST_LEVEL_TABLES: u64 = 200;

/// Tables of the next level that a new table may overlap. Bounds the size of its compaction.
pub const OVERLAPPING_TABLES_MAX: usize = 10;

/// Default for the smallest value in a blob file. Below it a read per value costs scans too much.
pub const BLOB_SIZE_MIN: usize = 1024;

/// Large values stay inline while a job has less of them than 1/256 of a table.
pub const BLOB_FILE_SHARE_MIN: u64 = 256;

/// Blob files that a table may refer to before its next compaction gathers their values.
pub const BLOB_REFERENCES_MAX: usize = 512;

/// Such a table keeps 1/4 of them: few enough that the next compactions need not gather again.
pub const BLOB_REFERENCES_KEPT_SHARE: usize = 4;

/// Share of garbage in all files above which it is collected. Less costs more copying: under
/// uniform overwrites, this share costs between one and two bytes per byte.
pub const GARBAGE_SHARE_TARGET: f64 = 0.23;

/// Share of garbage at which its collection runs at full speed.
pub const GARBAGE_SHARE_URGENT: f64 = 0.33;

/// Share of garbage that may stay when space is reclaimed on request.
pub const GARBAGE_SHARE_RECLAIM: f64 = 0.1;

/// Share of garbage from which a file is collected even while the tree is within its target: it
/// then frees at least as much as it copies.
pub const GARBAGE_SHARE_CHEAP: f64 = 0.5;

/// Most tables that may use such a file, each of which has to be rewritten.
pub const CHEAP_FILE_TABLES_MAX: usize = 2;

/// One pass of garbage collection takes up to 1/6 of all files.
pub const GC_BATCH_SHARE: u64 = 6;

/// Most files considered for one pass of garbage collection. Bounds the cost of a pick.
pub const GC_BATCH_FILES_MAX: usize = 4096;

/// Rewrites after which reclaiming returns, so that its caller gets control back within seconds.
pub const RECLAIM_REWRITES_MAX: usize = 32;

/// Size of a level relative to the one above. All upper levels add a seventh to the last one.
pub const LEVEL_RATIO: u64 = 8;

/// A level consists mostly of pointers when its separated values have this many times its size.
pub const POINTER_LEVEL_FACTOR: u64 = 8;

/// Tables of a level that are compared for the next compaction.
pub const PICK_CANDIDATES: usize = 64;

/// L0 becomes a new level instead of being merged with more than this many times its size.
pub const L0_OVERLAP_FACTOR: u64 = 4;

/// L0 runs that trigger a compaction, however small they are: a scan reads all of them.
pub const L0_RUNS_TRIGGER: usize = 4;

/// L0 runs at which their compaction precedes all others, and ingestions wait.
pub const L0_RUNS_URGENT: usize = 8;

/// L0 runs at which the engine reports [`Health::Slowdown`](crate::Health::Slowdown).
pub const L0_RUNS_SLOWDOWN: usize = 24;

/// L0 runs at which flushes block.
pub const L0_RUNS_STOP: usize = 28;

/// The same while no compaction fits on the disk. The legacy manifest counts runs in one byte.
pub const L0_RUNS_MAX: usize = 200;

const _: () = assert!(L0_RUNS_TRIGGER < L0_RUNS_URGENT && L0_RUNS_URGENT < L0_RUNS_SLOWDOWN);
const _: () = assert!(L0_RUNS_SLOWDOWN < L0_RUNS_STOP && L0_RUNS_STOP < L0_RUNS_MAX);

/// Compaction debt causes full write pressure at half of the last level, but not below this many
/// memtables: one compaction of L0 adds several.
pub const DEBT_MEMTABLES_MIN: u64 = 32;

/// Write pressure at which compactions run at full speed.
pub const PRESSURE_URGENT: f64 = 0.2;

/// Work of a compaction between two pauses: a few milliseconds.
pub const PACING_STEP_BYTES: usize = 1024 * 1024;

/// Bytes that each entry adds to that work: a small one costs more than its size.
pub const PACING_ENTRY_BYTES: usize = 256;

/// Threads that compactions without any urgency keep busy.
pub const PACING_THREADS_MIN: f64 = 0.25;

/// Time over which the pace follows the garbage: longer than a pass that frees some.
pub const PACING_WINDOW: Duration = Duration::from_secs(8);

/// Longest pause of a compaction, so that it notices urgency soon.
pub const PACING_PAUSE_MAX: Duration = Duration::from_millis(100);

/// Running compactions may write 1/3 of the free space. Flushes and the Raft log need the rest.
pub const COMPACTION_SPACE_SHARE: u64 = 3;

/// A rewrite that reclaims space may write 1/2 of the free space. The Raft log needs the rest.
pub const RECLAIM_SPACE_SHARE: u64 = 2;

/// Delay before a compaction is retried that did not fit on the disk.
pub const COMPACTION_RETRY_DELAY: Duration = Duration::from_millis(200);

/// A table is measured even under load if tombstones are 1/4 of its entries.
pub const TOMBSTONES_SHARE: u64 = 4;

/// Bytes of a new file that are handed to the disk at once.
pub const WRITE_BUFFER_BYTES: usize = 512 * 1024;

/// Default for the unsynced bytes of a new file, behind which a sync of the Raft log may wait.
pub const BYTES_PER_SYNC: u64 = 4 * 1024 * 1024;

/// One scan fills at most 1/8 of the block cache.
pub const SCAN_CACHE_SHARE: u64 = 8;

/// Cache misses of a scan before it reads ahead: more than a point read has.
pub const READAHEAD_TRIGGER: u64 = 8;

/// Largest readahead in one file.
pub const READAHEAD_BYTES_MAX: usize = 256 * 1024;

/// Skipped bytes up to which reads count as sequential: copying them costs less than a call.
pub const READAHEAD_GAP_MAX: u64 = 8 * 1024;

/// Memory of one scan for readahead in all files.
pub const READAHEAD_MEMORY: usize = 4 * 1024 * 1024;

/// Copies of the state that every read touches.
pub const THREAD_SHARDS: usize = 32;

/// Interval at which obsolete memtables and tables are checked for their last reader.
pub const PURGE_INTERVAL: Duration = Duration::from_millis(50);

/// Size below which a manifest is not replaced. A larger one is when it has grown fourfold.
pub const MANIFEST_BYTES_MIN: u64 = 256 * 1024;

/// Files up to this size are verified as a whole when an engine is opened.
pub const TABLE_BYTES_FULL_CHECK: u64 = 1024 * 1024;

/// Most bytes of such files that are verified, the newest first: a fraction of a second.
pub const STARTUP_CHECK_BYTES: u64 = 32 * 1024 * 1024;

/// Level of zstd. Higher ones gain nothing on a block, and take up to twice as long.
pub const ZSTD_LEVEL: i32 = 1;

/// Times at which a table records how much of it has expired. Each misses less than 1/32 of that.
pub const EXPIRY_STEPS: usize = 32;

/// Share of dead data that an idle engine keeps: with the error of the estimates, its files have
/// less than 1.5 times the live data.
pub const DEAD_SHARE_IDLE: f64 = 0.27;

/// The same under load, where regular compactions are about to drop much of it anyway.
pub const DEAD_SHARE_BUSY: f64 = 0.42;

const _: () = assert!(GARBAGE_SHARE_TARGET < DEAD_SHARE_IDLE && DEAD_SHARE_IDLE < DEAD_SHARE_BUSY);

/// Share of dead data from which tables are compacted however little the rest of the tree has.
pub const DEAD_SHARE_CHEAP: f64 = 0.75;

/// Share of dead data from which a table is rewritten when space is reclaimed on request.
pub const DEAD_SHARE_RECLAIM: f64 = 0.2;

/// Share of dead data, and of garbage, that even a full disk keeps: the error of the estimates.
pub const DEAD_SHARE_FULL_DISK: f64 = 0.02;

/// Interval at which an engine looks for dead data, and scrubs.
pub const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);

/// An engine is idle while it takes longer than this to fill 1/16 of a memtable.
pub const IDLE_DELAY: Duration = Duration::from_secs(5);

/// That part of a memtable.
pub const IDLE_MEMTABLE_SHARE: u64 = 16;

/// Interval at which an idle engine flushes, because a few deletes may hide much data.
pub const IDLE_FLUSH_INTERVAL: Duration = Duration::from_secs(30);

/// Least steps over dead entries in a stretch of keys that a scan reports.
pub const DEAD_STRETCH_MIN: u64 = 128;

/// Such a stretch has at least this many dead entries for each live one.
pub const DEAD_STRETCH_DENSITY: u64 = 4;

/// Steps over tombstones that cost as much as one over a version, which the reader decodes.
pub const VERSION_STEPS: u64 = 16;

/// Stretches whose cost is tracked. The cheapest one makes room for another.
pub const DEAD_STRETCHES_MAX: usize = 64;

/// Steps of scans over dead entries that take several times as long as a small flush or compaction,
/// and so justify one.
pub const DEAD_STEPS_MAX: u64 = 256 * 1024;

/// Bytes whose early flush or compaction costs as much as one more of those steps.
pub const BYTES_PER_DEAD_STEP: u64 = 4;

/// Default time in which the scrub reads all data once.
pub const SCRUB_INTERVAL: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// Bytes that the scrub reads at once, unless the tree has fewer.
pub const SCRUB_STEP_BYTES_MIN: u64 = 1024 * 1024;

/// Most bytes that the scrub reads in one [`MAINTENANCE_INTERVAL`].
pub const SCRUB_STEP_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// Files that one check of the device keeps open. A scan of separated values may meet hundreds.
pub const DEVICE_FILES_MAX: usize = 32;

/// Longest time between two checks of the manifest, which is small and has no other copy.
pub const MANIFEST_SCRUB_INTERVAL: Duration = Duration::from_secs(60);

/// Lost ranges that one table may cause. More are joined with the keys between them.
pub const LOST_RANGES_PER_TABLE_MAX: usize = 1_024;

/// Parts into which keys that are written again may cut the lost ranges. Each change writes all of
/// them to the manifest: some megabytes.
pub const LOST_SPANS_MAX: usize = 65_536;

/// Such parts that are reported one by one, which stores ask for in each tick. More are joined.
pub const LOST_RANGES_EXACT_MAX: usize = 1_024;

/// Delay before lost ranges are read again, and before a repair is retried that has failed, or met
/// a running compaction.
pub const REPAIR_RETRY_DELAY: Duration = Duration::from_millis(200);
