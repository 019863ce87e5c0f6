//! The directory of an engine, and its integrity check on opening.
//!
//! ```text
//! KIVA       "kiva engine 7\n": marker of the format, written last; a directory without it is new
//! lock       empty; locked while an engine, a snapshot or an iterator lives
//! tree/      the tree: current, v7, tables/12
//! ```
//!
//! The check changes no file, except that it removes the remains of an unfinished creation.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read};
use std::path::Path;

use kiva_durable::Audience;
use xxhash_rust::xxh3::Xxh3;

use super::{CheckedTables, Tolerance};
use crate::EngineError;
use crate::tree::error::{damaged, io_error};
use crate::tree::files::TABLES_DIR;
use crate::tree::format::manifest::{CURRENT, StoredManifest};
use crate::tree::version::TreeFormat;

/// Marker file of a complete engine.
const MARKER: &str = "KIVA";
/// Temporary name of the marker, as [`kiva_durable::write`] chooses it.
const MARKER_NEW: &str = "KIVA.new";
const LOCK_FILE: &str = "lock";
/// Directory of the tree.
pub(crate) const TREE_DIR: &str = "tree";

/// Beginning of the marker's content, followed by a number and a line end.
const FORMAT_PREFIX: &str = "kiva engine ";
/// Number of [`TreeFormat::Legacy`]. Format 1 had a write-ahead log.
const LEGACY_FORMAT: u32 = 2;
/// Number of [`TreeFormat::Separated`].
const SEPARATED_FORMAT: u32 = 4;
/// Number of [`TreeFormat::Current`]. No flipped bit turns one of the three into another.
const FORMAT: u32 = 7;

/// Tree that a directory has.
pub(crate) struct ExistingTree {
    /// Format in the marker, which is upgraded before the manifest.
    pub(crate) format: TreeFormat,
    pub(crate) manifest: StoredManifest,
    pub(crate) tables: CheckedTables,
    /// Damage that was tolerated.
    pub(crate) damage: Vec<EngineError>,
}

/// Checks the whole directory. It stays locked while the returned file is alive.
pub(in crate::tree) fn check(
    path: &Path,
    tolerance: Tolerance,
) -> Result<(Option<ExistingTree>, File), EngineError> {
    kiva_durable::create_folder(path, Audience::Umask).map_err(|e| io_error("make", path, e))?;
    let names = names(path)?;
    let complete = names.iter().any(|name| name == MARKER);
    if complete {
        check_format(&path.join(MARKER))?;
    }
    for name in &names {
        if ![MARKER, MARKER_NEW, LOCK_FILE, TREE_DIR].contains(&&name[..]) {
            return Err(EngineError::Foreign {
                path: path.join(name),
                reason: "unknown file name".to_owned(),
            });
        }
    }
    if complete && !names.iter().any(|name| name == LOCK_FILE) {
        return Err(damaged(&path.join(LOCK_FILE), "it is missing"));
    }
    let lock = lock(path)?;
    if !complete {
        remove_incomplete(path)?;
        return Ok((None, lock));
    }
    Ok((Some(check_tree(path, tolerance)?), lock))
}

/// Marks a new engine as complete, or an old one as upgraded.
pub(crate) fn write_marker(path: &Path, format: TreeFormat) -> Result<(), EngineError> {
    let number = match format {
        TreeFormat::Legacy => LEGACY_FORMAT,
        TreeFormat::Separated => SEPARATED_FORMAT,
        TreeFormat::Current => FORMAT,
    };
    let marker = path.join(MARKER);
    kiva_durable::write(&marker, format!("{FORMAT_PREFIX}{number}\n"), Audience::Umask)
        .and_then(|()| kiva_durable::sync_name(path))
        .map_err(|error| io_error("write", &marker, error))
}

fn lock(path: &Path) -> Result<File, EngineError> {
    let path_of_lock = path.join(LOCK_FILE);
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path_of_lock)
        .map_err(|error| io_error("open", &path_of_lock, error))?;
    try_lock(file, path)
}

/// Locks the opened lock file of the directory `path`.
fn try_lock(file: File, path: &Path) -> Result<File, EngineError> {
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(EngineError::InUse { path: path.to_owned() }),
        Err(TryLockError::Error(error)) => Err(io_error("lock", &path.join(LOCK_FILE), error)),
    }
}

/// Fills the empty directory `mirror` with symbolic links to the files of the engine at `path`,
/// which stays locked while the returned file is alive.
///
/// Opening an engine removes obsolete files, so it fails on a read-only disk. An engine on the
/// mirror removes only links, and never changes `path`.
pub fn mirror(path: &Path, mirror: &Path) -> Result<File, EngineError> {
    let path = &std::path::absolute(path).map_err(|error| io_error("find", path, error))?;
    let lock = path.join(LOCK_FILE);
    let lock = try_lock(File::open(&lock).map_err(|error| io_error("open", &lock, error))?, path)?;
    // Checked here too, so that an error names the damaged file instead of its link.
    check_tree(path, Tolerance::Nothing)?;
    File::create(mirror.join(LOCK_FILE))
        .and_then(|_| link_all(&path.join(MARKER), &mirror.join(MARKER)))
        .and_then(|()| link_all(&path.join(TREE_DIR), &mirror.join(TREE_DIR)))
        .map_err(|error| io_error("create links in", mirror, error))?;
    Ok(lock)
}

