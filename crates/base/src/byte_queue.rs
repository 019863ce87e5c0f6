//! Budget of bytes for which callers wait in order of arrival.
//!
//! Whoever releases bytes hands them to the first waiters. So a wait that is not polled, such as
//! that of a paused stream, holds up no other. While nobody waits, no lock is taken.
//!
//! Invariant: callers wait only while the first of them does not fit.

use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use crate::IgnorePoison;
use crate::clock::{Clock, with_timeout};

/// Time in which no waiter of a queue gets its bytes, after which they give up. Large writes and
/// responses release theirs in milliseconds, unless a disk or a client has stopped.
pub const MEMORY_STALL_MAX: Duration = Duration::from_secs(2);

/// Interval at which a waiter looks whether its queue has moved.
pub const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Budget with its waiters. Clones share it.
#[derive(Clone)]
pub struct ByteQueue {
    shared: Arc<Shared>,
}

/// Size of a budget.
#[derive(Clone, Copy)]
pub enum ByteLimit {
    /// Never exceeded, except by a single larger request, which runs alone.
    Hard(usize),
    /// Admits requests until it is reached. For those whose size is known only afterwards.
    Soft(usize),
}

/// The atomics are sequentially consistent: a new waiter sees released bytes, or the release sees
/// the waiter.
struct Shared {
    limit: ByteLimit,
    used: AtomicUsize,
    has_waiters: AtomicBool,
    line: Mutex<Line>,
}

#[derive(Default)]
struct Line {
    /// Bytes and waker of each waiter, by ticket.
    waiters: BTreeMap<u64, (usize, Waker)>,
    /// Sum of these bytes.
    bytes: usize,
    /// Number of waiters since the start.
    arrived: u64,
    /// Those of them that have got their bytes.
    served: u64,
}

/// Bytes of a budget, released on drop.
#[derive(Default)]
#[must_use = "a dropped permit releases its bytes"]
pub struct BytePermit {
    queue: Option<ByteQueue>,
    bytes: usize,
}

/// Place in a queue, which resolves to the bytes.
#[must_use = "a dropped wait leaves the queue"]
pub struct ByteWait<'a> {
    queue: &'a ByteQueue,
    bytes: usize,
    /// `None` once it has resolved.
    ticket: Option<u64>,
}

impl ByteQueue {
    /// Creates an unused budget.
    pub fn new(limit: ByteLimit) -> Self {
        let shared =
            Shared { limit, used: 0.into(), has_waiters: false.into(), line: Mutex::default() };
        Self { shared: Arc::new(shared) }
    }

    /// Takes bytes if they fit and nobody waits.
    #[inline]
    pub fn try_take(&self, bytes: usize) -> Option<BytePermit> {
        (!self.has_waiters() && self.reserve(bytes)).then(|| self.permit(bytes))
    }

