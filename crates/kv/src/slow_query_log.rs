//! Slow query log: reports commands that took too long, with the time spent in each stage.
//!
//! Each command has a timer that is told about every change of stage, at the cost of reading the
//! clock. When a command ends, finished or cancelled, its times go into the
//! [metrics](crate::metrics), and if it was slow, one log line lists its stages. Keys are never
//! logged.

use std::any::type_name;
use std::cmp::Reverse;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kiva_base::api_version::KeyMode;
use kiva_base::{Clock, IgnorePoison, Moment, Timestamp};

use crate::command::{Command, CommandContext, KeyAccess, ReadStats};
use crate::limits::{SLOW_QUERIES_KEPT, SLOW_QUERY_LINES_MAX};
use crate::metrics::{CommandKind, CommandMetrics, CommandStage, StageTimes};

/// Slow query log of one store.
pub(crate) struct SlowQueryLog {
    clock: Arc<dyn Clock>,
    pub(crate) metrics: CommandMetrics,
    /// Duration from which commands are logged; the maximum disables the log.
    threshold_us: u64,
    count: AtomicU64,
    /// Second of the last line, with the number of lines in it.
    second: AtomicU64,
    logged: AtomicU64,
    /// Slowest commands that nobody has taken yet, the slowest first.
    slowest: Mutex<Vec<SlowQuery>>,
}

/// Command that took too long.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SlowQuery {
    /// Kind of the command.
    pub kind: CommandKind,
    /// Id of its region.
    pub region: u64,
    /// Duration in microseconds.
    pub took_us: u64,
    /// Stage in which it spent the most time.
    pub longest_stage: CommandStage,
}

/// Timer of one command, which records the command on drop, and logs it if it was slow.
pub(crate) struct CommandTimer<'a> {
    log: &'a SlowQueryLog,
    mode: KeyMode,
    kind: CommandKind,
    command: &'static str,
    region: u64,
    start_ts: Timestamp,
    keys: usize,
    stats: ReadStats,
    started_us: u64,
    stage: CommandStage,
    /// Start of the current stage.
    since_us: u64,
    times: StageTimes,
}

impl SlowQueryLog {
    pub(crate) fn new(clock: Arc<dyn Clock>, threshold: Option<Duration>) -> Self {
        let (metrics, count, second, logged, slowest) = Default::default();
        let threshold_us = threshold.map_or(u64::MAX, as_us);
        Self { clock, metrics, threshold_us, count, second, logged, slowest }
    }

    /// Returns the number of slow commands since the start.
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Returns the slowest commands since the last call, the slowest first.
    pub(crate) fn take_slowest(&self) -> Vec<SlowQuery> {
        std::mem::take(&mut self.slowest.lock().ignore_poison())
    }

    fn remember(&self, query: SlowQuery) {
        let mut slowest = self.slowest.lock().ignore_poison();
        slowest.push(query);
        slowest.sort_by_key(|it| Reverse(it.took_us));
        slowest.truncate(SLOW_QUERIES_KEPT);
    }

    /// Starts the timer of a command in `stage`.
    pub(crate) fn time<C: Command>(
        &self,
        ctx: &CommandContext,
        command: &C,
        stage: CommandStage,
    ) -> CommandTimer<'_> {
        let mut keys = 0;
        let counted = command.visit_keys(&mut |accessed| {
            keys += match accessed {
                KeyAccess::Key(_) => 1,
                KeyAccess::Keys(keys) => keys.len(),
                KeyAccess::Range(..)
                | KeyAccess::WholeRange(..)
                | KeyAccess::StoredRange(_)
                | KeyAccess::Region => 0,
            };
            Ok(())
        });
        debug_assert!(counted.is_ok(), "the visitor never fails");
        let now_us = as_us(self.clock.now().elapsed());
        CommandTimer {
            log: self,
            mode: C::MODE,
            kind: command.kind(),
            command: type_name::<C>(),
            region: ctx.region,
            start_ts: command.start_ts(),
            keys,
            stats: ReadStats::default(),
            started_us: now_us,
            stage,
            since_us: now_us,
            times: StageTimes::default(),
        }
    }

    /// Returns true if another line may be logged in this second. An overloaded store should not
    /// spend its time on logging.
    pub(crate) fn may_log(&self, now: Moment) -> bool {
        let second = now.elapsed().as_secs();
        if self.second.swap(second, Ordering::Relaxed) != second {
            self.logged.store(0, Ordering::Relaxed);
        }
        self.logged.fetch_add(1, Ordering::Relaxed) < SLOW_QUERY_LINES_MAX
    }
}

impl CommandTimer<'_> {
    /// Enters the next stage.
    pub(crate) fn enter_stage(&mut self, stage: CommandStage) {
        self.enter_stage_at(stage, self.log.clock.now());
    }

    /// Enters the next stage, as of an earlier time.
    pub(crate) fn enter_stage_at(&mut self, stage: CommandStage, at: Moment) {
        let at_us = as_us(at.elapsed());
        self.times.add(self.stage, at_us.saturating_sub(self.since_us));
        self.stage = stage;
        self.since_us = at_us;
    }

    /// Sets the size of the response.
    pub(crate) fn set_stats(&mut self, stats: ReadStats) {
        self.stats = stats;
    }

    fn write_line(&self, took_us: u64) {
        let [latches, lock_wait, view, thread, execute, replication] =
            self.times.spent_us.map(|us| us / 1_000);
        tracing::warn!(
            mode = %self.mode,
            command = self.command.rsplit("::").next().map(short_name),
            region_id = self.region,
            start_ts = %self.start_ts,
            keys = self.keys,
            found = self.stats.pairs + self.stats.scanned,
            found_bytes = self.stats.bytes,
            took_ms = took_us / 1_000,
            latches_ms = latches,
            lock_wait_ms = lock_wait,
            view_ms = view,
            thread_ms = thread,
            execute_ms = execute,
            replication_ms = replication,
            "slow command"
        );
    }
}

/// Converts to whole microseconds. Moments are converted before they are subtracted, so that the
/// sum over many stages of less than a microsecond is right.
#[inline]
fn as_us(duration: Duration) -> u64 {
    duration.as_secs().saturating_mul(1_000_000).saturating_add(duration.subsec_micros().into())
}

/// Returns the name of a command without its mode. Single raw writes are executed as batches.
fn short_name(command: &str) -> &str {
    match command.trim_start_matches("Raw") {
        "BatchPut" => "Put",
        "BatchDelete" => "Delete",
        name => name,
    }
}

impl Drop for CommandTimer<'_> {
    fn drop(&mut self) {
        let now = self.log.clock.now();
        self.enter_stage_at(self.stage, now);
        let took_us = self.since_us.saturating_sub(self.started_us);
        self.log.metrics.record(self.kind, took_us, &self.times, self.stats.bytes);
        if took_us < self.log.threshold_us {
            return;
        }
        self.log.count.fetch_add(1, Ordering::Relaxed);
        let spent_us = |stage: &CommandStage| self.times.spent_us[*stage as usize];
        let longest_stage =
            CommandStage::ALL.into_iter().max_by_key(spent_us).unwrap_or(self.stage);
        self.log.remember(SlowQuery {
            kind: self.kind,
            region: self.region,
            took_us,
            longest_stage,
        });
        if self.log.may_log(now) {
            self.write_line(took_us);
        }
    }
}