/// Links to a file, or to each file of a directory.
fn link_all(original: &Path, link: &Path) -> io::Result<()> {
    if !original.is_dir() {
        return std::os::unix::fs::symlink(original, link);
    }
    fs::create_dir(link)?;
    for entry in fs::read_dir(original)? {
        let name = entry?.file_name();
        link_all(&original.join(&name), &link.join(name))?;
    }
    Ok(())
}

/// Removes the remains of an unfinished creation, which cannot hold data yet.
fn remove_incomplete(path: &Path) -> Result<(), EngineError> {
    let tree = path.join(TREE_DIR);
    let tables = tree.join(TABLES_DIR);
    if tables.exists() && !names(&tables)?.is_empty() {
        return Err(damaged(&path.join(MARKER), "it is missing, but the directory has data"));
    }
    let ignore_missing = |path: &Path, done: io::Result<()>| match done {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(io_error("remove", path, e)),
        _ => Ok(()),
    };
    let marker = path.join(MARKER_NEW);
    ignore_missing(&marker, fs::remove_file(&marker))?;
    ignore_missing(&tree, fs::remove_dir_all(&tree))
}

fn check_format(path: &Path) -> Result<TreeFormat, EngineError> {
    let text = fs::read(path).map_err(|e| io_error("read", path, e))?;
    let format = std::str::from_utf8(&text)
        .ok()
        .and_then(|text| text.strip_prefix(FORMAT_PREFIX)?.strip_suffix('\n'))
        .and_then(|number| number.parse::<u32>().ok());
    match format {
        Some(FORMAT) => Ok(TreeFormat::Current),
        Some(SEPARATED_FORMAT) => Ok(TreeFormat::Separated),
        Some(LEGACY_FORMAT) => Ok(TreeFormat::Legacy),
        Some(newer) if newer > FORMAT => Err(EngineError::Foreign {
            path: path.to_owned(),
            reason: format!(
                "the data has format {newer}, and this version reads format {FORMAT}: \
                 open it with the version that wrote it, or a newer one"
            ),
        }),
        Some(1) => Err(EngineError::Foreign {
            path: path.to_owned(),
            reason: format!(
                "the data has format 1, which had a write-ahead log, and this version reads format \
                 {FORMAT}: copy the data with the version that wrote it"
            ),
        }),
        _ => Err(damaged(
            path,
            &format!("it must read \"{FORMAT_PREFIX}\", 2, 4 or 7, and a line end"),
        )),
    }
}

fn check_tree(engine: &Path, tolerance: Tolerance) -> Result<ExistingTree, EngineError> {
    let format = check_format(&engine.join(MARKER))?;
    let path = &engine.join(TREE_DIR);
    if !path.is_dir() {
        return Err(damaged(path, "the folder is missing"));
    }
    let tables = path.join(TABLES_DIR);
    for name in names(path)? {
        let manifest = name.strip_prefix('v').is_some_and(is_number);
        // `current` is written under a temporary name of this form first.
        let unfinished = name.starts_with(".tmp");
        if !(manifest || unfinished || [CURRENT, TABLES_DIR].contains(&&name[..])) {
            return Err(EngineError::Foreign {
                path: path.join(name),
                reason: "unknown file name".to_owned(),
            });
        }
    }

    if tables.exists() {
        for name in names(&tables)? {
            let path = tables.join(&name);
            if !is_number(&name) || path.is_dir() {
                return Err(EngineError::Foreign {
                    path,
                    reason: "table files have numbers as names".to_owned(),
                });
            }
        }
    }
    let manifest = StoredManifest::read(path)?;
    // An older format cannot record what the damage has cost.
    let is_strict = tolerance == Tolerance::Content && format < TreeFormat::Current;
    let tolerance = if is_strict { Tolerance::Nothing } else { tolerance };
    let mut damage = Vec::new();
    let tables = CheckedTables::new(path, &manifest, tolerance, &mut damage)?;
    Ok(ExistingTree { format, manifest, tables, damage })
}

fn is_number(name: &str) -> bool {
    name.parse::<u64>().is_ok_and(|number| name == number.to_string())
}

/// File names in order. A name that is not UTF-8 is foreign.
pub(crate) fn names(path: &Path) -> Result<Vec<String>, EngineError> {
    let failed = |e| io_error("list", path, e);
    let mut names = Vec::new();
    for entry in fs::read_dir(path).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name();
        match name.into_string() {
            Ok(name) => names.push(name),
            Err(name) => {
                return Err(EngineError::Foreign {
                    path: path.join(name),
                    reason: "unknown file name".to_owned(),
                });
            }
        }
    }
    names.sort_unstable();
    Ok(names)
}

/// Verifies the checksum of a whole file.
pub(crate) fn check_whole(path: &Path, checksum: u128) -> Result<(), EngineError> {
    let failed = |error| io_error("read", path, error);
    let mut file = File::open(path).map_err(failed)?;
    let mut hasher = Xxh3::new();
    let mut block = vec![0; 256 * 1024];
    loop {
        match file.read(&mut block).map_err(failed)? {
            0 => break,
            read => hasher.update(&block[..read]),
        }
    }
    if hasher.digest128() == checksum {
        Ok(())
    } else {
        Err(damaged(path, "its checksum does not match"))
    }
}
