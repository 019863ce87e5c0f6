//! Place of a Raft log: the folder `log` of its directory, or one in `--wal-dir`.
//!
//! In the second case `log` is a symbolic link to a folder with a unique name. So tools and earlier
//! binaries find the log without the flag, and no member takes another's log, or an unmounted disk,
//! for its own. Nothing else in `--wal-dir` is touched: it may have the log of etcd.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kiva_raftlog::disk::{Disk, DiskFile, FileDisk, FileName, OpenMode, Space};
use kiva_server_rpc::runtime::random_seed;

use crate::replicas::{ETCD_FOLDER, LOG_FOLDER};

/// Beginning of the names of Kiva's folders in `--wal-dir`.
const PREFIX: &str = "kiva-log-";

/// Ways in which a directory and `--wal-dir` do not belong together.
#[derive(Debug, thiserror::Error)]
enum WalDirMismatch {
    #[error("the Raft log is in {}: start with --wal-dir as before", .0.display())]
    FlagDropped(PathBuf),
    #[error(
        "the Raft log {} is missing: mount its disk, or correct --wal-dir. If the log is lost, \
         replace the member", .0.display()
    )]
    LogMissing(PathBuf),
    #[error(
        "--wal-dir has the Raft log {} of another data directory: mount that, or correct \
         --data-dir. If it is lost, delete the folders {PREFIX}*", .0.display()
    )]
    DataMissing(PathBuf),
}

/// Returns true if a directory has a log, or a link to one.
pub fn has_log(directory: &Path) -> bool {
    fs::symlink_metadata(directory.join(LOG_FOLDER)).is_ok()
}

/// Opens the folder of a directory's log. A new one is created in `wal_dir`, if that is given.
pub fn open_log_folder(directory: &Path, wal_dir: Option<&Path>) -> io::Result<Arc<dyn Disk>> {
    let link = directory.join(LOG_FOLDER);
    let folder = match (linked_folder(directory), wal_dir) {
        (Some(folder), None) => return Err(io::Error::other(WalDirMismatch::FlagDropped(folder))),
        (Some(linked), Some(wal_dir)) => {
            let folder = std::path::absolute(wal_dir)?.join(linked.file_name().unwrap_or_default());
            if !folder.try_exists()? {
                return Err(io::Error::other(WalDirMismatch::LogMissing(folder)));
            }
            folder
        }
        (None, Some(wal_dir)) if !has_log(directory) => {
            std::path::absolute(wal_dir)?.join(format!("{PREFIX}{:x}", random_seed()))
        }
        (None, wal_dir) => {
            if wal_dir.is_some() {
                let log = link.display();
                tracing::warn!(%log, "--wal-dir is for new members: this log stays where it is");
            }
            return Ok(Arc::new(FileDisk::open(&link)?));
        }
    };
    // Creates the folder durably, before the link to it.
    let log = FileDisk::open(&folder)?;
    // The disk may be mounted at another path than before.
    if linked_folder(directory).as_ref() != Some(&folder) {
        replace_link(directory, &folder)?;
    }
    Ok(Arc::new(SeparateLogDisk { log, data: directory.to_owned() }))
}

/// Opens the folder of a directory's log for a tool, which has no `--wal-dir`.
pub fn open_last_log_folder(directory: &Path) -> io::Result<Arc<dyn Disk>> {
    open_log_folder(directory, linked_folder(directory).as_deref().and_then(Path::parent))
}

/// Refuses a data directory without a log if `wal_dir` has one: the data is probably not mounted.
pub fn check_no_stray_log(data_dir: &Path, wal_dir: &Path) -> io::Result<()> {
    if has_log(data_dir) || !wal_dir.try_exists()? {
        return Ok(());
    }
    // Data that a restore has moved aside keeps its logs.
    let mut owned = Vec::new();
    for entry in fs::read_dir(data_dir)? {
        let aside = entry?.path();
        owned.extend(linked_folder(&aside));
        owned.extend(linked_folder(&aside.join(ETCD_FOLDER)));
    }
    for entry in fs::read_dir(wal_dir)? {
        let folder = entry?.path();
        let is_owned = owned.iter().any(|it| it.file_name() == folder.file_name());
        if is_log_folder(&folder) && !is_owned && has_files(&folder)? {
            return Err(io::Error::other(WalDirMismatch::DataMissing(folder)));
        }
    }
    Ok(())
}

/// Returns the folder in `--wal-dir` that a directory uses. Links of an administrator are not such.
fn linked_folder(directory: &Path) -> Option<PathBuf> {
    fs::read_link(directory.join(LOG_FOLDER)).ok().filter(|target| is_log_folder(target))
}

fn is_log_folder(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(PREFIX.as_bytes()))
}

/// Returns false for the folder that a crash before its link has left, with just a lock file.
fn has_files(folder: &Path) -> io::Result<bool> {
    let mut names = fs::read_dir(folder)?.flatten().map(|entry| entry.file_name());
    Ok(names.any(|name| name.to_str().and_then(FileName::new).is_some()))
}

fn replace_link(directory: &Path, target: &Path) -> io::Result<()> {
    let new = directory.join(LOG_FOLDER).with_extension("new");
    if new.is_symlink() {
        fs::remove_file(&new)?;
    }
    symlink(target, &new)?;
    kiva_durable::rename(&new, &directory.join(LOG_FOLDER))
}

/// Folder of a log on another disk than its data. Writes stop when the log's disk is nearly full,
/// so this one reports the fuller of the two.
struct SeparateLogDisk {
    log: FileDisk,
    data: PathBuf,
}

impl Disk for SeparateLogDisk {
    fn open(&self, name: &FileName, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.log.open(name, mode)
    }

    fn read_device(&self, name: &FileName, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.log.read_device(name, offset, buffer)
    }

    fn rename(&self, from: &FileName, to: &FileName) -> io::Result<()> {
        self.log.rename(from, to)
    }

    fn remove(&self, name: &FileName) -> io::Result<()> {
        self.log.remove(name)
    }

    fn list(&self) -> io::Result<Vec<FileName>> {
        self.log.list()
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.log.sync_directory()
    }

    fn space(&self) -> io::Result<Space> {
        Ok(fuller(self.log.space()?, Space::at_path(&self.data)?))
    }
}

fn fuller(one: Space, other: Space) -> Space {
    std::cmp::min_by_key(one, other, |it| it.free.saturating_sub(it.low_watermark()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_disk_that_is_closer_to_its_reserve_counts() {
        const GIB: u64 = 1 << 30;
        let small = Space { total: 8 * GIB, free: 2 * GIB };
        let large = Space { total: 4_000 * GIB, free: 3 * GIB };
        assert_eq!([fuller(small, large), fuller(large, small)], [large; 2]);
    }
}
