//! Batched wakeups: one cross-thread wakeup for all replies of a store loop iteration.
//!
//! A store loop completes dozens of writes at once, on its own thread. Woken one by one, each
//! waiting task would cost a system call, because waking a task of another runtime writes to a
//! descriptor that the runtime polls. The runtime would then poll one task at a time, and send one
//! response per packet.
//!
//! ```text
//!   loop:  reply ─▶ due   reply ─▶ due   reply ─▶ due
//!                    │ only the first wakes the driver
//!   runtime:         └───▶ driver ─▶ all tasks that are due ─▶ one packet per connection
//! ```
//!
//! Futures awaited through [`WakeBatch::wait_for`] are woken by the driver, a task of the same
//! runtime.
//!
//! Invariant: every due task is woken. If a wakeup finds other tasks due, an earlier one has woken
//! the driver, and the driver has not run since.

use std::future::{Future, poll_fn};
use std::mem;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::task::AtomicWaker;
use kiva_base::IgnorePoison;

/// Batch of wakeups of one runtime. Clones share it.
#[derive(Clone, Default)]
pub struct WakeBatch {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    due: Mutex<Vec<Waker>>,
    driver: AtomicWaker,
}

/// Waker that adds its task to the batch.
struct BatchedWaker {
    task: Waker,
    wakeups: Arc<Shared>,
}

impl WakeBatch {
    /// Waits for a future that another thread completes. The future is pinned by the caller: moved
    /// in here it would take its space twice.
    pub async fn wait_for<T>(&self, mut future: Pin<&mut impl Future<Output = T>>) -> T {
        let mut known: Option<Arc<BatchedWaker>> = None;
        poll_fn(|context| {
            let task = context.waker();
            let due = known.take().filter(|due| due.task.will_wake(task));
            let due = due.unwrap_or_else(|| {
                Arc::new(BatchedWaker { task: task.clone(), wakeups: self.shared.clone() })
            });
            known = Some(due.clone());
            future.as_mut().poll(&mut Context::from_waker(&Waker::from(due)))
        })
        .await
    }

    /// Future that wakes the due tasks, for as long as the runtime lives. Spawned once, on the
    /// runtime of the waiting tasks.
    pub fn driver(&self) -> impl Future<Output = ()> + Send + use<> {
        let wakeups = self.shared.clone();
        let mut tasks = Vec::new();
        poll_fn(move |context| {
            // Registered before the check, so that a task that becomes due after it wakes the
            // driver again.
            wakeups.driver.register(context.waker());
            mem::swap(&mut tasks, &mut *wakeups.due.lock().ignore_poison());
            for task in tasks.drain(..) {
                task.wake();
            }
            Poll::Pending
        })
    }
}

impl Wake for BatchedWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let mut due = self.wakeups.due.lock().ignore_poison();
        let is_first = due.is_empty();
        due.push(self.task.clone());
        drop(due);
        if is_first {
            self.wakeups.driver.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::sync::oneshot;

    use super::*;

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Count {
        fn get(&self) -> usize {
            self.0.load(Ordering::SeqCst)
        }
    }

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[test]
    fn three_replies_cause_one_wakeup_of_three_tasks() {
        let wakeups = WakeBatch::default();
        let driver_wakeups = Arc::new(Count::default());
        let woken = Arc::new(Count::default());
        let driver_waker = Waker::from(driver_wakeups.clone());
        let waking = Waker::from(woken.clone());
        let mut driver = pin!(wakeups.driver());
        let mut poll_driver = || driver.as_mut().poll(&mut Context::from_waker(&driver_waker));
        assert!(poll_driver().is_pending());

        for round in 1..=2 {
            let (answers, mut receivers): (Vec<_>, Vec<_>) =
                (0..3).map(|_| oneshot::channel::<u32>()).unzip();
            let wait_for = |receiver| Box::pin(wakeups.wait_for(Pin::new(receiver)));
            let mut waiting: Vec<_> = receivers.iter_mut().map(wait_for).collect();
            let mut context = Context::from_waker(&waking);
            assert!(waiting.iter_mut().all(|one| one.as_mut().poll(&mut context).is_pending()));
            for answer in answers {
                answer.send(round).expect("a task waits");
            }
            assert_eq!(driver_wakeups.get(), round as usize, "one wakeup of the driver per round");
            assert_eq!(woken.get(), 3 * (round as usize - 1), "the tasks wait for the driver");
            assert!(poll_driver().is_pending());
            assert_eq!(woken.get(), 3 * round as usize);
            for one in &mut waiting {
                assert_eq!(one.as_mut().poll(&mut context), Poll::Ready(Ok(round)));
            }
        }
    }

    #[test]
    fn a_ready_future_causes_no_wakeup() {
        let wakeups = WakeBatch::default();
        let woken = Arc::new(Count::default());
        let waking = Waker::from(woken.clone());
        let answer = pin!(std::future::ready(7));
        let mut ready = pin!(wakeups.wait_for(answer));
        assert_eq!(ready.as_mut().poll(&mut Context::from_waker(&waking)), Poll::Ready(7));
        assert!(wakeups.shared.due.lock().unwrap().is_empty());
        assert_eq!(woken.get(), 0);
    }
}
