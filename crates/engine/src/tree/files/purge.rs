//! Release of obsolete memtables and tables off the threads that read.
//!
//! The last owner of a super version frees its memtables and deletes its compacted tables. That
//! takes milliseconds for the first and seconds for the second, where the file system discards
//! blocks. So a replaced super version is kept here until it is unused.

use std::mem::take;
use std::sync::{Arc, Condvar, Mutex};

use kiva_base::IgnorePoison;

use super::output::RunWriter;
use crate::limits::PURGE_INTERVAL;
use crate::tree::read::super_version::SuperVersion;

/// Obsolete super versions, and the output of abandoned ingestions.
#[derive(Default)]
pub(crate) struct PurgeQueue {
    state: Mutex<State>,
    changed: Condvar,
    /// Held while super versions are released.
    purging: Mutex<()>,
}

#[derive(Default)]
struct State {
    obsolete: Vec<Arc<SuperVersion>>,
    abandoned: Vec<RunWriter>,
    is_closed: bool,
}

impl PurgeQueue {
    /// Adds a super version.
    pub(crate) fn push(&self, version: Arc<SuperVersion>) {
        self.state.lock().ignore_poison().obsolete.push(version);
        self.changed.notify_one();
    }

    /// Adds tables that will not join the tree.
    pub(crate) fn abandon(&self, output: RunWriter) {
        self.state.lock().ignore_poison().abandoned.push(output);
        self.changed.notify_one();
    }

    /// Frees the memtables without a reader, even while a purge waits for the disk.
    pub(crate) fn release_memtables(&self) {
        let mut state = self.state.lock().ignore_poison();
        let unused = state.obsolete.iter_mut().filter_map(Arc::get_mut);
        let memtables = Vec::from_iter(unused.flat_map(|it| take(&mut it.memtables)));
        // Freeing takes milliseconds, for which no flush or writer should wait.
        drop(state);
        drop(memtables);
    }

    /// Releases all without a reader. Afterwards their tables are deleted.
    pub(crate) fn purge(&self) {
        let _only_purge = self.purging.lock().ignore_poison();
        self.release_memtables();
        // Nobody can get a replaced super version anew, so a count of one is final.
        let unused: Vec<_> = self
            .state
            .lock()
            .ignore_poison()
            .obsolete
            .extract_if(.., |it| Arc::strong_count(it) == 1)
            .collect();
        let abandoned = take(&mut self.state.lock().ignore_poison().abandoned);
        drop((unused, abandoned));
    }

    /// Purges until the engine closes.
    pub(crate) fn run(&self) {
        loop {
            let is_idle = |state: &mut State| {
                state.obsolete.is_empty() && state.abandoned.is_empty() && !state.is_closed
            };
            let state = self.changed.wait_while(self.state.lock().ignore_poison(), is_idle);
            let state = state.ignore_poison();
            let waited = self.changed.wait_timeout_while(state, PURGE_INTERVAL, |it| !it.is_closed);
            if waited.ignore_poison().0.is_closed {
                return;
            }
            self.purge();
        }
    }

    /// Ends [`Self::run`].
    pub(crate) fn close(&self) {
        self.state.lock().ignore_poison().is_closed = true;
        self.changed.notify_one();
    }
}
