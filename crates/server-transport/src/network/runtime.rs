//! Thread that sends to all other stores.

use std::future::Future;
use std::io;

use kiva_server_rpc::runtime::{Supervisor, join_runtime};
use tokio::runtime::{Builder, Handle, Runtime};

/// Single-threaded runtime of the transport. Dropping it ends its tasks.
pub(super) struct TransportRuntime {
    /// Runtime of the thread; `None` only during drop.
    runtime: Option<Runtime>,
}

/// Handle to spawn tasks on the transport's thread. Tasks spawned after its end never run.
#[derive(Clone)]
pub(super) struct TaskSpawner(Handle, Supervisor);

impl TransportRuntime {
    pub(super) fn start() -> io::Result<Self> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("transport")
            .enable_all()
            .build()?;
        Ok(Self { runtime: Some(runtime) })
    }

    pub(super) fn spawner(&self, supervisor: Supervisor) -> TaskSpawner {
        let runtime = self.runtime.as_ref().expect("it exists until drop");
        TaskSpawner(runtime.handle().clone(), supervisor)
    }
}

impl TaskSpawner {
    /// Spawns `task`. A panic fails the server: Raft would wait for the task forever.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.0.spawn(self.1.task("the transport", task));
    }
}

impl Drop for TransportRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            join_runtime(runtime);
        }
    }
}
