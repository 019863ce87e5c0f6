//! Replication options of a store.

use std::time::Duration;

use bytes::Bytes;
use kiva_engine::Size;

use crate::digest::DigestFilter;
use crate::flaw::StoreFlaws;
use crate::split::check::SizeBounds;

/// Options of all peers of a store. Consensus options must be the same in the whole cluster.
#[derive(Clone, Debug)]
pub struct Options {
    /// Duration of a tick. Default 50 ms: a lost leader must be replaced within 1.5 s.
    pub tick: Duration,
    /// Ticks between heartbeats of a leader. Default 2.
    pub heartbeat_ticks: u32,
    /// Shortest election timeout in ticks; the actual one is random, up to twice as long. Default
    /// 10.
    pub election_ticks: u32,
    /// Duration of a leader lease in ticks. Default 8, two less than the shortest election timeout.
    pub lease_ticks: u32,
    /// True if the leaders of this store confirm every read with a quorum instead of their lease,
    /// which does not expire while the clock of a paused machine stands still. May differ between
    /// stores. Default false.
    pub quorum_reads: bool,
    /// Largest command in one log entry, in bytes.
    pub entry_size_max: usize,
    /// Ticks between checks of the log length. Default 60: three seconds, so that the index of a
    /// busy log still fits into a cache.
    pub log_gc_ticks: u64,
    /// Applied entries kept for slow followers; a follower further behind gets a snapshot. Default
    /// 128,000.
    pub log_entries_max: u64,
    /// Size of the store's log files, garbage included, above which slow followers get snapshots
    /// sooner. Default 4 GiB.
    pub log_bytes_max: u64,
    /// Time between two scrubs of the log; zero for never. Default: the longest, an hour.
    pub scrub_interval: Duration,
    /// Selects the encoded commands that bypass the memtable. Default: the writes of imports.
    pub is_bulk_write: fn(&[u8]) -> bool,
    /// Bytes of entries that this store has in flight to another one, and that wait for its engine.
    /// Three times as many may wait for its disk. Each region has one entry at least. Default
    /// 64 MiB.
    pub entry_memory_max: usize,
    /// Ticks between reports of an unchanged region. Default 1,200: a minute.
    pub report_ticks: u64,
    /// Ticks without a leader after which a peer asks the scheduler if it was removed. Default
    /// 6,000: five minutes.
    pub stale_peer_check_ticks: u64,
    /// Ticks between updates of the safe timestamp, and thus the minimum age of stale reads.
    /// Default 20: a second.
    pub safe_ts_ticks: u64,
    /// Ticks without a request after which a region hibernates. Default 240: twelve seconds, so
    /// that its log length is checked once after the last write.
    pub hibernate_ticks: u64,
    /// Size limits for splitting a region. Default: above 384 MiB into parts of 256 MiB, or above
    /// 3,840,000 pairs into parts of 2,560,000, which regions of small values reach first.
    pub region_bounds: SizeBounds,
    /// Load limit in keys per second. A region above it for ten seconds is split at its load
    /// median. Default 10,000: about a third of the capacity of one processor.
    pub region_load_max: u64,
    /// Number of ring slots for the apply states of batches with many regions. Default 1,024: with
    /// random writes to 4,096 regions, nearly all have a newer state before their slot is reused,
    /// and reading all slots takes a millisecond.
    pub apply_ring_slots: u16,
    /// Ticks between consistency checks of a store, which compares all replicas of one region
    /// each time. Default 1,200: a minute. Each check reads the whole region.
    pub consistency_check_ticks: u64,
    /// Creates the filter for data that may expire before a time, in milliseconds since 1970.
    /// Default: no data expires.
    pub expiry_filter: fn(u64) -> Option<Box<dyn DigestFilter>>,
    /// Memory quota of in-flight writes on this store, in bytes; as many more can wait. Default 64
    /// MiB.
    pub proposal_bytes_max: usize,
    /// Returns the first key that must stay in one region with the given stored key. Default: the
    /// key itself.
    pub boundary: fn(&Bytes) -> Bytes,
    /// True if a leader reads its whole replica before it removes another. Default true.
    pub reads_before_removal: bool,
    /// Seed of the random election timeouts.
    pub seed: u64,
    /// Seeded bugs for tests. Default: none.
    pub flaws: StoreFlaws,
}

/// Ticks that are never reached, which disables hibernation.
pub const NEVER_TICKS: u64 = 1 << 40;

impl Options {
    /// Returns the options of a single region, which never splits or hibernates.
    pub fn single_region(tick: Duration, seed: u64) -> Self {
        let unlimited = Size { bytes: u64::MAX, keys: u64::MAX };
        Self {
            tick,
            region_bounds: SizeBounds { max: unlimited, piece: unlimited },
            region_load_max: u64::MAX,
            hibernate_ticks: NEVER_TICKS,
            // Only an administrator removes a member, and may stop it at once.
            reads_before_removal: false,
            ..Self::new(seed)
        }
    }

    /// Returns the default options with this seed.
    pub const fn new(seed: u64) -> Self {
        Self {
            tick: Duration::from_millis(50),
            heartbeat_ticks: 2,
            election_ticks: 10,
            lease_ticks: 8,
            quorum_reads: false,
            entry_size_max: crate::limits::ENTRY_SIZE_MAX,
            log_gc_ticks: 60,
            log_entries_max: 128_000,
            log_bytes_max: 4 << 30,
            scrub_interval: kiva_raftlog::limits::LOG_SCRUB_INTERVAL,
            is_bulk_write: crate::ingest::is_bulk_write,
            entry_memory_max: 64 << 20,
            report_ticks: 1_200,
            stale_peer_check_ticks: 6_000,
            safe_ts_ticks: 20,
            hibernate_ticks: 240,
            region_bounds: SizeBounds {
                max: Size { bytes: 384 << 20, keys: 3_840_000 },
                piece: Size { bytes: 256 << 20, keys: 2_560_000 },
            },
            region_load_max: 10_000,
            apply_ring_slots: 1_024,
            proposal_bytes_max: 64 << 20,
            consistency_check_ticks: 1_200,
            expiry_filter: |_| None,
            boundary: Bytes::clone,
            reads_before_removal: true,
            seed,
            flaws: StoreFlaws::NONE,
        }
    }

    /// Changes the tick, and with it heartbeats, elections and leases. Periodic tasks keep their
    /// intervals, rounded up to whole ticks.
    pub fn with_tick(self, tick: Duration) -> Self {
        let old = self.tick.as_micros();
        let new = tick.as_micros().max(1);
        let same_time =
            |ticks: u64| u64::try_from((u128::from(ticks) * old).div_ceil(new)).unwrap_or(u64::MAX);
        Self {
            tick,
            log_gc_ticks: same_time(self.log_gc_ticks),
            report_ticks: same_time(self.report_ticks),
            stale_peer_check_ticks: same_time(self.stale_peer_check_ticks),
            safe_ts_ticks: same_time(self.safe_ts_ticks),
            hibernate_ticks: same_time(self.hibernate_ticks),
            consistency_check_ticks: same_time(self.consistency_check_ticks),
            ..self
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_tick_changes_elections_and_keeps_periodic_tasks() {
        let slow = Options::new(0).with_tick(Duration::from_secs(2));
        assert_eq!(slow.tick * slow.election_ticks, Duration::from_secs(20));
        assert_eq!((slow.report_ticks, slow.log_gc_ticks, slow.safe_ts_ticks), (30, 2, 1));
        let fast = Options::new(0).with_tick(Duration::from_millis(10));
        assert_eq!((fast.election_ticks, fast.report_ticks), (10, 6_000));
    }
}
