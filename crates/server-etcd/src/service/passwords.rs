//! Queue for hashing and checking passwords, which is slow by design.
//!
//! It has its own share of the blocking threads, so no other request waits behind it.

use std::sync::{Arc, LazyLock};

use kiva_etcd::{EtcdError, EtcdResult};
use kiva_server_rpc::runtime::{blocking, cores};
use tokio::sync::Semaphore;

use crate::limits::PASSWORD_QUEUE_MAX;

/// Queue of the process. Half of the cores stay free for all other work.
pub(super) static PASSWORDS: LazyLock<PasswordQueue> =
    LazyLock::new(|| PasswordQueue::new(cores().div_ceil(2), PASSWORD_QUEUE_MAX));

/// Bounded queue, served in the order of arrival.
pub(super) struct PasswordQueue {
    places: Semaphore,
    threads: Arc<Semaphore>,
}

impl PasswordQueue {
    fn new(threads: usize, places: usize) -> Self {
        Self { places: Semaphore::new(places), threads: Arc::new(Semaphore::new(threads)) }
    }

    /// Waits for a thread, without a deadline, and runs `work` on it. A caller that leaves before
    /// its turn costs nothing.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> EtcdResult<T> {
        let _place = self.places.try_acquire().map_err(|_| EtcdError::TOO_MANY_REQUESTS)?;
        let thread = self.threads.clone().acquire_owned().await;
        let done = blocking(move || {
            // Held here, because the work goes on if its caller leaves.
            let _thread = thread;
            work()
        });
        Ok(done.await)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::FutureExt;
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test]
    async fn a_burst_as_large_as_the_queue_is_served_and_only_more_is_refused() {
        let queue = PasswordQueue::new(1, PASSWORD_QUEUE_MAX);
        let busy = queue.threads.acquire().await.unwrap();
        let mut burst =
            Vec::from_iter((0..PASSWORD_QUEUE_MAX).map(|it| queue.run(move || it).boxed()));
        for check in &mut burst {
            assert_eq!(check.now_or_never(), None);
        }
        assert_eq!(queue.run(|| 0).await, Err(EtcdError::TOO_MANY_REQUESTS));
        drop(busy);
        assert_eq!(join_all(burst).await, Vec::from_iter((0..PASSWORD_QUEUE_MAX).map(Ok)));
    }

    #[tokio::test]
    async fn a_check_keeps_its_thread_when_its_caller_leaves() {
        let queue = PasswordQueue::new(1, 2);
        let (finish, finished) = mpsc::channel();
        assert_eq!(queue.run(move || finished.recv()).now_or_never(), None);
        assert_eq!(queue.threads.available_permits(), 0);
        finish.send(()).unwrap();
        assert_eq!(queue.run(|| 7).await, Ok(7));
    }
}
