//! GC safe points and barriers.

use bytes::Bytes;
use kiva_base::{Feature, Timestamp};

use super::{Scheduler, StateWriterGuard};
use crate::config::{GcCollector, ScheduleConfig};
use crate::error::{Error, RequestError};
use crate::flaw::SchedulerFlaw;
use crate::gc::{BarrierChange, GC_WORKER, GcBarrier, SafePoints};
use crate::limits::SERVICE_NAME_MAX;
use crate::state::StateCommand;
use crate::storage::LeadershipLost;
use crate::tso::TimestampOracle;

/// Result of advancing a safe point.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SafePointAdvance {
    /// Previous safe point.
    pub before: Timestamp,
    /// New safe point.
    pub now: Timestamp,
    /// Barrier that kept it below the requested one.
    pub blocker: Option<GcBarrier>,
}

impl Scheduler {
    /// Returns the safe point, below which old versions may be collected.
    pub async fn safe_point(&self) -> Result<Timestamp, LeadershipLost> {
        let safe_point = self.local_safe_point();
        self.confirm_leadership().await?;
        Ok(safe_point)
    }

    /// Returns both safe points and the barriers.
    pub async fn safe_points(&self) -> Result<SafePoints, LeadershipLost> {
        let safe_points = self.shared.state().safe_points().clone();
        self.confirm_leadership().await?;
        Ok(safe_points)
    }

    /// Returns the barriers of services, each with its remaining TTL in seconds, without that of
    /// the collector.
    pub fn gc_barriers(&self) -> Vec<(GcBarrier, i64)> {
        let now = self.now_s();
        let state = self.shared.state();
        let holds =
            state.safe_points().active_barriers(now).filter(|barrier| barrier.service != GC_WORKER);
        holds.map(|barrier| (barrier.clone(), barrier.ttl(now))).collect()
    }

    /// Returns the time of barriers: that of the timestamps, which no step of a clock makes jump.
    pub(super) fn now_s(&self) -> u64 {
        self.with_oracle(TimestampOracle::now_ms) / 1_000
    }

    /// Gives barriers the TTLs back that they had before the timestamps were advanced. Saves.
    pub(super) async fn keep_gc_barriers(
        &self,
        writer: &mut StateWriterGuard<'_>,
        before: Vec<(GcBarrier, i64)>,
    ) -> Result<(), Error> {
        let now = self.now_s();
        for (old, ttl) in before.into_iter().filter(|(old, ttl)| old.ttl(now) < *ttl) {
            let barrier = GcBarrier::with_ttl(old.service, old.safe_point, ttl.unsigned_abs(), now);
            self.save(writer, StateCommand::PutGcBarrier(barrier)).await?;
        }
        Ok(())
    }

    /// Rejects a safe point in the future. It never decreases, and stores refuse reads below it, so
    /// one request of a client with a wrong clock would stop all transactions until then.
    fn check_safe_point(&self, target: Timestamp) -> Result<(), RequestError> {
        let now = Timestamp::new(self.with_oracle(TimestampOracle::now_ms), 0);
        if target.physical_ms() > now.physical_ms() {
            return Err(RequestError::FutureSafePoint { target, now });
        }
        Ok(())
    }

    pub(super) fn local_safe_point(&self) -> Timestamp {
        self.shared.state().safe_points().safe_point()
    }

    /// Lets a client drive garbage collection from now on, instead of the scheduler. Saves unless
    /// that is the case already.
    pub async fn leave_gc_to_client(&self) -> Result<(), Error> {
        self.let_client_collect(&mut self.writer().await?).await
    }

    async fn let_client_collect(&self, writer: &mut StateWriterGuard<'_>) -> Result<(), Error> {
        let known = self.saved_config();
        // At cluster version 1 the scheduler goes on collecting, below the barrier of the client.
        let can_hand_over = self.cluster_version().allows(Feature::SchedulerSettings);
        if known.gc_collector == GcCollector::Client || !can_hand_over {
            return Ok(());
        }
        tracing::warn!(
            "a client drives garbage collection from now on: if it is gone for good, set \
             gc-collector to scheduler"
        );
        let config = ScheduleConfig { gc_collector: GcCollector::Client, ..known };
        self.save(writer, StateCommand::PutConfig(config)).await
    }

