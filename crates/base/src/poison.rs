//! Locks that a panic has poisoned.
//!
//! A panic in a long-lived task ends its server, so poison protects nothing. But the other threads
//! still have to stop, and they take locks on their way out: a second panic there would hide the
//! first one, and in a destructor abort the process.

use std::sync::{LockResult, PoisonError};

/// Access to a lock, whether or not a thread has panicked while it held it.
pub trait IgnorePoison<T> {
    /// Returns the guard or the value.
    fn ignore_poison(self) -> T;
}

impl<T> IgnorePoison<T> for LockResult<T> {
    #[inline]
    fn ignore_poison(self) -> T {
        self.unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;
    use std::sync::Mutex;

    use super::*;

    #[test]
    fn a_poisoned_lock_has_its_last_value() {
        let mutex = Mutex::new(1);
        let panicked = catch_unwind(|| {
            let mut guard = mutex.lock().unwrap();
            *guard = 2;
            panic!("with the lock");
        });
        assert!(panicked.is_err() && mutex.is_poisoned());
        assert_eq!(*mutex.lock().ignore_poison(), 2);
    }
}
