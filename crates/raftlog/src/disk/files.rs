//! [`FileDisk`]: a directory of the operating system.
//!
//! Files are synced with `fdatasync`, which covers the data and the file size. Names are synced
//! through the directory.
//!
//! Two locks keep other processes out. The primary one is on the file `.lock`, opened for writing,
//! because network file systems lock nothing else. Earlier versions lock the directory itself, so
//! it is locked too where possible, and neither version opens a directory that the other one uses.
//! Where directories cannot be locked, earlier versions do not start.

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::fs::{FallocateFlags, StatVfs, fallocate, fstatvfs, statvfs};
use rustix::io::{Errno, retry_on_intr};

use kiva_durable::{Audience, DeviceFile};

use super::runtime::pause;
use super::{Disk, DiskCounters, DiskFile, FileName, OpenMode, Space};

/// Size of the zero writes that replace an unsupported `fallocate`, in bytes.
const ZEROS: usize = 64 * 1024;

/// Name of the lock file. No [`FileName`] begins with a dot, so it is never listed.
const LOCK: &str = ".lock";

/// Directory of the operating system. Locked while a handle to it or to one of its files exists.
#[derive(Clone)]
pub struct FileDisk {
    directory: Arc<LockedDirectory>,
    /// True if existing files are opened for reading only.
    is_read_only: bool,
}

/// Options of a [`FileDisk`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FileDiskOptions {
    /// Extra duration of every sync, for benchmarks: with a known latency the group size of syncs
    /// can be computed. Zero in production.
    pub sync_delay: Duration,
}

/// State shared by all handles.
struct LockedDirectory {
    path: PathBuf,
    /// Used to sync names, and to lock out earlier versions.
    handle: File,
    /// Locks out other processes while it is open.
    _lock: Option<File>,
    options: FileDiskOptions,
    counters: AtomicCounters,
}

#[derive(Default)]
struct AtomicCounters {
    writes: AtomicU64,
    written_bytes: AtomicU64,
    syncs: AtomicU64,
    directory_syncs: AtomicU64,
}

impl FileDisk {
    /// Creates the directory if it does not exist, and locks it. Fails with `ResourceBusy` if
    /// another process, or another disk of this process, uses it.
    pub fn open(path: &Path) -> io::Result<Self> {
        Self::open_with(path, FileDiskOptions::default())
    }

    /// Like [`open`](Self::open), with options.
    pub fn open_with(path: &Path, options: FileDiskOptions) -> io::Result<Self> {
        kiva_durable::create_folder(path, Audience::Owner)
            .map_err(|error| with_path("create", path, error))?;
        let handle = File::open(path).map_err(|error| with_path("open", path, error))?;
        let locks = (lock(&handle), lock_file(path));
        let lock = match locks {
            (Err(error), _) | (_, Err(error)) if error.kind() == io::ErrorKind::ResourceBusy => {
                return Err(with_path("lock", path, error));
            }
            (_, Ok(lock)) => Some(lock),
            // Without write permission this process only reads. The lock of the directory keeps
            // writers out meanwhile.
            (Ok(()), Err(error)) if is_forbidden(&error) => None,
            (_, Err(error)) => return Err(with_path("lock", path, error)),
        };
        let path = path.to_owned();
        let counters = AtomicCounters::default();
        let directory = LockedDirectory { path, handle, _lock: lock, options, counters };
        Ok(Self { directory: Arc::new(directory), is_read_only: false })
    }

    /// Returns a handle that opens files for reading only, as a read-only file system demands.
    #[must_use]
    pub fn read_only(self) -> Self {
        Self { is_read_only: true, ..self }
    }

    /// Returns the counters since the disk was opened.
    pub fn counters(&self) -> DiskCounters {
        let counters = &self.directory.counters;
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        DiskCounters {
            writes: get(&counters.writes),
            written_bytes: get(&counters.written_bytes),
            syncs: get(&counters.syncs),
            directory_syncs: get(&counters.directory_syncs),
        }
    }

    fn path_of(&self, name: &FileName) -> PathBuf {
        self.directory.path.join(name.as_str())
    }
}

impl Disk for FileDisk {
    fn open(&self, name: &FileName, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let path = self.path_of(name);
        let mut options = OpenOptions::new();
        options.read(true).write(!self.is_read_only).create_new(mode == OpenMode::New);
        let file = options.open(&path).map_err(|error| with_path("open", &path, error))?;
        Ok(Arc::new(SystemFile { file, path, directory: Arc::clone(&self.directory) }))
    }

    fn read_device(&self, name: &FileName, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let path = self.path_of(name);
        let read = DeviceFile::open(&path).and_then(|file| file.read_exact_at(buffer, offset));
        read.map_err(|error| with_path("read", &path, error))
    }

    fn rename(&self, from: &FileName, to: &FileName) -> io::Result<()> {
        let from = self.path_of(from);
        let to = self.path_of(to);
        std::fs::rename(&from, to).map_err(|error| with_path("rename", &from, error))
    }

