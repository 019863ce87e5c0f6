//! Files and folders that outlast a power failure, once the call that makes them has returned.
//!
//! A sync of a file covers only its contents. Its name is part of its folder, which needs a sync of
//! its own, and so does the name of each new folder above it.
//!
//! Only a [read from the device](DeviceFile) shows what a file would hold after such a failure.

mod device;

use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind::{AlreadyExists, InvalidInput, PermissionDenied, Unsupported};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

pub use crate::device::DeviceFile;

/// Users who may use a new file or folder.
#[derive(Clone, Copy)]
pub enum Audience {
    /// Only its owner.
    Owner,
    /// All whom the umask allows.
    Umask,
}

impl Audience {
    fn folder_mode(self) -> u32 {
        match self {
            Self::Owner => 0o700,
            Self::Umask => 0o777,
        }
    }
}

/// File under a temporary name, until it is complete. Dropping it removes it.
pub struct PendingFile {
    file: File,
    temporary: PathBuf,
    target: PathBuf,
    is_renamed: bool,
}

impl PendingFile {
    /// Creates the file beside its target, with this further extension. If the target exists, it
    /// gets the same permissions.
    pub fn create(target: &Path, extension: &str, audience: Audience) -> io::Result<Self> {
        let temporary = target.with_added_extension(extension);
        // A killed process may have left one, with other permissions.
        if temporary.symlink_metadata().is_ok() {
            fs::remove_file(&temporary)?;
        }
        let mode = audience.folder_mode() & 0o666;
        let file = File::options().write(true).create_new(true).mode(mode).open(&temporary)?;
        let pending = Self { file, temporary, target: target.into(), is_renamed: false };
        if let Ok(replaced) = fs::metadata(target) {
            pending.file.set_permissions(replaced.permissions())?;
        }
        Ok(pending)
    }

    /// Returns the file to write to.
    pub fn file(&mut self) -> &mut File {
        &mut self.file
    }

    /// Replaces the target. After a crash that has either its old contents, or all new ones.
    pub fn finish(mut self) -> io::Result<()> {
        self.file.sync_all()?;
        rename(&self.temporary, &self.target)?;
        self.is_renamed = true;
        Ok(())
    }
}

impl Drop for PendingFile {
    fn drop(&mut self) {
        if !self.is_renamed {
            // If this fails, the name still marks the file as incomplete.
            let _ = fs::remove_file(&self.temporary);
        }
    }
}

/// Creates or replaces a file as a whole, by way of `NAME.new`.
pub fn write(path: &Path, contents: impl AsRef<[u8]>, audience: Audience) -> io::Result<()> {
    let mut pending = PendingFile::create(path, "new", audience)?;
    pending.file().write_all(contents.as_ref())?;
    pending.finish()
}

/// Renames a file, a link or a folder whose contents are durable.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_name(to)?;
    if folder_of(from) == folder_of(to) { Ok(()) } else { sync_name(from) }
}

/// Creates a folder, and all missing ones above it.
pub fn create_folder(path: &Path, audience: Audience) -> io::Result<()> {
    if path.as_os_str().is_empty() || path.is_dir() {
        return Ok(());
    }
    // The error for a file in the way comes from the folder below it: "not a directory".
    if let Some(above) = path.parent().filter(|above| !above.exists()) {
        create_folder(above, audience)?;
    }
    match DirBuilder::new().mode(audience.folder_mode()).create(path) {
        // Another process has created it meanwhile, and may not have synced it yet.
        Err(error) if error.kind() == AlreadyExists && path.is_dir() => {}
        created => created?,
    }
    sync_name(path)
}

/// Makes the name of a file or folder durable. Does nothing in a folder that the user may not list,
/// or on a file system without syncs of folders, such as some network shares.
pub fn sync_name(path: &Path) -> io::Result<()> {
    match File::open(folder_of(path)).and_then(|folder| folder.sync_all()) {
        Err(error) if matches!(error.kind(), PermissionDenied | InvalidInput | Unsupported) => {
            Ok(())
        }
        synced => synced,
    }
}

fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn a_file_is_replaced_as_a_whole_and_stays_private() {
        let folder = tempfile::tempdir().unwrap();
        let [path, temporary] = ["a.csv", "a.csv.new"].map(|name| folder.path().join(name));
        fs::write(&temporary, "left by a crash").unwrap();
        write(&path, "old", Audience::Owner).unwrap();

        let mut pending = PendingFile::create(&path, "new", Audience::Umask).unwrap();
        pending.file().write_all(b"half").unwrap();
        assert_eq!(mode(&temporary), 0o600);
        drop(pending);
        assert_eq!((fs::read(&path).unwrap(), temporary.exists()), (b"old".into(), false));

        write(&path, "new", Audience::Umask).unwrap();
        assert_eq!((fs::read(&path).unwrap(), mode(&path)), (b"new".into(), 0o600));
    }

    #[test]
    fn missing_folders_are_created_but_not_below_a_file() {
        let folder = tempfile::tempdir().unwrap();
        let create = |name| create_folder(&folder.path().join(name), Audience::Owner);
        create("a/b").and_then(|()| create("a/b")).unwrap();
        assert_eq!(["a", "a/b"].map(|name| mode(&folder.path().join(name))), [0o700; 2]);
        fs::write(folder.path().join("file"), "").unwrap();
        assert_eq!(create("file/a/b").unwrap_err().kind(), io::ErrorKind::NotADirectory);
    }
}
