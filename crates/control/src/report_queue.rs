//! Reports and requests of the store loops, on their way to the scheduler.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};

use kiva_base::{IgnorePoison, Moment, Peer, RegionId};
use kiva_raftstore::meta::RegionRecord;
use kiva_raftstore::placement::{Placement, RegionReport, SplitIdRequest};

use crate::limits::REPORTS_QUEUED_MAX;
use crate::signal::Signal;

/// Placement port of the store loops, which the agent empties. Clones share the queue.
#[derive(Clone, Default)]
pub struct ReportQueue {
    /// Latest report of each region that has news. None is dropped: until the next report, a minute
    /// later, clients would look for the leader on the wrong store.
    pub(crate) reports: Arc<Pending<BTreeMap<RegionId, RegionReport>>>,
    /// Requests that exceed the queue are dropped, and the loops repeat them.
    pub(crate) requests: Arc<Pending<VecDeque<SchedulerRequest>>>,
    /// Time of the last request for a timestamp. A single timestamp answers all earlier requests.
    pub(crate) timestamp_wanted: Arc<Pending<Option<Moment>>>,
}

/// Requests of a store loop to the scheduler.
pub(crate) enum SchedulerRequest {
    /// Check of a peer that has not heard from a leader for a long time.
    StalePeer(Arc<RegionRecord>, Peer),
    /// Ids for a leader that splits its region.
    Split(SplitIdRequest),
}

/// Collection with one consumer.
#[derive(Default)]
pub(crate) struct Pending<T> {
    items: Mutex<T>,
    added: Signal,
}

impl<T> Pending<T> {
    /// Waits until `take` finds an item.
    pub(crate) async fn next<I>(&self, take: fn(&mut T) -> Option<I>) -> I {
        loop {
            if let Some(item) = take(&mut self.items()) {
                return item;
            }
            self.added.notified().await;
        }
    }

    fn add<R>(&self, add: impl FnOnce(&mut T) -> R) {
        add(&mut self.items());
        self.added.notify();
    }

    fn items(&self) -> MutexGuard<'_, T> {
        self.items.lock().ignore_poison()
    }
}

impl ReportQueue {
    fn request(&self, request: SchedulerRequest) {
        self.requests
            .add(|queue| queue.extend((queue.len() < REPORTS_QUEUED_MAX).then_some(request)));
    }
}

impl Placement for ReportQueue {
    fn report_region(&mut self, report: RegionReport) {
        self.reports.add(|reports| reports.insert(report.record.region.id, report));
    }

    fn check_stale_peer(&mut self, record: Arc<RegionRecord>, peer: Peer) {
        self.request(SchedulerRequest::StalePeer(record, peer));
    }

    fn request_split_ids(&mut self, request: SplitIdRequest) {
        self.request(SchedulerRequest::Split(request));
    }

    fn request_timestamp(&mut self, requested_at: Moment) {
        self.timestamp_wanted.add(|last| *last = Some(requested_at).max(*last));
    }
}
