//! Progress of single clients, which rates and percentiles hide: those know only the operations
//! that have succeeded.
//!
//! A wait lasts from the start of an operation to the client's next success, across errors. The end
//! of the measured time cuts it off, because a starving client succeeds once its rivals stop.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

/// Measured time of a run. Each bound is set when it is reached.
#[derive(Debug, Default)]
pub(crate) struct MeasuredTime {
    pub(crate) start: OnceLock<Instant>,
    pub(crate) end: OnceLock<Instant>,
}

/// Progress of one client in the measured time.
#[derive(Debug, Default)]
pub(crate) struct ClientProgress {
    waiting_since: Option<Instant>,
    /// Longest wait that reaches into the measured time.
    pub(crate) longest_wait: Duration,
    /// True if an operation has succeeded in the measured time.
    pub(crate) has_succeeded: bool,
}

impl ClientProgress {
    /// Notes the start of an operation.
    pub(crate) fn on_start(&mut self, now: Instant) {
        self.waiting_since.get_or_insert(now);
    }

    /// Notes the success of an operation.
    pub(crate) fn on_success(&mut self, now: Instant, time: &MeasuredTime) {
        self.has_succeeded |= time.start.get().is_some() && time.end.get().is_none();
        self.end_wait(now, time);
    }

    /// Ends the current wait, if there is one.
    pub(crate) fn end_wait(&mut self, now: Instant, time: &MeasuredTime) {
        if let Some(since) = self.waiting_since.take()
            && time.start.get().is_some()
        {
            let end = time.end.get().map_or(now, |end| now.min(*end));
            self.longest_wait = self.longest_wait.max(end.saturating_duration_since(since));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_succeeds_only_outside_the_measured_time_has_starved() {
        let zero = crate::runtime::now();
        let at = |second| zero + Duration::from_secs(second);
        let time = MeasuredTime::default();
        let mut progress = ClientProgress::default();
        progress.on_start(at(0));
        progress.on_success(at(20), &time);
        time.start.set(at(21)).unwrap();
        progress.on_start(at(22));
        // The operation has failed, and the next one continues its wait.
        progress.on_start(at(25));
        time.end.set(at(30)).unwrap();
        progress.on_success(at(35), &time);
        assert!(!progress.has_succeeded);
        assert_eq!(progress.longest_wait, Duration::from_secs(8));
    }
}
