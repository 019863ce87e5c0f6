//! Share of a store in the data, and the free space of its disk.
//!
//! The share is the data weight times the size of the disk. Free space overrides it, because other
//! programs may use the disk too. It counts in reserves, the space below which a store refuses
//! writes:
//!
//! ```text
//!   free   0 ─── 1 ─── 1.5 ─────── 2 ─────── 2.5 ───────────▶
//!          refuses      │          │          └ balancing may bring peers
//!                       │          └ below: its leaders leave
//!                       └ below: its peers leave too
//! ```

use kiva_raftlog::disk::Space;

use super::StoreCondition;
use crate::store::DEFAULT_WEIGHT;

/// Value of [`StoreCondition::relative_capacity`] for the largest disk.
pub(crate) const FULL_CAPACITY: u32 = 1_000;

/// State of a store's disk, from the best to the worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FreeSpace {
    /// Far from refusing writes.
    Ample,
    /// Its leaders should leave.
    Low,
    /// Its peers should leave.
    Critical,
    /// It refuses writes.
    Full,
}

impl FreeSpace {
    /// Returns the state of a disk.
    pub fn of(space: Space) -> Self {
        match space.low_watermark() {
            reserve if space.free < reserve => Self::Full,
            reserve if space.free < reserve + reserve / 2 => Self::Critical,
            reserve if space.free < 2 * reserve => Self::Low,
            _ => Self::Ample,
        }
    }

    /// Returns true if a disk is so close to a worse state that new leaders might leave again.
    pub(crate) fn is_borderline(space: Space) -> bool {
        let free = space.free.saturating_sub(space.low_watermark() / 8);
        Self::of(Space { free, ..space }) != Self::of(space)
    }
}

/// Returns the size of a disk relative to the largest one. An unknown size counts as that.
pub(crate) fn relative_capacity(capacity: u64, largest: u64) -> u32 {
    if capacity == 0 {
        return FULL_CAPACITY;
    }
    let relative =
        (u128::from(capacity) * u128::from(FULL_CAPACITY)).div_ceil(largest.max(1).into());
    u32::try_from(relative).map_or(FULL_CAPACITY, |relative| relative.min(FULL_CAPACITY))
}

/// Divides an amount by a share. That of the largest disk with the default weight leaves it as is.
pub(crate) fn per_share(amount: u64, share: u64) -> u64 {
    let default = u128::from(DEFAULT_WEIGHT) * u128::from(FULL_CAPACITY);
    u64::try_from(u128::from(amount) * default / u128::from(share.max(1))).unwrap_or(u64::MAX)
}

impl StoreCondition {
    /// Returns its share of the data, relative to that of other stores.
    pub(crate) fn share(&self) -> u64 {
        u64::from(self.data_weight) * u64::from(self.relative_capacity)
    }

    /// Returns the amount of data divided by the share, the measure for balancing.
    pub fn weighted_data(&self) -> u64 {
        self.weighted_data_with(0)
    }

    /// Returns the same after this many bytes have arrived.
    pub(crate) fn weighted_data_with(&self, bytes: u64) -> u64 {
        per_share(self.weight_bytes.saturating_add(bytes), self.share())
    }

    /// Returns a number of peers and one more, divided by the share, in thousandths.
    pub(crate) fn weighted_with_next(&self, peers: usize) -> u64 {
        per_share((peers as u64 + 1) * 1_000, self.share())
    }

    /// Returns the state of the disk, once the peers that are leaving have left.
    pub fn free_space(&self) -> FreeSpace {
        let free = self.stats.available.saturating_add(self.growth_bytes.min(0).unsigned_abs());
        FreeSpace::of(Space { total: self.stats.capacity, free })
    }

    /// Returns the space of the disk now. Leaders do not wait for data to move.
    pub fn space(&self) -> Space {
        Space { total: self.stats.capacity, free: self.stats.available }
    }

    /// Returns true if a peer of this size leaves so much space that none will have to leave again.
    pub(crate) fn has_room_for(&self, bytes: u64) -> bool {
        let needed = bytes.saturating_add(self.growth_bytes.max(0).unsigned_abs());
        self.stats.capacity == 0
            || self.stats.available.saturating_sub(needed) >= self.reserve() * 5 / 2
    }

    fn reserve(&self) -> u64 {
        self.space().low_watermark()
    }
}
