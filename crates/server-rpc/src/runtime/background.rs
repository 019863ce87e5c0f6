//! Thread for work that belongs to no connection.

use std::future::Future;
use std::sync::mpsc::sync_channel;
use std::{io, thread};

use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

use crate::limits::RUNTIME_JOIN_TIMEOUT;

/// Background thread of a server or a client, for work that belongs to no connection. A store talks
/// to the scheduler on it, from before it serves until it has stopped.
pub struct BackgroundRuntime {
    /// Runtime with a single worker thread, which drives the connection while a caller blocks in
    /// [`Self::block_on`]. `None` only during drop.
    runtime: Option<Runtime>,
    task: Option<JoinHandle<()>>,
}

impl BackgroundRuntime {
    /// Starts the thread.
    pub fn start(name: &str) -> io::Result<Self> {
        let runtime =
            Builder::new_multi_thread().worker_threads(1).thread_name(name).enable_all().build()?;
        Ok(Self { runtime: Some(runtime), task: None })
    }

    fn runtime(&self) -> &Runtime {
        self.runtime.as_ref().expect("it exists until drop")
    }

    /// Runs a future during start-up and blocks until its result.
    pub fn block_on<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> T {
        // The result comes through a channel of the standard library: the caller may be a task of
        // another runtime, and must not block on this one.
        let (sender, result) = sync_channel(1);
        self.runtime().spawn(async move { sender.send(future.await) });
        result.recv().expect("the task sends its result once")
    }

    /// Runs a task in the background until the server has stopped.
    pub fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.task = Some(self.runtime().spawn(task));
    }

    /// Waits until the background task has ended, and all others are dropped.
    pub fn join(mut self) {
        if let Some(task) = self.task.take() {
            // The supervisor of the task has reported a panic.
            let _ = self.block_on(task);
        }
        if let Some(runtime) = self.runtime.take() {
            join_runtime(runtime);
        }
    }
}

impl Drop for BackgroundRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Drops the tasks of a runtime, and waits for that: one that outlives its server keeps the engine
/// at work in a directory that its owner may open again, or move.
pub fn join_runtime(runtime: Runtime) {
    let mut left = Some(runtime);
    // Tokio refuses to wait on a thread of another runtime, and the caller may be on one.
    thread::scope(|scope| {
        let wait = || left.take().map(|it| it.shutdown_timeout(RUNTIME_JOIN_TIMEOUT));
        let _ = thread::Builder::new().spawn_scoped(scope, wait);
    });
    if let Some(runtime) = left {
        runtime.shutdown_background();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn no_task_outlives_the_join() {
        for _ in 0..100 {
            let background = BackgroundRuntime::start("test").unwrap();
            let engine = Arc::new(());
            let held = engine.clone();
            background.runtime().spawn(std::future::pending().map(|()| held));
            background.join();
            assert_eq!(Arc::strong_count(&engine), 1);
        }
    }
}
