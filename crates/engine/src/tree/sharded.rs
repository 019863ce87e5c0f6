//! Values with a copy per thread, so that readers on different cores share no cache line.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::limits::THREAD_SHARDS;

/// Copies of a value. Threads beyond their number share them.
pub(crate) struct Sharded<T>(Box<[CacheAligned<T>]>);

#[repr(align(128))]
struct CacheAligned<T>(T);

impl<T> Sharded<T> {
    pub(crate) fn new(make: impl Fn() -> T) -> Self {
        Self((0..THREAD_SHARDS).map(|_| CacheAligned(make())).collect())
    }

    /// Returns the copy of this thread.
    pub(crate) fn local(&self) -> &T {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static NUMBER: usize = THREADS.fetch_add(1, Ordering::Relaxed));
        &self.0[NUMBER.with(|number| number % THREAD_SHARDS)].0
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|shard| &shard.0)
    }
}
