//! Cancellation of long reads.
//!
//! A read on another thread does not notice that its client has disconnected or that its deadline
//! has passed. It therefore reads from a snapshot that appears empty once the read is cancelled.
//! The command ends early, and its result is dropped. Commands need no code for this.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use kiva_base::{Clock, KeyRange, Moment, Timestamp};
use kiva_engine::{Cf, EngineError, EngineSnapshot, Iter, Order, ValueFilter};

use crate::knobs::CANCELLATION_CHECK_STEPS;

/// Cancellation token of one command. Clones share the state.
#[derive(Clone)]
pub(crate) struct CancellationToken {
    shared: Arc<Shared>,
}

struct Shared {
    clock: Arc<dyn Clock>,
    deadline: Option<Moment>,
    /// Dangles once the caller has gone.
    caller: Weak<()>,
    /// Steps since the last check. Only one thread counts them.
    steps: AtomicU32,
    is_cancelled: AtomicBool,
}

impl CancellationToken {
    pub(crate) fn new(clock: Arc<dyn Clock>, deadline: Option<Moment>, caller: &Arc<()>) -> Self {
        let caller = Arc::downgrade(caller);
        let steps = 0.into();
        let is_cancelled = false.into();
        Self { shared: Arc::new(Shared { clock, deadline, caller, steps, is_cancelled }) }
    }

    /// Checks deadline and caller. A cancelled token stays cancelled.
    pub(crate) fn check(&self) -> bool {
        let Shared { clock, deadline, caller, is_cancelled, .. } = &*self.shared;
        let is_expired = || deadline.is_some_and(|deadline| clock.now() > deadline);
        if caller.strong_count() == 0 || is_expired() {
            is_cancelled.store(true, Ordering::Relaxed);
        }
        self.is_cancelled()
    }

    /// Returns true if the last check found the command cancelled. Everything read since then is
    /// invalid.
    pub(crate) fn is_cancelled(&self) -> bool {
        self.shared.is_cancelled.load(Ordering::Relaxed)
    }

    /// Counts one pair. The clock is read only now and then, because that costs as much as a pair.
    fn step(&self) -> bool {
        let steps = self.shared.steps.load(Ordering::Relaxed) + 1;
        if !CANCELLATION_CHECK_STEPS.is_reached(steps) {
            self.shared.steps.store(steps, Ordering::Relaxed);
            return self.is_cancelled();
        }
        self.shared.steps.store(0, Ordering::Relaxed);
        self.check()
    }
}

/// Snapshot that appears empty once the token is cancelled.
pub(crate) struct CancellableSnapshot {
    pub(crate) snapshot: Arc<dyn EngineSnapshot>,
    pub(crate) token: CancellationToken,
}

impl EngineSnapshot for CancellableSnapshot {
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        if self.token.step() { Ok(None) } else { self.snapshot.get(cf, key) }
    }

    fn iter(&self, cf: Cf, range: &KeyRange, order: Order) -> Box<dyn Iter> {
        let iter = self.snapshot.iter(cf, range, order);
        Box::new(CancellableIter { iter, token: self.token.clone() })
    }

    fn may_contain(&self, cf: Cf) -> bool {
        self.snapshot.may_contain(cf)
    }
}

struct CancellableIter {
    iter: Box<dyn Iter>,
    token: CancellationToken,
}

impl Iter for CancellableIter {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, EngineError> {
        if self.token.step() { Ok(None) } else { self.iter.next() }
    }

    fn next_live(
        &mut self,
        filter: ValueFilter<'_>,
    ) -> Result<Option<(Bytes, Bytes)>, EngineError> {
        if self.token.step() { Ok(None) } else { self.iter.next_live(filter) }
    }

    fn seek(&mut self, target: &[u8]) -> Result<bool, EngineError> {
        self.iter.seek(target)
    }

    fn deleted_until(&self, ts: Timestamp) -> Option<Bytes> {
        self.iter.deleted_until(ts)
    }

    fn report_deleted(&self, keys: &KeyRange, steps: u64) {
        self.iter.report_deleted(keys, steps);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kiva_base::ManualClock;
    use kiva_engine::memory::MemoryEngine;
    use kiva_engine::{Engine, WriteBatch};

    use super::*;

    /// Returns the number of pairs read from a long range if `end` is called after the first one.
    fn looked_at(end: impl FnOnce(&ManualClock, Arc<()>)) -> u32 {
        let engine = MemoryEngine::new();
        let mut batch = WriteBatch::new();
        for key in 0..10 * CANCELLATION_CHECK_STEPS.get() {
            batch.put(Cf::Default, &key.to_be_bytes(), b"v");
        }
        engine.write(&batch).unwrap();
        let clock = Arc::new(ManualClock::default());
        let caller = Arc::new(());
        let deadline = Some(Moment::after_start(Duration::from_secs(1)));
        let token = CancellationToken::new(clock.clone(), deadline, &caller);
        let view = CancellableSnapshot { snapshot: engine.snapshot(), token };
        let mut pairs = view.iter(Cf::Default, &KeyRange::ALL, Order::Forward);
        assert!(pairs.next().unwrap().is_some());
        end(&clock, caller);
        let mut count = 1;
        while pairs.next().unwrap().is_some() {
            count += 1;
        }
        assert_eq!(view.token.is_cancelled(), count < 10 * CANCELLATION_CHECK_STEPS.get());
        assert_eq!(view.get(Cf::Default, &[0; 4]).unwrap().is_none(), view.token.is_cancelled());
        count
    }

    #[test]
    fn a_snapshot_appears_empty_soon_after_cancellation() {
        let mut waits = None;
        assert_eq!(
            looked_at(|_, caller| waits = Some(caller)),
            10 * CANCELLATION_CHECK_STEPS.get()
        );
        assert!(looked_at(|_, caller| drop(caller)) < CANCELLATION_CHECK_STEPS.get());
        let late = |clock: &ManualClock, caller| {
            waits = Some(caller);
            clock.advance(Duration::from_secs(2));
        };
        assert!(looked_at(late) < CANCELLATION_CHECK_STEPS.get());
    }
}
