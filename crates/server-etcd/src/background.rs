//! Background work of a member: its URLs, the group's peers, the lack of a leader, compaction,
//! disk space.

use std::path::Path;
use std::time::Duration;

use futures_util::future::{OptionFuture, join, join4};
use kiva_base::{ClusterVersion, KeyRange};
use kiva_control::limits::ETCD_LEADERLESS_MAX;
use kiva_control::member::EtcdUpkeep;
use kiva_engine::{Cf, Engine, EngineError, ReclaimEffort};
use kiva_etcd::limits::TICK;
use kiva_raftstore::meta::raise_cluster_version;
use kiva_server_rpc::runtime::blocking;
use kiva_server_transport::replicas::LOG_FOLDER;
use tokio::time::sleep;

use crate::host::{EtcdGroup, EtcdHost};
use crate::limits::ETCD_RECLAIM_BYTES_MIN;

/// Runs until it is dropped.
pub(super) async fn run(host: &EtcdHost, group: &EtcdGroup) {
    let upkeep = EtcdUpkeep {
        name: group.place.name.clone(),
        client_urls: host.config.standalone_urls.clone(),
        retention_ms: host.config.retention_ms,
        retention_revisions: host.config.retention_revisions,
    };
    let on_ready = async { host.phase.send_modify(|phase| phase.is_ready = true) };
    let sample = host.config.is_standalone().then(|| host.metrics.sample(group));
    let leader = join(track_leader(host, group), OptionFuture::from(sample));
    let engine = join(upgrade_format(group), reclaim_space(group));
    join4(host.groups().keep_etcd(upkeep, on_ready), follow(host, group), leader, engine).await;
}

/// Follows another etcd until the takeover, if the cluster was created for that.
async fn follow(host: &EtcdHost, group: &EtcdGroup) {
    let source = host.config.follow.clone().unwrap_or_default();
    group.member.follow(|| source.connect(&group.place.path)).await;
    if host.config.follow.is_some() {
        tracing::warn!("this cluster serves its own data, and follows no etcd: drop --follow");
    }
}

impl EtcdGroup {
    /// Returns the number of the member's two replicas that cannot read keys or log entries.
    pub(crate) fn damaged_replicas(&self) -> usize {
        self.member.router().damaged_regions().len() + self.place.scheduler.damaged_regions().len()
    }

    /// Frees the disk space of deleted data now, instead of in the course of later writes.
    async fn reclaim_space(&self) -> Result<(), EngineError> {
        let engine = self.engine.clone();
        blocking(move || {
            while engine.reclaim_space(ReclaimEffort::Moderate)? > 0 {}
            Ok(())
        })
        .await
    }

    /// Drops all deleted data, in slices that need little free space.
    #[cfg_attr(not(feature = "etcd"), expect(dead_code, reason = "only etcd's API asks for it"))]
    pub(crate) async fn defragment(&self) -> Result<(), EngineError> {
        // Its first step flushes, and makes room on a full disk.
        self.reclaim_space().await?;
        for cf in Cf::ALL {
            let mut rest = Some(KeyRange::ALL);
            while let Some(range) = rest {
                let engine = self.engine.clone();
                rest = blocking(move || engine.compact_range(cf, &range)).await?;
            }
        }
        // The compactions have turned separated values into garbage of blob files.
        self.reclaim_space().await
    }

    /// Returns the quota, or else the size at which data of `size` bytes would fill the disk.
    pub(crate) fn quota(&self, size: i64) -> i64 {
        let quota = self.member.options().quota_bytes;
        quota.unwrap_or_else(|| size.saturating_add_unsigned(self.free_bytes()))
    }

    /// Returns the free space of the disk with the member's data.
    pub(crate) fn free_bytes(&self) -> u64 {
        free_bytes_at(&self.place.path)
    }
}

fn free_bytes_at(path: &Path) -> u64 {
    rustix::fs::statvfs(path).map_or(u64::MAX, |it| it.f_bavail.saturating_mul(it.f_frsize))
}

/// Saves each cluster version in the engine, which switches its format, and allows large values.
async fn upgrade_format(group: &EtcdGroup) {
    let mut reached = ClusterVersion::OLDEST;
    while reached < ClusterVersion::CURRENT {
        let version = group.place.cluster_version();
        if version <= reached {
            sleep(TICK).await;
            continue;
        }
        reached = version;
        if group.place.allows_new_format() {
            group.member.allow_large_values();
        }
        let engine = group.engine.clone();
        if let Err(error) = blocking(move || raise_cluster_version(&*engine, version)).await {
            tracing::warn!(%error, "etcd's data keeps its old format until the next start");
        }
    }
}

async fn track_leader(host: &EtcdHost, group: &EtcdGroup) {
    let mut without = Duration::ZERO;
    let mut term = Default::default();
    loop {
        sleep(TICK).await;
        if let Some(peer) = group.member.peer().filter(|it| it.leader.is_some() && it.term != term)
        {
            term = peer.term;
            host.metrics.sampled().leader_changes += 1;
        }
        without = if group.member.leader().is_some() { Duration::ZERO } else { without + TICK };
        let is_leaderless = without >= ETCD_LEADERLESS_MAX;
        host.phase.send_if_modified(|it| {
            std::mem::replace(&mut it.is_leaderless, is_leaderless) != is_leaderless
        });
    }
}

/// Reports the free space, and reclaims some whenever the data has shrunk by a third: a busy
/// engine would take longer to notice.
async fn reclaim_space(group: &EtcdGroup) {
    let mut peak = 0;
    loop {
        sleep(10 * TICK).await;
        // The log may have a disk of its own.
        let for_log = free_bytes_at(&group.place.path.join(LOG_FOLDER));
        group.member.set_free_bytes(group.free_bytes().min(for_log));
        let Ok(state) = group.member.local_view().map(|view| view.state) else { continue };
        peak = state.size.max(peak);
        if peak - state.size >= ETCD_RECLAIM_BYTES_MIN.max(peak / 3)
            && state.swept == state.compacted
        {
            peak = state.size;
            if let Err(error) = group.reclaim_space().await {
                tracing::warn!(%error, "failed to reclaim the disk space of compacted history");
            }
        }
    }
}
