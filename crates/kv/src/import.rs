//! Bulk import: sorted pairs are uploaded to a file, and then ingested through the Raft log.
//!
//! An [`Upload`] changes no data, and is neither replicated nor durable: a client whose upload is
//! missing sends it again. [`Importer::ingest`] proposes it in large entries, which each replica
//! writes straight to tables. It is not atomic: after an error some pairs may be committed, and a
//! repetition writes the same versions again. Decision 18 has the reasons.

mod commands;
mod ingest;
mod upload;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard};

use kiva_base::{Epoch, IgnorePoison, Moment, RegionError, RegionId};

use crate::command::CommandContext;
use crate::error::{Error, Failure, Refusal};
use crate::executor::Executor;
use crate::limits::{IMPORT_ENTRIES_AT_ONCE, UPLOAD_IDLE_MAX};
pub use upload::Upload;
use upload::UploadFile;

/// Name of each upload's file, for the moment between its creation and its removal.
const FILE_NAME: &str = "upload.tmp";

/// Identity of an upload.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct UploadId {
    /// Name chosen by the client.
    pub name: [u8; 16],
    /// Id of the region that the pairs are meant for.
    pub region: u64,
    /// Version of the region's range that the client knew.
    pub version: u64,
}

/// Uploads of one store. Clones share them.
#[derive(Clone)]
pub struct Importer {
    executor: Executor,
    shared: Arc<Shared>,
}

struct Shared {
    /// Path of new files, locked while it exists.
    path: Mutex<PathBuf>,
    usage: Arc<Usage>,
    /// Semaphore for log entries in flight.
    slots: [futures_util::lock::Mutex<()>; IMPORT_ENTRIES_AT_ONCE],
    /// Complete uploads, with the time of their last use.
    complete: Mutex<BTreeMap<UploadId, (Arc<UploadFile>, Moment)>>,
}

/// Open files of uploads, complete or not.
struct Usage {
    files: AtomicUsize,
    bytes: AtomicU64,
    bytes_max: u64,
}

impl Importer {
    /// Creates an importer whose uploads take at most `bytes_max` bytes in `directory`.
    pub fn new(executor: Executor, directory: PathBuf, bytes_max: u64) -> Self {
        let usage = Arc::new(Usage { files: 0.into(), bytes: 0.into(), bytes_max });
        let path = Mutex::new(directory.join(FILE_NAME));
        let (slots, complete) = Default::default();
        Self { executor, shared: Arc::new(Shared { path, usage, slots, complete }) }
    }

    /// Begins an upload. Returns `None` if this store has no use for it, because the region is led
    /// elsewhere.
    pub async fn begin(&self, id: UploadId) -> Result<Option<Upload>, Error> {
        let router = self.executor.router();
        let peer = RegionId::new(id.region).and_then(|region| router.read_delegate(region));
        // Without a known leader, as after a split, the peer here may be elected in time.
        if !peer.map(|peer| peer.info()).is_some_and(|it| it.is_leader() || it.leader.is_none()) {
            return Ok(None);
        }
        router.check_disk_space()?;
        let shared = self.shared.clone();
        let file = self.executor.run_blocking(move || shared.create_file()).await?;
        let file = UploadFile::new(file.map_err(Failure::Upload)?, self.shared.usage.clone())?;
        Ok(Some(Upload::new(id, self.executor.clone(), file)))
    }

    /// Completes an upload, which can be ingested from now on.
    pub async fn finish(&self, upload: Upload) -> Result<(), Error> {
        let (id, file) = upload.finish().await?;
        self.keep(id, Arc::new(file));
        Ok(())
    }

    /// Commits the pairs of an upload. The upload is kept only if the client will repeat this
    /// request: when the store is busy, or the outcome is unknown.
    pub async fn ingest(&self, ctx: &CommandContext, id: UploadId) -> Result<(), Error> {
        let file = self.complete().remove(&id).map(|(file, _)| file);
        // Checked first: a client that learns of another leader or range asks the scheduler.
        self.executor.router().replica(&ctx.request_context(false))?;
        if ctx.region != id.region || ctx.epoch.map(|it: Epoch| it.version) != Some(id.version) {
            return Err(Refusal::Upload("it was made for another region or epoch"))?;
        }
        let missing =
            || RegionError::Other("this store does not have the upload: repeat it".into());
        let file = file.ok_or_else(missing)?;
        let ingested = ingest::ingest(&self.executor, ctx.clone(), &file, &self.shared.slots).await;
        if let Err(Error::Unknown | Error::Region(RegionError::ServerIsBusy { .. })) = ingested {
            self.keep(id, file);
        } else {
            self.close(file).await;
        }
        ingested
    }

    /// Removes the uploads that were not ingested in time.
    pub async fn remove_abandoned(&self) {
        let now = self.executor.clock().now();
        let abandoned: Vec<_> = self
            .complete()
            .extract_if(.., |_, (_, last_use)| now.since(*last_use) >= UPLOAD_IDLE_MAX)
            .collect();
        if !abandoned.is_empty() {
            tracing::info!(uploads = abandoned.len(), "removed abandoned uploads");
            self.close(abandoned).await;
        }
    }

    /// Drops files on the pool, because freeing their space takes a while.
    async fn close(&self, files: impl Send + 'static) {
        // A pool that has stopped drops them too.
        let _ = self.executor.run_blocking(move || drop(files)).await;
    }

    fn keep(&self, id: UploadId, file: Arc<UploadFile>) {
        let now = self.executor.clock().now();
        self.complete().insert(id, (file, now));
    }

    fn complete(&self) -> MutexGuard<'_, BTreeMap<UploadId, (Arc<UploadFile>, Moment)>> {
        self.shared.complete.lock().ignore_poison()
    }
}

impl Shared {
    /// Creates a file without a name. Its space is freed when it is closed, also by a crash.
    fn create_file(&self) -> io::Result<File> {
        let path = self.path.lock().ignore_poison();
        let file =
            File::options().read(true).write(true).create(true).truncate(true).open(&*path)?;
        fs::remove_file(&*path)?;
        Ok(file)
    }
}
