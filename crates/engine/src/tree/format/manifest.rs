//! The manifest, a log of version edits, and the file `current`, which says how much of it counts.
//!
//! ```text
//! current = number(8) length(8) xxh3_64(8) 01     the first `length` bytes of v<number>
//!         | number(8) xxh3_128(16) 00             all of v<number>, in the legacy format
//! ```
//!
//! An edit is appended and synced, and then `current` is overwritten, within one sector, and
//! synced. The second sync is what tells a torn append from a damaged or truncated manifest: losing
//! the last edit in silence would lose data that the Raft log no longer has. A manifest that has
//! grown is replaced by one with a single edit, as is the one that an engine finds when it opens.

pub(crate) mod edits;

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kiva_durable::DeviceFile;
use xxhash_rust::xxh3::{Xxh3, xxh3_64, xxh3_128};

use super::encoding::ByteReader;
use super::legacy;
use crate::knobs::MANIFEST_BYTES_MIN;
use crate::stats::WriteJob;
use crate::tree::error::{Result, damaged, read_error};
use crate::tree::files::FileStore;
use crate::tree::version::{TreeFormat, VersionBuilder};

pub(crate) const CURRENT: &str = "current";
/// Name of `current` before it is complete. Older binaries know the prefix.
const CURRENT_NEW: &str = ".tmp-current";

/// Last byte of `current` for a manifest in the legacy format.
const LEGACY_TAG: u8 = 0;
/// The same for a log of edits.
const LOG_TAG: u8 = 1;

/// The verified manifest of a directory.
pub(crate) struct StoredManifest {
    pub(crate) number: u64,
    pub(crate) path: PathBuf,
    /// The legacy format, or else the oldest with a log of edits.
    pub(crate) format: TreeFormat,
    pub(crate) bytes: Vec<u8>,
}

impl StoredManifest {
    pub(crate) fn read(directory: &Path) -> Result<Self> {
        let read = |path: &Path| DeviceFile::read(path).map_err(|error| read_error(path, error));
        let current = read(&directory.join(CURRENT))?;
        let mut fields = ByteReader(&current);
        let (number, proof, format) = match (fields.u64(), fields.u128(), fields.0) {
            (Some(number), Some(proof), [LEGACY_TAG]) => (number, proof, TreeFormat::Legacy),
            (Some(number), Some(proof), [LOG_TAG]) => (number, proof, TreeFormat::Separated),
            _ => {
                let reason = "it must have 25 bytes, and the last must be 0 or 1";
                return Err(damaged(&directory.join(CURRENT), reason));
            }
        };
        let path = path_of(directory, number);
        if !path.exists() {
            return Err(damaged(&path, "it is missing, or `current` has the wrong number"));
        }
        let mut bytes = read(&path)?;
        let found = match format {
            TreeFormat::Legacy => xxh3_128(&bytes),
            TreeFormat::Separated | TreeFormat::Current => {
                // Bytes beyond the length are an edit that was never committed.
                bytes.truncate(proof as u64 as usize);
                length_and_checksum(bytes.len() as u64, xxh3_64(&bytes))
            }
        };
        if found != proof {
            return Err(damaged(&path, "its checksum is not the one in `current`"));
        }
        Ok(Self { number, path, format, bytes })
    }
}

/// Writer of manifests.
pub(crate) struct ManifestWriter {
    store: Arc<FileStore>,
    number: u64,
    /// The current manifest, if edits can be appended to it.
    log: Option<ManifestLog>,
}

struct ManifestLog {
    file: File,
    len: u64,
    /// Length from which it is replaced.
    len_max: u64,
    checksum: Box<Xxh3>,
}

/// Edit that is on disk and does not count yet.
pub(crate) struct PreparedEdit {
    number: u64,
    log: Option<ManifestLog>,
    current: Vec<u8>,
}

impl ManifestWriter {
    pub(crate) fn new(store: Arc<FileStore>, number: u64) -> Self {
        Self { store, number, log: None }
    }

