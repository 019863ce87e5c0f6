//! Clocks, timers, random numbers, and the threads that compress and encrypt.

#![expect(clippy::disallowed_methods, reason = "the only module of the crate that reads clocks")]

use std::panic::resume_unwind;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use ring::rand::{SecureRandom, SystemRandom};
pub(crate) use tokio::time::sleep;

/// Returns the time of the monotonic clock.
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Returns the system time in Unix seconds.
pub(crate) fn wall_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Returns unpredictable bytes.
pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("the system provides random numbers");
    bytes
}

/// Runs a long computation or a blocking call on another thread, unless it is simulated.
pub(crate) async fn offload<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let Ok(runtime) = tokio::runtime::Handle::try_current() else { return work() };
    match runtime.spawn_blocking(work).await {
        Ok(result) => result,
        Err(failure) => resume_unwind(failure.into_panic()),
    }
}
