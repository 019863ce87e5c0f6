//! Tenants: clients of the keyspaces next to that of a workload, under API version 2.
//!
//! Both tenants use the same few keys, raw and transactional, among them the very first key of a
//! keyspace. They scan without bounds in both directions, and delete up to the end of their
//! keyspace. Each is the only writer there, so it knows what a scan may return: no pair of a
//! neighbour, and none less because of one.

use std::collections::BTreeSet;
use std::error::Error;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::TryFutureExt;
use kiva_base::{IgnorePoison, Key, KeyRange};
use kiva_client::{ApiVersion, Client, KvPair};
use kiva_engine::Order;
use kiva_kv::KeyMode;

use super::liveness::Liveness;
use super::{ClientTask, OpError, Workload, WorkloadClient};
use crate::check::Value;
use crate::sim::Probability;

/// Names of the keyspaces that follow the default one; their ids begin at one.
pub const KEYSPACES: [&str; 2] = ["first", "second"];
/// Keys of each tenant, in order. The empty one is also the end of the previous keyspace.
const KEYS: [&[u8]; 4] = [b"", b"\0", b"key", b"\xff\xff\xff\xff"];
/// Pause between two operations: long, so that most of a run belongs to the workload.
const PAUSE: Range<Duration> = Duration::ZERO..Duration::from_millis(300);
/// Lifetime of some raw values.
const TTL: Duration = Duration::from_secs(1);

/// Workload with a tenant in each of the [`KEYSPACES`] beside it.
pub struct WithTenants<'a> {
    workload: &'a dyn Workload,
    tenants: [Tenant; KEYSPACES.len()],
}

#[derive(Clone)]
struct Tenant {
    /// Index into [`KEYSPACES`].
    position: usize,
    state: Arc<Mutex<TenantState>>,
}

#[derive(Default)]
struct TenantState {
    is_stopped: bool,
    raw: [KeyModel; KEYS.len()],
    txn: [KeyModel; KEYS.len()],
    writes: u64,
    scans: u64,
    violation: Option<String>,
}

/// Knowledge about one key. `None` stands for a deletion.
#[derive(Default, Debug)]
struct KeyModel {
    /// Last acknowledged write.
    value: Option<Value>,
    /// True if that write has a TTL.
    expires: bool,
    /// Writes with an unknown outcome, which may take effect at any later time.
    late: BTreeSet<Option<Value>>,
    /// All writes so far.
    sent: BTreeSet<Option<Value>>,
}

impl<'a> WithTenants<'a> {
    /// Adds the tenants to a workload, whose cluster must have their keyspaces.
    pub fn new(workload: &'a dyn Workload) -> Self {
        let tenants = std::array::from_fn(|position| Tenant { position, state: Arc::default() });
        Self { workload, tenants }
    }
}

impl Workload for WithTenants<'_> {
    fn name(&self) -> &'static str {
        self.workload.name()
    }

    fn clients(&self) -> u64 {
        self.workload.clients() + KEYSPACES.len() as u64
    }

    fn client(&self, client: WorkloadClient) -> ClientTask {
        match client.number.checked_sub(self.workload.clients()) {
            Some(position) => Box::pin(self.tenants[position as usize].clone().run(client)),
            None => self.workload.client(client),
        }
    }

    fn liveness(&self) -> Option<&Liveness> {
        self.workload.liveness()
    }

    fn probes(&self) -> u64 {
        self.workload.probes()
    }

    fn probe(&self, client: WorkloadClient) -> ClientTask {
        self.workload.probe(client)
    }

    fn stop(&self) {
        self.workload.stop();
        for tenant in &self.tenants {
            tenant.lock().is_stopped = true;
        }
    }

    fn has_failed(&self) -> bool {
        self.workload.has_failed() || self.tenants.iter().any(|it| it.lock().violation.is_some())
    }

    fn verify(&self, client: WorkloadClient) -> ClientTask {
        let number = self.workload.clients();
        let workload = self.workload.verify(WorkloadClient { number, ..client.clone() });
        let tenants = self.tenants.clone();
        Box::pin(async move {
            workload.await;
            for tenant in tenants {
                tenant.verify(&client).await;
            }
        })
    }

    fn verdict(&self) -> Result<String, Box<dyn Error>> {
        let mut scans = 0;
        for tenant in &self.tenants {
            let state = tenant.lock();
            if let Some(violation) = &state.violation {
                return Err(violation.clone().into());
            }
            scans += state.scans;
        }
        Ok(format!("{}, {scans} keyspace scans", self.workload.verdict()?))
    }
}

impl Tenant {
    async fn run(self, mut client: WorkloadClient) {
        let own = self.connect(&client).await;
        while !self.lock().is_stopped {
            let mode = [KeyMode::Raw, KeyMode::Txn][client.rng.index(2)];
            match client.rng.index(8) {
                0..4 => self.write(&mut client, &own, mode).await,
                4 => self.delete_to_end(&mut client, &own, mode).await,
                _ => {
                    let order = [Order::Forward, Order::Reverse][client.rng.index(2)];
                    let limit = 1 + client.rng.index(KEYS.len() + 1);
                    // A scan that fails has seen nothing.
                    let _ = self.scan(&own, mode, order, limit).await;
                }
            }
            client.clock.sleep(client.rng.duration(&PAUSE)).await;
        }
    }

    /// Scans everything. The client refuses a reply with a key of another keyspace, so a store that
    /// returns one fails the run by keeping this from ending.
    async fn verify(&self, client: &WorkloadClient) {
        let own = self.connect(client).await;
        for mode in [KeyMode::Raw, KeyMode::Txn] {
            for order in [Order::Forward, Order::Reverse] {
                client.retry(|| self.scan(&own, mode, order, usize::MAX)).await;
            }
        }
    }

