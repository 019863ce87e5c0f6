//! Recovery of the current version when an engine opens.
//!
//! The manifest has all that the tree needs to know of a table, so a file is opened by its first
//! read, and a block verified by each. Opening checks the size of every file, and the content of
//! small ones as far as that takes no time.

pub(crate) mod integrity;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use self::integrity::{check_whole, names};
use super::Options;
use super::error::{Result, damaged, io_error, read_error};
use super::files::{FileFormat, FileGuard, FileStore, TABLES_DIR, TreeFile};
use super::format::legacy::LegacyTable;
use super::format::legacy::manifest::{self as legacy, ManifestTable};
use super::format::manifest::edits::{self, ManifestContent};
use super::format::manifest::{CURRENT, StoredManifest};
use super::format::table::Sstable;
use super::format::table::stats::TableStats;
use super::version::{TreeFormat, TreeVersion};
use crate::EngineError;
use crate::knobs::{STARTUP_CHECK_BYTES, TABLE_BYTES_FULL_CHECK};

/// Tables of a manifest, whose files have been checked.
pub(super) enum CheckedTables {
    Legacy(Vec<ManifestTable>),
    Current(ManifestContent),
}

/// Damage to tables and blob files that does not keep an engine from opening.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tolerance {
    Nothing,
    /// Files that cannot be read, but for legacy tables, which have to be opened.
    Content,
    Anything,
}

impl Tolerance {
    pub(super) fn of(options: &Options) -> Self {
        if options.quarantines_damage { Self::Content } else { Self::Nothing }
    }
}

impl CheckedTables {
    /// Checks the files of the tree in `directory`, and changes none. Adds the tolerated damage to
    /// `found`.
    pub(super) fn new(
        directory: &Path,
        manifest: &StoredManifest,
        tolerance: Tolerance,
        found: &mut Vec<EngineError>,
    ) -> Result<Self> {
        let path_of = |id: u64| directory.join(TABLES_DIR).join(id.to_string());
        if manifest.format == TreeFormat::Legacy {
            let tables = legacy::list_tables(manifest)?;
            tables.iter().try_for_each(|it| legacy::check_table(&path_of(it.id), it.checksum))?;
            return Ok(Self::Legacy(tables));
        }
        let content = edits::replay(&manifest.bytes)
            .ok_or_else(|| damaged(&manifest.path, "its list of tables cannot be read"))?;
        let mut tolerate = |checked: Result<()>, needed: Tolerance| match checked {
            Err(error) if error.is_unreadable() && tolerance >= needed => {
                found.push(error);
                Ok(())
            }
            other => other,
        };
        let mut budget = STARTUP_CHECK_BYTES.get();
        // Ids ascend, so the budget goes to the newest files.
        for (id, file) in content.files.iter().rev() {
            let path = path_of(*id);
            let size = check_size(&path, file.size);
            if file.format == FileFormat::Legacy {
                let checked = size.and_then(|()| legacy::check_table(&path, file.checksum));
                tolerate(checked, Tolerance::Anything)?;
            } else if size.is_err() {
                tolerate(size, Tolerance::Content)?;
            } else if !TABLE_BYTES_FULL_CHECK.is_exceeded(file.size)
                && !STARTUP_CHECK_BYTES.crossed_if(file.size > budget)
            {
                // A tiny file still costs a seek.
                budget = budget.saturating_sub(file.size.max(TABLE_BYTES_FULL_CHECK.get() / 8));
                tolerate(check_whole(&path, file.checksum), Tolerance::Content)?;
            }
        }
        Ok(Self::Current(content))
    }

    pub(super) fn open(self, store: &Arc<FileStore>) -> Result<TreeVersion> {
        let content = match self {
            Self::Current(content) => content,
            Self::Legacy(tables) => {
                let mut version = TreeVersion::new(TreeFormat::Legacy);
                for ManifestTable { id, height, checksum, base_seqno } in tables {
                    let guard = FileGuard::existing(store, id);
                    let table = Arc::new(LegacyTable::open(guard, checksum, base_seqno)?);
                    if version.families[0].run(height).is_some_and(|it| it.overlaps(&table.span)) {
                        return Err(damaged(&store.path_of(id), "it overlaps a table of its run"));
                    }
                    version.insert(height, &table);
                }
                return Ok(version);
            }
        };
        let mut files = BTreeMap::new();
        for (id, meta) in content.files {
            let guard = FileGuard::existing(store, id);
            let file = match meta.format {
                FileFormat::Legacy => LegacyTable::open(guard, meta.checksum, 0)?.file,
                _ => Arc::new(TreeFile { meta, legacy: None, guard }),
            };
            files.insert(id, file);
        }
        let mut version = TreeVersion::new(TreeFormat::Separated);
        version.lost = content.lost.into_iter().collect();
        version.unreadable = content.unreadable.into_iter().collect();
        for ((height, _), listed) in content.tables {
            let blobs: Vec<_> =
                listed.blobs.iter().map(|(id, bytes)| (files[id].clone(), *bytes)).collect();
            let file = files[&listed.file].clone();
            let span = listed.span;
            let totals = listed.totals;
            let is_estimated = span != file.meta.span && !blobs.is_empty();
            let stats = listed.stats.unwrap_or_else(|| TableStats::new(is_estimated, None));
            version.insert(height, &Arc::new(Sstable { file, span, totals, blobs, stats }));
        }
        Ok(version)
    }
}

fn check_size(path: &Path, expected: u64) -> Result<()> {
    match path.metadata().map_err(|error| read_error(path, error))?.len() {
        size if size == expected => Ok(()),
        size => Err(damaged(path, &format!("it has {size} bytes, not {expected}"))),
    }
}

/// Removes the remains of interrupted work, and sets the id of the next file.
pub(super) fn remove_unlisted(
    store: &FileStore,
    version: &TreeVersion,
    manifest: &Path,
) -> Result<()> {
    let files = version.tables().flat_map(|(_, table)| table.files());
    let listed = BTreeSet::from_iter(files.map(|(file, _)| file.id()));
    // A missing file may come back, and keeps its id.
    let named = listed.iter().chain(version.lost.files());
    store.next_id.fetch_max(named.max().map_or(0, |id| id.saturating_add(1)), Ordering::Relaxed);
    let mut unused = Vec::new();
    for id in names(&store.directory.join(TABLES_DIR))?.iter().flat_map(|it| it.parse::<u64>()) {
        store.next_id.fetch_max(id.saturating_add(1), Ordering::Relaxed);
        unused.extend((!listed.contains(&id)).then_some(id));
    }
    let mut unlisted = Vec::new();
    for name in names(&store.directory)? {
        if name != CURRENT && name != TABLES_DIR && !manifest.ends_with(&name) {
            unlisted.push(store.directory.join(name));
        }
    }
    // The last process may have died before it synced `current`. The version before must not come
    // back after a power failure, when its files and the log have been removed.
    let current = store.directory.join(CURRENT);
    if !current.is_symlink() {
        store.io("sync", &current, || fs::File::open(&current)?.sync_all())?;
        store.sync_directory(&store.directory)?;
    }
    store.quarantine(&version.lost);
    for id in unused {
        store.remove_unused(id);
    }
    unlisted.iter().try_for_each(|it| fs::remove_file(it).map_err(|e| io_error("remove", it, e)))
}
