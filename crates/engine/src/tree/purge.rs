//! Release of obsolete memtables and tables off the threads that read.
//!
//! The last owner of a super version frees its memtables and deletes its compacted tables. That
//! takes milliseconds for the first and seconds for the second, where the file system discards
//! blocks. So a replaced super version is kept here until it is unused.

use std::sync::{Arc, Condvar, Mutex, PoisonError};

use super::lock;
use crate::limits::PURGE_INTERVAL;

/// Replaced super version.
pub(super) type Obsolete = Arc<dyn Send + Sync>;

/// Obsolete super versions.
#[derive(Default)]
pub(super) struct PurgeQueue {
    state: Mutex<State>,
    changed: Condvar,
    /// Held while super versions are released.
    purging: Mutex<()>,
}

#[derive(Default)]
struct State {
    obsolete: Vec<Obsolete>,
    is_closed: bool,
}

impl PurgeQueue {
    /// Adds a super version.
    pub(super) fn push(&self, version: Obsolete) {
        lock(&self.state).obsolete.push(version);
        self.changed.notify_one();
    }

    /// Releases those without a reader. Afterwards their tables are deleted.
    pub(super) fn purge(&self) {
        let _only_purge = lock(&self.purging);
        let unused: Vec<_> =
            lock(&self.state).obsolete.extract_if(.., |it| Arc::strong_count(it) == 1).collect();
        drop(unused);
    }

    /// Purges until the engine closes.
    pub(super) fn run(&self) {
        loop {
            let is_idle = |state: &mut State| state.obsolete.is_empty() && !state.is_closed;
            let state = self.changed.wait_while(lock(&self.state), is_idle);
            let state = state.unwrap_or_else(PoisonError::into_inner);
            let waited = self.changed.wait_timeout_while(state, PURGE_INTERVAL, |it| !it.is_closed);
            if waited.unwrap_or_else(PoisonError::into_inner).0.is_closed {
                return;
            }
            self.purge();
        }
    }

    /// Ends [`Self::run`].
    pub(super) fn close(&self) {
        lock(&self.state).is_closed = true;
        self.changed.notify_one();
    }
}
