//! Progress and errors of backup and restore.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use indicatif::{HumanBytes, ProgressBar};
use kiva_backup::{BackupError, BackupProgress};
use kiva_base::IgnorePoison;
use kiva_console::output::note;
use kiva_console::progress;

/// Most causes of retries that one stage reports. All its workers meet the same outage.
const RETRY_NOTES_MAX: usize = 5;

/// Progress bar of the current stage, with its bytes and their rate.
pub(crate) struct StageBar {
    bar: ProgressBar,
    bytes: AtomicU64,
    /// True if the steps of the stage are its bytes.
    counts_bytes: AtomicBool,
    causes: Mutex<BTreeSet<String>>,
}

impl StageBar {
    pub(crate) fn new() -> Self {
        Self::with_bar(progress::over_stages())
    }

    /// Returns one that reports retries only.
    pub(crate) fn hidden() -> Self {
        Self::with_bar(ProgressBar::hidden())
    }

    fn with_bar(bar: ProgressBar) -> Self {
        Self { bar, bytes: AtomicU64::new(0), counts_bytes: false.into(), causes: Mutex::default() }
    }

    /// Removes the bar from the terminal.
    pub(crate) fn finish(&self) {
        self.bar.finish_and_clear();
    }
}

impl BackupProgress for StageBar {
    fn begin(&self, stage: &'static str, steps: u64) {
        self.begin_transfer(stage, Some(steps));
        self.counts_bytes.store(false, Ordering::Relaxed);
    }

    fn note(&self, text: &str) {
        self.bar.suspend(|| note(text));
    }

    fn begin_transfer(&self, stage: &'static str, bytes: Option<u64>) {
        self.counts_bytes.store(true, Ordering::Relaxed);
        self.bytes.store(0, Ordering::Relaxed);
        self.causes.lock().ignore_poison().clear();
        self.bar.reset();
        progress::set_stage_length(&self.bar, bytes.filter(|&bytes| bytes > 0));
        self.bar.set_prefix(stage);
        self.bar.set_message("");
    }

    fn advance(&self, steps: u64, bytes: u64) {
        self.bar.inc(if self.counts_bytes.load(Ordering::Relaxed) { bytes } else { steps });
        if self.bar.length().is_some_and(|estimate| self.bar.position() > estimate) {
            progress::set_stage_length(&self.bar, None);
        }
        let bytes = self.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let rate = bytes as f64 / self.bar.elapsed().as_secs_f64().max(1.0);
        self.bar.set_message(format!("{}, {}/s", HumanBytes(bytes), HumanBytes(rate as u64)));
    }

    fn retry(&self, cause: &BackupError) {
        let mut causes = self.causes.lock().ignore_poison();
        if causes.len() < RETRY_NOTES_MAX && causes.insert(cause.to_string()) {
            self.note(&format!("waiting for the cluster: {cause}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_estimate_that_proves_too_low_is_dropped() {
        let stage = StageBar::hidden();
        stage.begin_transfer("copying", Some(100));
        stage.advance(0, 60);
        assert_eq!((stage.bar.position(), stage.bar.length()), (60, Some(100)));
        stage.advance(0, 60);
        assert_eq!(stage.bar.length(), None);
    }
}
