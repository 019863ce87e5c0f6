//! Answers to the requests of store loops: stale peers, ids for splits, and timestamps.

use std::collections::VecDeque;
use std::convert::Infallible;

use kiva_base::{Feature, Moment, Peer, Region};
use kiva_raftstore::meta::RegionRecord;
use kiva_raftstore::placement::{PlacementCommand, SplitIdRequest};

use super::StoreAgent;
use crate::error::SchedulerCallResult;
use crate::limits::STALE_REPLICA_LOG_INTERVAL;
use crate::report_queue::SchedulerRequest;

impl StoreAgent {
    /// Answers requests until a call fails.
    pub(super) async fn serve_requests(&self) -> SchedulerCallResult<Infallible> {
        let mut quiet_until = Moment::default();
        loop {
            match self.queue.requests.next(VecDeque::pop_front).await {
                SchedulerRequest::Split(request) => self.fetch_split_ids(request).await?,
                SchedulerRequest::StalePeer(record, peer) => {
                    let Some(removal) = self.find_removal(&record, peer).await? else { continue };
                    if self.scheduler.is_range_served(record.region.range.clone()).await? {
                        self.executor.router().on_placement_command(removal);
                    } else if self.clock().now() >= quiet_until {
                        quiet_until = self.clock().now() + STALE_REPLICA_LOG_INTERVAL;
                        tracing::warn!(
                            region_id = record.region.id.get(),
                            "keeping a stale replica: no leader serves its keys"
                        );
                    }
                }
            }
        }
    }

    pub(super) async fn fetch_timestamps(&self) -> SchedulerCallResult<Infallible> {
        loop {
            let requested_at = self.queue.timestamp_wanted.next(Option::take).await;
            let sent_at = self.executor.clock().now();
            match self.scheduler.timestamp().await {
                Ok(ts) => {
                    self.executor.observe_timestamp(ts, sent_at);
                    self.executor.router().on_timestamp(requested_at, ts);
                }
                // The store loops ask again; heartbeats go on meanwhile.
                Err(error) => tracing::debug!(%error, "no timestamp"),
            }
        }
    }

    /// Advances the safe timestamps of hibernating regions, for which no store loop asks.
    pub(super) async fn advance_idle_safe_ts(&self) {
        loop {
            self.clock().sleep(self.options.idle_safe_ts_interval).await;
            if self.executor.router().has_hibernating_leaders()
                && self.executor.cluster_version().allows(Feature::RollCalls)
                && let Ok(fresh) = self.scheduler.timestamp().await
            {
                self.executor.advance_idle_safe_ts(fresh).await;
            }
        }
    }

    async fn fetch_split_ids(&self, request: SplitIdRequest) -> SchedulerCallResult<()> {
        let Region { id: region, epoch, .. } = request.record.region;
        match self.scheduler.split_ids(request).await {
            Ok(ids) => {
                let command = PlacementCommand::SplitIds { region, epoch, ids };
                self.executor.router().on_placement_command(command);
            }
            Err(error) if error.is_temporary() => return Err(error),
            // The leader repeats the request, perhaps for a changed region.
            Err(error) => tracing::debug!(region_id = region.get(), %error, "no split ids"),
        }
        Ok(())
    }

    /// Returns the command that removes a peer without a leader, if its region no longer has it.
    async fn find_removal(
        &self,
        record: &RegionRecord,
        peer: Peer,
    ) -> SchedulerCallResult<Option<PlacementCommand>> {
        if let Some(known) = self.scheduler.region(record.region.id).await? {
            return Ok(PlacementCommand::for_known_region(&known, peer, self.options.flaws));
        }
        let owner = self.scheduler.region_with(record.region.range.start().clone()).await?;
        // The region may have been reported between the two calls.
        let owner = owner.filter(|owner| owner.id != record.region.id);
        Ok(owner
            .and_then(|it| PlacementCommand::for_replaced_region(record, peer, it.epoch.version)))
    }
}
