//! Contents of one in-memory file: current bytes, and older ones that a crash may restore.

use std::collections::BTreeMap;

/// Size of an atomic disk write, in bytes.
pub(super) const SECTOR_SIZE: usize = 512;

/// Sector; `None` was never written and reads as zeros.
type Sector = Option<Box<[u8; SECTOR_SIZE]>>;

/// Contents of one file.
///
/// Between two syncs the system may write back any sector at any time. So a crash restores,
/// independently for each sector, one of its versions since the last sync, and one of the file
/// sizes: later changes may survive without earlier ones.
#[derive(Default)]
pub(super) struct FileContents {
    size: u64,
    /// Sectors by number; missing ones are zeros.
    sectors: BTreeMap<u64, Box<[u8; SECTOR_SIZE]>>,
    /// Sectors changed since the last sync.
    unsynced: BTreeMap<u64, UnsyncedSector>,
    /// File sizes before each change since the last sync, oldest first.
    older_sizes: Vec<u64>,
}

/// Versions of one sector since the last sync.
#[derive(Default)]
struct UnsyncedSector {
    /// Contents before each change, oldest first.
    older: Vec<Sector>,
    /// True after a failed sync: the system takes the sector for clean, and does not write it
    /// again.
    is_given_up: bool,
}

impl FileContents {
    pub(super) fn size(&self) -> u64 {
        self.size
    }

    /// Reads into `buffer`. Returns false if the file is too short.
    pub(super) fn read(&self, offset: u64, buffer: &mut [u8]) -> bool {
        if offset.checked_add(buffer.len() as u64).is_none_or(|end| end > self.size) {
            return false;
        }
        for part in sector_parts(offset, buffer.len()) {
            let target = &mut buffer[part.from..part.from + part.size];
            match self.sectors.get(&part.sector) {
                Some(sector) => {
                    target.copy_from_slice(&sector[part.skip..part.skip + part.size]);
                }
                None => target.fill(0),
            }
        }
        true
    }

    pub(super) fn write(&mut self, offset: u64, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        self.grow(offset + bytes.len() as u64);
        for part in sector_parts(offset, bytes.len()) {
            let source = &bytes[part.from..part.from + part.size];
            let sector = self.change(part.sector);
            sector[part.skip..part.skip + part.size].copy_from_slice(source);
        }
    }

    /// Extends the file to `size`, if it is shorter.
    pub(super) fn grow(&mut self, size: u64) {
        if size > self.size {
            self.older_sizes.push(self.size);
            self.size = size;
        }
    }

    /// Truncates the file to `size`, if it is longer.
    pub(super) fn truncate(&mut self, size: u64) {
        if size >= self.size {
            return;
        }
        self.older_sizes.push(self.size);
        self.size = size;
        let beyond: Vec<u64> =
            self.sectors.range(size / SECTOR_SIZE as u64..).map(|(number, _)| *number).collect();
        for number in beyond {
            let keep = size.saturating_sub(number * SECTOR_SIZE as u64) as usize;
            self.change(number)[keep..].fill(0);
            if keep == 0 {
                self.sectors.remove(&number);
            }
        }
    }

    pub(super) fn sync(&mut self) {
        self.unsynced.retain(|_, unsynced| unsynced.is_given_up);
        self.older_sizes.clear();
    }

    /// Fails a sync: unsynced sectors become durable only if they are written again.
    pub(super) fn fail_sync(&mut self) {
        for unsynced in self.unsynced.values_mut() {
            unsynced.is_given_up = true;
        }
    }

    /// Returns the contents after a crash. `draw(n)` returns a number below `n`; larger numbers
    /// keep more data.
    pub(super) fn crash(&self, draw: &mut dyn FnMut(usize) -> usize) -> Self {
        let mut found = Self { size: self.size, ..Self::default() };
        if !self.older_sizes.is_empty() {
            let drawn = draw(self.older_sizes.len() + 1);
            found.size = self.older_sizes.get(drawn).copied().unwrap_or(self.size);
        }
        found.sectors = self.sectors.clone();
        for (number, unsynced) in &self.unsynced {
            match unsynced.older.get(draw(unsynced.older.len() + 1)) {
                Some(Some(older)) => found.sectors.insert(*number, older.clone()),
                Some(None) => found.sectors.remove(number),
                None => None,
            };
        }
        let size = std::mem::replace(&mut found.size, u64::MAX);
        found.truncate(size);
        found.sync();
        found
    }

    /// Flips a bit in the current contents and in all older versions.
    pub(super) fn flip_bit(&mut self, offset: u64, bit: u8) {
        let number = offset / SECTOR_SIZE as u64;
        let at = (offset % SECTOR_SIZE as u64) as usize;
        let flip = |sector: &mut [u8; SECTOR_SIZE]| sector[at] ^= 1 << bit;
        flip(self.sectors.entry(number).or_insert_with(zeros));
        if let Some(unsynced) = self.unsynced.get_mut(&number) {
            for older in &mut unsynced.older {
                flip(older.get_or_insert_with(zeros));
            }
        }
    }

    /// Returns a sector for modification, and keeps its old version.
    fn change(&mut self, number: u64) -> &mut [u8; SECTOR_SIZE] {
        let unsynced = self.unsynced.entry(number).or_default();
        unsynced.older.push(self.sectors.get(&number).cloned());
        unsynced.is_given_up = false;
        self.sectors.entry(number).or_insert_with(zeros)
    }
}

fn zeros() -> Box<[u8; SECTOR_SIZE]> {
    Box::new([0; SECTOR_SIZE])
}

/// Part of a buffer that lies in one sector.
struct SectorPart {
    sector: u64,
    /// Offset in the sector.
    skip: usize,
    /// Offset in the buffer.
    from: usize,
    size: usize,
}

fn sector_parts(offset: u64, len: usize) -> impl Iterator<Item = SectorPart> {
    let mut from = 0;
    std::iter::from_fn(move || {
        let at = offset + from as u64;
        let skip = (at % SECTOR_SIZE as u64) as usize;
        let size = (SECTOR_SIZE - skip).min(len - from);
        let part = SectorPart { sector: at / SECTOR_SIZE as u64, skip, from, size };
        from += size;
        (size > 0).then_some(part)
    })
}
