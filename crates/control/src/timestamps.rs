//! Connection of a store's commands to the timestamp oracle.

use std::sync::Arc;

use kiva_base::clock::{BoxFuture, with_timeout};
use kiva_base::{Clock, Timestamp};
use kiva_kv::future_ts::TimestampSource;

use crate::limits::TIMESTAMP_TIMEOUT;
use crate::port::SchedulerCalls;

/// Timestamps from the scheduler, with which a store tells the past from the future.
pub struct SchedulerTimestamps(pub Arc<dyn SchedulerCalls>, pub Arc<dyn Clock>);

impl TimestampSource for SchedulerTimestamps {
    fn fresh_timestamp(&self) -> BoxFuture<'static, Option<Timestamp>> {
        let scheduler = self.0.clone();
        let clock = self.1.clone();
        Box::pin(async move {
            with_timeout(&*clock, TIMESTAMP_TIMEOUT, scheduler.timestamp()).await?.ok()
        })
    }
}
