//! Heartbeats of a store and its regions: at once, at every interval, and after each reconnection.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::mem::{discriminant, replace};
use std::sync::{Mutex, MutexGuard};

use futures_channel::mpsc;
use futures_util::TryStreamExt;
use kiva_base::clock::with_timeout;
use kiva_base::{DiskHealth, IgnorePoison, KeyRange, RegionId, Timestamp};
use kiva_raftstore::flaw::StoreFlaw;
use kiva_raftstore::placement::RegionReport;
use kiva_scheduler::StoreStats;
use kiva_scheduler::cluster::FreeSpace;
use kiva_scheduler::limits::{RESOLVED_TS_INTERVAL, SCHEDULER_RETRY_PAUSE, SCHEDULER_TIMEOUT};
use kiva_scheduler::log_loss::LogReport;

use super::{StoreAgent, first_of};
use crate::error::{SchedulerCallResult, SchedulerClientError};
use crate::limits::{REPORTS_QUEUED_MAX, SLOWNESS_POLL_INTERVAL};

/// Latest report of every region led here, to be repeated after a reconnection.
#[derive(Default)]
struct LatestReports(Mutex<BTreeMap<RegionId, RegionReport>>);

/// Contents of the last store heartbeat on a connection. A new scheduler leader may have missed
/// earlier ones.
#[derive(Default)]
struct LastHeartbeat {
    slowness: StoreSlowness,
    /// Keys written since the start of the store.
    written: u64,
}

/// Reasons to move leaders away from a store.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
struct StoreSlowness {
    disk: DiskHealth,
    /// Committed entries wait for the engine.
    is_busy: bool,
    space: Option<FreeSpace>,
}

impl StoreAgent {
    pub(super) async fn run_heartbeats(&self) {
        let latest = LatestReports::default();
        let mut logged = None;
        loop {
            let mut was_accepted = false;
            let Err(error) = self.report_to_one_member(&latest, &mut was_accepted).await;
            let is_tombstone = matches!(error, SchedulerClientError::Tombstone);
            if is_tombstone && self.executor.router().regions().iter().any(|it| it.is_leader()) {
                return tracing::error!(
                    "a recovery has declared this store lost, and its regions have been replaced: \
                     it can only start again with an empty directory"
                );
            }
            // The first failure of an outage is logged, and a later one of another kind.
            let kind = Some(discriminant(&error));
            if replace(&mut logged, kind) != kind || was_accepted {
                log_failure(error);
            }
            self.clock().sleep(SCHEDULER_RETRY_PAUSE).await;
        }
    }

    /// Finds a member, and reports to it until a call fails or another member takes its place.
    async fn report_to_one_member(
        &self,
        latest: &LatestReports,
        was_accepted: &mut bool,
    ) -> SchedulerCallResult<Infallible> {
        let member = self.scheduler.members().choose().await?;
        let superseded = async {
            self.scheduler.members().superseded(member).await;
            if self.options.flaws.has(StoreFlaw::StreamStaysOnOldMember) {
                return std::future::pending().await;
            }
            Err(broken("its member does not answer, or no longer leads"))
        };
        first_of([Box::pin(self.run_stream(latest, was_accepted)), Box::pin(superseded)]).await
    }

    async fn run_stream(
        &self,
        latest: &LatestReports,
        was_accepted: &mut bool,
    ) -> SchedulerCallResult<Infallible> {
        let (mut stream, reports) = mpsc::channel(REPORTS_QUEUED_MAX);
        let opened = self.scheduler.open_stream(Box::pin(reports));
        let opened = with_timeout(self.clock(), SCHEDULER_TIMEOUT, opened).await;
        let mut commands = opened.ok_or_else(|| broken("no answer in time"))??;
        // A new scheduler leader may know nothing of these regions. From here on their leaders
        // report changes at once, and everything else every minute.
        self.forget_followers(latest);
        let repeated = latest.lock().clone();
        for report in repeated.into_values() {
            self.send_report(&mut stream, report).await?;
        }
        // A store that the scheduler refuses acts on none of its answers.
        let mut last = LastHeartbeat::default();
        self.send_heartbeat(&mut last).await?;
        *was_accepted = true;

        let receiving = async {
            while let Some(command) = commands.try_next().await? {
                self.executor.router().on_placement_command(command);
            }
            Err(broken("the heartbeat stream has ended"))
        };
        let reporting = async {
            loop {
                let (region, report) = self.queue.reports.next(BTreeMap::pop_first).await;
                // Inserted before sending: after a failure it is sent again.
                latest.lock().insert(region, report.clone());
                self.send_report(&mut stream, report).await?;
            }
        };
        first_of([
            Box::pin(receiving),
            Box::pin(reporting),
            Box::pin(self.repeat_heartbeats(latest, last)),
            Box::pin(self.report_resolved_ts()),
            Box::pin(self.serve_requests()),
            Box::pin(self.fetch_timestamps()),
        ])
        .await
    }

