//! Asynchronous fetch of log entries that are not in the page cache.
//!
//! A slow replica needs old entries. A loop that waited for a busy disk to read them would send no
//! heartbeats, and lose its leaders. So Raft is told to wait, and a background task reads a window
//! of entries into the page cache. It hands none over: they may have been replaced meanwhile.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use kiva_raft::{Entries, Index, LogError};
use kiva_raftlog::RegionLog;

/// Reads of Raft that one fetch covers: a window.
const PAGES: usize = 16;

/// Entries that a fetch has read, once it is over.
type FetchResult = Arc<OnceLock<Range<Index>>>;

/// Fetches of a peer, one at a time.
#[derive(Default)]
pub(crate) struct LogFetchState {
    phase: FetchPhase,
    /// Entries of the last fetch. Reading them may block, which guarantees progress.
    fetched: Range<Index>,
}

#[derive(Default)]
enum FetchPhase {
    #[default]
    Idle,
    Wanted(Box<LogFetch>),
    Running(FetchResult),
}

/// Task that reads entries into the page cache.
#[derive(Debug)]
pub struct LogFetch {
    log: RegionLog,
    wanted: Range<Index>,
    page_bytes: usize,
    fetched: FetchResult,
}

impl LogFetchState {
    /// Reads entries, or requests their fetch and returns [`LogError::Pending`].
    pub(crate) fn read(
        &mut self,
        log: &RegionLog,
        first: Index,
        end: Index,
        page_bytes: usize,
    ) -> Result<Entries, LogError> {
        if self.fetched.contains(&first) {
            return log.entries(first, end.min(self.fetched.end), page_bytes);
        }
        let found = log.cached_entries(first, end, page_bytes);
        if matches!(found, Err(LogError::Pending)) && matches!(self.phase, FetchPhase::Idle) {
            let log = log.clone();
            let wanted = first..end;
            let fetched = Arc::default();
            self.phase = FetchPhase::Wanted(LogFetch { log, wanted, page_bytes, fetched }.into());
        }
        found
    }

    /// Passes a requested fetch to `start`. Returns true if one has finished.
    pub(crate) fn poll(&mut self, start: impl FnOnce(LogFetch)) -> bool {
        match std::mem::take(&mut self.phase) {
            FetchPhase::Idle => {}
            FetchPhase::Wanted(fetch) => {
                self.phase = FetchPhase::Running(fetch.fetched.clone());
                start(*fetch);
            }
            FetchPhase::Running(result) => {
                if let Some(fetched) = result.get() {
                    self.fetched = fetched.clone();
                    return true;
                }
                self.phase = FetchPhase::Running(result);
            }
        }
        false
    }
}

impl LogFetch {
    pub(crate) fn run(self) {
        let mut next = self.wanted.start;
        for _ in 0..PAGES {
            let page = self.log.entries(next, self.wanted.end, self.page_bytes).ok();
            // The loop reports an error when it repeats the read.
            next = page.as_ref().and_then(|it| it.last()).map_or(next, |last| last.index).next();
            if page.is_none() || next == self.wanted.end {
                break;
            }
        }
        let _ = self.fetched.set(self.wanted.start..next);
    }
}
