//! Listing of a folder on this machine. That of the library fails as a whole on an entry with an
//! odd name, or on a link that leads in a circle.

use std::io::ErrorKind::NotFound;
use std::path::Path;
use std::time::UNIX_EPOCH;
use std::{fs, io};

use super::{FolderListing, ListedFile};

/// Lists a folder, which is empty if it is missing.
pub(super) fn list(folder: &Path) -> io::Result<FolderListing> {
    let mut listing = FolderListing::default();
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == NotFound => return Ok(listing),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let Ok(name) = entry.file_name().into_string() else { continue };
        match fs::metadata(entry.path()) {
            Ok(found) if found.is_dir() => listing.folders.push(name),
            Ok(found) => {
                let modified = found.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
                listing.files.push(ListedFile {
                    name,
                    size: found.len(),
                    modified_s: modified.as_secs(),
                });
            }
            // It was removed meanwhile, or links to nothing.
            Err(error) if error.kind() == NotFound => {}
            // If its name is that of a backup, reading it reports the error.
            Err(_) if entry.file_type()?.is_symlink() => listing.folders.push(name),
            Err(error) => return Err(error),
        }
    }
    Ok(listing)
}
