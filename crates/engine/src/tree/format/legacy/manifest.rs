//! Legacy manifests, and the check of legacy tables before the library opens them.
//!
//! Both use one container format: sections, with a table of contents at the end (little-endian):
//!
//! ```text
//! file     = section* contents trailer
//! contents = "TOC!" count(4) (position(8) length(8) name_length(2) name)*
//! trailer  = "SFA!" 01 00 xxh3_128(contents)(16) position(8) length(8)
//! ```
//!
//! The library trusts its files. So tables up to [`TABLE_BYTES_FULL_CHECK`] are verified as a
//! whole, and of larger ones all but the data blocks, which are verified when they are read.

use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;
use std::sync::atomic::Ordering;

use bytes::BufMut;
use xxhash_rust::xxh3::xxh3_128;

use crate::EngineError;
use crate::limits::TABLE_BYTES_FULL_CHECK;
use crate::tree::error::{damaged, io_error};
use crate::tree::format::encoding::ByteReader;
use crate::tree::format::manifest::StoredManifest;
use crate::tree::recovery::integrity::check_whole;
use crate::tree::version::{Height, L0, TreeVersion};

const TRAILER_SIZE: usize = 4 + 1 + 1 + 16 + 8 + 8;
const BLOCK_HEADER_SIZE: usize = 4 + 1 + 16 + 4 + 4 + 4;
const BLOCK_MAGIC: &[u8] = b"LSM\x03";

/// Sections of a table that consist of checksummed blocks only.
const BLOCK_SECTIONS: [&[u8]; 5] = [b"index", b"tli", b"filter", b"filter_tli", b"meta"];

/// A table as listed in the manifest.
pub(crate) struct ManifestTable {
    pub(crate) id: u64,
    pub(crate) height: Height,
    pub(crate) checksum: u128,
    pub(crate) base_seqno: u64,
}

struct ArchiveSection {
    name: Vec<u8>,
    position: u64,
    length: u64,
}

/// Encodes a version in the legacy format.
pub(crate) fn encode(version: &TreeVersion) -> Vec<u8> {
    let mut tables = vec![L0 as u8 + 1];
    for level in (0..=L0).rev() {
        let runs = version.families[0].0.iter().filter(|(height, _)| L0.min(*height) == level);
        tables.put_u8(runs.clone().count().try_into().expect("flushes block at fewer runs"));
        for (_, run) in runs {
            tables.put_u32_le(run.count as u32);
            for file in run.tables().map(|table| &table.file) {
                let legacy = file.legacy.as_ref().expect("a legacy version has legacy tables");
                tables.put_u64_le(file.id());
                tables.put_u8(0);
                tables.put_u128_le(file.meta.checksum);
                tables.put_u64_le(legacy.base_seqno.load(Ordering::Relaxed));
            }
        }
    }
    archive(&[
        ("format_version", &[3]),
        ("crate_version", b"3.1.10"),
        ("tree_type", &[0]),
        ("level_count", &tables[..1]),
        ("filter_hash_type", &[0]),
        ("tables", &tables),
        ("blob_files", &[0; 4]),
        ("blob_gc_stats", &[0; 4]),
    ])
}

fn archive(sections: &[(&str, &[u8])]) -> Vec<u8> {
    let mut file = Vec::new();
    let mut contents = b"TOC!".to_vec();
    contents.put_u32_le(sections.len() as u32);
    for (name, bytes) in sections {
        contents.put_u64_le(file.len() as u64);
        contents.put_u64_le(bytes.len() as u64);
        contents.put_u16_le(name.len() as u16);
        contents.put_slice(name.as_bytes());
        file.put_slice(bytes);
    }
    let position = file.len() as u64;
    file.put_slice(&contents);
    file.put_slice(b"SFA!\x01\0");
    file.put_u128_le(xxh3_128(&contents));
    file.put_u64_le(position);
    file.put_u64_le(contents.len() as u64);
    file
}

/// Returns the tables of a legacy manifest.
pub(crate) fn list_tables(manifest: &StoredManifest) -> Result<Vec<ManifestTable>, EngineError> {
    let sections = contents(&manifest.path)?;
    let tables = sections.iter().find(|section| section.name == b"tables").and_then(|section| {
        let start = usize::try_from(section.position).ok()?;
        let length = usize::try_from(section.length).ok()?;
        tables_of(manifest.bytes.get(start..start.checked_add(length)?)?)
    });
    tables.ok_or_else(|| damaged(&manifest.path, "its list of tables cannot be read"))
}