    fn remove(&self, name: &FileName) -> io::Result<()> {
        let path = self.path_of(name);
        std::fs::remove_file(&path).map_err(|error| with_path("remove", &path, error))
    }

    /// Skips directories and foreign file names.
    fn list(&self) -> io::Result<Vec<FileName>> {
        let path = &self.directory.path;
        let failed = |error| with_path("list", path, error);
        let mut names = Vec::new();
        for entry in std::fs::read_dir(path).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            if entry.file_type().map_err(failed)?.is_file() {
                names.extend(entry.file_name().to_str().and_then(FileName::new));
            }
        }
        names.sort();
        Ok(names)
    }

    fn sync_directory(&self) -> io::Result<()> {
        let directory = &self.directory;
        directory.counters.directory_syncs.fetch_add(1, Ordering::Relaxed);
        pause(directory.options.sync_delay);
        directory.handle.sync_all().map_err(|error| with_path("sync", &directory.path, error))
    }

    fn space(&self) -> io::Result<Space> {
        let directory = &self.directory;
        retry_on_intr(|| fstatvfs(&directory.handle))
            .map(|system| Space::of(&system))
            .map_err(|error| with_path("get the free space of", &directory.path, error.into()))
    }
}

impl Space {
    /// Returns the space of the disk that holds `path`.
    pub fn at_path(path: &Path) -> io::Result<Self> {
        let system = retry_on_intr(|| statvfs(path))
            .map_err(|error| with_path("get the free space of", path, error.into()))?;
        Ok(Self::of(&system))
    }

    fn of(system: &StatVfs) -> Self {
        let reserved = system.f_bfree.saturating_sub(system.f_bavail);
        let total = system.f_blocks.saturating_sub(reserved);
        Self {
            total: total.saturating_mul(system.f_frsize),
            free: system.f_bavail.saturating_mul(system.f_frsize),
        }
    }
}

/// Open file of a directory.
struct SystemFile {
    file: File,
    /// Path at the time of opening; for errors.
    path: PathBuf,
    directory: Arc<LockedDirectory>,
}

impl DiskFile for SystemFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset).map_err(|error| self.failed("read", error))
    }

    #[cfg(target_os = "linux")]
    fn read_cached_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let flags = rustix::io::ReadWriteFlags::NOWAIT;
        match rustix::io::preadv2(&self.file, &mut [io::IoSliceMut::new(buffer)], offset, flags) {
            Ok(read) if read == buffer.len() => Ok(()),
            Ok(_) | Err(Errno::AGAIN) => Err(io::ErrorKind::WouldBlock.into()),
            // Not all file systems support the flag.
            Err(_) => self.read_at(offset, buffer),
        }
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let counters = &self.directory.counters;
        counters.writes.fetch_add(1, Ordering::Relaxed);
        counters.written_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        self.file.write_all_at(bytes, offset).map_err(|error| self.failed("write", error))
    }

    fn sync(&self) -> io::Result<()> {
        self.directory.counters.syncs.fetch_add(1, Ordering::Relaxed);
        pause(self.directory.options.sync_delay);
        self.file.sync_data().map_err(|error| self.failed("sync", error))
    }

    fn size(&self) -> io::Result<u64> {
        let metadata =
            self.file.metadata().map_err(|error| self.failed("get the size of", error))?;
        Ok(metadata.len())
    }

    fn allocate(&self, size: u64) -> io::Result<()> {
        let now = self.size()?;
        if size <= now {
            return Ok(());
        }
        reserve(|| fallocate(&self.file, FallocateFlags::empty(), now, size - now))
            .and_then(|is_done| if is_done { Ok(()) } else { write_zeros(&self.file, now, size) })
            .map_err(|error| self.failed("allocate", error))
    }

    fn truncate(&self, size: u64) -> io::Result<()> {
        if size >= self.size()? {
            return Ok(());
        }
        self.file.set_len(size).map_err(|error| self.failed("truncate", error))
    }
}

impl SystemFile {
    fn failed(&self, action: &'static str, error: io::Error) -> io::Error {
        with_path(action, &self.path, error)
    }
}

/// Creates the lock file if it does not exist, and locks it.
fn lock_file(directory: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    let file = options.write(true).create(true).truncate(false).open(directory.join(LOCK))?;
    lock(&file)?;
    Ok(file)
}

fn is_forbidden(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem)
}

/// Locks a file exclusively, without waiting.
fn lock(file: &File) -> io::Result<()> {
    loop {
        return match file.try_lock() {
            Ok(()) => Ok(()),
            Err(TryLockError::WouldBlock) => {
                Err(io::Error::new(io::ErrorKind::ResourceBusy, "in use by another process"))
            }
            // Locking on a network file system can be interrupted by a signal.
            Err(TryLockError::Error(error)) if error.kind() == io::ErrorKind::Interrupted => {
                continue;
            }
            Err(TryLockError::Error(error)) => Err(error),
        };
    }
}

