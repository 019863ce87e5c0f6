//! Rate limit of repeated lines in the log.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use kiva_base::{Clock, IgnorePoison, Moment};

use crate::clock::SystemClock;
use crate::limits::{REFUSAL_LOG_INTERVAL, THROTTLED_LINES_MAX};

/// Subject of the line which says that others are left out.
const OVERFLOW: &str = "too many lines";

/// True at most once per `interval` for each `subject` of a line in the log.
pub fn is_due(subject: String, interval: Duration) -> bool {
    static QUIET_UNTIL: Mutex<BTreeMap<String, Moment>> = Mutex::new(BTreeMap::new());
    let mut quiet = QUIET_UNTIL.lock().ignore_poison();
    let now = SystemClock.now();
    quiet.retain(|_, until| *until > now);
    if quiet.contains_key(&subject) {
        return false;
    }
    // A flood of refusals must not silence the rarer warnings.
    if quiet.len() < THROTTLED_LINES_MAX || interval > REFUSAL_LOG_INTERVAL {
        quiet.insert(subject, now + interval);
        return true;
    }
    if !quiet.contains_key(OVERFLOW) {
        quiet.insert(OVERFLOW.into(), now + REFUSAL_LOG_INTERVAL);
        tracing::warn!(target: "audit", "too many different refusals: leaving further ones out");
    }
    false
}
