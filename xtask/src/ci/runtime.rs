//! The second thread, which waits for the steps in the background.

use std::panic::resume_unwind;
use std::thread;

/// Runs two functions at the same time, and returns both results.
pub(super) fn join<T: Send>(here: impl FnOnce() -> T, beside: impl FnOnce() -> T + Send) -> [T; 2] {
    thread::scope(|scope| {
        let beside = scope.spawn(beside);
        [here(), beside.join().unwrap_or_else(|panic| resume_unwind(panic))]
    })
}
