//! Witnesses of seeded bugs: tests that pass as they are, and fail while the bug is active.

use std::any::Any;
use std::cell::RefCell;
use std::panic::{UnwindSafe, catch_unwind};

use kiva_base::flaw::SeededFlaws;
pub use kiva_engine::flaw::EngineFlaw;
pub use kiva_raftstore::flaw::StoreFlaw;
#[cfg(feature = "placement")]
pub use kiva_scheduler::flaw::SchedulerFlaw;
pub use kiva_txn::flaw::TxnFlaw;

/// Names the [`Witness`](crate::witness::Witness) of each bug. `StoreFlaw::NoTombstone => a_test`
/// becomes the test `witnesses::NoTombstone`.
#[macro_export]
macro_rules! witnesses {
    ($($layer:ident::$bug:ident => $witness:expr,)*) => {
        #[allow(non_snake_case, reason = "each test has the name of its bug")]
        mod witnesses {
            use super::*;
            #[allow(unused_imports, reason = "the caller may have imported its layer")]
            use $crate::witness::*;
            $(
                #[test]
                #[cfg_attr(not(debug_assertions), ignore = "this build has no seeded bugs")]
                fn $bug() {
                    let bug = $layer::$bug;
                    let is_found = $crate::witness::Witness::finds($witness, bug);
                    assert!(is_found, "`{}` passes despite the bug", stringify!($witness));
                }
            )*
        }
    };
}

thread_local! {
    static ACTIVE: RefCell<Box<dyn Any>> = RefCell::new(Box::new(()));
}

/// Check that notices a seeded bug.
pub trait Witness<F> {
    /// Returns true if the check fails because of the bug.
    fn finds(self, bug: F) -> bool;
}

/// A test function, whose stores or scheduler take the [`active`] bug.
impl<F: Any, T: Fn() + UnwindSafe> Witness<F> for T {
    fn finds(self, bug: F) -> bool {
        // A test that fails anyway proves nothing.
        self();
        activate(bug);
        let outcome = catch_unwind(self);
        activate(());
        outcome.is_err()
    }
}

/// Several test functions, each of which has to fail.
impl<F: Any + Copy, const N: usize> Witness<F> for [fn(); N] {
    fn finds(self, bug: F) -> bool {
        self.into_iter().all(|test| test.finds(bug))
    }
}

/// Returns the bug of this layer that the running test is to find, if any.
pub fn active<F: Any + Copy + PartialEq>() -> SeededFlaws<F> {
    let bug = ACTIVE.with_borrow(|bug| bug.downcast_ref().copied());
    bug.map(SeededFlaws::seeded_with).unwrap_or_default()
}

fn activate(bug: impl Any) {
    ACTIVE.set(Box::new(bug));
    kiva_txn::flaw::plant(active());
    kiva_engine::flaw::plant(active());
}
