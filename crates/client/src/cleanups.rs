//! Background tasks that remove locks, which a program awaits before it ends.

use std::sync::{Arc, Mutex};

use futures_channel::oneshot;
use kiva_base::IgnorePoison;
use kiva_base::clock::BoxFuture;

/// Count of the running tasks. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Cleanups(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Number of tasks so far, which is the ticket of the next one.
    started: u64,
    running: usize,
    waiters: Vec<CloseWaiter>,
}

/// Caller that waits for the tasks below a ticket. Later ones do not count, or clones of the client
/// that stay busy would keep it waiting.
struct CloseWaiter {
    before: u64,
    running: usize,
    /// Dropped when the last of them ends.
    _done: oneshot::Sender<()>,
}

/// Running task. It also ends if its runtime drops it.
struct RunningCleanup {
    cleanups: Cleanups,
    ticket: u64,
}

impl Cleanups {
    /// Counts a task from now until it ends.
    pub(crate) fn track(&self, task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        let mut state = self.0.lock().ignore_poison();
        let running = RunningCleanup { cleanups: self.clone(), ticket: state.started };
        state.started += 1;
        state.running += 1;
        Box::pin(async move {
            task.await;
            drop(running);
        })
    }

    /// Waits for the tasks that are running now.
    pub(crate) async fn wait(&self) {
        let (_done, finished) = oneshot::channel();
        {
            let mut state = self.0.lock().ignore_poison();
            if state.running == 0 {
                return;
            }
            let waiter = CloseWaiter { before: state.started, running: state.running, _done };
            state.waiters.push(waiter);
        }
        let _ = finished.await;
    }
}

impl Drop for RunningCleanup {
    fn drop(&mut self) {
        let mut state = self.cleanups.0.lock().ignore_poison();
        state.running -= 1;
        state.waiters.retain_mut(|waiter| {
            waiter.running -= usize::from(self.ticket < waiter.before);
            waiter.running > 0
        });
    }
}