    /// Joins the queue.
    pub fn take(&self, bytes: usize) -> ByteWait<'_> {
        let mut line = self.line();
        let ticket = line.arrived;
        line.arrived += 1;
        line.bytes += bytes;
        line.waiters.insert(ticket, (bytes, Waker::noop().clone()));
        self.shared.has_waiters.store(true, Ordering::SeqCst);
        self.serve(line);
        ByteWait { queue: self, bytes, ticket: Some(ticket) }
    }

    /// Counts bytes that are in use already, whatever the limit.
    #[inline]
    pub fn track(&self, bytes: usize) -> BytePermit {
        self.shared.used.fetch_add(bytes, Ordering::SeqCst);
        self.permit(bytes)
    }

    /// Returns the size of the budget.
    #[inline]
    pub fn limit(&self) -> usize {
        let (ByteLimit::Hard(limit) | ByteLimit::Soft(limit)) = self.shared.limit;
        limit
    }

    /// Returns the bytes that are taken.
    #[inline]
    pub fn used(&self) -> usize {
        self.shared.used.load(Ordering::SeqCst)
    }

    /// Returns true if a caller waits.
    #[inline]
    pub fn has_waiters(&self) -> bool {
        self.shared.has_waiters.load(Ordering::SeqCst)
    }

    /// Returns the bytes of the waiters if they would fill the budget again. A request that already
    /// occupies its memory should then be refused.
    pub fn full_backlog(&self) -> Option<usize> {
        Some(self.line().bytes).filter(|bytes| *bytes >= self.limit())
    }

    #[inline]
    fn reserve(&self, bytes: usize) -> bool {
        let fits = |used: usize| match self.shared.limit {
            ByteLimit::Hard(limit) => used == 0 || used + bytes <= limit,
            ByteLimit::Soft(limit) => used < limit,
        };
        let add = |used| fits(used).then_some(used + bytes);
        self.shared.used.fetch_update(Ordering::SeqCst, Ordering::SeqCst, add).is_ok()
    }

    #[inline]
    fn permit(&self, bytes: usize) -> BytePermit {
        BytePermit { queue: Some(self.clone()), bytes }
    }

    /// Gives the first waiters their bytes, as far as they fit.
    fn serve(&self, mut line: MutexGuard<'_, Line>) {
        let mut wakers = Vec::new();
        while let Some(first) = line.waiters.first_entry()
            && self.reserve(first.get().0)
        {
            let (bytes, waker) = first.remove();
            line.bytes -= bytes;
            line.served += 1;
            wakers.push(waker);
        }
        self.shared.has_waiters.store(!line.waiters.is_empty(), Ordering::SeqCst);
        drop(line);
        for waker in wakers {
            waker.wake();
        }
    }

    fn line(&self) -> MutexGuard<'_, Line> {
        self.shared.line.lock().ignore_poison()
    }
}

impl BytePermit {
    /// Takes over the bytes of another permit of the same budget.
    #[inline]
    pub fn merge(&mut self, mut other: Self) {
        self.bytes += other.bytes;
        self.queue = self.queue.take().or(other.queue.take());
    }
}

impl Drop for BytePermit {
    #[inline]
    fn drop(&mut self) {
        let Some(queue) = &self.queue else { return };
        queue.shared.used.fetch_sub(self.bytes, Ordering::SeqCst);
        if queue.has_waiters() {
            queue.serve(queue.line());
        }
    }
}

impl fmt::Debug for BytePermit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BytePermit({} bytes)", self.bytes)
    }
}

impl ByteWait<'_> {
    /// Waits while the queue moves. Returns `None` after [`MEMORY_STALL_MAX`] without that.
    pub async fn unless_stalled(mut self, clock: &dyn Clock) -> Option<BytePermit> {
        let mut served = self.queue.line().served;
        let mut moved_at = clock.now();
        while clock.now().since(moved_at) < MEMORY_STALL_MAX {
            if let Some(permit) = with_timeout(clock, PROGRESS_INTERVAL, &mut self).await {
                return Some(permit);
            }
            let served_now = self.queue.line().served;
            if served_now != served {
                served = served_now;
                moved_at = clock.now();
            }
        }
        None
    }
}

impl Future for ByteWait<'_> {
    type Output = BytePermit;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<BytePermit> {
        let ticket = self.ticket.expect("a future is not polled after its result");
        if let Some((_, waker)) = self.queue.line().waiters.get_mut(&ticket) {
            waker.clone_from(context.waker());
            return Poll::Pending;
        }
        self.ticket = None;
        Poll::Ready(self.queue.permit(self.bytes))
    }
}

impl Drop for ByteWait<'_> {
    fn drop(&mut self) {
        let Some(ticket) = self.ticket else { return };
        let mut line = self.queue.line();
        if line.waiters.remove(&ticket).is_some() {
            line.bytes -= self.bytes;
        } else {
            self.queue.shared.used.fetch_sub(self.bytes, Ordering::SeqCst);
        }
        self.queue.serve(line);
    }
}

#[cfg(test)]
mod tests;
