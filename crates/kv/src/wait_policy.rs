//! Policy of a request for keys that another transaction has locked or reserved.

use std::time::Duration;

use kiva_api::store::PessimisticLock;

use crate::limits::LOCK_WAIT_MAX;

/// Reaction of a request to a lock or a reservation. A scan skips the keys at which it fails.
///
/// | policy | lock | reservation |
/// |---|---|---|
/// | `Wait` | waits, then returns it | waits, then is refused as busy |
/// | `Fail` | returns it | returns it |
/// | `Overtake` | returns it | passes it |
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WaitPolicy {
    /// Waits this long in all.
    Wait(Duration),
    /// Does not wait.
    Fail,
    /// Does not wait either. Its client would take a reservation for a lock, and try to resolve it.
    Overtake,
}

impl WaitPolicy {
    /// Longest wait, and the policy of requests that state none.
    pub const DEFAULT: Self = Self::Wait(LOCK_WAIT_MAX);

    /// Reads the wait timeout of a lock request: negative means none, and zero the default.
    pub fn of_timeout(wait_timeout_ms: i64) -> Self {
        match u64::try_from(wait_timeout_ms) {
            Ok(0) => Self::DEFAULT,
            Ok(wait_ms) => Self::Wait(Duration::from_millis(wait_ms).min(LOCK_WAIT_MAX)),
            Err(_) if wait_timeout_ms == PessimisticLock::FAIL_AT_ONCE => Self::Fail,
            Err(_) => Self::Overtake,
        }
    }

    pub(crate) fn timeout(self) -> Duration {
        match self {
            Self::Wait(timeout) => timeout,
            Self::Fail | Self::Overtake => Duration::ZERO,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_are_bounded_by_the_request_and_the_limit() {
        for (wait_timeout, policy) in [
            (PessimisticLock::FAIL_AT_ONCE, WaitPolicy::Fail),
            (-1, WaitPolicy::Overtake),
            (0, WaitPolicy::DEFAULT),
            (7, WaitPolicy::Wait(Duration::from_millis(7))),
            (60_000, WaitPolicy::DEFAULT),
        ] {
            assert_eq!(WaitPolicy::of_timeout(wait_timeout), policy, "{wait_timeout}");
        }
    }
}
