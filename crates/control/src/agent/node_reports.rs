//! Reports of a store's versions, its machine and its hints for garbage collection. The answers
//! have the cluster version, the cluster time, the state of a drain, and some settings.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::Ordering;

use futures_channel::oneshot;
use kiva_api::placement::VersionReport;
use kiva_base::clock::with_timeout;
use kiva_base::{ClusterVersion, IgnorePoison, RegionId, Timestamp};
use kiva_scheduler::limits::VERSION_REPORT_INTERVAL;
use kiva_scheduler::node_report::NodeReport;

use super::StoreAgent;
use super::handover::Contact;
use crate::cluster_version;
use crate::error::SchedulerCallResult;
use crate::port::NodeVerdict;

impl StoreAgent {
    pub(super) async fn report_node(&self, contact: &Mutex<Contact>) {
        let mut were_leaderless = BTreeSet::new();
        loop {
            let in_use = self.executor.cluster_version();
            let versions = VersionReport { binary: ClusterVersion::CURRENT, in_use };
            // An election that is over within a second is not worth a report.
            let regions = BTreeSet::from_iter(self.executor.router().leaderless_regions());
            let leaderless = regions.intersection(&were_leaderless).copied().collect();
            were_leaderless = regions;
            let sent = self.clock().now();
            let answer = self.send_node_report(versions, leaderless).await;
            if let Ok(verdict) = &answer {
                contact.lock().ignore_poison().on_answer(self.clock().now());
                self.executor.router().set_election_timeout(verdict.election_timeout);
                self.snapshot_rate.set(verdict.snapshot_rate);
            }
            self.machine.on_verdict(answer.as_ref().ok().map(|it| it.is_behind), in_use);
            // An older leader lacks the call, and knows of no drain.
            let NodeVerdict { time_ms, cluster_version, is_draining, .. } = answer
                .inspect_err(|error| tracing::debug!(%error, "versions not reported"))
                .unwrap_or_default();
            self.machine.clock.on_cluster_time(time_ms, sent);
            match (self.lifecycle.is_draining.swap(is_draining, Ordering::Relaxed), is_draining) {
                (false, true) => tracing::info!("draining: leaders move to other stores"),
                (true, false) => tracing::info!("the drain has ended"),
                _ => {}
            }
            if let Some(version) = cluster_version.filter(|version| *version > in_use) {
                self.raise_version(version).await;
            }
            with_timeout(self.clock(), VERSION_REPORT_INTERVAL, self.lifecycle.stopping.notified())
                .await;
        }
    }

    async fn send_node_report(
        &self,
        versions: VersionReport,
        leaderless: Vec<RegionId>,
    ) -> SchedulerCallResult<NodeVerdict> {
        let hints = self.executor.concurrency_manager().gc_hints();
        let oldest_read = hints.take_oldest_read();
        let requested_safe_point = hints.take_requested_safe_point();
        let router = self.executor.router();
        let report = NodeReport {
            lags: router.follower_lags(),
            missed_probes: router.probe_links(versions.in_use),
            is_damaged: !router.damaged_regions().is_empty(),
            leaderless,
            oldest_read,
            requested_safe_point,
            ..self.machine.report()
        };
        let answer = self.scheduler.report_node(self.store.id, versions, report).await;
        // The next report repeats the hints of a lost one.
        if answer.is_err() {
            hints.on_read(oldest_read.unwrap_or(Timestamp::MAX));
            hints.request_safe_point(requested_safe_point.unwrap_or(Timestamp::ZERO));
        }
        answer
    }

    /// Makes the version durable before anything is written that needs it.
    async fn raise_version(&self, version: ClusterVersion) {
        let engine = self.executor.router().engine().clone();
        match cluster_version::raise(&*self.pool, engine, version).await {
            Ok(Ok(version)) => {
                self.executor.raise_cluster_version(version);
                tracing::info!(%version, "raised the cluster version");
            }
            Ok(Err(error)) => tracing::warn!(%error, "cannot save the cluster version"),
            Err(oneshot::Canceled) => {}
        }
    }
}
