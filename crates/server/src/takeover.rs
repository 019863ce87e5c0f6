//! Start of `kiva etcd` on a directory with etcd's folder `member`, which is only ever read.
//!
//! The file `origin` identifies the database of etcd that was there when Kiva's data was created.
//!
//! | Kiva's data | `member` | start |
//! |---|---|---|
//! | none | any | imports it |
//! | present | as in `origin` | continues with Kiva's data |
//! | present | newly restored | moves Kiva's data aside, and imports it |
//! | present | changed otherwise | is refused: either may have the newer data |

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, BufReader, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use kiva_etcd::backup::{self, BackupFacts, EtcdBackupError, WalSummary};
use kiva_server_transport::replicas::{ENGINE_FOLDER, ETCD_FOLDER, LOG_FOLDER, SNAPSHOT_FOLDER};

const DATABASE: &str = "member/snap/db";
const ORIGIN: &str = "origin";

/// Reasons why a member does not start on a directory.
#[derive(Debug, thiserror::Error)]
pub enum TakeoverError {
    /// Failure of a file.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// Unreadable database of etcd.
    #[error("{DATABASE}: {0}")]
    Database(#[from] EtcdBackupError),
    /// Another process has the files.
    #[error("it is in use: stop the server that runs on it")]
    InUse,
    /// Log of etcd with requests that its database lacks.
    #[error(
        "etcd's log has requests from index {0} on that its database lacks, as after a crash: \
         start etcd again, and stop its clients and then etcd. To do without these requests, add \
         --restore-from DIR/{DATABASE} --skip-hash-check"
    )]
    Unapplied(u64),
    /// Data of both, and no way to tell which is meant.
    #[error(
        "it has data of Kiva, and etcd's folder `member` has changed since: to continue with \
         Kiva's data move `member` away, and to import etcd's move everything else away"
    )]
    Ambiguous,
}

/// Member as etcd has stored it.
#[derive(Default, serde::Deserialize)]
#[serde(default)]
pub struct StoredMember {
    /// Name; empty if it has never started.
    pub name: String,
    /// URLs for other members.
    #[serde(rename = "peerURLs")]
    pub peer_urls: Vec<String>,
    #[serde(rename = "isLearner")]
    is_learner: bool,
}

/// Database of etcd in a member's directory.
pub struct EtcdDatabase {
    /// Path of the file.
    pub path: PathBuf,
    /// True for a snapshot that was copied there.
    pub has_checksum: bool,
    /// Started voters of its cluster; empty once Kiva has a cluster of its own.
    pub members: Vec<StoredMember>,
    /// True if the directory may be that of a learner.
    pub has_learners: bool,
}

/// Returns true if Kiva has a cluster in a directory.
pub fn has_cluster(directory: &Path) -> bool {
    directory.join(ETCD_FOLDER).exists()
}

