//! Modes of new files. Data, backups and exports are for their owner only.
//!
//! The umask also covers the files that libraries create.

use std::fs::{File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::sync::OnceLock;

use rustix::fs::Mode;
use rustix::process::umask;

/// Umask with which the process was started.
static INHERITED: OnceLock<Mode> = OnceLock::new();

/// Gives all new directories the mode 0700, and all new files 0600.
pub(crate) fn make_private() {
    INHERITED.get_or_init(|| umask(Mode::RWXG | Mode::RWXO));
}

/// Gives a new file without secrets the mode that the inherited umask allows.
pub(crate) fn share(file: &File) {
    let Some(inherited) = INHERITED.get() else { return };
    let mode = Mode::from_raw_mode(0o666).difference(*inherited).as_raw_mode();
    // Some file systems have no modes.
    #[allow(clippy::useless_conversion, reason = "a mode has 16 bits on macOS")]
    let _ = file.set_permissions(Permissions::from_mode(mode.into()));
}
