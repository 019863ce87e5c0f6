//! Start of `kiva etcd` on a directory with etcd's folder `member`, which is only ever read.
//!
//! The file `origin` identifies the database of etcd that was there when Kiva's data was created,
//! and `origin-cluster` has its place in etcd's cluster. `passed-over` identifies one that was not
//! imported, because of `--restore-from`.
//!
//! | Kiva's data | `member` | start |
//! |---|---|---|
//! | none | any | imports it |
//! | present | as in `origin` | continues with Kiva's data |
//! | present | newly restored | moves Kiva's data aside, and imports it |
//! | present | changed otherwise | is refused: either may have the newer data |
//! | from `--restore-from`, or with that flag | changed in any way | is refused |

use std::fs::{self, File, TryLockError};
use std::io::{self, BufReader};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use kiva_durable::Audience;
pub use kiva_etcd::backup::directory::StoredCluster;
use kiva_etcd::backup::directory::{DataOrigin, EtcdDirectoryError, EtcdLog};
use kiva_etcd::backup::{self, BackupFacts, EtcdBackupError};
use kiva_server_transport::replicas::{ENGINE_FOLDER, ETCD_FOLDER, LOG_FOLDER, SNAPSHOT_FOLDER};

const DATABASE: &str = "member/snap/db";
const OWN_WAL: &str = "member/wal";
const ORIGIN: &str = "origin";
const ORIGIN_CLUSTER: &str = "origin-cluster";
const PASSED_OVER: &str = "passed-over";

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
    /// Files of etcd that leave a doubt.
    #[error(transparent)]
    Directory(#[from] EtcdDirectoryError),
    /// Log of etcd in `--wal-dir`, and no database.
    #[error(
        "--wal-dir has a log of etcd, but {DATABASE} is missing: check --data-dir. To start \
         without etcd's data, move the files *.wal away"
    )]
    NoDatabase,
    /// Logs of etcd in both places.
    #[error(
        "both --wal-dir and {OWN_WAL} have a log of etcd: move the files *.wal of the outdated one \
         away. After a restore that is the one in --wal-dir"
    )]
    TwoLogs,
    /// Data of both, and no way to tell which is meant.
    #[error(
        "it has data of Kiva, and etcd's folder `member` has changed since: to continue with \
         Kiva's data move `member` away, and to import etcd's move everything else away and \
         start without --restore-from"
    )]
    Ambiguous,
}

/// Part of etcd's folder that a new member takes.
#[derive(Clone, Copy, PartialEq)]
pub enum ImportScope {
    /// Nothing: the user has named a snapshot.
    Nothing,
    /// The data, for a member that continues alone.
    Data,
    /// The data and the voters.
    Cluster,
}

/// Database of etcd in a member's directory.
pub struct EtcdDatabase {
    /// Path of the file.
    pub path: PathBuf,
    /// True for a snapshot that was copied there.
    pub has_checksum: bool,
    /// Cluster to form. `None` if the flags decide, and once Kiva has a cluster of its own.
    pub cluster: Option<StoredCluster>,
}

/// Returns true if Kiva has a cluster in a directory.
pub fn has_cluster(directory: &Path) -> bool {
    directory.join(ETCD_FOLDER).exists()
}

/// Returns the origin of the data, if the directory was imported with etcd's voters.
pub fn data_origin(directory: &Path) -> Option<DataOrigin> {
    serde_json::from_slice(&fs::read(directory.join(ORIGIN_CLUSTER)).ok()?).ok()
}

