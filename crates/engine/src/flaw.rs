//! Seeded bugs of the tree; see [`kiva_base::flaw`]. They are set for a thread, and so act in a
//! stepped engine.

use std::cell::Cell;

use kiva_base::flaw::SeededFlaws;

kiva_base::seeded_flaws! {
    /// Bug in the work that keeps scans cheap, or in that on unreadable files.
    pub enum EngineFlaw {
        /// Each compaction that scans trigger leaves a tiny table, and their skips end with it.
        DeletedKeysStayInTinyTables,
        /// Scans have their stretch rewritten, although that cannot make them any cheaper.
        StretchCompactedAgain,
        /// Every error of the device is taken for one that passes, so nobody repairs its keys.
        BadSectorIgnored,
        /// Keys that could not be read once are never tried again.
        UnreadableForGood,
    }
}

thread_local! {
    static PLANTED: Cell<SeededFlaws<EngineFlaw>> = const { Cell::new(SeededFlaws::NONE) };
}

/// Returns true if this bug is set on the current thread.
#[inline]
pub(crate) fn has(flaw: EngineFlaw) -> bool {
    cfg!(debug_assertions) && PLANTED.get().has(flaw)
}

/// Sets the bugs of the current thread.
pub fn plant(flaws: SeededFlaws<EngineFlaw>) {
    PLANTED.set(flaws);
}
