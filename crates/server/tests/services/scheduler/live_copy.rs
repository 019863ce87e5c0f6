//! Copy of the directory of a running member.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io};

/// Copies the files as a kill at this moment would leave them. The copy is repeated until no file
/// has changed meanwhile.
pub(super) fn copy(from: &Path, to: &Path) {
    for _ in 0..100 {
        let before = listing(from);
        let copied = copy_once(from, to);
        if copied.is_ok() && before.is_ok_and(|before| listing(from).is_ok_and(|now| now == before))
        {
            return;
        }
        fs::remove_dir_all(to).unwrap();
    }
    panic!("{} is never at rest", from.display());
}

fn copy_once(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_once(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

/// All files with their sizes and modification times.
fn listing(path: &Path) -> io::Result<BTreeMap<PathBuf, (u64, SystemTime)>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            files.extend(listing(&entry.path())?);
        } else {
            let metadata = entry.metadata()?;
            files.insert(entry.path(), (metadata.len(), metadata.modified()?));
        }
    }
    Ok(files)
}
