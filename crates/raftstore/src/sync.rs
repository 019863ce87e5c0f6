//! Threads, and the locks and atomics that they share with readers.
//!
//! Unit tests get shuttle's versions, which let a seeded scheduler switch threads at each
//! operation, and which work only inside a shuttle run. Integration tests and other crates get the
//! standard library's.

#[cfg(not(test))]
use std as provider;

pub(crate) use provider::sync::{Condvar, Mutex, MutexGuard, RwLock, atomic, mpsc};
pub(crate) use provider::thread;
#[cfg(test)]
use shuttle as provider;
