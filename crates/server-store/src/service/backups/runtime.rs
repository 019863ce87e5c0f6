//! Thread for the tasks of backups, so that encoding their records delays no client.

use std::rc::Rc;
use std::sync::Mutex;
use std::{io, thread};

use bytes::Bytes;
use kiva_backup::BackupWorker;
use kiva_base::{IgnorePoison, StoreId};
use kiva_client::{Client, ConnectError, Options};
use kiva_server_rpc::runtime::random_seed;
use kiva_server_txn::ClusterAccess;
use tokio::runtime::Builder;
use tokio::sync::{OnceCell, mpsc, oneshot};
use tokio::task::{LocalSet, spawn_local};

/// Thread that starts with the first task, and ends when this is dropped.
pub(super) struct WorkerThread {
    store: StoreId,
    access: ClusterAccess,
    tasks: Mutex<Option<mpsc::UnboundedSender<QueuedTask>>>,
}

struct QueuedTask {
    task: Bytes,
    is_authenticated: bool,
    reply: oneshot::Sender<Result<Vec<u8>, ConnectError>>,
}

impl WorkerThread {
    pub(super) fn new(store: StoreId, access: ClusterAccess) -> Self {
        Self { store, access, tasks: Mutex::default() }
    }

    /// Runs a task, and returns its outcome or the reason why it has none. Dropping the future ends
    /// the task.
    pub(super) async fn run(&self, task: Bytes, is_authenticated: bool) -> Result<Vec<u8>, String> {
        let (reply, outcome) = oneshot::channel();
        let tasks = self.sender().map_err(|error| format!("cannot start a thread: {error}"))?;
        let _ = tasks.send(QueuedTask { task, is_authenticated, reply });
        outcome.await.map_err(|_| "the task has crashed")?.map_err(|error| error.to_string())
    }

    fn sender(&self) -> io::Result<mpsc::UnboundedSender<QueuedTask>> {
        let mut known = self.tasks.lock().ignore_poison();
        if let Some(tasks) = &*known {
            return Ok(tasks.clone());
        }
        let (tasks, queue) = mpsc::unbounded_channel();
        let runtime =
            Builder::new_current_thread().enable_all().thread_name("backup-io").build()?;
        let store = self.store;
        let access = self.access.clone();
        let run = move || LocalSet::new().block_on(&runtime, serve(store, access, queue));
        thread::Builder::new().name("backup".to_owned()).spawn(run)?;
        Ok(known.insert(tasks).clone())
    }
}

async fn serve(
    store: StoreId,
    access: ClusterAccess,
    mut queue: mpsc::UnboundedReceiver<QueuedTask>,
) {
    let worker = Rc::new(OnceCell::new());
    while let Some(QueuedTask { task, is_authenticated, mut reply }) = queue.recv().await {
        let worker = worker.clone();
        let access = access.clone();
        let running = async move {
            let worker = worker.get_or_try_init(|| connect(store, access)).await?;
            Ok(worker.run(&task, is_authenticated).await)
        };
        spawn_local(async move {
            tokio::select! {
                outcome = running => drop(reply.send(outcome)),
                () = reply.closed() => {}
            }
        });
    }
}

async fn connect(store: StoreId, access: ClusterAccess) -> Result<BackupWorker, ConnectError> {
    let options = Options { seed: random_seed(), ..Options::default() };
    let client = Client::connect_over(access.dialer, access.schedulers, options).await?;
    Ok(BackupWorker::new(client.on_store(store)))
}
