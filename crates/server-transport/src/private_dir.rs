//! Keeps the folders of a data directory from other local users: they have all values, password
//! hashes, and the key that signs tokens.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use kiva_durable::Audience;

use crate::replicas::{ENGINE_FOLDER, LOG_FOLDER, SNAPSHOT_FOLDER};

/// Bits of a mode for those who are neither the owner nor in the group.
const OTHERS: u32 = 0o007;

/// Creates the folder of the engine in a directory, and all missing ones above it, for the owner
/// only. Existing folders of the replicas are closed to others; access of the group may be
/// intended, and stays.
pub fn create_engine_folder(directory: &Path) -> io::Result<()> {
    kiva_durable::create_folder(&directory.join(ENGINE_FOLDER), Audience::Owner)?;
    for folder in [ENGINE_FOLDER, LOG_FOLDER, SNAPSHOT_FOLDER] {
        let path = directory.join(folder);
        let Ok(mode) = fs::metadata(&path).map(|it| it.permissions().mode()) else { continue };
        if mode & OTHERS == 0 {
            continue;
        }
        let closed = fs::set_permissions(&path, Permissions::from_mode(mode & !OTHERS));
        let path = path.display();
        match closed {
            Ok(()) => tracing::info!(%path, "closed a folder to other users"),
            Err(error) => {
                tracing::warn!(%path, %error, "every user can read this folder: run chmod o-rwx");
            }
        }
    }
    Ok(())
}
