//! Rate limit of repeated lines in the log.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use kiva_base::{Clock, IgnorePoison, Moment};

use crate::clock::SystemClock;
use crate::limits::{REFUSAL_LOG_INTERVAL, THROTTLED_LINES_MAX};

/// True at most once per `interval` for each `subject` of a line in the log.
pub fn is_due(subject: String, interval: Duration) -> bool {
    static QUIET_UNTIL: Mutex<BTreeMap<String, Moment>> = Mutex::new(BTreeMap::new());
    let mut quiet = QUIET_UNTIL.lock().ignore_poison();
    let now = SystemClock.now();
    quiet.retain(|_, until| *until > now);
    // A flood of refusals must not silence the rarer warnings.
    let has_room = quiet.len() < THROTTLED_LINES_MAX || interval > REFUSAL_LOG_INTERVAL;
    has_room && !quiet.contains_key(&subject) && quiet.insert(subject, now + interval).is_none()
}