fn tables_of(section: &[u8]) -> Option<Vec<ManifestTable>> {
    let mut fields = ByteReader(section);
    let mut runs = Vec::new();
    for level in (0..fields.u8()?).rev() {
        for _run in 0..fields.u8()? {
            let tables = (0..fields.u32()?)
                .map(|_| Some((fields.u64()?, fields.u8()?, fields.u128()?, fields.u64()?)));
            runs.push((Height::from(level), tables.collect::<Option<Vec<_>>>()?));
        }
    }
    // The format allows several runs in any level.
    let mut tables = Vec::new();
    let mut free = 0;
    for (level, run) in runs.into_iter().rev() {
        let height = level.max(free);
        free = height + 1;
        for (id, _kind_of_checksum, checksum, base_seqno) in run {
            tables.push(ManifestTable { id, height, checksum, base_seqno });
        }
    }
    Some(tables)
}

/// Verifies a table as far as opening requires.
pub(crate) fn check_table(path: &Path, checksum: u128) -> Result<(), EngineError> {
    let size = match fs::metadata(path) {
        Ok(metadata) if metadata.is_file() => metadata.len(),
        Ok(_) => return Err(damaged(path, "it must be a file")),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            return Err(damaged(path, "it is missing, but the manifest lists it"));
        }
        Err(error) => return Err(io_error("inspect", path, error)),
    };
    if size <= TABLE_BYTES_FULL_CHECK {
        return check_whole(path, checksum);
    }
    for section in contents(path)? {
        if BLOCK_SECTIONS.contains(&&section.name[..]) {
            check_blocks(path, &section)?;
        }
    }
    Ok(())
}

/// Reads and verifies the table of contents.
fn contents(path: &Path) -> Result<Vec<ArchiveSection>, EngineError> {
    let failed = |error| io_error("read", path, error);
    let mut file = File::open(path).map_err(failed)?;
    let size = file.metadata().map_err(failed)?.len();
    let truncated = || damaged(path, "its footer is invalid");
    let trailer_at = size.checked_sub(TRAILER_SIZE as u64).ok_or_else(truncated)?;
    let mut trailer = [0; TRAILER_SIZE];
    file.seek(SeekFrom::Start(trailer_at)).map_err(failed)?;
    file.read_exact(&mut trailer).map_err(failed)?;
    let mut fields = ByteReader(&trailer);
    let (Some(b"SFA!\x01\0"), Some(checksum), Some(position), Some(length)) =
        (fields.bytes(6), fields.u128(), fields.u64(), fields.u64())
    else {
        return Err(truncated());
    };
    if position.checked_add(length) != Some(trailer_at) {
        return Err(truncated());
    }
    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(position)).map_err(failed)?;
    file.take(length).read_to_end(&mut bytes).map_err(failed)?;
    if xxh3_128(&bytes) != checksum {
        return Err(damaged(path, "the checksum of its index does not match"));
    }
    sections(&bytes).ok_or_else(|| damaged(path, "its index cannot be read"))
}

fn sections(bytes: &[u8]) -> Option<Vec<ArchiveSection>> {
    let mut fields = ByteReader(bytes);
    fields.bytes(4).filter(|magic| *magic == b"TOC!")?;
    let count = fields.u32()?;
    let mut sections = Vec::new();
    for _ in 0..count {
        let position = fields.u64()?;
        let length = fields.u64()?;
        let name_length = fields.u16()?;
        sections.push(ArchiveSection {
            name: fields.bytes(name_length.into())?.to_vec(),
            position,
            length,
        });
    }
    Some(sections)
}

/// Verifies a section that consists of blocks: `"LSM" 03 kind(1) xxh3_128(data)(16) length(4)
/// unpacked(4) xxh3(header)(4) data`.
fn check_blocks(path: &Path, section: &ArchiveSection) -> Result<(), EngineError> {
    let failed = |error| io_error("read", path, error);
    let mut bytes = Vec::new();
    let mut file = File::open(path).map_err(failed)?;
    file.seek(SeekFrom::Start(section.position)).map_err(failed)?;
    file.take(section.length).read_to_end(&mut bytes).map_err(failed)?;
    let name = String::from_utf8_lossy(&section.name);
    let mut fields = ByteReader(&bytes);
    while !fields.0.is_empty() {
        let at = section.position + (bytes.len() - fields.0.len()) as u64;
        let bad = || damaged(path, &format!("a block of its {name} section, at byte {at}"));
        let header = fields.bytes(BLOCK_HEADER_SIZE).ok_or_else(bad)?;
        let (head, sum) = header.split_last_chunk::<4>().ok_or_else(bad)?;
        let mut head_fields = ByteReader(head);
        let magic = head_fields.bytes(BLOCK_MAGIC.len());
        let _kind = head_fields.u8();
        let (Some(checksum), Some(length)) = (head_fields.u128(), head_fields.u32()) else {
            return Err(bad());
        };
        let data = fields.bytes(length as usize).ok_or_else(bad)?;
        if magic != Some(BLOCK_MAGIC)
            || xxh3_128(head) as u32 != u32::from_le_bytes(*sum)
            || xxh3_128(data) != checksum
        {
            return Err(bad());
        }
    }
    Ok(())
}
