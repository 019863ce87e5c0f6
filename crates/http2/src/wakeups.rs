//! Wakeups of a connection: only the first one after a round wakes its task.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::Waker;

use crate::flow_control::SharedWindow;
use crate::settings::Http2Settings;

/// Id that wakes the connection, and none of its streams.
pub(crate) const NO_STREAM: u32 = 0;

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Part of a connection that other tasks and threads reach.
pub(crate) struct ConnectionWakeups {
    woken: Mutex<WokenStreams>,
    pub(crate) window: SharedWindow,
}

#[derive(Default)]
struct WokenStreams {
    ids: Vec<u32>,
    /// Task of the connection, while it is neither running nor woken.
    task: Option<Waker>,
}

impl ConnectionWakeups {
    pub(crate) fn new(settings: &Http2Settings) -> Self {
        Self { woken: Mutex::default(), window: SharedWindow::new(settings) }
    }

    pub(crate) fn wake(&self, stream: u32) {
        let mut woken = lock(&self.woken);
        woken.ids.push(stream);
        let task = woken.task.take();
        drop(woken);
        if let Some(task) = task {
            task.wake();
        }
    }

    /// Stops wakeups from waking the task, and returns it if it was parked.
    pub(crate) fn unpark(&self) -> Option<Waker> {
        lock(&self.woken).task.take()
    }

    pub(crate) fn take(&self, runnable: &mut VecDeque<u32>) {
        runnable.extend(lock(&self.woken).ids.drain(..));
    }

    /// Makes the next wakeup wake `task`. Returns false if there has been one already.
    pub(crate) fn park(&self, task: &Waker) -> bool {
        let mut woken = lock(&self.woken);
        // Check and registration share the lock, so no wakeup falls between them.
        woken.task = woken.ids.is_empty().then(|| task.clone());
        woken.task.is_some()
    }

    /// Notes that received bytes have left the memory of the connection.
    pub(crate) fn release(&self, size: u32) {
        if self.window.release(size) {
            self.wake(NO_STREAM);
        }
    }
}
