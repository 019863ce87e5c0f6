//! Keeps commits out of the future: the time that the scheduler's timestamps have not reached.
//!
//! A transaction sees the commits at or below its start timestamp. So it misses an acknowledged
//! commit that lies in the future. One timestamp of a client with a wrong clock can put a commit
//! there: its own, or, because a read raises max-ts, the calculated ones of all other clients.
//!
//! **Commit wait** gives the guarantee, without any clock. A commit is acknowledged only when the
//! scheduler has handed out its timestamp, or the one before it. The store asks while the commit is
//! replicated, once for all commits that wait. Kiva's client receives timestamps all the time, and
//! so [waits itself](crate::ClientCapabilities::awaits_commit_ts).
//!
//! **The horizon** keeps that wait short. It estimates the scheduler's time from above: the last
//! timestamp that this store has fetched, plus the time since it asked. To ask about every
//! timestamp would double the round trips of a read.
//!
//! | timestamp of a request | result |
//! |---|---|
//! | up to the horizon, or up to a fresh timestamp | accepted |
//! | up to [`TIMESTAMP_AHEAD_MS`] beyond a fresh timestamp | held until the scheduler is there |
//! | further ahead | refused |
//!
//! While the scheduler does not answer, the store's clocks decide which timestamps are plausible.
//! No commit timestamp is calculated beyond the horizon: such a transaction takes two phases, or
//! is refused if its client cannot.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::WeakShared;
use kiva_base::clock::BoxFuture;
use kiva_base::{Clock, IgnorePoison, Moment, RegionError, Timestamp};
use kiva_txn::StoredTs;
use kiva_txn::flaw::{self, TxnFlaw};

use crate::error::{Error, Refusal};
use crate::limits::{
    FUTURE_TS_WAIT_MAX, HORIZON_AHEAD_MAX_MS, HORIZON_SLACK_MS, TIMESTAMP_AHEAD_MS,
    TIMESTAMP_RETRY_DELAY,
};

/// Source of fresh timestamps from the scheduler.
pub trait TimestampSource: Send + Sync {
    /// Fetches a timestamp. Returns `None` if none arrives in time.
    fn fresh_timestamp(&self) -> BoxFuture<'static, Option<Timestamp>>;
}

/// Knowledge of a store about the scheduler's time.
pub(crate) struct FutureTsCheck {
    /// Newest timestamp known to be handed out by the scheduler.
    newest: AtomicU64,
    /// Largest horizon so far.
    horizon: AtomicU64,
    contact: Mutex<SchedulerContact>,
    source: Arc<dyn TimestampSource>,
    clock: Arc<dyn Clock>,
}

/// State of the requests for timestamps.
#[derive(Default)]
struct SchedulerContact {
    /// Time at which the newest timestamp was requested.
    requested_at: Option<Moment>,
    /// True if the last request had no answer.
    is_silent: bool,
    /// Request in flight, with the time at which it was sent. It ends with its last waiter.
    request: Option<(WeakShared<BoxFuture<'static, Option<Timestamp>>>, Moment)>,
}

impl FutureTsCheck {
    pub(crate) fn new(source: Arc<dyn TimestampSource>, clock: Arc<dyn Clock>) -> Self {
        Self { newest: 0.into(), horizon: 0.into(), contact: Mutex::default(), source, clock }
    }

    /// Records a timestamp that the scheduler has handed out after `requested_at`.
    pub(crate) fn observe(&self, ts: Timestamp, requested_at: Moment) {
        self.contact().is_silent = false;
        self.raise_newest(ts, requested_at);
    }

    /// Does the same for a timestamp that proves no contact with the scheduler.
    pub(crate) fn raise_newest(&self, ts: Timestamp, requested_at: Moment) {
        let mut contact = self.contact();
        if self.newest.fetch_max(ts.0, Ordering::Relaxed) < ts.0 {
            contact.requested_at = Some(requested_at);
        }
    }

    /// Returns the newest timestamp known to be handed out by the scheduler.
    pub(crate) fn newest(&self) -> Timestamp {
        Timestamp(self.newest.load(Ordering::Relaxed))
    }

    /// Returns true if every transaction that begins from now on sees a commit at `ts`.
    pub(crate) fn is_past(&self, ts: Timestamp) -> bool {
        ts.prev() <= self.newest()
    }

    /// Returns true if the scheduler may have reached `ts`.
    pub(crate) fn is_within_horizon(&self, ts: Timestamp) -> bool {
        if ts.0 <= self.horizon.load(Ordering::Relaxed) || self.is_past(ts) {
            return true;
        }
        let ahead_ms = (self.ms_since_request() + HORIZON_SLACK_MS).min(HORIZON_AHEAD_MAX_MS);
        let horizon = self.newest().0.saturating_add(ahead_ms * Timestamp::PER_MS);
        self.horizon.fetch_max(horizon, Ordering::Relaxed);
        ts.0 <= horizon
    }

    /// Holds or rejects a timestamp from the future. That includes `MAX`, which only reads may use.
    pub(crate) async fn check(&self, ts: Timestamp) -> Result<(), Error> {
        self.check_stored(StoredTs::of([ts])).await
    }

    /// Holds or rejects timestamps from the future. One that is rolled back must have been handed
    /// out, as long as the scheduler answers.
    pub(crate) async fn check_stored(&self, stored: StoredTs) -> Result<(), Error> {
        if stored.largest == Timestamp::MAX {
            return Err(self.refusal(stored.largest));
        }
        if self.is_within_horizon(stored.largest) && stored.rolled_back <= self.newest() {
            return Ok(());
        }
        // Boxed, to keep the futures of all commands small.
        Box::pin(self.check_with_scheduler(stored)).await
    }

