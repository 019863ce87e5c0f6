//! Seeded bugs, which show that the tests find them. Each layer defines its own enum of bugs.
//!
//! A build with debug assertions has them, dormant until a test activates one. `cargo xtask tidy`
//! checks that no shipped code does. In other builds [`SeededFlaws::has`] is a constant `false`,
//! and the code that it guards is not compiled.

use std::marker::PhantomData;

/// Declares an enum of seeded bugs, and their list, so that no bug can be left out of the tests.
#[macro_export]
macro_rules! seeded_flaws {
    ($(#[$doc:meta])* pub enum $name:ident { $($(#[$flaw_doc:meta])* $flaw:ident,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum $name {
            $($(#[$flaw_doc])* $flaw,)*
        }

        impl $name {
            /// All bugs.
            pub const ALL: &[Self] = &[$(Self::$flaw),*];
        }
    };
}

/// The active bug of type `F`, if any.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SeededFlaws<F> {
    #[cfg(debug_assertions)]
    flaw: Option<F>,
    kind: PhantomData<F>,
}

impl<F> SeededFlaws<F> {
    /// No bug.
    pub const NONE: Self = Self {
        #[cfg(debug_assertions)]
        flaw: None,
        kind: PhantomData,
    };
}

#[cfg(debug_assertions)]
impl<F: Copy + PartialEq> SeededFlaws<F> {
    /// Activates one bug.
    pub fn seeded_with(flaw: F) -> Self {
        Self { flaw: Some(flaw), kind: PhantomData }
    }

    /// Returns true if this bug is active.
    pub fn has(&self, flaw: F) -> bool {
        self.flaw == Some(flaw)
    }
}

#[cfg(not(debug_assertions))]
impl<F: Copy + PartialEq> SeededFlaws<F> {
    /// Panics, because this build has no seeded bugs.
    pub fn seeded_with(_: F) -> Self {
        panic!("seeded bugs need a build with debug assertions");
    }

    /// Returns false.
    pub const fn has(&self, _: F) -> bool {
        false
    }
}

impl<F> Default for SeededFlaws<F> {
    fn default() -> Self {
        Self::NONE
    }
}