    async fn send_report(
        &self,
        stream: &mut mpsc::Sender<RegionReport>,
        report: RegionReport,
    ) -> SchedulerCallResult<()> {
        let room = std::future::poll_fn(|context| stream.poll_ready(context));
        with_timeout(self.clock(), SCHEDULER_TIMEOUT, room).await;
        stream.try_send(report).map_err(|_| broken("heartbeats are not accepted"))
    }

    async fn repeat_heartbeats(
        &self,
        latest: &LatestReports,
        mut last: LastHeartbeat,
    ) -> SchedulerCallResult<Infallible> {
        loop {
            // A change of slowness is reported at once, so that leaders move early.
            let change = async {
                while self.slowness() == last.slowness {
                    self.clock().sleep(SLOWNESS_POLL_INTERVAL).await;
                }
            };
            with_timeout(self.clock(), self.options.heartbeat_interval, change).await;
            self.forget_followers(latest);
            self.send_heartbeat(&mut last).await?;
        }
    }

    async fn send_heartbeat(&self, last: &mut LastHeartbeat) -> SchedulerCallResult<()> {
        let slowness = self.slowness();
        let written = self.executor.stats().proposed;
        let before = replace(last, LastHeartbeat { slowness, written });
        slowness.log_changes(before.slowness);
        let disk = (self.disk_space)();
        let stats = StoreStats {
            capacity: disk.total,
            available: disk.free,
            used: disk.total.saturating_sub(disk.free),
            region_count: u32::try_from(self.executor.router().regions().len()).unwrap_or(u32::MAX),
            is_busy: slowness.is_busy,
            disk: slowness.disk,
            keys_written: written - before.written,
        };
        self.scheduler.store_heartbeat(&self.store, stats).await?;
        if let Err(error) = self.snapshots.gc(self.clock().now()) {
            tracing::warn!(%error, "failed to remove old snapshots");
        }
        let report = LogReport { position: self.log.position().0, is_start: false, log_id: None };
        self.scheduler.report_log(self.store.id, report).await?;
        self.scheduler.members().refresh().await
    }

    /// Reports the timestamp up to which every replica here can serve stale reads. Hibernating
    /// regions do not hold it back.
    async fn report_resolved_ts(&self) -> SchedulerCallResult<Infallible> {
        loop {
            let least = self.executor.router().safe_ts_in_range(&KeyRange::ALL);
            let complete_ts = self.executor.router().complete_ts();
            self.scheduler
                .report_resolved_ts(self.store.id, least.unwrap_or(Timestamp::MAX), complete_ts)
                .await?;
            self.clock().sleep(RESOLVED_TS_INTERVAL).await;
        }
    }

    fn forget_followers(&self, latest: &LatestReports) {
        let led = self.executor.router().regions().into_iter().filter(|info| info.is_leader());
        let led = BTreeSet::from_iter(led.map(|info| info.region.id));
        latest.lock().retain(|region, _| led.contains(region));
    }

    fn slowness(&self) -> StoreSlowness {
        let now = self.clock().now();
        StoreSlowness {
            disk: self.log.slow_store().health(now),
            is_busy: self.executor.router().apply_delay().is_slow(now),
            space: self.machine.space().map(FreeSpace::of),
        }
    }
}

impl LatestReports {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<RegionId, RegionReport>> {
        self.0.lock().ignore_poison()
    }
}

impl StoreSlowness {
    /// Logs changes since the last report.
    fn log_changes(self, before: Self) {
        match (before.disk, self.disk) {
            (before, now) if before == now => {}
            (_, DiskHealth::Slow) => tracing::warn!("slow fsync: moving leaders to other stores"),
            (_, DiskHealth::Outlier) => {
                tracing::warn!("fsync is slower than on other stores: moving leaders to them");
            }
            (DiskHealth::Slow, DiskHealth::Healthy) => tracing::info!("fsync is fast again"),
            (_, DiskHealth::Healthy) => tracing::info!("accepting leaders again"),
        }
        match (before.is_busy, self.is_busy) {
            (false, true) => {
                tracing::warn!("apply is too slow: moving leaders to other stores");
            }
            (true, false) => tracing::info!("apply is fast again"),
            _ => {}
        }
    }
}

fn broken(reason: &str) -> SchedulerClientError {
    SchedulerClientError::unanswered("RegionHeartbeat", reason)
}

fn log_failure(error: SchedulerClientError) {
    if let SchedulerClientError::Tombstone = error {
        tracing::warn!("store is decommissioned and can be stopped");
    } else if error.is_temporary() {
        tracing::warn!(error = %error.into_reason(), "scheduler unavailable");
    } else {
        tracing::warn!(error = %error.into_reason(), "scheduler does not accept this store");
    }
}
