//! Migration from a model of etcd, which takes writes until it is fenced.
//!
//! An operator asks for the takeover at a random time. Afterwards each member must have every
//! revision of the source, and its leases.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use kiva_base::Clock;
use kiva_base::clock::BoxFuture;
use kiva_etcd::follow::{FollowSource, TAKEOVER_KEY};
use kiva_etcd::keys::prefix;
use kiva_etcd::pb::*;
use kiva_etcd::{EtcdError, EtcdResult};

use super::etcd::{EtcdCall, EtcdReply};
use super::{ClientTask, RETRY_PAUSE, Workload, WorkloadClient};
use crate::sim::{Probability, SimRng};

/// TTLs in seconds: one that would end during the run without the source, and one that outlasts it.
const TTLS: [i64; 2] = [2, 10_000];

/// Workload of a migration. Clones share the source.
#[derive(Clone, Debug, Default)]
pub struct FollowWorkload(Arc<Mutex<SourceModel>>);

#[derive(Debug, Default)]
struct SourceModel {
    /// Events of each revision from 2 on, and the keys after it.
    revisions: Vec<(Vec<Event>, Vec<KeyValue>)>,
    keys: BTreeMap<Bytes, KeyValue>,
    leases: BTreeMap<i64, i64>,
    /// Number of calls, which seeds their delays and failures.
    calls: u64,
    is_fenced: bool,
    is_stopped: bool,
}

impl SourceModel {
    fn revision(&self) -> i64 {
        self.revisions.len() as i64 + 1
    }

    /// Grants a lease, revokes one, or writes two keys.
    fn change(&mut self, rng: &mut SimRng) {
        let (mod_revision, mut events) = (self.revision() + 1, Vec::new());
        let lease = self.leases.keys().nth(rng.index(6)).copied().unwrap_or(0);
        match rng.index(5) {
            0 => _ = self.leases.insert(rng.number(1..1 << 60) as i64, TTLS[rng.index(2)]),
            1 => {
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
                    (kv.mod_revision, kv.version, kv.lease) = (mod_revision, kv.version + 1, lease);
                    events.push(Event { kv: Some(kv.clone()), ..Default::default() });
                }
            }
        }
        if !events.is_empty() {
            self.revisions.push((events, self.keys.values().cloned().collect()));
        }
    }
}

/// Connection of a member to the source.
pub(crate) struct SourceConnection(pub(crate) FollowWorkload, pub(crate) Arc<dyn Clock>);

impl SourceConnection {
    /// Executes a call. Its answer is late, and sometimes lost.
    fn call<T: Send + 'static>(
        &self,
        serve: impl FnOnce(&mut SourceModel) -> T,
    ) -> BoxFuture<'_, EtcdResult<T>> {
        let mut source = self.0.source();
        source.calls += 1;
        let (mut rng, answer) = (
            SimRng::from_seed(source.calls << 20 | source.revisions.len() as u64),
            serve(&mut source),
        );
        Box::pin(async move {
            self.1.sleep(Duration::from_millis(rng.number(1..80))).await;
            if rng.happens(Probability::percent(1)) { Err(EtcdError::TIMEOUT) } else { Ok(answer) }
        })
    }
}

impl FollowSource for SourceConnection {
    fn status(&self) -> BoxFuture<'_, EtcdResult<AuthStatusResponse>> {
        self.call(|it| {
            let header =
                ResponseHeader { cluster_id: 1, revision: it.revision(), ..Default::default() };
            AuthStatusResponse { header: Some(header), enabled: false, auth_revision: 2 }
        })
    }

    fn watch(&self, from: i64) -> BoxStream<'_, EtcdResult<Vec<Event>>> {
        Box::pin(stream::try_unfold(from as usize - 2, move |sent| {
            self.call(move |source| {
                let events = source.revisions.iter().skip(sent).flat_map(|it| it.0.clone());
                Some((events.collect(), source.revisions.len().max(sent)))
            })
        }))
    }

    fn leases(&self) -> BoxFuture<'_, EtcdResult<BTreeSet<i64>>> {
        self.call(|it| it.leases.keys().copied().collect())
    }

    fn lease(&self, id: i64) -> BoxFuture<'_, EtcdResult<LeaseRecord>> {
        self.call(|it| LeaseRecord { id, ttl: it.leases.get(&id).copied().unwrap_or(0) })
    }

    fn auth(&self) -> BoxFuture<'_, EtcdResult<AuthState>> {
        self.call(|_| AuthState { revision: 2, ..Default::default() })
    }

    fn fence(&self) -> BoxFuture<'_, EtcdResult<i64>> {
        self.call(|source| {
            source.is_fenced = true;
            source.revision()
        })
    }
}

