//! Work of the scheduler that visits all regions, off the threads that serve timestamps.

use std::future::pending;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use futures_channel::oneshot;
use kiva_kv::BlockingPool;
use kiva_scheduler::Scheduler;

/// Runs `work` on the pool, and returns its result.
pub(crate) async fn on_pool<T: Send + 'static>(
    pool: &dyn BlockingPool,
    scheduler: &Scheduler,
    work: impl FnOnce(&Scheduler) -> T + Send + 'static,
) -> T {
    let (done, result) = oneshot::channel();
    let scheduler = scheduler.clone();
    pool.run(Box::new(move || {
        drop(done.send(catch_unwind(AssertUnwindSafe(|| work(&scheduler)))));
    }));
    match result.await {
        // A panic has to end the member, which this task supervises.
        Ok(result) => result.unwrap_or_else(|panic| resume_unwind(panic)),
        // The pool is shutting down.
        Err(oneshot::Canceled) => pending().await,
    }
}
