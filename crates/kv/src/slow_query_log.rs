//! Slow query log: reports commands that took too long, with the time spent in each stage.
//!
//! Each command has a timer that is told about every change of stage, at the cost of reading the
//! clock. When a slow command ends, finished or cancelled, one log line lists its stages. Keys are
//! never logged.

use std::any::type_name;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kiva_base::api_version::KeyMode;
use kiva_base::{Clock, Moment, Timestamp};

use crate::command::{Command, CommandContext, KeyAccess, ReadStats};
use crate::limits::SLOW_QUERY_LINES_MAX;

/// Stage of a command.
#[derive(Clone, Copy)]
pub(crate) enum CommandStage {
    /// Waits for latches.
    Latches,
    /// Waits for the lock of another transaction.
    LockWait,
    /// Waits for its snapshot: for in-flight commits, or for the leader to be confirmed.
    View,
    /// Waits for a thread for long reads.
    Thread,
    /// Reads and decides.
    Execute,
    /// Waits until its batch is replicated and applied.
    Replication,
}

/// Slow query log of one store.
pub(crate) struct SlowQueryLog {
    clock: Arc<dyn Clock>,
    /// Duration from which commands are logged; `None` disables the log.
    threshold: Option<Duration>,
    count: AtomicU64,
    /// Second of the last line, with the number of lines in it.
    second: AtomicU64,
    logged: AtomicU64,
}

/// Timer of one command, which logs the command on drop if it was slow.
pub(crate) struct CommandTimer<'a> {
    log: &'a SlowQueryLog,
    mode: KeyMode,
    command: &'static str,
    region: u64,
    start_ts: Timestamp,
    keys: usize,
    stats: ReadStats,
    started: Moment,
    stage: CommandStage,
    /// Start of the current stage.
    since: Moment,
    /// Time by stage in microseconds. Compact, since hundreds of commands are in flight.
    spent_us: [u32; 6],
}

impl SlowQueryLog {
    pub(crate) fn new(clock: Arc<dyn Clock>, threshold: Option<Duration>) -> Self {
        let (count, second, logged) = Default::default();
        Self { clock, threshold, count, second, logged }
    }

    /// Returns the number of slow commands since the start.
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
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
        let now = self.clock.now();
        CommandTimer {
            log: self,
            mode: C::MODE,
            command: type_name::<C>(),
            region: ctx.region,
            start_ts: command.start_ts(),
            keys,
            stats: ReadStats::default(),
            started: now,
            stage,
            since: now,
            spent_us: [0; 6],
        }
    }

    /// Returns true if another line may be logged in this second. An overloaded store should not
    /// spend its time on logging.
    fn may_log(&self, now: Moment) -> bool {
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
        let spent = u32::try_from(at.since(self.since).as_micros()).unwrap_or(u32::MAX);
        let all = &mut self.spent_us[self.stage as usize];
        *all = all.saturating_add(spent);
        (self.stage, self.since) = (stage, at);
    }

    /// Sets the size of the response.
    pub(crate) fn set_stats(&mut self, stats: ReadStats) {
        self.stats = stats;
    }

    fn write_line(&self, took: Duration) {
        let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let [latches, lock_wait, view, thread, execute, replication] =
            self.spent_us.map(|us| us / 1_000);
        tracing::warn!(
            mode = %self.mode,
            command = self.command.rsplit("::").next().map(short_name),
            region_id = self.region,
            start_ts = %self.start_ts,
            keys = self.keys,
            found = self.stats.pairs,
            found_bytes = self.stats.bytes,
            took_ms = ms(took),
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
        let Some(threshold) = self.log.threshold else { return };
        let now = self.log.clock.now();
        let took = now.since(self.started);
        if took < threshold {
            return;
        }
        self.enter_stage_at(self.stage, now);
        self.log.count.fetch_add(1, Ordering::Relaxed);
        if self.log.may_log(now) {
            self.write_line(took);
        }
    }
}
