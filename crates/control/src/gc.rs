//! Cluster-wide garbage collection: the leading member advances the safe point, one round after
//! another.
//!
//! ```text
//!   now − gc-life-ms ──▶ limit by GC barriers ──▶ resolve older locks ──▶ safe point
//! ```
//!
//! A running transaction holds the safe point back by its locks, whose TTL it renews, and a
//! snapshot by its reads ([`kiva_scheduler::gc::snapshots`]). Stores fetch the new safe point and
//! delete old versions independently ([`kiva_kv::gc`]).
//!
//! A client that runs its own garbage collection, such as TiDB, registers itself; only it knows how
//! long old versions are needed, so there are no rounds then.
//!
//! The safe point stays once all writes lie below it, because there is nothing left to delete.

use std::time::Duration;

use async_trait::async_trait;
use kiva_base::{Clock, Timestamp};
use kiva_client::{ApiVersion, Client, TxnReadError};
use kiva_scheduler::Scheduler;
use kiva_scheduler::gc::progress::GcObstacle;
use kiva_txn::flaw::{self, TxnFlaw};

use crate::limits::{GC_INTERVAL, GC_RETRY_INTERVAL, GC_TIMEOUT};

/// Error of a round.
pub type GcError = Box<dyn std::error::Error + Send + Sync>;

/// Services that a GC round needs.
#[async_trait]
pub trait GcPort: Send + Sync {
    /// Returns the highest safe point that the registered transactions of clients allow.
    async fn safe_point_max(&self, scheduler: &Scheduler) -> Result<Timestamp, GcError>;
    /// Connects a client with a request timeout to the cluster.
    async fn connect(&self, api: ApiVersion, timeout: Duration) -> Result<Client, GcError>;
}

/// Runs rounds, at least `interval_min` apart, during one term of the scheduler. Never returns.
pub(crate) async fn run_rounds(
    scheduler: &Scheduler,
    port: &dyn GcPort,
    clock: &dyn Clock,
    interval_min: Duration,
) {
    let mut client = None;
    let mut idle = GcIdleCheck::default();
    let mut streak = FailureStreak::default();
    // Time since the last round.
    let mut passed = Duration::MAX;
    loop {
        // The settings may change at any time.
        let config = scheduler.config();
        let interval_max = if streak.is_failing { GC_RETRY_INTERVAL } else { GC_INTERVAL.end };
        let is_due = config.collects_garbage()
            && passed >= (config.gc_life / 4).min(interval_max)
            && scheduler.is_time_settled()
            && scheduler.settings().api_version != ApiVersion::V1Ttl;
        if is_due {
            passed = Duration::ZERO;
            let life = config.gc_life;
            let done =
                advance_safe_point(scheduler, port, clock, &mut client, &mut idle, life).await;
            client.take_if(|_| done.is_err());
            // After a leader change a failed round is no problem.
            let is_first = streak.is_first(done.is_err() && scheduler.is_open());
            scheduler.on_gc_round(done.as_ref().map_or(Some(GcObstacle::Failure), Clone::clone));
            match done {
                Ok(obstacle) => {
                    tracing::debug!(?obstacle, "finished a round of garbage collection")
                }
                Err(error) if is_first => {
                    tracing::warn!(%error, "garbage collection failed: keeping old versions");
                }
                Err(error) => tracing::debug!(%error, "garbage collection failed again"),
            }
        }
        clock.sleep(interval_min).await;
        passed = passed.saturating_add(interval_min);
    }
}

/// Advances the safe point as far as possible. Returns what has held it back, if anything.
async fn advance_safe_point(
    scheduler: &Scheduler,
    port: &dyn GcPort,
    clock: &dyn Clock,
    client: &mut Option<Client>,
    idle: &mut GcIdleCheck,
    gc_life: Duration,
) -> Result<Option<GcObstacle>, GcError> {
    let now = scheduler.timestamps(1).await?.physical_ms();
    // The life time counts from the last reports, so no read within it comes too late to be heard.
    let unreported = scheduler.hold_snapshots().await?;
    let life_ms = u64::try_from((gc_life + unreported).as_millis()).unwrap_or(u64::MAX);
    let wanted = Timestamp::new(now.saturating_sub(life_ms), 0);
    let safe_point = scheduler.safe_point().await?;
    if wanted <= safe_point
        || wanted.physical_ms() <= scheduler.created_ms()
        || idle.is_over(safe_point, scheduler.last_write_ms(), now)
    {
        return Ok(None);
    }
    let barrier = scheduler.oldest_gc_barrier().filter(|barrier| barrier.safe_point < wanted);
    let allowed = barrier.as_ref().map_or(wanted, |barrier| barrier.safe_point);
    let mut target = allowed;
    if target > safe_point {
        target = target.min(port.safe_point_max(scheduler).await?);
    }
    if target > safe_point {
        if !flaw::has(TxnFlaw::SafePointIgnoresLocks) {
            let began = clock.now();
            target = resolve_locks(scheduler, port, client, target).await?;
            scheduler.counters().gc_rounds.record_duration(clock.now().since(began));
        }
        scheduler.collect_up_to(target).await?;
    }
    if target < allowed {
        return Ok(Some(GcObstacle::Transaction));
    }
    Ok(barrier.as_ref().map(GcObstacle::from))
}