    /// Like [`Self::check`], and returns only when `ts` [is past](Self::is_past).
    pub(crate) async fn check_past(&self, ts: Timestamp) -> Result<(), Error> {
        self.check(ts).await?;
        Ok(self.wait_until_past(ts).await?)
    }

    /// Returns true if `ts` [is past](Self::is_past). Asks the scheduler, unless that is silent.
    pub(crate) async fn confirm_past(&self, ts: Timestamp) -> bool {
        let is_silent = self.contact().is_silent;
        if !is_silent {
            self.fetch_up_to(ts.prev()).await;
        }
        self.is_past(ts)
    }

    /// Fails if the scheduler has not answered the last request, and does not answer another one.
    pub(crate) async fn check_contact(&self, ts: Timestamp) -> Result<(), RegionError> {
        let is_silent = self.contact().is_silent;
        if is_silent && !Box::pin(self.fetch()).await { Err(unconfirmed(ts)) } else { Ok(()) }
    }

    /// Waits until `ts` [is past](Self::is_past), for at most [`FUTURE_TS_WAIT_MAX`].
    pub(crate) async fn wait_until_past(&self, ts: Timestamp) -> Result<(), RegionError> {
        self.wait_with_deadline(ts, self.clock.now() + FUTURE_TS_WAIT_MAX).await
    }

    /// Waits until `ts` [is past](Self::is_past), and fails at `until`.
    pub(crate) async fn wait_with_deadline(
        &self,
        ts: Timestamp,
        until: Moment,
    ) -> Result<(), RegionError> {
        loop {
            let has_answered = self.fetch_up_to(ts.prev()).await;
            if self.is_past(ts) {
                return Ok(());
            }
            let left = until.since(self.clock.now());
            if left.is_zero() {
                return Err(unconfirmed(ts));
            }
            let ahead_ms = ts.physical_ms().saturating_sub(self.newest().physical_ms());
            let ahead = Duration::from_millis(ahead_ms + 1);
            let delay = if has_answered { ahead } else { TIMESTAMP_RETRY_DELAY };
            self.clock.sleep(delay.min(left)).await;
        }
    }

    async fn check_with_scheduler(&self, stored: StoredTs) -> Result<(), Error> {
        let StoredTs { largest, rolled_back } = stored;
        let is_plausible = || {
            let expected_ms = self.newest().physical_ms() + self.ms_since_request();
            is_near(largest, expected_ms.max(self.clock.wall_ms()))
        };
        // The agent keeps asking, so commands need not wait for one timeout after the other.
        let is_silent = self.contact().is_silent;
        if is_silent && is_plausible() {
            return Ok(());
        }
        if !self.fetch_up_to(largest.prev().max(rolled_back)).await {
            return if is_plausible() { Ok(()) } else { Err(unconfirmed(largest).into()) };
        }
        if !is_near(largest, self.newest().physical_ms()) {
            if flaw::has(TxnFlaw::FutureTsAccepted) {
                return Ok(());
            }
            return Err(self.refusal(largest));
        }
        if rolled_back > self.newest() {
            return Err(self.refusal(rolled_back));
        }
        Ok(self.wait_until_past(largest).await?)
    }

    /// Fetches timestamps until the newest one is at least `ts`, or was requested during this call.
    /// Returns false if the scheduler does not answer.
    async fn fetch_up_to(&self, ts: Timestamp) -> bool {
        // The first request may have been sent before the scheduler handed out `ts`.
        for _ in 0..2 {
            if ts > self.newest() && !self.fetch().await {
                return false;
            }
        }
        true
    }

    /// Awaits the request in flight, or a new one. Returns false if the scheduler does not answer.
    async fn fetch(&self) -> bool {
        let (request, requested_at) = {
            let mut contact = self.contact();
            let known = contact.request.as_ref().and_then(|(it, at)| Some((it.upgrade()?, *at)));
            let in_flight = known.filter(|(request, _)| request.peek().is_none());
            let (request, requested_at) = in_flight
                .unwrap_or_else(|| (self.source.fresh_timestamp().shared(), self.clock.now()));
            contact.request = request.downgrade().map(|request| (request, requested_at));
            (request, requested_at)
        };
        let fresh = request.await;
        match fresh {
            Some(fresh) => self.observe(fresh, requested_at),
            None => self.contact().is_silent = true,
        }
        fresh.is_some()
    }

    /// Returns the milliseconds since the newest timestamp was requested; zero if there is none.
    fn ms_since_request(&self) -> u64 {
        let requested_at = self.contact().requested_at;
        requested_at.map_or(0, |at| self.clock.now().since(at).as_millis() as u64)
    }

    fn refusal(&self, ts: Timestamp) -> Error {
        Refusal::FutureTimestamp { ts, newest: self.newest() }.into()
    }

    fn contact(&self) -> MutexGuard<'_, SchedulerContact> {
        self.contact.lock().ignore_poison()
    }
}

fn is_near(ts: Timestamp, now_ms: u64) -> bool {
    ts.physical_ms() <= now_ms.saturating_add(TIMESTAMP_AHEAD_MS)
}

fn unconfirmed(ts: Timestamp) -> RegionError {
    let reason = format!("timestamp {ts} may be in the future: the scheduler does not confirm it");
    RegionError::ServerIsBusy { reason }
}
