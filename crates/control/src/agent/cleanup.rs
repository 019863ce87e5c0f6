//! Cleanup: old versions, deadlocks across stores, and the locks and uploads of dead clients.

use std::error::Error;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{pending, select};
use futures_util::lock::Mutex;
use futures_util::stream::{FuturesUnordered, StreamExt};
use kiva_base::clock::with_timeout;
use kiva_base::deadlock::ReservationWait;
use kiva_base::error::WaitFor;
use kiva_base::{LockInfo, Moment, Timestamp};
use kiva_client::{ApiVersion, Client};
use kiva_kv::gc::GcWorker;
use kiva_scheduler::limits::LOCK_WAIT_TTL;

use super::StoreAgent;
use crate::limits::{
    LOCK_WAITS_INTERVAL, LOCK_WAITS_REPORTED_MAX, ORPHANS_IN_FLIGHT_MAX, ORPHANS_POLL_INTERVAL,
    ORPHANS_TIMEOUT, SAFE_POINT_POLL_INTERVAL_MIN, UPLOADS_POLL_INTERVAL,
};
use crate::port::ClientFactory;

impl StoreAgent {
    /// Deletes old versions once for each new safe point.
    pub(super) async fn collect_garbage(&self) {
        let mut worker = GcWorker::default();
        let mut collected = Timestamp::ZERO;
        loop {
            // With a short life time, the usual interval would keep several times its versions.
            let age_ms = self.clock().wall_ms().saturating_sub(collected.physical_ms());
            let interval = (Duration::from_millis(age_ms) / 8).max(SAFE_POINT_POLL_INTERVAL_MIN);
            self.clock().sleep(interval.min(self.options.safe_point_interval)).await;
            let safe_point = match self.scheduler.safe_point().await {
                Ok(safe_point) if safe_point > collected => safe_point,
                Ok(_) => continue,
                Err(error) => {
                    tracing::debug!(%error, "cannot fetch the GC safe point");
                    continue;
                }
            };
            match worker.run(&self.executor, safe_point).await {
                Ok(records) => {
                    tracing::debug!(%safe_point, records, "deleted old versions");
                    collected = safe_point;
                }
                Err(error) => tracing::warn!(%error, "failed to delete old versions"),
            }
        }
    }

    /// Reports waits while there are any, and ends those that the scheduler finds in a
    /// cycle: see [`kiva_scheduler::deadlock`].
    pub(super) async fn break_deadlocks(&self) {
        // Suspected cycles, with the time of their first detection.
        let mut suspected: Vec<(Vec<WaitFor>, Moment)> = Vec::new();
        loop {
            self.clock().sleep(LOCK_WAITS_INTERVAL).await;
            let before = std::mem::take(&mut suspected);
            let mut waits = self.executor.waits();
            if waits.is_empty() {
                continue;
            }
            waits.truncate(LOCK_WAITS_REPORTED_MAX);
            let cycles = self.scheduler.report_waits(self.store.id, waits).await;
            // Without an answer the waits end with their timeouts.
            let cycles = cycles
                .inspect_err(|error| tracing::debug!(%error, "deadlock detection unavailable"));
            let now = self.clock().now();
            for cycle in cycles.unwrap_or_default() {
                let known = before.iter().find(|(known, _)| *known == cycle);
                let since = known.map_or(now, |(_, since)| *since);
                let aborts_nobody = cycle.last().and_then(ReservationWait::of).is_some();
                if aborts_nobody || now.since(since) >= LOCK_WAIT_TTL {
                    self.executor.break_deadlock(cycle);
                } else {
                    suspected.push((cycle, since));
                }
            }
        }
    }

    pub(super) async fn remove_abandoned_uploads(&self) {
        loop {
            self.clock().sleep(UPLOADS_POLL_INTERVAL).await;
            self.importer.remove_abandoned().await;
        }
    }

    /// Looks for orphaned locks every second, and at once when a command has met one: see
    /// [`kiva_kv::orphans`]. Any other client can finish an interrupted resolution.
    pub(super) async fn resolve_orphan_locks(&self, connect: ClientFactory) {
        let resolver =
            OrphanResolver { connect, api: self.executor.api(), clients: Mutex::default() };
        let mut resolving = FuturesUnordered::new();
        loop {
            let progress = async {
                while let Some(result) = resolving.next().await {
                    if let Err(error) = result {
                        tracing::debug!(%error, "failed to resolve orphaned locks");
                    }
                }
                pending::<()>().await;
            };
            let urgent = self.executor.concurrency_manager().orphans().urgent();
            with_timeout(self.clock(), ORPHANS_POLL_INTERVAL, select(pin!(progress), pin!(urgent)))
                .await;
            if !self.executor.may_have_orphans() {
                continue;
            }
            // Locks beyond the limit are returned again in the next iteration.
            let room = ORPHANS_IN_FLIGHT_MAX.saturating_sub(resolving.len());
            match self.scheduler.timestamp().await.map(|now| self.executor.orphans(now)) {
                Ok(Ok(orphans)) => {
                    for locks in orphans.into_iter().take(room) {
                        resolving.push(resolver.resolve(locks));
                    }
                }
                Ok(Err(error)) => tracing::warn!(%error, "cannot read locks"),
                Err(error) => tracing::debug!(%error, "no timestamp to check orphaned locks"),
            }
        }
    }
}

/// Clients of this cluster, connected when the first orphaned lock is found.
struct OrphanResolver {
    connect: ClientFactory,
    api: ApiVersion,
    /// Clusters of API version 2 can have keys outside of keyspaces, which need the second one.
    clients: Mutex<[Option<Client>; 2]>,
}

impl OrphanResolver {
    /// Resolves the locks of one transaction, if it has ended.
    async fn resolve(&self, locks: Vec<LockInfo>) -> Result<(), Box<dyn Error + Send + Sync>> {
        let Some(lock) = locks.first() else { return Ok(()) };
        let start_ts = lock.start_ts;
        let is_outside = self.api == ApiVersion::V2 && !lock.key.as_bytes().starts_with(b"x");
        let api = if is_outside { ApiVersion::V1 } else { self.api };
        let client = match &mut self.clients.lock().await[usize::from(is_outside)] {
            Some(client) => client.clone(),
            none => none.insert((self.connect)(api, ORPHANS_TIMEOUT).await?).clone(),
        };
        if client.resolve_orphans(locks).await? {
            tracing::debug!(%start_ts, "resolved the locks of a dead client");
        }
        Ok(())
    }
}