/// Prepares a directory for a start, and returns the source of its first data. `wal` is the folder
/// of etcd's log. With `has_snapshot` the user has named another source.
pub fn prepare(
    directory: &Path,
    wal: &Path,
    has_snapshot: bool,
) -> Result<Option<EtcdDatabase>, TakeoverError> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    for folder in fs::read_dir(directory)?.flatten().map(|entry| entry.path()) {
        if folder.join(DATABASE).exists() {
            tracing::warn!(
                ?folder,
                "ignoring data of etcd: `member` belongs directly in --data-dir"
            );
        }
    }
    let (path, origin) =
        (directory.join(DATABASE), fs::read_to_string(directory.join(ORIGIN)).ok());
    if !path.try_exists()? && !directory.join("member/wal").exists() {
        if origin.as_deref() != Some("")
            && let Err(error) = save_origin(directory, "")
        {
            tracing::warn!(%error, "cannot write the file `origin`");
        }
        return Ok(None);
    }
    if has_snapshot || has_cluster(directory) && origin.is_none() {
        tracing::warn!("ignoring etcd's folder `member`: to import it, start on it alone");
        return Ok(None);
    }
    let file = File::open(&path).map_err(EtcdBackupError::Io)?;
    check_unlocked(&file)?;
    let BackupFacts { revision, applied_index, members } = backup::describe(&file)?;
    let metadata = file.metadata()?;
    let content = format!("{revision} {applied_index} {} ", metadata.len());
    // The time tells a second restore of the same snapshot, but changes in a copy as well.
    let identity = format!("{content}{}", metadata.mtime());
    let has_checksum = backup::has_checksum(metadata.len());
    let mut database =
        EtcdDatabase { path, has_checksum, members: Vec::new(), has_learners: false };
    let origin = origin.filter(|_| has_cluster(directory));
    if origin.as_ref() == Some(&identity) {
        return Ok(Some(database));
    }
    let log = read_wal(wal, applied_index)?;
    if let Some(origin) = origin {
        if origin.starts_with(&content) || log.as_ref().is_none_or(|log| log.has_requests) {
            return Err(TakeoverError::Ambiguous);
        }
        move_aside(directory, &directory.join(format!("replaced-{}", metadata.mtime())))?;
    }
    match log {
        Some(WalSummary { first_unapplied: Some(index), .. }) => {
            return Err(TakeoverError::Unapplied(index));
        }
        Some(_) => {
            let stored = members.iter().map(|json| serde_json::from_slice(json));
            database.members = stored.collect::<Result<_, _>>().map_err(io::Error::other)?;
            database.has_learners = database.members.iter().any(|member| member.is_learner);
            database.members.retain(|member| !member.is_learner && !member.name.is_empty());
        }
        None => tracing::warn!(?wal, "found no log of etcd: writes just before a crash are lost"),
    }
    save_origin(directory, &identity)?;
    tracing::info!(revision, "taking over the data of etcd; its files stay unchanged");
    Ok(Some(database))
}

/// Reads the log; `None` if it has no files.
fn read_wal(folder: &Path, applied_index: u64) -> io::Result<Option<WalSummary>> {
    if !folder.try_exists()? {
        return Ok(None);
    }
    let mut files =
        fs::read_dir(folder)?.map(|it| Ok(it?.path())).collect::<io::Result<Vec<_>>>()?;
    files.retain(|file| file.extension().is_some_and(|ending| ending == "wal"));
    files.sort();
    let mut summary = None::<WalSummary>;
    for file in files {
        summary
            .get_or_insert_default()
            .add_file(BufReader::new(File::open(file)?), applied_index)?;
    }
    Ok(summary)
}

fn check_unlocked(file: &File) -> Result<(), TakeoverError> {
    file.try_lock_shared().map_err(|error| match error {
        TryLockError::WouldBlock => TakeoverError::InUse,
        TryLockError::Error(error) => error.into(),
    })
}

/// Moves Kiva's folders. The one that shows a cluster goes last, so a crash only repeats this.
fn move_aside(directory: &Path, target: &Path) -> Result<(), TakeoverError> {
    if let Ok(lock) = File::open(directory.join(ENGINE_FOLDER).join("lock")) {
        check_unlocked(&lock)?;
    }
    tracing::warn!(?target, "a snapshot was restored here: moving the earlier data aside");
    DirBuilder::new().recursive(true).mode(0o700).create(target)?;
    for folder in [ENGINE_FOLDER, LOG_FOLDER, SNAPSHOT_FOLDER, ETCD_FOLDER] {
        if directory.join(folder).exists() {
            fs::rename(directory.join(folder), target.join(folder))?;
            File::open(directory)?.sync_all()?;
        }
    }
    Ok(())
}

fn save_origin(directory: &Path, identity: &str) -> io::Result<()> {
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    file.write_all(identity.as_bytes())?;
    file.as_file().sync_all()?;
    file.persist(directory.join(ORIGIN))?;
    File::open(directory)?.sync_all()
}
