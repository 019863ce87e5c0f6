//! Event trace of a run: one line per event.
//!
//! The hash covers all lines; two runs of one seed must have the same hash. The last lines are kept
//! and printed when a run fails.
//!
//! ```text
//!    1.204150 s3  leads region 1 in term 7
//!    └ seconds    └ host and event
//! ```

use std::collections::VecDeque;
use std::fmt::{self, Write as _};
use std::hash::{BuildHasher, Hasher};
use std::sync::{Arc, Mutex, MutexGuard};

use kiva_base::map::{SeededHasher, SeededState};
use kiva_base::{IgnorePoison, Moment};

use super::Host;

/// Default number of lines kept for a failure report. A screen or two explains most failures; the
/// cause of a rare one is often an election or two earlier.
pub const RECENT_LINES: usize = 400;

/// Event trace, shared by all parts of a simulation. Clones refer to the same trace.
#[derive(Clone)]
pub struct EventTrace {
    shared: Arc<Mutex<TraceLines>>,
    is_enabled: bool,
}

/// Lines of a trace.
///
/// Invariants:
/// - `recent` holds the last `min(count, limit)` lines.
struct TraceLines {
    hash: SeededHasher,
    count: u64,
    limit: usize,
    recent: VecDeque<String>,
}

impl EventTrace {
    /// Creates an empty trace that keeps the last `lines` lines.
    pub fn with_limit(lines: usize) -> Self {
        let lines = TraceLines {
            hash: SeededState::new(0).build_hasher(),
            count: 0,
            limit: lines,
            recent: VecDeque::new(),
        };
        Self { shared: Arc::new(Mutex::new(lines)), is_enabled: true }
    }

    /// Creates a trace that records nothing. The run is the same, and faster.
    pub fn disabled() -> Self {
        Self { is_enabled: false, ..Self::with_limit(0) }
    }

    /// Appends a line.
    pub fn record(&self, at: Moment, host: Host, event: fmt::Arguments<'_>) {
        if !self.is_enabled {
            return;
        }
        let mut lines = self.lock();
        // Reuses the oldest line's buffer for the new one.
        let mut line = if lines.recent.len() >= lines.limit {
            lines.recent.pop_front().unwrap_or_default()
        } else {
            String::new()
        };
        line.clear();
        let micros = at.elapsed().as_micros();
        let seconds = micros / 1_000_000;
        let rest = micros % 1_000_000;
        write!(line, "{seconds:4}.{rest:06} {host:4} {event}")
            .expect("writing to a string succeeds");
        lines.hash.write(line.as_bytes());
        lines.count += 1;
        if lines.limit > 0 {
            lines.recent.push_back(line);
        }
    }

    /// Returns the hash of all lines.
    pub fn hash(&self) -> TraceHash {
        let lines = self.lock();
        TraceHash(lines.hash.finish())
    }

    /// Returns the number of lines recorded.
    pub fn count(&self) -> u64 {
        self.lock().count
    }

    /// Formats the kept lines, preceded by the number of older ones.
    pub fn recent_lines(&self) -> String {
        let lines = self.lock();
        let mut output = String::new();
        let missing = lines.count - lines.recent.len() as u64;
        if missing > 0 {
            writeln!(output, "     ({missing} lines before)")
                .expect("writing to a string succeeds");
        }
        for line in &lines.recent {
            output.push_str(line);
            output.push('\n');
        }
        output
    }

    fn lock(&self) -> MutexGuard<'_, TraceLines> {
        self.shared.lock().ignore_poison()
    }
}

impl Default for EventTrace {
    fn default() -> Self {
        Self::with_limit(RECENT_LINES)
    }
}

/// Hash of a trace: equal for two runs of one seed by one binary.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TraceHash(pub u64);

impl fmt::Display for TraceHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for TraceHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn at(ms: u64) -> Moment {
        Moment::after_start(Duration::from_millis(ms))
    }

    #[test]
    fn the_last_lines_are_kept_and_all_lines_are_hashed() {
        let trace = EventTrace::with_limit(2);
        for number in 1..=3 {
            trace.record(at(number), Host::store(number), format_args!("line {number}"));
        }
        assert_eq!(
            trace.recent_lines(),
            "     (1 lines before)\n   0.002000 s2   line 2\n   0.003000 s3   line 3\n"
        );
        let other = EventTrace::with_limit(0);
        other.record(at(2), Host::store(2), format_args!("line 2"));
        other.record(at(3), Host::store(3), format_args!("line 3"));
        assert_ne!(trace.hash(), other.hash());
        assert_eq!(other.count(), 2);
    }

    #[test]
    fn the_line_limit_does_not_change_the_hash() {
        let hash = |limit| {
            let trace = EventTrace::with_limit(limit);
            for i in 0..10 {
                trace.record(at(i), Host::Client(1), format_args!("{i}"));
            }
            trace.hash()
        };
        assert_eq!(hash(0), hash(100));
    }
}
