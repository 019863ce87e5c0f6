//! Clients of the raw API. They cache regions, follow leader hints, and retry requests that failed,
//! but never those with an unknown outcome.

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use kiva_api::store::{PutPair, RawBatchDelete, RawBatchPut, RawCompareAndSwap, RawGet, RawScan};
use kiva_base::clock::{BoxFuture, with_timeout};
use kiva_base::{Clock, IgnorePoison, Key, Region, RegionError, codec};
use kiva_client::Client;
use kiva_client::rpc::{RegionInfo, SchedulerPort};
use kiva_engine::Order;
use kiva_etcd::EtcdResult;
use kiva_kv::{ApiVersion, CommandContext, Dispatch, Error, KeyMode};

use super::client_ports::SimPorts;
use super::etcd_member::EtcdConnection;
use super::message::{RequestBody, StoreReply, StoreRequest};
use super::process::StoreServices;
use super::scheduler_member::MemberScheduler;
use super::{bulk, client_ports, keys, large_txn, official_ports};
use crate::check::Value;
use crate::sim::calls::RpcCalls;
use crate::sim::{Host, LocalClock};
use crate::store_service::request_version;
use crate::workload::etcd::{EtcdCall, EtcdReply};
use crate::workload::official::OfficialPorts;
use crate::workload::scheduler::{self, SchedulerReply};
use crate::workload::swarm::BulkRequest;
use crate::workload::{CasResult, KvClient, OpError, manual_large_txn};

/// Timeout of one request.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of attempts for a request that was refused.
const ATTEMPTS_MAX: usize = 20;
/// Backoff after a refusal without a leader hint.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Every so many requests, one goes to another peer than the leader, so that a partitioned peer
/// that believes it leads is tested too.
const NON_LEADER_INTERVAL: usize = 4;
/// TTL that outlasts a run, and all jumps of its clocks: a year.
const ENDLESS_TTL_S: u64 = 365 * 24 * 3_600;

/// Regions, none of which overlap.
#[derive(Default)]
struct ClientRegions(Vec<RegionInfo>);

impl ClientRegions {
    fn get(&self, key: &[u8]) -> Option<RegionInfo> {
        self.0.iter().find(|entry| entry.region.range.contains(key)).cloned()
    }

    /// Inserts a region in place of all that overlap it.
    fn insert(&mut self, entry: RegionInfo) {
        let Region { id, range, .. } = &entry.region;
        self.0.retain(|other| other.region.id != *id && !other.region.range.overlaps(range));
        self.0.push(entry);
    }

    fn remove(&mut self, region: &Region) {
        self.0.retain(|other| other.region.id != region.id);
    }
}

/// Client of the simulated cluster.
pub(super) struct SimClient {
    pub(super) host: Host,
    pub(super) ports: SimPorts,
    pub(super) calls: RpcCalls<StoreRequest, StoreReply>,
    pub(super) clock: LocalClock,
    pub(super) state: Mutex<State>,
    pub(super) txn_client: Client,
    /// Number of stores.
    pub(super) stores: u64,
}

/// Region cache and request counter of a client.
#[derive(Default)]
pub(super) struct State {
    regions: ClientRegions,
    requests: usize,
}

impl SimClient {
    /// Returns the region of a key from the cache, or else from the scheduler.
    pub(super) async fn region(&self, key: &[u8]) -> Option<RegionInfo> {
        let cached = self.state.lock().ignore_poison().regions.get(key);
        if cached.is_some() {
            return cached;
        }
        let found = self.ports.region_by_key(Bytes::copy_from_slice(key)).await.ok()??;
        self.update_regions(|regions| regions.insert(found.clone()));
        Some(found)
    }

    fn next_request_number(&self) -> usize {
        let mut state = self.state.lock().ignore_poison();
        state.requests += 1;
        state.requests
    }

    fn update_regions(&self, change: impl FnOnce(&mut ClientRegions)) {
        change(&mut self.state.lock().ignore_poison().regions);
    }

