//! Faults of the disk below a simulated tree: those that stay, and those that pass.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::{fs, io};

use kiva_base::IgnorePoison;
use kiva_engine::tree::Options;

use crate::sim::SimRng;

/// Error number of a device that fails.
const EIO: i32 = 5;

/// Size of a sector, in proportion to the tiny files.
const SECTOR_BYTES: u64 = 32;

/// Options of a tree, and the faults of its disk.
pub(super) struct TreeDisk {
    pub(super) options: Options,
    state: Mutex<DiskState>,
}

#[derive(Default)]
struct DiskState {
    /// Sectors whose reads fail for good.
    bad_sectors: Vec<Sector>,
    passing: PassingFaults,
    has_failed_reads: bool,
    /// False if nothing was damaged since all files were last found intact.
    may_be_damaged: bool,
}

#[derive(Default)]
struct PassingFaults {
    /// Number of the next reads that fail.
    failing_reads: u64,
    /// Sectors that read as zeros, although the files are intact.
    zeroed: Vec<Sector>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Sector {
    file: u64,
    number: u64,
}

/// Bit in a file of a tree.
#[derive(Clone)]
pub(super) struct FileBit(PathBuf, usize);

/// Damage that stays.
#[derive(Clone, Copy)]
pub(super) enum FileDamage {
    FlippedBit,
    BadSector,
}

impl FileBit {
    pub(super) fn draw(path: PathBuf, rng: &mut SimRng) -> Self {
        let size = path.metadata().expect("finds a file of the engine").len();
        Self(path, rng.index(8 * size as usize))
    }

    fn flip(&self) {
        let Self(path, position) = self;
        let mut bytes = fs::read(path).expect("reads a file of the engine");
        bytes[position / 8] ^= 1 << (position % 8);
        fs::write(path, bytes).expect("writes a file of the engine");
    }

    fn sector(&self) -> Sector {
        Sector { file: id_of(&self.0), number: self.1 as u64 / 8 / SECTOR_BYTES }
    }
}

impl Sector {
    /// Returns its positions in the bytes of a read, if it has any.
    fn within(self, file: u64, offset: u64, len: usize) -> Option<Range<usize>> {
        let bounds = [self.number, self.number + 1];
        let [start, end] = bounds.map(|it| (it * SECTOR_BYTES).saturating_sub(offset) as usize);
        Some(start..end.min(len)).filter(|part| self.file == file && !part.is_empty())
    }
}

impl TreeDisk {
    pub(super) fn new(options: Options) -> Arc<Self> {
        Arc::new(Self { options, state: Mutex::default() })
    }

    /// Returns the disk of the next process. The ids of files other than these may be used again.
    pub(super) fn after_restart(&self, files: &[PathBuf]) -> Arc<Self> {
        let mut bad_sectors = self.state().bad_sectors.clone();
        bad_sectors.retain(|sector| files.iter().any(|path| id_of(path) == sector.file));
        let state = DiskState { bad_sectors, may_be_damaged: true, ..DiskState::default() };
        Arc::new(Self { options: self.options.clone(), state: state.into() })
    }

    /// Returns the options with which a tree meets the faults.
    pub(super) fn hooked_options(self: &Arc<Self>) -> Options {
        let disk = self.clone();
        let hook = move |file, offset, bytes: &mut [u8]| disk.on_read(file, offset, bytes);
        Options { read_hook: Some(Arc::new(hook)), ..self.options.clone() }
    }

    pub(super) fn damage(&self, bit: &FileBit, damage: FileDamage) {
        self.set_may_be_damaged(true);
        match damage {
            FileDamage::FlippedBit => bit.flip(),
            FileDamage::BadSector => self.state().bad_sectors.push(bit.sector()),
        }
    }

    /// Takes back the last damage.
    pub(super) fn undo(&self, bit: &FileBit, damage: FileDamage) {
        match damage {
            FileDamage::FlippedBit => bit.flip(),
            FileDamage::BadSector => _ = self.state().bad_sectors.pop(),
        }
    }

    /// Lets this many reads fail.
    pub(super) fn fail_reads(&self, count: u64) {
        self.state().passing.failing_reads = count;
    }

    /// Lets the sectors of these bits, and no others, read as zeros.
    pub(super) fn read_zeros_at(&self, bits: &[FileBit]) {
        self.state().passing.zeroed = bits.iter().map(FileBit::sector).collect();
        self.set_may_be_damaged(true);
    }

    pub(super) fn end_passing_faults(&self) {
        self.state().passing = PassingFaults::default();
    }

    pub(super) fn without_passing_faults<T>(&self, check: impl FnOnce() -> T) -> T {
        let passing = std::mem::take(&mut self.state().passing);
        let result = check();
        self.state().passing = passing;
        result
    }

    /// Returns true if a read has failed at random, which may hit the records of the store itself.
    pub(super) fn has_failed_reads(&self) -> bool {
        self.state().has_failed_reads
    }

    pub(super) fn may_be_damaged(&self) -> bool {
        let state = self.state();
        state.may_be_damaged || !state.passing.zeroed.is_empty()
    }

    pub(super) fn set_may_be_damaged(&self, may_be_damaged: bool) {
        self.state().may_be_damaged = may_be_damaged;
    }

    fn on_read(&self, file: u64, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let state = &mut *self.state();
        let len = bytes.len();
        let part_of = |sector: &Sector| sector.within(file, offset, len);
        if let Some(left) = state.passing.failing_reads.checked_sub(1) {
            state.passing.failing_reads = left;
            state.has_failed_reads = true;
        } else if state.bad_sectors.iter().find_map(part_of).is_none() {
            for part in state.passing.zeroed.iter().filter_map(part_of) {
                bytes[part].fill(0);
            }
            return Ok(());
        }
        Err(io::Error::from_raw_os_error(EIO))
    }

    fn state(&self) -> MutexGuard<'_, DiskState> {
        self.state.lock().ignore_poison()
    }
}

fn id_of(path: &Path) -> u64 {
    let id = path.file_name().and_then(|name| name.to_str()?.parse().ok());
    id.expect("a file is named by its id")
}