    async fn connect(&self, client: &WorkloadClient) -> Client {
        let cluster = client.kv.txn_client().expect("the cluster has the real client");
        let name = KEYSPACES[self.position];
        client.retry(|| cluster.with_keyspace(ApiVersion::V2, name).map_err(refused)).await
    }

    /// Puts or deletes one key.
    async fn write(&self, client: &mut WorkloadClient, own: &Client, mode: KeyMode) {
        let index = client.rng.index(KEYS.len());
        let key = Key::from(KEYS[index]);
        let value = client.rng.happens(Probability::percent(85)).then(|| self.next_value());
        let expires = mode == KeyMode::Raw && client.rng.happens(Probability::percent(20));
        let is_acknowledged = match (mode, value.clone()) {
            (KeyMode::Raw, Some(value)) => {
                let ttl = if expires { TTL } else { Duration::ZERO };
                own.raw().put_with_ttl(key, value, ttl).await.is_ok()
            }
            (KeyMode::Raw, None) => own.raw().delete(key).await.is_ok(),
            (KeyMode::Txn, value) => {
                let Ok(txn) = own.begin().await else { return };
                let mut txn = txn.with_commit_modes(client.random_commit_modes());
                match value {
                    Some(value) => txn.put(key, value),
                    None => txn.delete(key),
                }
                matches!(client.commit(txn).await, Some(Ok(_)))
            }
        };
        let mut state = self.lock();
        let model = &mut state.models(mode)[index];
        model.sent.insert(value.clone());
        if is_acknowledged {
            model.value = value;
            model.expires = expires;
        } else {
            model.late.insert(value);
            model.late.extend(expires.then_some(None));
        }
    }

    /// Deletes the keys from a random one on. The first key is spared: a loss of it is always the
    /// fault of a neighbour.
    async fn delete_to_end(&self, client: &mut WorkloadClient, own: &Client, mode: KeyMode) {
        let first = 1 + client.rng.index(KEYS.len() - 1);
        let result = match mode {
            KeyMode::Raw => {
                let range = KeyRange::new(KEYS[first], "").expect("the range has no end");
                own.raw().delete_range(range).await.map_err(|_| OpError::Unknown)
            }
            KeyMode::Txn => {
                let keyspace = 1 + self.position as u32;
                client.kv.delete_to_keyspace_end(keyspace, Key::from(KEYS[first])).await
            }
        };
        for model in &mut self.lock().models(mode)[first..] {
            match result {
                Ok(()) => model.value = None,
                Err(OpError::Unknown) => _ = model.late.insert(None),
                Err(OpError::Refused) => continue,
            }
            // Without the record of its commit, a delayed copy of a prewrite commits again.
            if mode == KeyMode::Txn {
                model.late.extend(model.sent.clone());
            }
        }
    }

    /// Scans the whole keyspace, and checks the result.
    async fn scan(
        &self,
        own: &Client,
        mode: KeyMode,
        order: Order,
        limit: usize,
    ) -> Result<(), OpError> {
        let all = KeyRange::ALL;
        let pairs = match mode {
            KeyMode::Raw => match order {
                Order::Forward => own.raw().scan(all, limit).await.map_err(refused)?,
                Order::Reverse => own.raw().scan_reverse(all, limit).await.map_err(refused)?,
            },
            KeyMode::Txn => {
                let snapshot = own.snapshot(own.timestamp().await.map_err(refused)?);
                match order {
                    Order::Forward => snapshot.scan(all, limit).await.map_err(refused)?,
                    Order::Reverse => snapshot.scan_reverse(all, limit).await.map_err(refused)?,
                }
            }
        };
        let mut state = self.lock();
        state.scans += 1;
        if let Err(reason) = check_scan(state.models(mode), order, limit, &pairs) {
            let name = KEYSPACES[self.position];
            let violation = format!("a {mode} scan of keyspace {name} {reason}: {pairs:?}");
            state.violation.get_or_insert(violation);
        }
        Ok(())
    }

    /// Returns a value that no tenant has written before.
    fn next_value(&self) -> Value {
        let mut state = self.lock();
        state.writes += 1;
        format!("{} {}", KEYSPACES[self.position], state.writes).into()
    }

    fn lock(&self) -> MutexGuard<'_, TenantState> {
        self.state.lock().ignore_poison()
    }
}

impl TenantState {
    fn models(&mut self, mode: KeyMode) -> &mut [KeyModel] {
        match mode {
            KeyMode::Raw => &mut self.raw,
            KeyMode::Txn => &mut self.txn,
        }
    }
}

impl KeyModel {
    fn allows(&self, found: &Option<Value>) -> bool {
        *found == self.value || self.late.contains(found) || (self.expires && found.is_none())
    }
}

/// Checks that a scan has the tenant's pairs in order, as far as its limit reaches, and no others.
fn check_scan(
    models: &[KeyModel],
    order: Order,
    limit: usize,
    pairs: &[KvPair],
) -> Result<(), String> {
    let mut expected = Vec::from_iter(KEYS.into_iter().map(Key::from).zip(models));
    if order == Order::Reverse {
        expected.reverse();
    }
    let mut rest = pairs.iter().peekable();
    for (key, model) in expected {
        if rest.peek().is_none() && pairs.len() == limit {
            break;
        }
        let found = rest.next_if(|pair| pair.key == key).map(|pair| pair.value.clone());
        if !model.allows(&found) {
            return Err(format!("has {found:?} at {key:?}, instead of {:?}", model.value));
        }
    }
    if rest.next().is_some() || pairs.len() > limit {
        return Err("has too many pairs".into());
    }
    Ok(())
}

fn refused<E>(_: E) -> OpError {
    OpError::Refused
}