    fn raw_key(&self, key: &Key) -> Key {
        keys::wire(self.ports.api, KeyMode::Raw, key)
    }

    pub(super) async fn request(&self, body: RequestBody) -> Result<StoreReply, OpError> {
        self.request_region(body).await.map(|(reply, _)| reply)
    }

    /// Sends a request, and returns the reply with the region that served it.
    pub(super) async fn request_region(
        &self,
        body: RequestBody,
    ) -> Result<(StoreReply, Region), OpError> {
        let is_read = body.is_read();
        let is_idempotent = body.is_idempotent();
        let mut number = self.next_request_number();
        let mut avoids_leader = number.is_multiple_of(NON_LEADER_INTERVAL);
        // Some reads go to followers.
        let replica_read = is_read && number.is_multiple_of(NON_LEADER_INTERVAL + 1);
        let key = body.key(self.ports.api);
        for _ in 0..ATTEMPTS_MAX {
            let Some(RegionInfo { region, leader }) = self.region(key.as_bytes()).await else {
                self.clock.sleep(RETRY_PAUSE).await;
                continue;
            };
            if !body.fits_region(&region) {
                return Err(OpError::Refused);
            }
            let known = leader.filter(|_| !avoids_leader && !replica_read);
            let peer = known.unwrap_or_else(|| region.peers[number % region.peers.len()]);
            avoids_leader = false;
            number += 1;
            let target = CommandContext {
                region: region.id.get(),
                epoch: Some(region.epoch),
                peer: peer.id.get(),
                store: peer.store.get(),
                api: request_version(self.ports.api),
                replica_read,
                ..CommandContext::default()
            };
            let request = StoreRequest { target, body: body.clone() };
            let answer = self.calls.call(self.host, Host::Store(peer.store), request);
            match with_timeout(&self.clock, REQUEST_TIMEOUT, answer).await {
                Some(StoreReply::NotLeader(Some(hint))) if hint.id != peer.id => {
                    self.update_regions(|regions| {
                        regions.insert(RegionInfo { region, leader: Some(hint) })
                    });
                }
                Some(StoreReply::StaleEpoch(current)) if !current.is_empty() => self
                    .update_regions(|regions| {
                        regions.remove(&region);
                        for region in current {
                            regions.insert(RegionInfo { region, leader: None });
                        }
                    }),
                Some(
                    StoreReply::NotLeader(_) | StoreReply::StaleEpoch(_) | StoreReply::Refused,
                ) => {
                    self.update_regions(|regions| regions.remove(&region));
                    // The scheduler's answer may be older than the hint just received.
                    avoids_leader = true;
                    self.clock.sleep(RETRY_PAUSE).await;
                }
                Some(StoreReply::Unknown) | None if is_idempotent => {
                    self.update_regions(|regions| regions.remove(&region));
                }
                Some(StoreReply::Unknown) | None => {
                    self.update_regions(|regions| regions.remove(&region));
                    return Err(OpError::Unknown);
                }
                Some(reply) => return Ok((reply, region)),
            }
        }
        Err(OpError::Refused)
    }
}

