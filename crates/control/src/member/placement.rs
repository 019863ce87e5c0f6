//! Placement during one term. It runs on a pool, so that no thread with timestamps waits for it.

use std::convert::Infallible;

use kiva_base::Clock;
use kiva_base::clock::with_timeout;
use kiva_kv::BlockingPool;
use kiva_scheduler::limits::PATROL_INTERVAL;
use kiva_scheduler::{Scheduler, SchedulerOpenError};

use crate::answers::LeaderAnswers;
use crate::pool::on_pool;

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
            if is_patrol_due {
                for instruction in scheduler.patrol() {
                    sender.send_instruction(instruction);
                }
                scheduler.review_starting_stores();
            }
        };
        on_pool(pool, &answers.scheduler, decide).await;
        if is_patrol_due {
            patrol_at = clock.now() + PATROL_INTERVAL;
        }
        with_timeout(clock, patrol_at.since(clock.now()), answers.news.notified()).await;
    }
}