/// Resolves the locks below `target`. Returns it, or less if a transaction is still running.
async fn resolve_locks(
    scheduler: &Scheduler,
    port: &dyn GcPort,
    client: &mut Option<Client>,
    target: Timestamp,
) -> Result<Timestamp, GcError> {
    let api_version = scheduler.settings().api_version;
    let client = match client {
        Some(client) => client,
        None => client.insert(port.connect(api_version, GC_TIMEOUT).await?),
    };
    let resolved = match client.resolve_locks(target).await {
        // In API version 2 only a client of version 1 can resolve locks outside of keyspaces. Their
        // keys sort before all others, so a refusal further on does no harm.
        Err(TxnReadError::Refused(_)) if api_version == ApiVersion::V2 => {
            let _ = port.connect(ApiVersion::V1, GC_TIMEOUT).await?.resolve_locks(target).await;
            client.resolve_locks(target).await?
        }
        resolved => resolved?,
    };
    Ok(resolved)
}

/// Detects the first of several consecutive failures, which is logged as a warning.
#[derive(Default)]
struct FailureStreak {
    is_failing: bool,
}

impl FailureStreak {
    /// True for a failure after a success.
    fn is_first(&mut self, has_failed: bool) -> bool {
        let was_failing = std::mem::replace(&mut self.is_failing, has_failed);
        has_failed && !was_failing
    }
}

/// Detects that there is nothing left to collect.
#[derive(Default)]
struct GcIdleCheck {
    /// Start of the observation, in Unix milliseconds. Earlier writes may be unknown to this
    /// member.
    since_ms: Option<u64>,
}

impl GcIdleCheck {
    /// True when all writes lie below the safe point. The last write that stores have reported is
    /// from `written_ms`.
    fn is_over(&mut self, safe_point: Timestamp, written_ms: u64, now_ms: u64) -> bool {
        let since_ms = *self.since_ms.get_or_insert(now_ms);
        safe_point.physical_ms() > written_ms.max(since_ms)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kiva_base::ClusterId;
    use kiva_engine::memory::MemoryEngine;
    use kiva_testkit::client_world::World;

    use super::*;

    /// Stores that allow any safe point.
    struct Stores(Client);

    #[async_trait]
    impl GcPort for Stores {
        async fn safe_point_max(&self, _: &Scheduler) -> Result<Timestamp, GcError> {
            Ok(Timestamp::MAX)
        }

        async fn connect(&self, _: ApiVersion, _: Duration) -> Result<Client, GcError> {
            Ok(self.0.clone())
        }
    }

    /// The record that tells a lock's outcome may be collected below the safe point.
    #[test]
    fn no_lock_stays_below_the_safe_point() {
        let world = World::txn(&["m"]);
        let clock = Arc::new(world.stores().clock(1).clone());
        let options = kiva_scheduler::Options {
            cluster_id_if_new: ClusterId::new(1).unwrap(),
            settings: Default::default(),
            flaws: Default::default(),
        };
        let engine = Arc::new(MemoryEngine::new());
        let scheduler = Scheduler::open_single(engine, clock.clone(), options).unwrap();
        let stores = Stores(world.client());
        let mut txn = world.run(stores.0.begin()).unwrap();
        txn.put("a", "1");
        txn.put("z", "1");
        let commit_ts = world.run(txn.commit_primary()).unwrap().unwrap().commit_ts;
        world.advance_clock(Duration::from_secs(600));
        assert_eq!(world.locks(), ["z"]);

        let mut idle = GcIdleCheck::default();
        let life = Duration::from_secs(1);
        world
            .run(advance_safe_point(&scheduler, &stores, &*clock, &mut None, &mut idle, life))
            .unwrap();
        assert!(world.run(scheduler.safe_point()).unwrap() > commit_ts);
        assert_eq!(world.locks(), [""; 0]);
    }

    #[test]
    fn only_the_first_failure_in_a_row_is_reported() {
        let mut streak = FailureStreak::default();
        let is_reported = [false, true, true, false, true].map(|failed| streak.is_first(failed));
        assert_eq!(is_reported, [false, true, false, false, true]);
    }

    #[test]
    fn collection_ends_when_the_last_write_is_below_the_safe_point() {
        let mut idle = GcIdleCheck::default();
        let mut is_over =
            |safe_point, written, now| idle.is_over(Timestamp::new(safe_point, 0), written, now);
        assert!(!is_over(900, 0, 1_000), "another member may know of later writes");
        assert!(!is_over(1_000, 0, 1_100));
        assert!(is_over(1_001, 0, 1_101));
        assert!(!is_over(1_001, 1_200, 1_300), "there is a new write");
        assert!(is_over(1_201, 1_200, 1_400));
    }

    kiva_testkit::witnesses! {
        TxnFlaw::SafePointIgnoresLocks => no_lock_stays_below_the_safe_point,
    }
}