impl KvClient for SimClient {
    fn get(&self, key: Key) -> BoxFuture<'_, Result<Option<Value>, OpError>> {
        Box::pin(async move {
            match self.request(RequestBody::Get(self.raw_key(&key))).await? {
                StoreReply::Got(value) => Ok(value),
                reply => panic!("unexpected reply to a get: {reply:?}"),
            }
        })
    }

    fn put(&self, key: Key, value: Value) -> BoxFuture<'_, Result<(), OpError>> {
        Box::pin(async move {
            self.request(RequestBody::Put(self.raw_key(&key), value)).await.map(drop)
        })
    }

    fn delete(&self, key: Key) -> BoxFuture<'_, Result<(), OpError>> {
        Box::pin(
            async move { self.request(RequestBody::Delete(self.raw_key(&key))).await.map(drop) },
        )
    }

    fn compare_and_swap(
        &self,
        key: Key,
        expected: Option<Value>,
        new: Value,
    ) -> BoxFuture<'_, Result<CasResult, OpError>> {
        Box::pin(async move {
            let key = self.raw_key(&key);
            match self.request(RequestBody::Swap { key, expected, new }).await? {
                StoreReply::Swapped(swap) => Ok(swap),
                reply => panic!("unexpected reply to a compare-and-swap: {reply:?}"),
            }
        })
    }

    fn scan(
        &self,
        range: Range<Key>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<(Key, Value)>, OpError>> {
        Box::pin(async move {
            let mut start = self.raw_key(&range.start);
            let end = self.raw_key(&range.end);
            let stored_end = self.ports.api.stored(KeyMode::Raw, &end);
            let mut found: Vec<_> = Vec::new();
            loop {
                let limit = limit - found.len();
                let body = RequestBody::Scan { start, end: end.clone(), limit };
                let (reply, region) = self.request_region(body).await?;
                let StoreReply::Pairs(pairs) = reply else {
                    panic!("unexpected reply to a scan: {reply:?}")
                };
                let is_full = pairs.len() >= limit;
                for (key, value) in pairs {
                    found.push((keys::user(self.ports.api, KeyMode::Raw, &key), value));
                }
                let next = region.range.end();
                if is_full || next.is_empty() || *next >= stored_end.0 {
                    return Ok(found);
                }
                start = Key(match self.ports.api {
                    ApiVersion::V1 | ApiVersion::V1Ttl => next.clone(),
                    ApiVersion::V2 => codec::first_key_from(next).into(),
                });
            }
        })
    }

    fn txn_client(&self) -> Option<Client> {
        Some(self.txn_client.clone())
    }

    fn another_txn_client(&self) -> Option<Client> {
        Some(self.ports.clone().connect())
    }

    fn official_ports(&self) -> Option<Arc<dyn OfficialPorts>> {
        Some(Arc::new(self.ports.clone()))
    }

    fn mount(&self, location: kiva_backup::BackupLocation) {
        self.ports.handle.post(|cluster, _| cluster.backup_location = Some(location));
    }

    fn large_txn(
        &self,
        request: manual_large_txn::LargeTxnRequest,
    ) -> BoxFuture<'_, Result<manual_large_txn::LargeTxnResult, OpError>> {
        Box::pin(self.send_large_txn(request))
    }

    fn change_range(&self, request: BulkRequest) -> BoxFuture<'_, Result<(), OpError>> {
        let wire = |key: &Key| keys::wire(self.ports.api, KeyMode::Txn, key);
        Box::pin(self.send_bulk(match request {
            BulkRequest::Import(ts, keys, value) => {
                BulkRequest::Import(ts, keys.iter().map(wire).collect(), value)
            }
            BulkRequest::Delete(keys) => BulkRequest::Delete(wire(&keys.start)..wire(&keys.end)),
            BulkRequest::Destroy(keys) => BulkRequest::Destroy(wire(&keys.start)..wire(&keys.end)),
            BulkRequest::Flashback(it, commit_ts) => {
                let [start, end] = [&it.start, &it.end].map(wire);
                BulkRequest::Flashback(kiva_kv::Flashback { start, end, ..it }, commit_ts)
            }
        }))
    }

    fn delete_to_keyspace_end(
        &self,
        keyspace: u32,
        start: Key,
    ) -> BoxFuture<'_, Result<(), OpError>> {
        let start = keys::in_keyspace(KeyMode::Txn, keyspace, &start);
        let end = keys::in_keyspace(KeyMode::Txn, keyspace + 1, &Key::default());
        Box::pin(self.send_bulk(BulkRequest::Delete(start..end)))
    }

    fn call_etcd(&self, member: u64, call: EtcdCall) -> BoxFuture<'_, EtcdResult<EtcdReply>> {
        let clock = Arc::new(self.clock.clone());
        let connection = EtcdConnection { host: self.host, calls: self.calls.clone(), clock };
        let member = Host::store(1 + member % self.stores);
        Box::pin(async move { connection.call(member, call).await })
    }

    fn call_scheduler(
        &self,
        request: scheduler::SchedulerCall,
    ) -> BoxFuture<'_, Result<SchedulerReply, OpError>> {
        Box::pin(async move {
            match self.request(RequestBody::Scheduler(request)).await? {
                StoreReply::Scheduler(reply) => Ok(reply),
                reply => panic!("unexpected reply of the scheduler: {reply:?}"),
            }
        })
    }
}

