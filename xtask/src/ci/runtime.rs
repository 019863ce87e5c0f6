//! The threads that wait for steps at the same time.

use std::panic::resume_unwind;
use std::thread;

/// Runs a function for all items at once, and returns the results in their order.
pub(super) fn map_at_once<T: Sync, R: Send>(items: &[T], run: impl Fn(&T) -> R + Sync) -> Vec<R> {
    thread::scope(|scope| {
        let threads = Vec::from_iter(items.iter().map(|item| scope.spawn(|| run(item))));
        let results = threads.into_iter().map(|thread| thread.join());
        results.map(|result| result.unwrap_or_else(|panic| resume_unwind(panic))).collect()
    })
}
