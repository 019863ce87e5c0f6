//! Memory for which requests wait in line: first within the share of their connection, and then
//! within the limit of their port.
//!
//! Both lines are first in, first out, and a share is half of the limit. So a connection with
//! thousands of waiting requests delays another one by its share at most.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Limit of a port.
pub(crate) struct PortQueue {
    bytes: Arc<Semaphore>,
    share_size: u32,
    waiting: WaiterCount,
}

/// Share of one connection in a limit.
pub(crate) struct ConnectionQueue {
    share: Arc<Semaphore>,
    port: Arc<PortQueue>,
}

/// Memory of a queue, released on drop.
pub(crate) struct QueuePermit {
    _share: OwnedSemaphorePermit,
    _port: OwnedSemaphorePermit,
}

/// Number of callers that wait for something.
#[derive(Default)]
pub(crate) struct WaiterCount(AtomicUsize);

impl PortQueue {
    pub(crate) fn new(size: usize) -> Arc<Self> {
        let share_size = u32::try_from(size / 2).unwrap_or(u32::MAX);
        let bytes = Arc::new(Semaphore::new(2 * share_size as usize));
        Arc::new(Self { bytes, share_size, waiting: WaiterCount::default() })
    }

    /// Opens the share of a connection.
    pub(crate) fn share(self: &Arc<Self>) -> ConnectionQueue {
        let share = Arc::new(Semaphore::new(self.share_size as usize));
        ConnectionQueue { share, port: self.clone() }
    }
}

impl ConnectionQueue {
    /// Takes memory if it is free and nobody waits for it.
    pub(crate) fn try_take(&self, size: usize) -> Option<QueuePermit> {
        let permits = self.permits(size);
        Some(QueuePermit {
            _share: self.share.clone().try_acquire_many_owned(permits).ok()?,
            _port: self.port.bytes.clone().try_acquire_many_owned(permits).ok()?,
        })
    }

    /// Waits for memory.
    pub(crate) async fn take(&self, size: usize) -> QueuePermit {
        const OPEN: &str = "nothing closes the semaphores";
        let permits = self.permits(size);
        let _share = self.share.clone().acquire_many_owned(permits).await.expect(OPEN);
        let in_line = self.port.bytes.clone().acquire_many_owned(permits);
        let _port = self.port.waiting.during(in_line).await.expect(OPEN);
        QueuePermit { _share, _port }
    }

    /// Returns the bytes that the connection has taken.
    pub(crate) fn taken(&self) -> usize {
        self.port.share_size as usize - self.share.available_permits()
    }

    /// Returns the bytes that all connections have taken.
    #[cfg(test)]
    pub(crate) fn taken_of_port(&self) -> usize {
        2 * self.port.share_size as usize - self.port.bytes.available_permits()
    }

    /// Returns true if the connection has memory while requests wait for that of the port.
    pub(crate) fn is_in_the_way(&self) -> bool {
        self.port.waiting.is_any() && self.taken() > 0
    }

    /// Returns the cost of a request. One that exceeds the share takes all of it, and runs alone.
    fn permits(&self, size: usize) -> u32 {
        size.min(self.port.share_size as usize) as u32
    }
}

impl WaiterCount {
    pub(crate) fn is_any(&self) -> bool {
        self.0.load(Ordering::Relaxed) > 0
    }

    /// Counts the caller until `wait` ends or is dropped.
    pub(crate) async fn during<T>(&self, wait: impl Future<Output = T>) -> T {
        struct Counted<'a>(&'a AtomicUsize);
        impl Drop for Counted<'_> {
            fn drop(&mut self) {
                self.0.fetch_sub(1, Ordering::Relaxed);
            }
        }
        self.0.fetch_add(1, Ordering::Relaxed);
        let _counted = Counted(&self.0);
        wait.await
    }
}
