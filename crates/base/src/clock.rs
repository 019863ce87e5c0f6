//! The only source of time and of timers.
//!
//! Code that decides takes a time as an argument; code that waits takes a [`Clock`]. Production
//! code gets one from a `runtime` module, the simulator advances its own, and tests use a
//! [`ManualClock`].

mod manual;

pub use manual::ManualClock;

use std::future::{Future, poll_fn};
use std::ops::{Add, Sub};
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

/// A boxed future that can be polled on any thread.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// An instant on a monotonic clock. Only differences are meaningful.
///
/// A separate type, because a simulator cannot create a `std::time::Instant`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Moment(Duration);

impl Moment {
    /// The instant at this distance from the start of the clock.
    pub const fn after_start(elapsed: Duration) -> Self {
        Self(elapsed)
    }

    /// Time since the start of the clock.
    pub const fn elapsed(self) -> Duration {
        self.0
    }

    /// Time since `earlier`; zero if `earlier` is later.
    pub const fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl Add<Duration> for Moment {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration))
    }
}

impl Sub for Moment {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.since(earlier)
    }
}

/// The only source of time and of timers.
pub trait Clock: Send + Sync {
    /// Monotonic time, which includes the time a machine was suspended.
    fn now(&self) -> Moment;
    /// Wall time in Unix milliseconds, which may jump either way. For TTL and timestamps, never for
    /// leases.
    fn wall_ms(&self) -> u64;
    /// Returns a future that completes after `duration`.
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;
}

/// Runs `future` until the clock has advanced by `limit`; returns `None`, and drops the future,
/// when the time is up.
pub async fn with_timeout<T>(
    clock: &dyn Clock,
    limit: Duration,
    future: impl Future<Output = T>,
) -> Option<T> {
    let mut timer = clock.sleep(limit);
    let mut future = pin!(future);
    poll_fn(move |context| {
        if let Poll::Ready(value) = future.as_mut().poll(context) {
            return Poll::Ready(Some(value));
        }
        timer.as_mut().poll(context).map(|()| None)
    })
    .await
}