/// Repeats a call on random members until it succeeds.
async fn insist(client: &mut WorkloadClient, call: EtcdCall) -> EtcdReply {
    loop {
        match client.kv.call_etcd(client.rng.next_u64(), call.clone()).await {
            Ok(reply) => return reply,
            Err(error) => assert_ne!(error, EtcdError::FUTURE_REVISION, "a revision is lost"),
        }
        client.clock.sleep(RETRY_PAUSE).await;
    }
}

fn put(key: &'static [u8]) -> EtcdCall {
    let put = PutRequest { key: key.into(), value: "now".into(), ..Default::default() };
    EtcdCall::Kv(Operation::RequestPut(put))
}

impl FollowWorkload {
    fn source(&self) -> MutexGuard<'_, SourceModel> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn run(self, mut client: WorkloadClient) {
        match client.number {
            0 => {
                while !self.source().is_fenced {
                    self.source().change(&mut client.rng);
                    client.clock.sleep(Duration::from_millis(client.rng.number(0..100))).await;
                }
            }
            1 => {
                while !self.source().is_stopped && client.rng.happens(Probability::percent(98)) {
                    client.clock.sleep(Duration::from_millis(100)).await;
                }
                insist(&mut client, put(TAKEOVER_KEY)).await;
            }
            _ => drop(insist(&mut client, put(b"impatient")).await),
        }
        assert!(self.source().is_fenced, "both clusters take writes");
    }

    async fn compare(self, mut client: WorkloadClient) {
        let revisions = self.source().revisions.clone();
        for (revision, (_, expected)) in (2..).zip(revisions) {
            let read =
                EtcdCall::Kv(Operation::RequestRange(RangeRequest { revision, ..prefix("") }));
            let found = insist(&mut client, read).await;
            let EtcdReply::Kv(_, OperationResult::ResponseRange(found)) = found else {
                panic!("unexpected reply: {found:?}")
            };
            assert_eq!(found.kvs, expected, "revision {revision}");
        }
        client.clock.sleep(Duration::from_secs(3 * TTLS[0].unsigned_abs())).await;
        let listed =
            insist(&mut client, EtcdCall::Command(Op::LeaseLeases(Default::default()))).await;
        let EtcdReply::Commands(replies) = listed else { panic!("unexpected reply: {listed:?}") };
        let Some(Outcome::Leases(listed)) = &replies[0].outcome else { panic!("{replies:?}") };
        let mut lasting = self.source().leases.clone();
        lasting.retain(|_, ttl| *ttl == TTLS[1]);
        assert_eq!(
            BTreeSet::from_iter(listed.leases.iter().map(|it| it.id)),
            lasting.into_keys().collect(),
            "leases"
        );
    }
}

impl Workload for FollowWorkload {
    fn name(&self) -> &'static str {
        "follow"
    }

    fn clients(&self) -> u64 {
        3
    }

    fn client(&self, client: WorkloadClient) -> ClientTask {
        Box::pin(self.clone().run(client))
    }

    fn stop(&self) {
        self.source().is_stopped = true;
    }

    /// A violation panics, which ends the run.
    fn has_failed(&self) -> bool {
        false
    }

    fn verify(&self, client: WorkloadClient) -> ClientTask {
        Box::pin(self.clone().compare(client))
    }

    fn verdict(&self) -> Result<String, Box<dyn Error>> {
        Ok(format!("{} revisions", self.source().revisions.len()))
    }
}
