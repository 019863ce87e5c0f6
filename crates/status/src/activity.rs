//! Reports of stores about their commands, and an hour of them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use kiva_base::RegionLoad;
use serde::{Deserialize, Serialize};

use crate::document::{LoadPoint, StageShare};
use crate::facts::RegionFacts;
use crate::limits::{
    COLUMNS_MAX, HISTORY_MS, REPORT_AGE_MAX_MS, REPORTS_MAX, ROWS_MAX, SAMPLE_MS, STAGES_MS,
};

/// Activity of a store between two heartbeats.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreActivity {
    /// Version of its binary.
    pub version: String,
    /// Length of the interval in milliseconds.
    pub interval_ms: u64,
    /// Number of finished commands.
    pub commands: u64,
    /// 99th percentile of their durations in microseconds.
    pub p99_us: u64,
    /// Time of these commands by stage in microseconds.
    pub stages_us: BTreeMap<String, u64>,
    /// Commands refused by admission control.
    pub refused: u64,
    /// Mean time of a sync of the Raft log in microseconds; zero without one.
    pub sync_us: u64,
    /// Processor time of the process, in percent of its cores.
    pub cpu_percent: u64,
    /// True if it rejects writes for lack of space.
    pub is_disk_full: bool,
    /// Replicas that have differed from their leader since the start.
    pub divergent_replicas: u64,
    /// First regions whose replica has lost keys to a damaged file.
    pub damaged_regions: Vec<u64>,
    /// True if it has certificates, and accepts plain connections nevertheless.
    pub accepts_plain: bool,
    /// Expiry of its certificate in Unix seconds.
    pub certificate_expiry_s: Option<u64>,
    /// Reason why new certificate files are not in use.
    pub certificate_error: Option<String>,
    /// Its engine, unless its binary is too old to tell.
    pub engine: Option<EngineActivity>,
}

/// State of a store's engine, and its work between two heartbeats.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EngineActivity {
    /// Bytes of L0 to L6.
    pub level_bytes: Vec<u64>,
    /// Most runs in L0 of a family.
    pub l0_runs: u64,
    /// Compaction debt.
    pub debt_bytes: u64,
    /// Parts of files that no table refers to.
    pub garbage_bytes: u64,
    /// Bytes of its files that reads can return.
    pub live_bytes: u64,
    /// The other bytes: garbage, and deleted, replaced and expired data.
    pub dead_bytes: u64,
    /// Files in which damage was found since the start.
    pub damaged_files: u64,
    /// Those of them that are neither readable again nor replaced.
    pub unreadable_files: u64,
    /// Bytes written by flushes and ingestions.
    pub flushed_bytes: u64,
    /// Bytes written by compactions.
    pub compacted_bytes: u64,
    /// Bytes written by the garbage collection of files.
    pub collected_bytes: u64,
    /// Time in write stalls because of flushes.
    pub memtable_stall_us: u64,
    /// Time in write stalls because of compactions.
    pub l0_stall_us: u64,
    /// Reads from the block cache.
    pub cache_hits: u64,
    /// Reads from files.
    pub cache_misses: u64,
    /// Limit of flow control per second; 0 if it has delayed no write.
    pub write_limit_bytes: u64,
}

impl StoreActivity {
    /// Returns the commands per second.
    pub fn commands_per_s(&self) -> u64 {
        self.per_second(self.commands)
    }

    pub(crate) fn per_second(&self, count: u64) -> u64 {
        count.saturating_mul(1_000) / self.interval_ms.max(1)
    }
}

/// Command that took longer than the store's `slow-query-ms`. It has no keys.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SlowCommand {
    /// Time of its report in Unix milliseconds.
    pub time_ms: u64,
    /// Id of the store.
    pub store: u64,
    /// Id of the region.
    pub region: u64,
    /// Name of the command.
    pub command: String,
    /// Duration in microseconds.
    pub took_us: u64,
    /// Stage in which it spent the most time.
    pub stage: String,
}

/// Reports of all stores in the last hour.
#[derive(Clone, Debug, Default)]
pub struct ActivityHistory {
    /// Reports with their times by store, the oldest first.
    stores: BTreeMap<u64, VecDeque<(u64, StoreActivity)>>,
    /// The slowest first.
    slow: Vec<SlowCommand>,
    /// Second in which old reports were last removed, which visits all stores.
    pruned_s: u64,
}