/// Executes a client's request on a store, or on the scheduler member that runs there.
pub(super) async fn serve(
    services: &StoreServices,
    member: &MemberScheduler,
    request: StoreRequest,
) -> StoreReply {
    let executor = &services.executor;
    if let Some(reply) = client_ports::execute_command(executor, &request).await {
        return reply;
    }
    let StoreRequest { target, body } = request;
    let cf = String::new();
    // Under version 2 the tenants write values that expire.
    let ttl_s = if executor.api() == ApiVersion::V1Ttl { ENDLESS_TTL_S } else { 0 };
    let result = match body {
        RequestBody::Get(key) => {
            executor.read(&target, RawGet { cf, key }).await.map(StoreReply::Got)
        }
        RequestBody::Put(key, value) => {
            let pairs = vec![PutPair { key, value, ttl_s }];
            RawBatchPut { cf, for_cas: false, pairs }
                .dispatch(executor, &target)
                .await
                .map(|()| StoreReply::Done)
        }
        RequestBody::Delete(key) => RawBatchDelete { cf, for_cas: false, keys: vec![key] }
            .dispatch(executor, &target)
            .await
            .map(|()| StoreReply::Done),
        RequestBody::Swap { key, expected, new } => {
            let command = RawCompareAndSwap { cf, key, expected, value: Some(new), ttl_s };
            let swap = command.dispatch(executor, &target).await;
            swap.map(|swap| {
                StoreReply::Swapped(CasResult { swapped: swap.succeeded, previous: swap.previous })
            })
        }
        RequestBody::Scan { start, end, limit } => {
            let order = Order::Forward;
            let command = RawScan { cf, start, end, limit, key_only: false, order };
            executor.read(&target, command).await.map(StoreReply::Pairs)
        }
        RequestBody::Official(dialect, request) => {
            let reply = official_ports::execute(executor, dialect, target, *request).await;
            Ok(StoreReply::Official(Box::new(reply)))
        }
        RequestBody::Bulk(_, request) => bulk::execute(*request, services, &target).await,
        RequestBody::LargeTxn(_, request) => large_txn::execute(*request, executor, &target).await,
        RequestBody::ClientCommand(_)
        | RequestBody::Serializable(_)
        | RequestBody::Extension(_)
        | RequestBody::FindQuietRanges(_)
        | RequestBody::Import(..)
        | RequestBody::BackupTask(_)
        | RequestBody::ScanChanges(_) => {
            unreachable!("handled above")
        }
        RequestBody::IsRunning(_) | RequestBody::Etcd(_) | RequestBody::RawSnapshot(_) => {
            unreachable!("handled by the cluster")
        }
        RequestBody::Scheduler(request) => return member.serve(request).await,
    };
    result.unwrap_or_else(|error| match error {
        Error::Region(RegionError::NotLeader { leader, .. }) => StoreReply::NotLeader(leader),
        Error::Region(RegionError::EpochNotMatch { current }) => StoreReply::StaleEpoch(current),
        Error::Region(_) | Error::Refused(_) | Error::Failed(_) => StoreReply::Refused,
        Error::Unknown => StoreReply::Unknown,
    })
}
