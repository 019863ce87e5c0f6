//! Placement during one term. It runs on a pool, so that no thread with timestamps waits for it.

use std::convert::Infallible;
use std::future::pending;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use futures_channel::oneshot;
use kiva_base::Clock;
use kiva_base::clock::with_timeout;
use kiva_kv::BlockingPool;
use kiva_scheduler::limits::PATROL_INTERVAL;
use kiva_scheduler::{Scheduler, SchedulerOpenError};

use crate::answers::LeaderAnswers;

/// Loads the regions, calls `on_loaded`, and then decides on heartbeats and patrols for ever.
pub(super) async fn run(
    answers: &LeaderAnswers,
    pool: &dyn BlockingPool,
    clock: &dyn Clock,
    on_loaded: impl FnOnce(),
) -> Result<Infallible, SchedulerOpenError> {
    on_pool(pool, &answers.scheduler, Scheduler::load_regions).await?;
    on_loaded();
    let mut patrol_at = clock.now();
    loop {
        let is_patrol_due = clock.now() >= patrol_at;
        let sender = answers.clone();
        let decide = move |scheduler: &Scheduler| {
            for instruction in scheduler.place() {
                sender.send_instruction(instruction);
            }
            for instruction in is_patrol_due.then(|| scheduler.patrol()).into_iter().flatten() {
                sender.send_instruction(instruction);
            }
        };
        on_pool(pool, &answers.scheduler, decide).await;
        if is_patrol_due {
            patrol_at = clock.now() + PATROL_INTERVAL;
        }
        with_timeout(clock, patrol_at.since(clock.now()), answers.news.notified()).await;
    }
}

async fn on_pool<T: Send + 'static>(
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