    /// Writes an edit. After an error the old version still holds, and another edit may follow.
    pub(crate) fn prepare(
        &mut self,
        VersionBuilder { version, edit }: &VersionBuilder,
        is_listed: &dyn Fn(u64) -> bool,
    ) -> Result<PreparedEdit> {
        // The log comes back only with the commit. After an error its end is unknown, and the next
        // edit starts a new manifest.
        if let Some(log) =
            self.log.take().filter(|log| !MANIFEST_BYTES_MIN.crossed_if(log.len >= log.len_max))
        {
            let added = edit.added.iter().map(|(height, table)| (*height, table));
            let lost = edit.changes_lost.then(|| edits::listed_spans(version));
            let bytes =
                edits::encode(version.format, lost.as_deref(), &edit.removed, added, is_listed);
            self.write(&log.file, &path_of(&self.store.directory, self.number), &bytes, log.len)?;
            return Ok(log.appended(self.number, &bytes));
        }
        let directory = &self.store.directory;
        let number = self.number + 1;
        let prepared = if version.format == TreeFormat::Legacy {
            let bytes = legacy::manifest::encode(version);
            self.create(&path_of(directory, number), &bytes)?;
            PreparedEdit {
                number,
                log: None,
                current: encode_current(number, xxh3_128(&bytes), LEGACY_TAG),
            }
        } else {
            let lost = Some(edits::listed_spans(version)).filter(|lost| !lost.is_empty());
            let bytes =
                edits::encode(version.format, lost.as_deref(), &[], version.tables(), &|_| false);
            let file = self.create(&path_of(directory, number), &bytes)?;
            let len_max = MANIFEST_BYTES_MIN.get().max(4 * bytes.len() as u64);
            ManifestLog { file, len: 0, len_max, checksum: Box::default() }.appended(number, &bytes)
        };
        self.create(&directory.join(CURRENT_NEW), &prepared.current)?;
        self.store.sync_directory(directory)?;
        Ok(prepared)
    }

    /// Makes the edit count. After an error it is unknown whether it does.
    pub(crate) fn commit(&mut self, prepared: PreparedEdit) -> Result<()> {
        let store = &self.store;
        let directory = &self.store.directory;
        let path = directory.join(CURRENT);
        if prepared.number == self.number {
            let file = store.io("open", &path, || File::options().write(true).open(&path))?;
            self.write(&file, &path, &prepared.current, 0)?;
        } else {
            store.io("replace", &path, || fs::rename(directory.join(CURRENT_NEW), &path))?;
            store.sync_directory(directory)?;
            // Otherwise the next opening removes it.
            let _ = fs::remove_file(path_of(directory, self.number));
        }
        self.number = prepared.number;
        self.log = prepared.log;
        Ok(())
    }

    /// Checks that a restart would find the current version. Otherwise the next edit begins a new
    /// manifest.
    pub(crate) fn verify(&mut self) -> Result<()> {
        let verified = StoredManifest::read(&self.store.directory).and_then(|stored| {
            let is_current = stored.number == self.number
                && self.log.as_ref().is_none_or(|log| log.len == stored.bytes.len() as u64);
            is_current.then_some(()).ok_or_else(|| damaged(&stored.path, "it lacks edits"))
        });
        verified.inspect_err(|_| self.log = None)
    }

    fn create(&self, path: &Path, bytes: &[u8]) -> Result<File> {
        let file = self.store.io("create", path, || File::create(path))?;
        self.write(&file, path, bytes, 0).map(|()| file)
    }

    fn write(&self, file: &File, path: &Path, bytes: &[u8], offset: u64) -> Result<()> {
        self.store.io("write", path, || file.write_all_at(bytes, offset))?;
        self.store.count_written(WriteJob::Manifest, bytes.len() as u64);
        self.store.io("sync", path, || file.sync_data())
    }
}

impl ManifestLog {
    fn appended(mut self, number: u64, bytes: &[u8]) -> PreparedEdit {
        self.checksum.update(bytes);
        self.len += bytes.len() as u64;
        let proof = length_and_checksum(self.len, self.checksum.digest());
        PreparedEdit { number, log: Some(self), current: encode_current(number, proof, LOG_TAG) }
    }
}

fn length_and_checksum(len: u64, checksum: u64) -> u128 {
    u128::from(checksum) << 64 | u128::from(len)
}

fn encode_current(number: u64, proof: u128, format: u8) -> Vec<u8> {
    [&number.to_le_bytes()[..], &proof.to_le_bytes(), &[format]].concat()
}

fn path_of(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("v{number}"))
}
