//! Oldest running transaction of the TiDB servers, which holds the safe point back.
//!
//! Every TiDB reports the start of its oldest transaction or cursor in a key of etcd's API, under
//! its lease, and relies on the scheduler to respect it.

use bytes::Bytes;
use kiva_base::Timestamp;
use kiva_etcd::auth::INTERNAL;
use kiva_etcd::keys::prefix;
use kiva_etcd::limits::REQUEST_TIMEOUT;
use kiva_etcd::pb::KeyValue;
use kiva_etcd::{EtcdError, EtcdResult};
use kiva_scheduler::Scheduler;
use kiva_server_etcd::EtcdHost;
use tokio::time::timeout;

const MIN_START_TS: &str = "/tidb/server/minstartts/";

/// Report of one TiDB.
pub(crate) struct TidbTxn {
    /// Key of the report.
    pub(crate) key: Bytes,
    /// Start of the transaction.
    pub(crate) start_ts: Timestamp,
}

impl TidbTxn {
    /// Returns the oldest report of all keyspaces. Fails if the reports cannot be read.
    pub(crate) async fn oldest(etcd: &EtcdHost, scheduler: &Scheduler) -> EtcdResult<Option<Self>> {
        if etcd.awaits_upgrade().is_some() {
            return Ok(None);
        }
        let group = timeout(REQUEST_TIMEOUT, etcd.with_all_pairs()).await;
        let member = &group.map_err(|_| EtcdError::NO_LEADER)?.member;
        let keyspaces = scheduler.keyspaces().into_iter();
        let roots = keyspaces.map(|keyspace| format!("/keyspaces/tidb/{}", keyspace.id));
        let mut reports = Vec::new();
        for root in roots.chain([String::new()]) {
            let found = member.range(&INTERNAL, prefix(root + MIN_START_TS)).await?;
            reports.extend(found.kvs.into_iter().filter_map(Self::parse));
        }
        Ok(reports.into_iter().min_by_key(|report| report.start_ts))
    }

    /// Returns the highest safe point at which the transaction can still commit.
    pub(crate) fn safe_point_max(&self) -> Timestamp {
        self.start_ts.prev()
    }

    /// Skips what is no timestamp, as TiDB does.
    fn parse(pair: KeyValue) -> Option<Self> {
        let start_ts = Timestamp(str::from_utf8(&pair.value).ok()?.parse().ok()?);
        (!start_ts.is_zero()).then_some(Self { key: pair.key, start_ts })
    }
}
