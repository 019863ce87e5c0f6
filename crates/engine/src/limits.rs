//! Limits of the engine, and the thresholds of flushes and compactions.

use std::time::Duration;

/// Largest key in bytes, without the family byte: the LSM library counts in 16 bits.
pub const KEY_SIZE_MAX: usize = 64 * 1024 - 2;

/// Largest value in bytes. Bounds the memory allocated while one record is decoded.
pub const VALUE_SIZE_MAX: usize = 64 * 1024 * 1024;

/// Default memtable size: about one output table of a compaction.
pub const MEMTABLE_BYTES: u64 = 64 * 1024 * 1024;

/// Bytes of a memtable for each 64 bits of its Bloom filter. The smallest entries get 12 bits.
pub const MEMTABLE_BYTES_PER_FILTER_WORD: u64 = 512;

/// Largest Bloom filter of a memtable, in words of 64 bits: 16 MiB.
pub const MEMTABLE_FILTER_WORDS_MAX: u64 = 2 * 1024 * 1024;

/// Target size of a table: a compaction starts its next output table here.
pub const TABLE_BYTES_TARGET: u64 = 64 * 1024 * 1024;

/// Smallest target size of a table. Small trees have smaller tables, so that a compaction rewrites
/// only a part of the tree, but not so small that there are thousands.
pub const TABLE_BYTES_MIN: u64 = 4 * 1024 * 1024;

/// Number of tables in the last level of a medium-sized tree. A compaction takes one table from
/// above and those it overlaps, and needs their space twice: with few tables that is a large part
/// of the tree. This many files can stay open.
pub const LAST_LEVEL_TABLES: u64 = 200;

/// Fewest output tables of an L0 compaction, so that each overlaps only a part of the next level.
pub const L0_OUTPUT_TABLES_MIN: u64 = 8;

/// Smallest output table of an L0 compaction: about a thousand tombstones.
pub const L0_OUTPUT_TABLE_BYTES_MIN: u64 = 64 * 1024;

/// Size of the last level relative to the level above. Entries that replace or delete data of the
/// last level wait there, and bringing one of them down rewrites this many pairs.
pub const LAST_LEVEL_RATIO: u64 = 7;

/// The same ratio for the levels above, whose entries take space, too.
pub const LEVEL_RATIO: u64 = 4;

/// L0 is compacted when it reaches 1/25 of the last level.
pub const L0_BYTES_SHARE: u64 = 25;

/// Compactions run in parallel when the levels above the last one reach 1/4 of its size: a single
/// compaction does not keep up. The target sizes of these levels add up to a little less.
pub const PARALLEL_COMPACTION_SHARE: u64 = 4;

/// Number of L0 tables that triggers a compaction, however small they are: each read may look into
/// all of them.
pub const L0_TABLES_TRIGGER: usize = 8;

/// L0 size below which a compaction waits for more tables. An L0 compaction rewrites everything
/// below its keys, so a store that flushes a few scattered keys now and then would otherwise
/// rewrite a whole level for them.
pub const L0_BYTES_SMALL: u64 = 16 * 1024 * 1024;

const _: () = assert!(L0_TABLES_TRIGGER < L0_RUNS_SLOWDOWN);

/// Writes stall until L0 is compacted when it reaches 1/4 of the disk space available to a
/// compaction. Free space may shrink meanwhile, and the compaction still has to fit.
pub const L0_FREE_SPACE_SHARE: u64 = 4;

/// A tree has many tombstones when they are 1/4 of its pairs. Compacting them away rewrites at most
/// this many pairs per tombstone.
pub const TOMBSTONES_SHARE: u64 = 4;

/// Tombstones that justify a compaction. A scan passes fewer within a millisecond, although they
/// may still hide much data.
pub const TOMBSTONES_MIN: u64 = 10_000;

/// Hidden bytes that justify a compaction for fewer tombstones. Less is left to regular
/// compactions.
pub const TOMBSTONES_HIDDEN_BYTES_MIN: u64 = 4 * 1024 * 1024;

/// Most tables of the next level that the LSM library compacts with one table.
pub const OVERLAPPING_TABLES_MAX: u64 = 50;

/// Every n-th tombstone is looked up to estimate the hidden part of a table.
pub const TOMBSTONES_SAMPLE_STEP: usize = 16;

/// Most tables replaced at once by a copy of their live data. Flushes and compactions wait
/// meanwhile: about a second for tables of full size.
pub const SPARSE_TABLES_MAX: usize = 8;

/// Most sparse compactions per call, so that the caller gets control back after some seconds.
pub const SPARSE_COMPACTIONS_MAX: usize = 8;

/// Free space at which the largest compaction fits, so regular compactions free the rest.
pub const FREE_BYTES_AMPLE: u64 = 2 * OVERLAPPING_TABLES_MAX * TABLE_BYTES_TARGET;

/// Delay before a compaction is retried that did not fit on the disk. With a single thread, flushes
/// wait as long.
pub const COMPACTION_RETRY_DELAY: Duration = Duration::from_millis(200);

/// L0 runs at which the engine reports [`Health::Slowdown`](crate::Health::Slowdown): more than
/// wait for a compaction under light load, and far from a write stall.
pub const L0_RUNS_SLOWDOWN: usize = 12;

/// Delayed write rates in bytes per second, for the last numbers of L0 runs before a slowdown. With
/// memtables of 32 MiB they give compactions 20 seconds.
pub const DELAYED_WRITE_RATES: [u64; 3] = [24 << 20, 8 << 20, 2 << 20];

const _: () = assert!(L0_TABLES_TRIGGER + DELAYED_WRITE_RATES.len() < L0_RUNS_SLOWDOWN);

/// Interval at which obsolete memtables and tables are checked for their last reader.
pub const PURGE_INTERVAL: Duration = Duration::from_millis(50);

/// Sealed memtables at which the engine reports a slowdown: one more, and writes stall.
pub const SEALED_MEMTABLES_SLOWDOWN: usize = 2;

/// L0 runs at which writes and flushes stall. Every read may have to look into each run, and the
/// manifest of the LSM library counts them in one byte.
pub const L0_RUNS_STOP: usize = 28;

/// Sealed memtables at which writes stall. With the active one they are the memory that an engine
/// uses besides its cache.
pub const SEALED_MEMTABLES_STOP: usize = 3;

const _: () = assert!(L0_RUNS_SLOWDOWN < L0_RUNS_STOP && L0_RUNS_STOP < u8::MAX as usize);
const _: () = assert!(SEALED_MEMTABLES_SLOWDOWN < SEALED_MEMTABLES_STOP);

/// Tables up to this size are verified as a whole when an engine is opened; of larger ones
/// everything but the data blocks. So small tables open at the speed of the disk, and large ones at
/// once.
pub const TABLE_BYTES_FULL_CHECK: u64 = 1024 * 1024;