    /// Advances the safe point, which never decreases, and returns its current value. Saves.
    ///
    /// A client that leaves more old versions than the scheduler would drives garbage collection
    /// from now on.
    pub async fn update_safe_point(&self, safe_point: Timestamp) -> Result<Timestamp, Error> {
        self.check_safe_point(safe_point)?;
        let mut writer = self.writer().await?;
        if self.shared.flaws.has(SchedulerFlaw::UnsavedSafePoint) {
            self.apply(StateCommand::AdvanceSafePoint(safe_point));
            return Ok(self.local_safe_point());
        }
        self.on_gc_target(safe_point);
        let keep_ms = u64::try_from(self.config().gc_life.as_millis()).unwrap_or(u64::MAX);
        let own_ms = self.time_ms().saturating_sub(keep_ms);
        // A request with 0 only reads the safe point.
        if safe_point != Timestamp(0) && keep_ms != 0 && safe_point.physical_ms() < own_ms {
            self.let_client_collect(&mut writer).await?;
        }
        if safe_point > self.local_safe_point() {
            self.save(&mut writer, StateCommand::AdvanceSafePoint(safe_point)).await?;
        }
        Ok(self.local_safe_point())
    }

    /// Advances the transaction safe point for a collecting client. Saves. Barriers can keep it
    /// below `target`.
    pub async fn advance_txn_safe_point(
        &self,
        target: Timestamp,
    ) -> Result<SafePointAdvance, Error> {
        self.wait_for_time().await?;
        self.check_safe_point(target)?;
        let mut writer = self.writer().await?;
        // Also if the request is rejected: the client has its own idea of how long versions are
        // kept.
        self.let_client_collect(&mut writer).await?;
        self.on_gc_target(target);
        let before = self.shared.state().safe_points().txn_safe_point();
        if target < before {
            return Err(RequestError::DecreasingTxnSafePoint { target, at: before }.into());
        }
        self.advance_to(&mut writer, target).await
    }

    async fn advance_to(
        &self,
        writer: &mut StateWriterGuard<'_>,
        target: Timestamp,
    ) -> Result<SafePointAdvance, Error> {
        let now = self.now_s();
        let (before, barrier, blocker) = {
            let state = self.shared.state();
            let points = state.safe_points();
            let barrier = points.advanced_collector(target, now);
            let blocker =
                points.oldest_barrier(now).filter(|_| barrier.safe_point < target).cloned();
            (points.txn_safe_point(), barrier, blocker)
        };
        let reached = barrier.safe_point;
        self.save(writer, StateCommand::PutGcBarrier(barrier)).await?;
        Ok(SafePointAdvance { before, now: reached, blocker })
    }

    /// Advances the safe point for a collecting client, which has resolved all locks below
    /// `target`. Saves.
    pub async fn advance_safe_point(&self, target: Timestamp) -> Result<SafePointAdvance, Error> {
        let mut writer = self.writer().await?;
        self.let_client_collect(&mut writer).await?;
        let (before, txn) = {
            let state = self.shared.state();
            (state.safe_points().safe_point(), state.safe_points().txn_safe_point())
        };
        if target < before {
            return Err(RequestError::DecreasingSafePoint { target, at: before }.into());
        }
        if target > txn {
            return Err(RequestError::SafePointExceedsTxnSafePoint { target, at: txn }.into());
        }
        if target > before {
            self.save(&mut writer, StateCommand::AdvanceSafePoint(target)).await?;
        }
        Ok(SafePointAdvance { before, now: target, blocker: None })
    }

    /// Returns the limit that all barriers, including that of a collecting client, set for the safe
    /// point.
    pub fn gc_limit(&self) -> Timestamp {
        self.shared.state().safe_points().gc_limit(self.now_s())
    }

    /// Returns the barrier that sets [this limit](Self::gc_limit).
    pub fn oldest_gc_barrier(&self) -> Option<GcBarrier> {
        let now = self.now_s();
        let state = self.shared.state();
        state.safe_points().active_barriers(now).min_by_key(|it| it.safe_point).cloned()
    }

    /// Returns the time of the last sign of writes since this member leads, in Unix milliseconds,
    /// or 0.
    pub fn last_write_ms(&self) -> u64 {
        self.shared.state().last_write_ms()
    }

    /// Advances the safe point to `to` on behalf of the scheduler, as far as barriers allow, unless
    /// a client drives garbage collection. Returns the safe point.
    pub async fn collect_up_to(&self, to: Timestamp) -> Result<Timestamp, Error> {
        // The writer is exclusive, so barriers set in the meantime are respected.
        let mut writer = self.writer().await?;
        let to = to.min(self.gc_limit());
        let is_own = self.config().gc_collector == GcCollector::Scheduler;
        if is_own && to > self.local_safe_point() {
            self.save(&mut writer, StateCommand::AdvanceSafePoint(to)).await?;
        }
        Ok(self.local_safe_point())
    }