/// Prepares a directory for a start, and returns the source of its first data. `wal` is the folder
/// of etcd's log.
pub fn prepare(
    directory: &Path,
    wal: &Path,
    scope: ImportScope,
) -> Result<Option<EtcdDatabase>, TakeoverError> {
    kiva_durable::create_folder(directory, Audience::Owner)?;
    for folder in fs::read_dir(directory)?.flatten().map(|entry| entry.path()) {
        if folder.join(DATABASE).exists() {
            tracing::warn!(
                ?folder,
                "ignoring data of etcd: `member` belongs directly in --data-dir"
            );
        }
    }
    if !has_cluster(directory) {
        forget_cluster(directory)?;
    }
    let path = directory.join(DATABASE);
    let origin = fs::read_to_string(directory.join(ORIGIN)).ok();
    if !path.try_exists()? && !directory.join(OWN_WAL).exists() {
        if scope != ImportScope::Nothing && !has_cluster(directory) && !wal_files(wal)?.is_empty() {
            return Err(TakeoverError::NoDatabase);
        }
        if origin.as_deref() != Some("")
            && let Err(error) = save(directory, ORIGIN, b"")
        {
            tracing::warn!(%error, "cannot write the file `origin`");
        }
        return Ok(None);
    }
    if is_passed_over(directory, origin.as_deref(), scope)? {
        tracing::warn!("ignoring etcd's folder `member`: to import it, start on it alone");
        return Ok(None);
    }
    let file = File::open(&path).map_err(EtcdBackupError::Io)?;
    check_unlocked(&file)?;
    let BackupFacts { revision, applied_index } = backup::describe(&file)?;
    let metadata = file.metadata()?;
    let content = format!("{revision} {applied_index} {} ", metadata.len());
    // The time tells a second restore of the same snapshot, but changes in a copy as well.
    let identity = format!("{content}{}", metadata.mtime());
    let has_checksum = backup::has_checksum(metadata.len());
    let mut database = EtcdDatabase { path, has_checksum, cluster: None };
    let origin = origin.filter(|_| has_cluster(directory));
    if origin.as_ref() == Some(&identity) {
        return Ok(Some(database));
    }
    if scope == ImportScope::Nothing {
        return Err(TakeoverError::Ambiguous);
    }
    let log = read_log(directory, wal, applied_index)?;
    let is_restored = log.as_ref().is_some_and(EtcdLog::is_newly_restored);
    if origin.as_ref().is_some_and(|origin| origin.starts_with(&content) || !is_restored) {
        return Err(TakeoverError::Ambiguous);
    }
    match log {
        Some(log) => {
            log.check_database(&file)?;
            if scope == ImportScope::Cluster {
                let read = |name: &str| fs::read(database.path.with_file_name(name));
                database.cluster = Some(log.cluster(read)?);
            }
        }
        // A snapshot is complete without a log.
        None if has_checksum => {}
        None if scope == ImportScope::Cluster => return Err(EtcdDirectoryError::NoLog.into()),
        None => tracing::warn!(?wal, "found no log of etcd: writes just before a crash are lost"),
    }
    if origin.is_some() {
        move_aside(directory, &directory.join(format!("replaced-{}", metadata.mtime())))?;
        forget_cluster(directory)?;
    }
    if let Some(cluster) = &database.cluster {
        let json = serde_json::to_vec(&cluster.origin).map_err(io::Error::other)?;
        save(directory, ORIGIN_CLUSTER, &json)?;
    }
    save(directory, ORIGIN, identity.as_bytes())?;
    tracing::info!(revision, "taking over the data of etcd; its files stay unchanged");
    Ok(Some(database))
}

/// Returns true if Kiva's data comes from elsewhere, and `member` has not changed since. Records
/// the folder at the first start, without reading it: it may be damaged.
fn is_passed_over(
    directory: &Path,
    origin: Option<&str>,
    scope: ImportScope,
) -> Result<bool, TakeoverError> {
    let database = fs::metadata(directory.join(DATABASE)).ok();
    let (size, written) = database.map(|it| (it.len(), it.mtime())).unwrap_or_default();
    let identity = format!("{size} {written}");
    if has_cluster(directory) {
        let recorded = fs::read_to_string(directory.join(PASSED_OVER)).ok();
        if recorded.as_ref() == Some(&identity) {
            return Ok(true);
        }
        if origin.is_some() {
            return Ok(false);
        }
        // Releases up to 0.4 have recorded nothing, so the age of the folder has to tell.
        if recorded.is_some() || written > fs::metadata(directory.join(ETCD_FOLDER))?.mtime() {
            return Err(TakeoverError::Ambiguous);
        }
    } else if scope != ImportScope::Nothing {
        return Ok(false);
    }
    save(directory, PASSED_OVER, identity.as_bytes())?;
    Ok(true)
}

/// Reads etcd's log; `None` if it has no files.
fn read_log(
    directory: &Path,
    wal: &Path,
    applied_index: u64,
) -> Result<Option<EtcdLog>, TakeoverError> {
    // A restore writes it into `member`, unless it is given the flag too.
    let files = match (wal_files(wal)?, wal_files(&directory.join(OWN_WAL))?) {
        (named, own) if own.is_empty() => named,
        (named, own) if named.is_empty() || named == own => own,
        _ => return Err(TakeoverError::TwoLogs),
    };
    let mut log = None;
    for file in files {
        let log = log.get_or_insert_with(|| EtcdLog::new(applied_index));
        log.add_file(BufReader::new(File::open(file)?))?;
    }
    Ok(log)
}

/// Lists the files of etcd's log in a folder, in their order.
fn wal_files(folder: &Path) -> io::Result<Vec<PathBuf>> {
    if !folder.try_exists()? {
        return Ok(Vec::new());
    }
    let entries = fs::read_dir(folder.canonicalize()?)?;
    let mut files = entries.map(|it| Ok(it?.path())).collect::<io::Result<Vec<_>>>()?;
    files.retain(|file| file.extension().is_some_and(|ending| ending == "wal"));
    files.sort();
    Ok(files)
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
    kiva_durable::create_folder(target, Audience::Owner)?;
    for folder in [ENGINE_FOLDER, LOG_FOLDER, SNAPSHOT_FOLDER, ETCD_FOLDER] {
        if directory.join(folder).exists() {
            kiva_durable::rename(&directory.join(folder), &target.join(folder))?;
        }
    }
    Ok(())
}

/// Removes what an earlier import has recorded about etcd's cluster.
fn forget_cluster(directory: &Path) -> io::Result<()> {
    for path in [ORIGIN_CLUSTER, PASSED_OVER].map(|name| directory.join(name)) {
        if path.try_exists()? {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

fn save(directory: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    kiva_durable::write(&directory.join(name), content, Audience::Owner)
}
