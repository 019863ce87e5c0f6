//! Priority of a transaction that has lost a conflict: the oldest of rivals goes first.
//!
//! The next attempt reserves the keys of the last one on the stores that lead them:
//!
//! ```text
//!  wait until no older rival is left ─▶ claim ─▶ start timestamp ─▶ body, commit ─▶ release
//!                                       later writers of the keys wait
//! ```
//!
//! So rivals take turns instead of retrying at random, and a long transaction gets past a stream of
//! short ones. A reservation that fails or is lost costs another conflict, and nothing else. Stores
//! of other vendors have none, and there the client backs off.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kiva_api::store::{ExtensionReply, ExtensionRequest, Reserve};
use kiva_base::{KeyRange, Order, Timestamp};

use crate::backoff::BackoffKind;
use crate::error::{RetryCause, SchedulerError};
use crate::knobs::{RESERVED_RANGES_MAX, RESERVED_REGIONS_MAX};
use crate::limits::{ATTEMPT_TIME_MIN, CALL_TIMEOUT, LOSSES_BEFORE_WIDENING, RESERVATION_MIN};
use crate::region_cache::Route;
use crate::region_request::{ClientCore, ClientRequestError, RetryState, RouteLookup};
use crate::scan::ScanRange;
use crate::{Client, IsolationLevel, Transaction};

/// Claim of a transaction to go before its rivals, after a conflict.
///
/// [`Client::run`] uses it by itself. Other retry loops take it from [`Transaction::priority`],
/// pass it to [`Client::begin_with_priority`], and finally to [`Client::release`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Priority {
    /// Start timestamp of the first attempt.
    pub age: Timestamp,
    /// Number of attempts that have failed.
    pub losses: u32,
    /// Time for which the next attempt may hold back other writers.
    pub hold: Duration,
    /// Keys that must not change during the attempt.
    pub reads: Vec<KeyRange>,
    /// Keys that it is expected to write.
    pub writes: Vec<KeyRange>,
}

/// Keys of one attempt.
pub(crate) struct Footprint {
    /// `None` under snapshot isolation.
    pub(crate) reads: Option<Vec<KeyRange>>,
    pub(crate) writes: Vec<KeyRange>,
    /// Ranges of scans, whatever their limits.
    pub(crate) requested: Vec<KeyRange>,
}

/// Stores that have granted a reservation, each by the route to one of its regions.
pub(crate) struct Turn(Vec<Arc<Route>>);

impl Priority {
    /// Most ranges of reads, and of writes. Beyond it, neighbours are joined with their gaps.
    pub const RANGES_MAX: usize = Reserve::RANGES_MAX;

    pub(crate) fn after_attempt(
        earlier: Option<&Self>,
        start_ts: Timestamp,
        duration: Duration,
        footprint: Footprint,
    ) -> Self {
        let earlier = earlier.cloned().unwrap_or(Self { age: start_ts, ..Self::default() });
        let losses = earlier.losses.saturating_add(1);
        // Its reservation would expire before its commit, and only hold the others up.
        if duration >= Reserve::HOLD_MAX {
            return Self { age: earlier.age, losses, ..Self::default() };
        }
        let Footprint { reads, mut writes, mut requested } = footprint;
        // A transaction that takes the first item of a range has other keys in each attempt.
        requested.retain(|range| {
            let matters = reads.is_some() || writes.iter().any(|write| write.overlaps(range));
            matters && losses >= LOSSES_BEFORE_WIDENING
        });
        let reads = reads.into_iter().flatten().chain(requested).chain(earlier.reads).collect();
        writes.extend(earlier.writes);
        // With room for a busier machine, and for a body that grows with its data.
        let hold = duration.saturating_mul(4).max(earlier.hold.saturating_mul(2));
        Self {
            age: earlier.age,
            losses,
            hold: hold.clamp(RESERVATION_MIN, Reserve::HOLD_MAX),
            reads: coalesce(reads),
            writes: coalesce(writes),
        }
    }

    /// Returns the request for an existing reservation, which needs no ranges.
    fn update(&self, start_ts: Timestamp, hold: Duration) -> ExtensionRequest {
        ExtensionRequest::Reserve(Reserve { age: self.age, start_ts, hold, ..Reserve::default() })
    }
}

