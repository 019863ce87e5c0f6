//! Files of bbolt, etcd's B+tree: written from sorted pairs, and read in order.
//!
//! ```text
//! page     id(8) flags(2) count(2) overflow(4) elements, then their keys and values
//! leaf     flags(4) offset(4) key size(4) value size(4)      the offset counts from the element
//! branch   offset(4) key size(4) child(8)
//! bucket   root(8) sequence(8), followed by its only page if the root is 0
//! meta     magic(4) version(4) page size(4) flags(4) bucket freelist(8) pages(8) txid(8) FNV-1a(8)
//! ```
//!
//! Numbers are little-endian. Pages 0 and 1 are meta pages; the valid one with the higher
//! transaction id counts, and names the bucket of all buckets.

use std::io::{self, Read, Seek, SeekFrom, Write};

use bytes::{BufMut, Bytes};

use super::{BackupResult, EtcdBackupError};

const PAGE_SIZE: usize = 4096;
/// Size of a page header, of an element, and of a bucket.
const UNIT: usize = 16;
const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
/// Size of a meta page's fields before the checksum.
const META_SIZE: usize = 56;

const BRANCH: u16 = 1;
const LEAF: u16 = 2;
const META: u16 = 4;
const FREELIST: u16 = 16;

/// Writer of buckets, which have to come in the order of their names.
pub(super) struct BoltWriter<W> {
    file: W,
    pages: u64,
    /// Unwritten node of each level, the leaf first. The values of a branch are page ids.
    levels: Vec<BoltNode>,
    buckets: BoltNode,
}

#[derive(Default)]
struct BoltNode {
    pairs: Vec<(Vec<u8>, Vec<u8>)>,
    size: usize,
}

impl<W: Write + Seek> BoltWriter<W> {
    pub(super) fn new(mut file: W) -> io::Result<Self> {
        file.write_all(&[0; 2 * PAGE_SIZE])?;
        let mut writer = Self { file, pages: 2, levels: Vec::new(), buckets: BoltNode::default() };
        writer.write_page(FREELIST, 0, &[])?;
        Ok(writer)
    }

    /// Adds a pair to the current bucket, above all earlier ones.
    pub(super) fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.add(0, key.to_vec(), value.to_vec())
    }

    /// Ends the current bucket, and names it.
    pub(super) fn end_bucket(&mut self, name: &str) -> io::Result<()> {
        let mut level = 0;
        while level + 1 < self.levels.len() {
            let node = std::mem::take(&mut self.levels[level]);
            self.add_child(level, node)?;
            level += 1;
        }
        let root = std::mem::take(&mut self.levels).pop().unwrap_or_default();
        let root = self.write_node(level, &root, 0)?;
        self.buckets.pairs.push((name.into(), u128::from(root).to_le_bytes().into()));
        Ok(())
    }

    /// Writes the meta pages, and returns the size of the file.
    pub(super) fn finish(mut self) -> io::Result<u64> {
        let buckets = std::mem::take(&mut self.buckets);
        let root = self.write_node(0, &buckets, 1)?;
        let pages = std::mem::take(&mut self.pages);
        self.file.rewind()?;
        for txid in 0..2 {
            let mut meta = [MAGIC, VERSION, PAGE_SIZE as u32, 0].map(u32::to_le_bytes).concat();
            meta.extend([root, 0, 2, pages, txid].map(u64::to_le_bytes).concat());
            meta.put_u64_le(fnv(&meta));
            self.write_page(META, 0, &meta)?;
        }
        self.file.flush()?;
        Ok(pages * PAGE_SIZE as u64)
    }

    fn add(&mut self, level: usize, key: Vec<u8>, value: Vec<u8>) -> io::Result<()> {
        if level == self.levels.len() {
            self.levels.push(BoltNode::default());
        }
        let node = &mut self.levels[level];
        let size_of = |(key, value): &(Vec<u8>, Vec<u8>)| UNIT + key.len() + value.len();
        let pair = (key, value);
        node.size += size_of(&pair);
        node.pairs.push(pair);
        if UNIT + node.size <= PAGE_SIZE || node.pairs.len() < 4 {
            return Ok(());
        }
        // Two elements stay behind: bbolt cannot delete below a branch with a single child.
        let pairs = node.pairs.split_off(node.pairs.len() - 2);
        let full =
            std::mem::replace(node, BoltNode { size: pairs.iter().map(size_of).sum(), pairs });
        self.add_child(level, full)
    }

    fn add_child(&mut self, level: usize, mut node: BoltNode) -> io::Result<()> {
        let page = self.write_node(level, &node, 0)?;
        self.add(level + 1, node.pairs.swap_remove(0).0, page.to_le_bytes().into())
    }

    fn write_node(&mut self, level: usize, node: &BoltNode, leaf_flags: u32) -> io::Result<u64> {
        let mut elements = Vec::new();
        let mut data = Vec::<u8>::new();
        for (key, value) in &node.pairs {
            let offset = (UNIT * node.pairs.len() - elements.len() + data.len()) as u32;
            data.extend(key);
            if level == 0 {
                elements.extend(
                    [leaf_flags, offset, key.len() as u32, value.len() as u32]
                        .map(u32::to_le_bytes)
                        .concat(),
                );
                data.extend(value);
            } else {
                elements.extend([offset, key.len() as u32].map(u32::to_le_bytes).concat());
                elements.extend(value);
            }
        }
        elements.append(&mut data);
        self.write_page(if level == 0 { LEAF } else { BRANCH }, node.pairs.len() as u16, &elements)
    }

    fn write_page(&mut self, flags: u16, count: u16, body: &[u8]) -> io::Result<u64> {
        let id = self.pages;
        let pages = (UNIT + body.len()).div_ceil(PAGE_SIZE);
        let mut page = Vec::with_capacity(pages * PAGE_SIZE);
        page.put_u64_le(id);
        page.put_u16_le(flags);
        page.put_u16_le(count);
        page.put_u32_le(pages as u32 - 1);
        page.extend(body);
        page.resize(pages * PAGE_SIZE, 0);
        self.file.write_all(&page)?;
        self.pages += pages as u64;
        Ok(id)
    }
}

