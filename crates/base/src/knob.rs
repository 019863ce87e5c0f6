//! Knobs: limits that choose a code path, and that a simulation may shrink.
//!
//! A simulated run has a few kilobytes of data, and would never fill a page or a block. So each
//! crate lists such limits with a tiny value, and a seed draws which of them take it, as in
//! FoundationDB. The code compares through the knob, which notes that the threshold was crossed.
//!
//! Both are per thread, since a simulation runs on one. A build without debug assertions has
//! neither: there a knob is its constant, and costs nothing.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt;

/// Lists the knobs of a crate: constants of its module `limits`, each with its tiny value.
#[macro_export]
macro_rules! knobs {
    ($($name:ident: $kind:ty = $tiny:expr,)*) => {
        $(#[doc = concat!("Knob of the limit `", stringify!($name), "`.")]
        pub const $name: $crate::knob::Knob<$kind> = $crate::knob::Knob::new(
            $crate::knob::KnobName::new(concat!(env!("CARGO_CRATE_NAME"), "::", stringify!($name))),
            super::limits::$name,
            $tiny,
        );)*

        /// Names of all knobs of this crate.
        pub const ALL: &[$crate::knob::KnobName] = &[$($name.name()),*];
    };
}

/// Limit with its real and its tiny value.
#[derive(Clone, Copy)]
pub struct Knob<T> {
    name: KnobName,
    real: T,
    tiny: T,
}

/// Name of a knob, such as `engine::BLOCK_SIZE`.
#[derive(Clone, Copy, Debug)]
pub struct KnobName {
    /// Hash of the path, by which names compare quickly.
    hash: u64,
    path: &'static str,
}

#[derive(Default)]
struct ThreadKnobs {
    tiny: BTreeSet<KnobName>,
    crossed: BTreeSet<KnobName>,
}

thread_local! {
    /// `None` outside of a simulation.
    static KNOBS: RefCell<Option<ThreadKnobs>> = const { RefCell::new(None) };
}

/// Runs a simulation with these knobs at their tiny values. Also returns all knobs, tiny or not,
/// whose thresholds it has crossed.
pub fn with_tiny_knobs<T>(
    tiny: BTreeSet<KnobName>,
    run: impl FnOnce() -> T,
) -> (T, BTreeSet<KnobName>) {
    struct ResetOnDrop;
    impl Drop for ResetOnDrop {
        fn drop(&mut self) {
            KNOBS.set(None);
        }
    }
    KNOBS.set(Some(ThreadKnobs { tiny, crossed: BTreeSet::new() }));
    let _reset = ResetOnDrop;
    let result = run();
    (result, KNOBS.take().unwrap_or_default().crossed)
}

impl<T: Copy + Ord> Knob<T> {
    /// Creates a knob, for [`knobs!`](crate::knobs).
    pub const fn new(name: KnobName, real: T, tiny: T) -> Self {
        Self { name, real, tiny }
    }

    /// Returns its name.
    pub const fn name(self) -> KnobName {
        self.name
    }

    /// Returns the limit.
    #[inline(always)]
    pub fn get(self) -> T {
        if cfg!(debug_assertions) && self.name.is_tiny() { self.tiny } else { self.real }
    }

    /// Returns true if an amount is at least the limit.
    #[inline(always)]
    pub fn is_reached(self, amount: T) -> bool {
        self.crossed_if(amount >= self.get())
    }

    /// Returns true if an amount is above the limit.
    #[inline(always)]
    pub fn is_exceeded(self, amount: T) -> bool {
        self.crossed_if(amount > self.get())
    }

    /// Returns the amount, or the limit if that is less.
    #[inline(always)]
    pub fn cap(self, amount: T) -> T {
        if self.is_exceeded(amount) { self.get() } else { amount }
    }

    /// Returns a condition, which holds if the limit has changed the path of the code.
    #[inline(always)]
    pub fn crossed_if(self, is_crossed: bool) -> bool {
        if cfg!(debug_assertions) && is_crossed {
            self.name.note_crossed();
        }
        is_crossed
    }
}

impl Knob<usize> {
    /// Returns the first items, up to the limit.
    #[inline(always)]
    pub fn take<I: Iterator>(self, items: I) -> impl Iterator<Item = I::Item> {
        let mut count = 0;
        items.take(self.get()).inspect(move |_| {
            count += 1;
            self.is_reached(count);
        })
    }

    /// Returns the numbers of the rounds of a loop that the limit bounds.
    #[inline(always)]
    pub fn rounds(self) -> impl Iterator<Item = usize> {
        self.take(0..)
    }
}

impl KnobName {
    /// Creates a name from the crate's and the constant's, for [`knobs!`](crate::knobs).
    pub const fn new(path: &'static str) -> Self {
        let mut hash = 0;
        let mut rest = path.as_bytes();
        while let [first, others @ ..] = rest {
            hash = crate::split_mix::mix(hash ^ *first as u64);
            rest = others;
        }
        Self { hash, path }
    }

    /// Returns the name as text.
    pub fn as_str(self) -> &'static str {
        self.path.trim_start_matches("kiva_")
    }

    fn is_tiny(self) -> bool {
        KNOBS.with_borrow(|knobs| knobs.as_ref().is_some_and(|it| it.tiny.contains(&self)))
    }

    fn note_crossed(self) {
        KNOBS.with_borrow_mut(|knobs| knobs.as_mut().map(|it| it.crossed.insert(self)));
    }
}

impl PartialEq for KnobName {
    fn eq(&self, other: &Self) -> bool {
        self.hash == other.hash
    }
}

impl Eq for KnobName {}

impl PartialOrd for KnobName {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for KnobName {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.hash.cmp(&other.hash)
    }
}

impl fmt::Display for KnobName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use super::*;

    const PAGE: Knob<usize> = Knob::new(KnobName::new("kiva_a::PAGE"), 100, 2);
    const BATCH: Knob<usize> = Knob::new(KnobName::new("kiva_a::BATCH"), 100, 2);

    #[test]
    fn only_the_chosen_knobs_shrink_and_only_during_the_run() {
        let sizes = || [PAGE, BATCH].map(|knob| knob.take(0..10).count());
        let (during, crossed) = with_tiny_knobs([PAGE.name()].into(), sizes);
        assert_eq!((during, sizes()), ([2, 10], [10, 10]));
        assert_eq!(Vec::from_iter(crossed.iter().map(|it| it.as_str())), ["a::PAGE"]);
    }

    #[test]
    fn a_real_value_is_crossed_too_but_not_by_reading_it() {
        let run = || (PAGE.is_reached(99), PAGE.is_exceeded(PAGE.get()), BATCH.cap(101));
        let expected = ((false, false, 100), [BATCH.name()].into());
        assert_eq!(with_tiny_knobs(BTreeSet::new(), run), expected);
    }
}