    /// Sets the barrier of a service for `ttl` seconds, or removes it if `ttl` is not positive.
    /// Saves. Returns the oldest barrier: if it is above `safe_point`, the request came too late
    /// and had no effect.
    ///
    /// The service `gc_worker` is a collecting client: its barrier is the transaction safe point.
    pub async fn update_service_safe_point(
        &self,
        service: Bytes,
        ttl: i64,
        safe_point: Timestamp,
    ) -> Result<(GcBarrier, i64), Error> {
        let service = checked_name(&service)?;
        let is_collector = service == GC_WORKER;
        if is_collector && ttl != i64::MAX {
            return Err(RequestError::GcWorkerIsPermanent.into());
        }
        self.wait_for_time().await?;
        if is_collector {
            self.check_safe_point(safe_point)?;
        }
        let mut writer = self.writer().await?;
        let now = self.now_s();
        if is_collector {
            self.let_client_collect(&mut writer).await?;
            self.on_gc_target(safe_point);
            self.advance_to(&mut writer, safe_point).await?;
        } else {
            let change = {
                let state = self.shared.state();
                state.safe_points().service_change(service, ttl, safe_point, now)
            };
            match change {
                BarrierChange::None => {}
                BarrierChange::Put(barrier) => {
                    self.save(&mut writer, StateCommand::PutGcBarrier(barrier)).await?
                }
                BarrierChange::Remove(service) => {
                    self.save(&mut writer, StateCommand::RemoveGcBarrier(service)).await?;
                }
            }
        }
        let minimum = self.shared.state().safe_points().minimum_barrier(now);
        let ttl = minimum.ttl(now);
        Ok((minimum, ttl))
    }

    /// Sets a barrier that protects versions at `at` and above for `ttl` seconds. Saves. It must
    /// not be below the transaction safe point.
    pub async fn set_gc_barrier(
        &self,
        name: &[u8],
        ttl: i64,
        at: Timestamp,
    ) -> Result<(GcBarrier, i64), Error> {
        let service = checked_name(name)?;
        if name == GC_WORKER {
            return Err(RequestError::GcWorkerIsPermanent.into());
        }
        if ttl <= 0 {
            return Err(RequestError::BarrierTtl(ttl).into());
        }
        self.wait_for_time().await?;
        let mut writer = self.writer().await?;
        let safe_point = self.shared.state().safe_points().txn_safe_point();
        if at < safe_point {
            return Err(RequestError::BarrierBehindSafePoint { at, safe_point }.into());
        }
        let now = self.now_s();
        let barrier = GcBarrier::with_ttl(service, at, ttl.unsigned_abs(), now);
        self.save(&mut writer, StateCommand::PutGcBarrier(barrier.clone())).await?;
        let ttl = barrier.ttl(now);
        Ok((barrier, ttl))
    }

    /// Removes a barrier and returns it. Saves.
    pub async fn delete_gc_barrier(&self, name: &[u8]) -> Result<Option<(GcBarrier, i64)>, Error> {
        let service = checked_name(name)?;
        let mut writer = self.writer().await?;
        let found = self.gc_barriers().into_iter().find(|(barrier, _)| barrier.service == service);
        if found.is_some() {
            self.save(&mut writer, StateCommand::RemoveGcBarrier(service)).await?;
        }
        Ok(found)
    }
}

impl Scheduler {
    /// Returns the external timestamp, at which external readers such as a replicated database
    /// read; zero if not set.
    pub async fn external_ts(&self) -> Result<Timestamp, LeadershipLost> {
        let external = self.shared.state().external_ts();
        self.confirm_leadership().await?;
        Ok(external)
    }

    /// Sets the external timestamp. It must increase, and must have been allocated. Saves.
    pub async fn set_external_ts(&self, ts: Timestamp) -> Result<(), Error> {
        let now = self.timestamps(1).await?;
        let mut writer = self.writer().await?;
        let last = self.shared.state().external_ts();
        if ts <= last || ts > now {
            return Err(RequestError::ExternalTimestamp { ts, last, now }.into());
        }
        self.save(&mut writer, StateCommand::SetExternalTimestamp(ts)).await
    }
}

/// Validates the name of a service or barrier. Copies it, because it would keep the whole request
/// in memory.
fn checked_name(name: &[u8]) -> Result<Bytes, RequestError> {
    match name.len() {
        1..=SERVICE_NAME_MAX => Ok(Bytes::copy_from_slice(name)),
        size => Err(RequestError::ServiceName { size }),
    }
}