/// Reader of buckets.
pub(super) struct BoltReader<R> {
    file: R,
    size: u64,
    page_size: u64,
    root: u64,
}

const DAMAGED: EtcdBackupError = EtcdBackupError::Malformed("damaged or missing page");

impl<R: Read + Seek> BoltReader<R> {
    pub(super) fn open(file: R, size: u64) -> BackupResult<Self> {
        let mut reader = Self { file, size, page_size: PAGE_SIZE as u64, root: 0 };
        let mut newest = None;
        for page in 0..2 {
            let Ok(meta) = reader.read(page * reader.page_size + UNIT as u64, META_SIZE as u64 + 8)
            else {
                break;
            };
            if number(&meta, 0, 4)? == u64::from(MAGIC)
                && number(&meta, META_SIZE, 8)? == fnv(&meta[..META_SIZE])
            {
                reader.page_size = number(&meta, 8, 4)?;
                newest = newest.max(Some((number(&meta, 48, 8)?, number(&meta, 16, 8)?)));
            }
        }
        (_, reader.root) = newest.ok_or(EtcdBackupError::Malformed("no bbolt header"))?;
        Ok(reader)
    }

    /// Visits the pairs of a bucket in key order; none if it is missing.
    pub(super) fn bucket(
        &mut self,
        name: &str,
        visit: impl FnMut(Bytes, Bytes) -> BackupResult<()>,
    ) -> BackupResult<()> {
        self.root_of(name)?.map_or(Ok(()), |root| self.walk(root, usize::MAX, visit))
    }

    /// Returns the last key of a bucket.
    pub(super) fn last_key(&mut self, name: &str) -> BackupResult<Option<Bytes>> {
        let (Some(root), mut last) = (self.root_of(name)?, None) else { return Ok(None) };
        self.walk(root, 1, |key, _| {
            last = Some(key);
            Ok(())
        })?;
        Ok(last)
    }

    fn root_of(&mut self, name: &str) -> BackupResult<Option<Bytes>> {
        let buckets = self.page(self.root)?;
        let mut found = None;
        self.walk(buckets, usize::MAX, |key, value| {
            if key == name {
                found = Some(value);
            }
            Ok(())
        })?;
        let Some(bucket) = found else { return Ok(None) };
        Ok(Some(match number(&bucket, 0, 8)? {
            0 => bucket.slice(UNIT.min(bucket.len())..),
            id => self.page(id)?,
        }))
    }

    /// Visits the pairs below the last `children` of each branch.
    fn walk(
        &mut self,
        mut page: Bytes,
        children: usize,
        mut visit: impl FnMut(Bytes, Bytes) -> BackupResult<()>,
    ) -> BackupResult<()> {
        // A tree has each page once, so a cycle exhausts the budget.
        let mut pending = Vec::new();
        let mut budget = self.size;
        loop {
            budget = budget.checked_sub(page.len() as u64).ok_or(DAMAGED)?;
            let elements = (1..=number(&page, 10, 2)? as usize).map(|position| position * UNIT);
            match number(&page, 8, 2)? as u16 {
                BRANCH => {
                    for element in elements.rev().take(children) {
                        pending.push(number(&page, element + 8, 8)?);
                    }
                }
                LEAF => {
                    for element in elements {
                        let field =
                            |offset| number(&page, element + offset, 4).map(|it| it as usize);
                        let key = element + field(4)?;
                        let value = key + field(8)?;
                        let end = Some(value + field(12)?)
                            .filter(|end| *end <= page.len())
                            .ok_or(DAMAGED)?;
                        visit(page.slice(key..value), page.slice(value..end))?;
                    }
                }
                _ => return Err(DAMAGED),
            }
            let Some(next) = pending.pop() else { return Ok(()) };
            page = self.page(next)?;
        }
    }

    fn page(&mut self, id: u64) -> BackupResult<Bytes> {
        let offset = id.saturating_mul(self.page_size);
        let page = self.read(offset, self.page_size)?;
        match number(&page, 12, 4)? {
            0 => Ok(page),
            overflow => self.read(offset, (overflow + 1) * self.page_size),
        }
    }

    fn read(&mut self, offset: u64, size: u64) -> BackupResult<Bytes> {
        if offset.saturating_add(size) > self.size {
            return Err(DAMAGED);
        }
        let mut bytes = vec![0; size as usize];
        self.file.seek(SeekFrom::Start(offset))?;
        self.file.read_exact(&mut bytes)?;
        Ok(bytes.into())
    }
}

fn number(bytes: &[u8], offset: usize, size: usize) -> BackupResult<u64> {
    let bytes = bytes.get(offset..offset + size).ok_or(DAMAGED)?;
    Ok(bytes.iter().rfold(0, |number, byte| number << 8 | u64::from(*byte)))
}

fn fnv(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3)
    })
}
