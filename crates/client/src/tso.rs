//! Batches timestamp requests.
//!
//! At most one request to the scheduler is in flight. Callers that need a timestamp meanwhile are
//! queued, and the next request fetches one timestamp for each. There is no timer, and a thousand
//! concurrent transactions cost the scheduler as little as one.

use std::sync::{Arc, Mutex, MutexGuard};

use futures_channel::oneshot;
use kiva_base::codec::DecodeError;
use kiva_base::{IgnorePoison, Timestamp};

use crate::error::SchedulerError;
use crate::knobs::TIMESTAMPS_PER_CALL;
use crate::rpc::{SchedulerCallError, SchedulerPort, Spawn};

/// Queue of callers that wait for a timestamp.
///
/// A plain mutex, held for a push or a swap and never across an `await`.
#[derive(Debug, Default)]
pub(crate) struct TsoBatcher {
    state: Mutex<State>,
}

/// Invariants:
/// - `is_running` is true exactly while a task runs [`fetch_timestamps`].
/// - `last` is not below any timestamp returned to a caller.
#[derive(Debug, Default)]
struct State {
    waiting: Vec<TsoWaiter>,
    is_running: bool,
    last: Timestamp,
}

type TsoWaiter = oneshot::Sender<Result<Timestamp, TsoFailure>>;

/// Error of a timestamp request.
#[derive(Debug, Clone)]
pub(crate) enum TsoFailure {
    /// Failed call.
    Failed(SchedulerCallError),
    /// Timestamp not above an earlier one.
    WentBack(SchedulerError),
}

impl TsoBatcher {
    /// Returns the newest timestamp that this client has received.
    pub(crate) fn newest(&self) -> Timestamp {
        self.state().last
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().ignore_poison()
    }
}

/// Queues a request for a timestamp; the receiver resolves with the next batch.
pub(crate) fn request_timestamp(
    tso: &Arc<TsoBatcher>,
    scheduler: &Arc<dyn SchedulerPort>,
    spawn: &dyn Spawn,
) -> oneshot::Receiver<Result<Timestamp, TsoFailure>> {
    let (waiter, receiver) = oneshot::channel();
    let mut state = tso.state();
    state.waiting.push(waiter);
    if !state.is_running {
        state.is_running = true;
        drop(state);
        // A separate task, so that a cancelled caller does not cancel the batch of the others.
        spawn.spawn(Box::pin(fetch_timestamps(tso.clone(), scheduler.clone())));
    }
    receiver
}

/// Fetches batches of timestamps until the queue is empty.
async fn fetch_timestamps(tso: Arc<TsoBatcher>, scheduler: Arc<dyn SchedulerPort>) {
    while let Some(waiters) = take_waiters(&tso) {
        let count = waiters.len() as u32;
        let response = scheduler.timestamps(count).await;
        let first = tso.check_batch(response, count);
        for (i, waiter) in (0..).zip(waiters) {
            // The timestamp of a cancelled caller is skipped, which is harmless.
            let _ = waiter.send(first.clone().map(|first| Timestamp(first.0 + i)));
        }
    }
}

/// Takes the callers of the next batch from the queue; `None` if it is empty, which ends the task.
fn take_waiters(tso: &TsoBatcher) -> Option<Vec<TsoWaiter>> {
    let mut state = tso.state();
    if state.waiting.is_empty() {
        state.is_running = false;
        return None;
    }
    let count = TIMESTAMPS_PER_CALL.cap(state.waiting.len());
    let later = state.waiting.split_off(count);
    Some(std::mem::replace(&mut state.waiting, later))
}

impl TsoBatcher {
    /// Checks a batch of timestamps and returns the first one.
    fn check_batch(
        &self,
        response: Result<Timestamp, SchedulerCallError>,
        count: u32,
    ) -> Result<Timestamp, TsoFailure> {
        let last = response.map_err(TsoFailure::Failed)?;
        let before = u64::from(count - 1);
        if last.logical() < before {
            let error = DecodeError::Malformed("a batch of timestamps");
            return Err(TsoFailure::Failed(error.into()));
        }
        let first = Timestamp(last.0 - before);
        let mut state = self.state();
        if first <= state.last {
            return Err(TsoFailure::WentBack(SchedulerError::WentBack {
                last: state.last,
                got: first,
            }));
        }
        state.last = last;
        Ok(first)
    }
}
