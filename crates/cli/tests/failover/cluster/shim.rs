//! Wrong clocks and hung disks of single processes, through the preloaded library `shim.c`.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::net::run;

/// Positions of the fields of `struct control`.
const CLOCK_SHIFT: u64 = 0;
const SYNCS_HANG: u64 = 8;

/// Compiles the library into `directory`, and returns its path.
pub(super) fn compile(directory: &Path) -> Result<PathBuf, String> {
    let source = directory.join("shim.c");
    let library = directory.join("shim.so");
    fs::write(&source, include_str!("shim.c")).expect("a writable directory");
    run(&format!("cc -shared -fPIC -O1 -o {} {} -ldl", library.display(), source.display()))?;
    Ok(library)
}

/// File that the library of one process maps into memory.
pub(super) struct ShimControl {
    library: PathBuf,
    path: PathBuf,
    file: File,
}

impl ShimControl {
    pub(super) fn create(library: PathBuf, path: PathBuf) -> Self {
        let file = File::create(&path).expect("a writable directory");
        let control = Self { library, path, file };
        control.repair();
        control
    }

    /// Returns the command prefix that runs a process under this control.
    pub(super) fn prefix(&self) -> [String; 3] {
        [
            "env".to_owned(),
            format!("LD_PRELOAD={}", self.library.display()),
            format!("KIVA_SHIM_CONTROL={}", self.path.display()),
        ]
    }

    pub(super) fn shift_clock(&self, seconds: i64) {
        self.set(CLOCK_SHIFT, seconds);
    }

    pub(super) fn hang_syncs(&self) {
        self.set(SYNCS_HANG, 1);
    }

    pub(super) fn repair(&self) {
        self.set(CLOCK_SHIFT, 0);
        self.set(SYNCS_HANG, 0);
    }

    fn set(&self, position: u64, value: i64) {
        self.file.write_all_at(&value.to_ne_bytes(), position).expect("a writable file");
    }
}