impl ActivityHistory {
    /// Adds a report at a time in Unix milliseconds, and forgets those of more than an hour ago.
    pub fn record(&mut self, store: u64, time_ms: u64, activity: StoreActivity) {
        let reports = self.stores.entry(store).or_default();
        if reports.len() == REPORTS_MAX {
            reports.pop_front();
        }
        reports.push_back((time_ms, activity));
        if std::mem::replace(&mut self.pruned_s, time_ms / 1_000) == time_ms / 1_000 {
            return;
        }
        self.stores.retain(|_, reports| {
            while reports.pop_front_if(|(at, _)| time_ms.abs_diff(*at) > HISTORY_MS).is_some() {}
            !reports.is_empty()
        });
    }

    /// Adds a slow command, if it is among the slowest of the hour before it.
    pub fn record_slow(&mut self, command: SlowCommand) {
        self.slow.retain(|it| command.time_ms.abs_diff(it.time_ms) <= HISTORY_MS);
        self.slow.push(command);
        self.slow.sort_by_key(|it| Reverse(it.took_us));
        self.slow.truncate(ROWS_MAX);
    }

    /// Returns the last report of a store, unless it is outdated.
    pub(crate) fn current(&self, store: u64, now_ms: u64) -> Option<&StoreActivity> {
        let (at, activity) = self.stores.get(&store)?.back()?;
        (now_ms.abs_diff(*at) <= REPORT_AGE_MAX_MS).then_some(activity)
    }

    /// Clears the load of regions whose store has since reported no command. A region reports a
    /// second of its load, and may then be silent for a minute.
    pub fn clear_outdated_load(&self, now_ms: u64, regions: &mut [RegionFacts]) {
        for region in regions {
            let activity = region.leader_store.and_then(|store| self.current(store, now_ms));
            if activity.is_some_and(|activity| activity.commands == 0) {
                region.load = RegionLoad::default();
            }
        }
    }

    pub(crate) fn slow_commands(&self, now_ms: u64) -> Vec<SlowCommand> {
        self.slow.iter().filter(|it| now_ms.abs_diff(it.time_ms) <= HISTORY_MS).cloned().collect()
    }

    /// Returns the shares of the stages in the last minute, the largest first.
    pub(crate) fn stages(&self, now_ms: u64) -> Vec<StageShare> {
        let mut sums = BTreeMap::<_, u128>::new();
        let recent = self.stores.values().flatten().filter(|it| now_ms.abs_diff(it.0) <= STAGES_MS);
        for (stage, micros) in recent.flat_map(|(_, activity)| &activity.stages_us) {
            *sums.entry(stage).or_default() += u128::from(*micros);
        }
        let total = sums.values().sum::<u128>().max(1);
        let share = |(stage, micros): (&String, u128)| StageShare {
            stage: stage.clone(),
            percent: ((micros * 100 + total / 2) / total) as u64,
        };
        let mut shares = Vec::from_iter(sums.into_iter().map(share).filter(|it| it.percent > 0));
        shares.sort_by_key(|it| Reverse(it.percent));
        shares
    }

    /// Returns the load of all stores over time. It ends a heartbeat ago, because not every store
    /// has reported the time since.
    pub(crate) fn curve(&self, now_ms: u64) -> Vec<LoadPoint> {
        let first = self.stores.values().filter_map(|reports| Some(reports.front()?.0)).min();
        let end_ms = now_ms.saturating_sub(SAMPLE_MS);
        let (columns, column_ms) = columns(end_ms.saturating_sub(first.unwrap_or(end_ms)));
        let start_ms = end_ms.saturating_sub(columns * column_ms);
        let mut points = vec![(0_u128, 0); columns as usize];
        for (at, activity) in self.stores.values().flatten() {
            // A report is spread over the columns that its interval overlaps.
            let from = at.saturating_sub(activity.interval_ms);
            let first = from.saturating_sub(start_ms) / column_ms;
            for (column, (commands, p99_us)) in (0..).zip(&mut points).skip(first as usize) {
                let left = start_ms + column * column_ms;
                let overlap = (left + column_ms).min(*at).saturating_sub(left.max(from));
                if overlap == 0 {
                    break;
                }
                *commands += u128::from(activity.commands_per_s()) * u128::from(overlap);
                *p99_us = activity.p99_us.max(*p99_us);
            }
        }
        let point = |(column, (commands, p99_us)): (u64, (u128, u64))| LoadPoint {
            time_ms: start_ms + column * column_ms,
            commands_per_s: u64::try_from(commands / u128::from(column_ms)).unwrap_or(u64::MAX),
            p99_us,
        };
        (1..).zip(points).map(point).collect()
    }
}

/// Divides a time into columns of whole samples. Returns their number and milliseconds.
pub(crate) fn columns(time_ms: u64) -> (u64, u64) {
    let samples = time_ms.min(HISTORY_MS) / SAMPLE_MS;
    let per_column = samples.div_ceil(COLUMNS_MAX).max(1);
    (samples / per_column, per_column * SAMPLE_MS)
}