/// Returns at most [`Priority::RANGES_MAX`] sorted ranges that cover the given ones.
fn coalesce(mut ranges: Vec<KeyRange>) -> Vec<KeyRange> {
    ranges.retain(|range| !range.is_empty());
    ranges.sort_unstable_by(|one, other| one.start().cmp(other.start()));
    ranges.dedup_by(|next, kept| {
        let overlaps = kept.overlaps(next);
        if overlaps {
            *kept = kept.hull(next);
        }
        overlaps
    });
    let neighbours = ranges.len().div_ceil(RESERVED_RANGES_MAX.cap(ranges.len()).max(1)).max(1);
    ranges.chunks(neighbours).map(|some| some[0].hull(&some[some.len() - 1])).collect()
}

impl Client {
    /// Begins the next attempt of a transaction that has lost a conflict. It first waits for older
    /// rivals, up to the client's timeout, and then holds back later writers of its keys until
    /// [`Client::release`], for five seconds at most.
    pub async fn begin_with_priority(
        &self,
        isolation: IsolationLevel,
        priority: &Priority,
    ) -> Result<Transaction, SchedulerError> {
        let core = &self.core;
        let mut retry = core.retry_state(core.timeout);
        let turn = wait_for_turn(core, priority, &mut retry).await;
        if turn.is_none() {
            core.clock.sleep(core.conflict_delay(priority.losses)).await;
        }
        self.begin_in_turn(isolation, priority, turn).await
    }

    /// Ends the reservation of a transaction, in the background.
    pub fn release(&self, priority: &Priority) {
        let core = self.core.clone();
        let priority = priority.clone();
        self.core.spawn_cleanup(Box::pin(async move {
            let mut retry = core.retry_state(CALL_TIMEOUT);
            if let Ok(routes) = leaders(&core, &priority, &mut retry).await {
                let release = priority.update(Timestamp::ZERO, Duration::ZERO);
                call_all(&core, &routes, &release, &retry).await;
            }
        }));
    }

    /// Begins a transaction, and claims the reservation for it.
    pub(crate) async fn begin_in_turn(
        &self,
        isolation: IsolationLevel,
        priority: &Priority,
        turn: Option<Turn>,
    ) -> Result<Transaction, SchedulerError> {
        let Some(Turn(routes)) = turn else { return self.begin_with(isolation).await };
        let core = &self.core;
        // Otherwise a later writer could lock one key before the claim arrives, and be held back at
        // the next, while this transaction waits for its lock.
        let early = priority.update(priority.age, priority.hold);
        call_all(core, &routes, &early, &core.retry_state(CALL_TIMEOUT)).await;
        let txn = self.begin_with(isolation).await?;
        let claim = priority.update(txn.start_ts(), priority.hold);
        call_all(core, &routes, &claim, &core.retry_state(CALL_TIMEOUT)).await;
        Ok(txn)
    }
}

/// Waits until no older rival is left on any store. Each one that leaves renews the deadline.
/// Returns `None` at the deadline, or if no store takes the reservation.
pub(crate) async fn wait_for_turn(
    core: &ClientCore,
    priority: &Priority,
    retry: &mut RetryState,
) -> Option<Turn> {
    let wire = |ranges: &[KeyRange]| {
        let bounds = ranges.iter().map(|range| core.txn.wire_range(range));
        bounds.filter_map(|(start, end)| KeyRange::new(start, end)).collect()
    };
    let request = ExtensionRequest::Reserve(Reserve {
        age: priority.age,
        start_ts: Timestamp::ZERO,
        hold: priority.hold,
        reads: wire(&priority.reads),
        writes: wire(&priority.writes),
    });
    let mut fewest = usize::MAX;
    while retry.backoff.remaining(core.clock.now()) > ATTEMPT_TIME_MIN {
        let routes = leaders(core, priority, retry).await.ok()?;
        let answers = call_all(core, &routes, &request, retry).await;
        let rivals = answers.iter().flatten().copied().reduce(usize::saturating_add)?;
        if rivals == 0 {
            let granted = routes.into_iter().zip(answers).filter(|(_, answer)| answer.is_some());
            return Some(Turn(granted.map(|(route, _)| route).collect()));
        }
        if rivals < fewest {
            fewest = rivals;
            retry.backoff.renew(core.clock.now());
        }
    }
    None
}