/// Reserves disk space, and retries after a signal, which the standard library does not do for this
/// call. Returns `false` if the file system does not support it; the caller then writes zeros.
fn reserve(call: impl FnMut() -> rustix::io::Result<()>) -> io::Result<bool> {
    match retry_on_intr(call) {
        Ok(()) => Ok(true),
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

fn write_zeros(file: &File, mut from: u64, to: u64) -> io::Result<()> {
    let zeros = [0; ZEROS];
    while from < to {
        let size = (to - from).min(ZEROS as u64);
        file.write_all_at(&zeros[..size as usize], from)?;
        from += size;
    }
    Ok(())
}

/// Adds the action and the path to an error, and keeps its kind.
fn with_path(action: &str, path: &Path, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{action} {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_disks_never_share_a_directory() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("deeper/log");
        let disk = FileDisk::open(&path).expect("opens");
        let name = FileName::new("a").expect("a name");
        let file = Disk::open(&disk, &name, OpenMode::New).expect("makes a file");
        drop(disk);
        let error = FileDisk::open(&path).err().expect("a file is still open");
        assert_eq!(error.kind(), io::ErrorKind::ResourceBusy);
        assert!(error.to_string().contains("log: in use by another process"), "{error}");
        drop(file);
        FileDisk::open(&path).expect("opens again");
    }

    /// Earlier versions lock the directory, and ignore the lock file.
    #[test]
    fn earlier_versions_and_this_one_lock_each_other_out() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let earlier = File::open(directory.path()).expect("opens");
        earlier.try_lock().expect("not locked");
        let error = FileDisk::open(directory.path()).err().expect("locked by an earlier version");
        assert_eq!(error.kind(), io::ErrorKind::ResourceBusy);
        drop(earlier);
        let disk = FileDisk::open(directory.path()).expect("opens");
        let earlier = File::open(directory.path()).expect("opens");
        assert!(matches!(earlier.try_lock(), Err(TryLockError::WouldBlock)));
        assert!(disk.list().expect("lists").is_empty(), "no file of the disk's users");
    }

    /// Simulates a file system without directory locks.
    #[test]
    fn the_lock_file_alone_locks_others_out() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let other = File::create(directory.path().join(LOCK)).expect("makes the file");
        other.try_lock().expect("not locked");
        let error = FileDisk::open(directory.path()).err().expect("locked by another process");
        assert_eq!(error.kind(), io::ErrorKind::ResourceBusy);
    }

    #[test]
    fn a_signal_does_not_end_a_reservation() {
        let mut answers = [Err(Errno::INTR), Err(Errno::INTR), Ok(())].into_iter();
        let reserved = reserve(|| answers.next().expect("asked until it is done"));
        assert!(reserved.expect("reserves"));
        assert!(!reserve(|| Err(Errno::OPNOTSUPP)).expect("is no failure"));
        let error = reserve(|| Err(Errno::DQUOT)).expect_err("is one");
        assert_eq!(error.kind(), io::ErrorKind::QuotaExceeded);
    }

    #[test]
    fn blocks_reserved_for_root_are_not_counted() {
        let mut system = statvfs(".").expect("a file system");
        system.f_frsize = 4_096;
        system.f_blocks = 100;
        system.f_bfree = 70;
        system.f_bavail = 30;
        let space = Space::of(&system);
        assert_eq!(space, Space { total: 60 * 4_096, free: 30 * 4_096 });
    }

    #[test]
    fn foreign_names_are_not_listed() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        std::fs::create_dir(directory.path().join("folder")).expect("creates a directory");
        for name in ["README", ".hidden", "b.log", "a.log"] {
            std::fs::write(directory.path().join(name), "").expect("makes a file");
        }
        let disk = FileDisk::open(directory.path()).expect("opens");
        let names = disk.list().expect("lists");
        assert_eq!(names.iter().map(FileName::as_str).collect::<Vec<_>>(), ["a.log", "b.log"]);
    }

    #[test]
    fn zeros_are_written_where_fallocate_is_not_supported() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let disk = FileDisk::open(directory.path()).expect("opens");
        let name = FileName::new("a").expect("a name");
        let made = Disk::open(&disk, &name, OpenMode::New).expect("makes a file");
        made.write_at(0, b"abc").expect("writes");
        let file = File::options().write(true).open(disk.path_of(&name)).expect("opens");
        write_zeros(&file, 3, 2 * ZEROS as u64 + 5).expect("writes");
        let mut bytes = vec![1; 2 * ZEROS + 5];
        made.read_at(0, &mut bytes).expect("reads");
        assert_eq!(&bytes[..3], b"abc");
        assert!(bytes[3..].iter().all(|byte| *byte == 0));
    }

    #[test]
    fn an_error_names_the_file_and_keeps_its_kind() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let disk = FileDisk::open(directory.path()).expect("opens");
        let name = FileName::new("missing.log").expect("a name");
        let error = Disk::open(&disk, &name, OpenMode::Existing).err().expect("nothing there");
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
        assert!(error.to_string().contains("missing.log"), "{error}");
    }
}
