//! Status documents of the leading scheduler, with the histories of one term.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::{Arc, Mutex, MutexGuard};

use axum::http::Extensions;
use futures_util::future::join_all;
use kiva_base::{IgnorePoison, StoreId};
use kiva_control::status::LeaderView;
use kiva_net::{Dialer, HttpVersion};
use kiva_scheduler::Scheduler;
use kiva_server_rpc::access::Caller;
use kiva_server_rpc::runtime::blocking;
use kiva_status::{
    ActivityHistory, ClusterFacts, EventSummary, HIDDEN_LOCATION, HeatHistory, SlowCommand,
    StatusDocument, StoreActivity, diagnose,
};
use tokio::time::timeout;

use crate::limits::STORE_PROBE_TIMEOUT;

/// Source of status documents during one term of leadership. Clones share the histories.
///
/// Whatever visits all regions runs on a thread of its own, so that it delays no timestamp.
#[derive(Clone)]
pub(crate) struct StatusSource {
    pub(crate) leader: LeaderView,
    dialer: Dialer,
    histories: Arc<Mutex<(ActivityHistory, HeatHistory)>>,
}

/// Reader of the status. A user who is no administrator does not see where the backups are.
#[derive(Clone, Copy)]
pub(crate) struct Reader {
    is_restricted: bool,
}

impl Reader {
    /// Returns the sender of a request with these extensions.
    pub(crate) fn of(request: &Extensions) -> Self {
        Self { is_restricted: request.get().and_then(Caller::restricted_name).is_some() }
    }

    /// Returns events as it may see them.
    pub(crate) fn events(self, mut events: Vec<EventSummary>) -> Vec<EventSummary> {
        for event in events.iter_mut().filter(|_| self.is_restricted) {
            event.hide_location();
        }
        events
    }
}

impl StatusSource {
    pub(crate) fn new(scheduler: Scheduler, leader: StoreId, dialer: Dialer) -> Self {
        Self { leader: LeaderView { scheduler, leader }, dialer, histories: Arc::default() }
    }

    /// Adds the report of a store, and a sample of the regions' load if one is due.
    pub(crate) async fn record(
        &self,
        store: StoreId,
        activity: StoreActivity,
        slow: Vec<SlowCommand>,
    ) {
        let this = self.clone();
        blocking(move || {
            let (commands, heat) = &mut *this.histories();
            let now_ms = this.leader.scheduler.time_ms();
            commands.record(store.get(), now_ms, activity);
            for command in slow {
                commands.record_slow(command);
            }
            if heat.is_due(now_ms) {
                let mut regions = this.leader.regions(&BTreeMap::new());
                commands.clear_outdated_load(now_ms, &mut regions);
                heat.record(now_ms, &regions);
            }
        })
        .await;
    }

    /// Returns the current status. The scheduler itself does not know of backups and restores.
    pub(crate) async fn document(&self, is_restoring: bool, reader: Reader) -> StatusDocument {
        let unreachable_stores = self.unreachable_stores().await;
        let this = self.clone();
        blocking(move || {
            // The lock also keeps many readers from occupying all cores.
            let (commands, heat) = &*this.histories();
            let backups = crate::backups::load(&this.leader.scheduler);
            let mut facts =
                ClusterFacts { backups, is_restoring, unreachable_stores, ..this.leader.facts() };
            if reader.is_restricted {
                for backup in &mut facts.backups {
                    backup.location = HIDDEN_LOCATION.into();
                }
            }
            facts.events = reader.events(facts.events);
            diagnose(facts, commands, heat)
        })
        .await
    }

    /// Returns the silent stores that may be running. Only a refused connection shows that a
    /// process has ended; a machine that is switched off looks like one behind a firewall.
    async fn unreachable_stores(&self) -> Vec<u64> {
        let stores = self.leader.silent_stores();
        let probes = stores.into_iter().map(|store| async move {
            let opening = self.dialer.open(&store.address, HttpVersion::Http2);
            match timeout(STORE_PROBE_TIMEOUT, opening).await {
                Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => None,
                _ => Some(store.id),
            }
        });
        join_all(Vec::from_iter(probes)).await.into_iter().flatten().collect()
    }

    fn histories(&self) -> MutexGuard<'_, (ActivityHistory, HeatHistory)> {
        self.histories.lock().ignore_poison()
    }
}
