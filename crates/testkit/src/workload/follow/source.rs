//! Model of the followed etcd, and a member's connection to it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use kiva_base::clock::BoxFuture;
use kiva_base::{Clock, StoreId};
use kiva_etcd::follow::FollowSource;
use kiva_etcd::keys::span;
use kiva_etcd::pb::alarm_request::AlarmAction;
use kiva_etcd::pb::*;
use kiva_etcd::{EtcdError, EtcdResult};

use super::{FollowWorkload, MigrationModel};
use crate::sim::{Probability, SimRng};

/// TTLs in seconds: one that would end during the run without the source, and one that outlasts it.
pub(super) const TTLS: [i64; 2] = [2, 10_000];

/// Data of the source. A clone is a backup.
#[derive(Clone, Debug, Default)]
pub(super) struct SourceModel {
    /// Number of times that another cluster has replaced it.
    pub(super) replacements: u64,
    /// Events of each revision from 2 on, and the keys after it.
    pub(super) revisions: Vec<(Vec<Event>, Vec<KeyValue>)>,
    pub(super) keys: BTreeMap<Bytes, KeyValue>,
    pub(super) leases: BTreeMap<i64, i64>,
    pub(super) users: BTreeMap<String, User>,
    /// Ids of the alarms `CORRUPT`.
    pub(super) fences: BTreeSet<u64>,
}

impl SourceModel {
    pub(super) fn revision(&self) -> i64 {
        self.revisions.len() as i64 + 1
    }

    pub(super) fn is_fenced(&self) -> bool {
        !self.fences.is_empty()
    }

    /// Adds a user, grants a lease, revokes one, or writes two keys.
    pub(super) fn change(&mut self, rng: &mut SimRng) {
        let mod_revision = self.revision() + 1;
        let mut events = Vec::new();
        let lease = self.leases.keys().nth(rng.index(6)).copied().unwrap_or(0);
        let unique = rng.next_u64().to_string();
        match rng.index(25) {
            0 => _ = self.users.insert(unique.clone(), User { name: unique, ..Default::default() }),
            1..6 => _ = self.leases.insert(rng.number(1..1 << 60) as i64, TTLS[rng.index(2)]),
            6..11 => {
                self.leases.remove(&lease);
                for (key, _) in self.keys.extract_if(.., |_, it| it.lease == lease) {
                    let kv = Some(KeyValue { key, mod_revision, ..Default::default() });
                    events.push(Event { r#type: EventType::Delete.into(), kv, prev_kv: None });
                }
            }
            _ => {
                for key in ["a", "b"].map(|it| Bytes::from(format!("{it}{}", rng.index(5)))) {
                    let new = KeyValue { key, create_revision: mod_revision, ..Default::default() };
                    let kv = self.keys.entry(new.key.clone()).or_insert(new);
                    kv.mod_revision = mod_revision;
                    kv.version += 1;
                    kv.lease = lease;
                    kv.value = unique.clone().into();
                    events.push(Event { kv: Some(kv.clone()), ..Default::default() });
                }
            }
        }
        if !events.is_empty() {
            self.revisions.push((events, self.keys.values().cloned().collect()));
        }
    }

    fn header(&self) -> Option<ResponseHeader> {
        let cluster_id = 1 + self.replacements;
        Some(ResponseHeader { cluster_id, revision: self.revision(), ..Default::default() })
    }

    fn auth_revision(&self) -> u64 {
        1 + self.users.len() as u64
    }
}

/// Connection of a member to the source.
#[derive(Clone)]
pub(crate) struct SourceConnection {
    pub(crate) workload: FollowWorkload,
    pub(crate) member: StoreId,
    pub(crate) clock: Arc<dyn Clock>,
}

impl SourceConnection {
    /// Executes a call. Its answer is late, and sometimes lost.
    fn call<T: Send + 'static>(
        &self,
        serve: impl FnOnce(&mut MigrationModel) -> T,
    ) -> BoxFuture<'_, EtcdResult<T>> {
        let mut model = self.workload.model();
        model.calls += 1;
        let mut rng = SimRng::from_seed(model.calls << 20 | model.source.revisions.len() as u64);
        let answer = serve(&mut model);
        Box::pin(async move {
            self.clock.sleep(Duration::from_millis(rng.number(1..30))).await;
            let is_lost = rng.happens(Probability::percent(1)) && rng.index(3) == 0;
            if is_lost { Err(EtcdError::TIMEOUT) } else { Ok(answer) }
        })
    }
}

impl FollowSource for SourceConnection {
    fn status(&self) -> BoxFuture<'_, EtcdResult<AuthStatusResponse>> {
        self.call(|it| AuthStatusResponse {
            header: it.source.header(),
            enabled: false,
            auth_revision: it.source.auth_revision(),
        })
    }

    fn watch(&self, from: i64) -> BoxStream<'_, EtcdResult<Vec<Event>>> {
        let model = self.workload.model();
        let restores = model.restores;
        let from = if from == 0 { model.source.revision() + 1 } else { from };
        let mut responses = Box::pin(stream::try_unfold(from.max(2) as usize - 2, move |sent| {
            self.call(move |MigrationModel { source, .. }| {
                let events = source.revisions.iter().skip(sent).flat_map(|it| it.0.clone());
                Some((events.collect(), source.revisions.len().max(sent)))
            })
        }));
        // A restore breaks the streams. As in gRPC, further calls use a new connection.
        Box::pin(stream::poll_fn(move |context| {
            if self.workload.model().restores != restores {
                return Poll::Ready(Some(Err(EtcdError::STOPPED)));
            }
            responses.poll_next_unpin(context)
        }))
    }

    fn range(&self, request: RangeRequest) -> BoxFuture<'_, EtcdResult<RangeResponse>> {
        self.call(move |MigrationModel { source, .. }| {
            let keys = span(&request.key, &request.range_end);
            let mut found = source.keys.values().filter(|it| keys.contains(&it.key)).cloned();
            let kvs = found.by_ref().take(request.limit as usize).collect();
            RangeResponse { header: source.header(), kvs, more: found.next().is_some(), count: 0 }
        })
    }

    fn leases(&self) -> BoxFuture<'_, EtcdResult<BTreeSet<i64>>> {
        self.call(|it| it.source.leases.keys().copied().collect())
    }

    fn lease(&self, id: i64) -> BoxFuture<'_, EtcdResult<LeaseRecord>> {
        self.call(|it| LeaseRecord { id, ttl: it.source.leases.get(&id).copied().unwrap_or(0) })
    }

    fn auth(&self) -> BoxFuture<'_, EtcdResult<AuthState>> {
        self.call(|MigrationModel { source, .. }| AuthState {
            revision: source.auth_revision(),
            users: source.users.clone(),
            ..Default::default()
        })
    }

    fn alarm(&self, request: AlarmRequest) -> BoxFuture<'_, EtcdResult<AlarmResponse>> {
        self.call(move |model| {
            match request.action() {
                AlarmAction::Get => {}
                AlarmAction::Activate => model.fence(request.member_id, self.member),
                AlarmAction::Deactivate => model.lift_fence(request.member_id),
            }
            let alarm = |id: &u64| AlarmMember { member_id: *id, alarm: request.alarm };
            let alarms = model.source.fences.iter().map(alarm).collect();
            AlarmResponse { header: model.source.header(), alarms }
        })
    }
}