/// Waits for the turn of the next attempt of [`Client::run`], or backs off without one. Fails when
/// the time is over.
pub(crate) async fn prepare_retry(
    core: &ClientCore,
    priority: &Priority,
    cause: RetryCause,
    retry: &mut RetryState,
) -> Result<Option<Turn>, ClientRequestError> {
    let turn = wait_for_turn(core, priority, retry).await;
    // A transaction that keeps losing in its turn slows down all the same.
    let kind = if turn.is_some() { BackoffKind::Hint } else { BackoffKind::Soon };
    core.back_off(kind, cause, retry).await?;
    Ok(turn)
}

/// Returns a route for each store that leads some of the keys.
async fn leaders(
    core: &ClientCore,
    priority: &Priority,
    retry: &mut RetryState,
) -> Result<Vec<Arc<Route>>, ClientRequestError> {
    let codec = &core.txn;
    let mut by_store = BTreeMap::new();
    let mut regions = 0;
    for range in priority.writes.iter().chain(&priority.reads) {
        let (lower, upper) = codec.wire_range(range);
        let mut rest = ScanRange::new(lower, upper, 1, Order::Forward);
        while !rest.is_done() && !RESERVED_REGIONS_MAX.is_reached(regions) {
            let route = core.route(RouteLookup::Key(&codec.boundary(&rest.lower)), retry).await?;
            rest.advance_past_region(codec, &route);
            by_store.entry(route.store.id).or_insert(route);
            regions += 1;
        }
    }
    Ok(by_store.into_values().collect())
}

/// Sends a reservation to each store once. Returns the numbers of older rivals; `None` for a store
/// that has failed or declined.
async fn call_all(
    core: &ClientCore,
    routes: &[Arc<Route>],
    request: &ExtensionRequest,
    retry: &RetryState,
) -> Vec<Option<usize>> {
    join_all(Vec::from_iter(routes.iter().map(|it| call(core, it, request, retry.clone())))).await
}

async fn call(
    core: &ClientCore,
    route: &Route,
    request: &ExtensionRequest,
    mut retry: RetryState,
) -> Option<usize> {
    if retry.backoff.remaining(core.clock.now()).is_zero() {
        return None;
    }
    match core.call_extension(route, request, &mut retry).await {
        Ok(ExtensionReply::Reserve(Ok(rivals))) => Some(rivals),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: &'static str, end: &'static str) -> KeyRange {
        KeyRange::new(start, end).unwrap()
    }

    #[test]
    fn coalesced_ranges_are_few_and_cover_all_keys() {
        let few = vec![range("m", ""), range("b", "d"), range("x", "y"), range("a", "c")];
        assert_eq!(coalesce(few), [range("a", "d"), range("m", "")]);

        let many =
            Vec::from_iter((0..1_000).map(|number| KeyRange::prefix(format!("{number:03}/"))));
        let joined = coalesce(many.clone());
        assert!(joined.len() <= Priority::RANGES_MAX && joined.len() > Priority::RANGES_MAX / 2);
        assert!(many.iter().all(|one| joined.iter().any(|it| it.intersect(one) == *one)));
    }

    #[test]
    fn a_priority_keeps_its_age_and_widens_after_repeated_losses() {
        let lose = |earlier: Option<&Priority>, start_ts, item| {
            let writes = vec![KeyRange::prefix(item)];
            let requested = vec![range("q", "r"), range("x", "y")];
            let footprint = Footprint { reads: None, writes, requested };
            Priority::after_attempt(earlier, Timestamp(start_ts), Duration::ZERO, footprint)
        };
        let second = lose(Some(&lose(None, 10, "q1")), 20, "q5");
        assert_eq!((second.age, second.reads.len(), second.writes.len()), (Timestamp(10), 0, 2));
        let third = lose(Some(&second), 30, "q8");
        assert_eq!(third.reads, [range("q", "r")], "it writes nothing into the other range");
        assert_eq!(third.hold, 4 * RESERVATION_MIN);
    }
}
