//! Memory for which requests wait in line: first within the share of their connection, and then
//! within the limit of their port.
//!
//! Both lines are first in, first out, and a share is half of the limit. So a connection with
//! thousands of waiting requests delays another one by its share at most.

use std::sync::atomic::{AtomicUsize, Ordering};

use kiva_base::byte_queue::{ByteLimit, BytePermit, ByteQueue};

/// Limit of a port.
pub(crate) struct PortQueue(ByteQueue);

/// Share of one connection in a limit.
pub(crate) struct ConnectionQueue {
    share: ByteQueue,
    port: ByteQueue,
}

/// Memory of a queue, released on drop.
pub(crate) struct QueuePermit {
    _share: BytePermit,
    _port: BytePermit,
}

/// Number of callers that wait for something.
#[derive(Default)]
pub(crate) struct WaiterCount(AtomicUsize);

impl PortQueue {
    pub(crate) fn new(size: usize) -> Self {
        Self(ByteQueue::new(ByteLimit::Hard(size)))
    }

    /// Opens the share of a connection.
    pub(crate) fn share(&self) -> ConnectionQueue {
        let share = ByteQueue::new(ByteLimit::Hard(self.0.limit() / 2));
        ConnectionQueue { share, port: self.0.clone() }
    }
}

impl ConnectionQueue {
    /// Takes memory if it is free and nobody waits for it.
    pub(crate) fn try_take(&self, size: usize) -> Option<QueuePermit> {
        let cost = self.cost(size);
        Some(QueuePermit { _share: self.share.try_take(cost)?, _port: self.port.try_take(cost)? })
    }

    /// Waits for memory. The request is still with its sender, so it never has to give up.
    pub(crate) async fn take(&self, size: usize) -> QueuePermit {
        let cost = self.cost(size);
        let _share = self.share.take(cost).await;
        QueuePermit { _share, _port: self.port.take(cost).await }
    }

    /// Returns the bytes that the connection has taken.
    pub(crate) fn taken(&self) -> usize {
        self.share.used()
    }

    /// Returns the bytes that all connections have taken.
    #[cfg(test)]
    pub(crate) fn taken_of_port(&self) -> usize {
        self.port.used()
    }

    /// Returns true if the connection has memory while requests wait for that of the port.
    pub(crate) fn is_in_the_way(&self) -> bool {
        self.port.has_waiters() && self.taken() > 0
    }

    /// Returns the cost of a request. One that exceeds the share takes all of it, and runs alone.
    fn cost(&self, size: usize) -> usize {
        size.min(self.share.limit())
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
