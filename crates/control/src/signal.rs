//! Notification of one task, without a runtime.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use futures_util::task::AtomicWaker;

/// Flag that any thread sets, and one task waits for.
#[derive(Default)]
pub(crate) struct Signal {
    is_set: AtomicBool,
    waker: AtomicWaker,
}

impl Signal {
    pub(crate) fn notify(&self) {
        self.is_set.store(true, Ordering::SeqCst);
        self.waker.wake();
    }

    /// Waits until the flag is set, and clears it.
    pub(crate) fn notified(&self) -> impl Future<Output = ()> {
        poll_fn(|context| {
            self.waker.register(context.waker());
            if self.is_set.swap(false, Ordering::SeqCst) { Poll::Ready(()) } else { Poll::Pending }
        })
    }
}
