//! Regions, their statistics and their load.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get};
use axum::{Json, Router};
use futures_util::{StreamExt, stream};
use kiva_base::{KeyRange, Peer, PeerRole, StoreId};
use kiva_scheduler::{RegionCensus, RegionHeartbeat, RegionOrder, RequestError};
use kiva_server_rpc::runtime::blocking;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tokio::task::yield_now;

use super::handler::boxed;
use super::{HttpError, HttpResult, MIB, query};
use crate::limits::{REGIONS_ENCODED_MAX, REGIONS_LISTED_MAX};
use crate::service::scheduler::SchedulerService;

type ListResponse = Result<Response, HttpError>;

pub(super) fn routes() -> Router<SchedulerService> {
    Router::new()
        .route("/regions", get(boxed(all)))
        .route("/regions/count", get(boxed(count)))
        .route("/regions/store/{id}", get(boxed(on_store)))
        .route("/regions/readflow", get(boxed(most_read)))
        .route("/regions/writeflow", get(boxed(most_written)))
        .route("/regions/key", get(boxed(in_range)))
        .route("/regions/sibling/{id}", get(boxed(siblings)))
        .route("/regions/check/empty-region", get(boxed(empty)))
        .route("/regions/check/miss-peer", counted_as(|census| census.missing_peers))
        .route("/regions/check/extra-peer", counted_as(|census| census.extra_peers))
        .route("/regions/check/down-peer", counted_as(|census| census.down_peers))
        .route("/regions/check/pending-peer", counted_as(|census| census.pending_peers))
        .route("/regions/check/offline-peer", counted_as(|census| census.offline_peers))
        .route("/regions/check/learner-peer", counted_as(|census| census.learners))
        .route("/region/id/{id}", get(boxed(by_id)))
        .route("/region/key/{key}", get(boxed(by_key)))
        .route("/stats/region", get(boxed(stats)))
        .route("/hotspot/regions/read", get(boxed(hot_read)))
        .route("/hotspot/regions/write", get(boxed(hot_written)))
        .route("/hotspot/stores", get(boxed(stores)))
}

async fn all_regions(service: &SchedulerService) -> Result<Vec<Arc<RegionHeartbeat>>, HttpError> {
    Ok(service.blocking(|it| it.regions(&KeyRange::ALL, usize::MAX)).await?)
}

async fn all(State(service): State<SchedulerService>) -> ListResponse {
    Ok(list(all_regions(&service).await?))
}

async fn count(State(service): State<SchedulerService>) -> HttpResult {
    let all = all_regions(&service).await?;
    Ok(Json(json!({ "count": all.len() })))
}

/// Route of the regions in one condition.
fn counted_as(number: fn(&RegionCensus) -> usize) -> MethodRouter<SchedulerService> {
    get(boxed(move |State(service): State<SchedulerService>| async move {
        list(blocking(move || service.scheduler().regions_counted_as(number)).await)
    }))
}

/// Regions with a peer on a store; with `?type=` only those whose peer has this role or is pending.
async fn on_store(
    State(service): State<SchedulerService>,
    Path(id): Path<u64>,
    uri: Uri,
) -> ListResponse {
    let store = service.scheduler().store(id)?.store.id;
    let is_wanted: fn(&RegionHeartbeat, Peer) -> bool = match query::UrlQuery::of(&uri)?
        .text("type")
    {
        "" | "all" => |_, _| true,
        "leader" => leads,
        "follower" => |report, peer| peer.role == PeerRole::Voter && !leads(report, peer),
        "learner" => |_, peer| peer.role == PeerRole::Learner,
        "pending" => |report, peer| report.pending.iter().any(|it| it.id == peer.id),
        _ => {
            return Err(
                query::invalid("type", "is not all, leader, follower, learner or pending").into()
            );
        }
    };
    let mut found = service
        .blocking(move |it| it.list_regions(RegionOrder::Key, Some(store), usize::MAX))
        .await;
    found.retain(|report| report.region.peer_on(store).is_some_and(|peer| is_wanted(report, peer)));
    Ok(list(found))
}

fn leads(report: &RegionHeartbeat, peer: Peer) -> bool {
    report.leader.is_some_and(|leader| leader.id == peer.id)
}

/// Maximum length of a list.
#[derive(Deserialize)]
struct ListLimit {
    #[serde(default = "default_limit")]
    limit: usize,
}

fn default_limit() -> usize {
    16
}

async fn most_read(
    State(service): State<SchedulerService>,
    Query(ListLimit { limit }): Query<ListLimit>,
) -> Response {
    most(&service, limit, RegionHeartbeat::read_load)
}

async fn most_written(
    State(service): State<SchedulerService>,
    Query(ListLimit { limit }): Query<ListLimit>,
) -> Response {
    most(&service, limit, |report| report.load.bytes_written)
}

fn most(service: &SchedulerService, limit: usize, of: fn(&RegionHeartbeat) -> u64) -> Response {
    let mut found = by_load(service);
    found.sort_by_key(|report| Reverse(of(report)));
    found.truncate(limit);
    list(found)
}

fn by_load(service: &SchedulerService) -> Vec<Arc<RegionHeartbeat>> {
    service.scheduler().list_regions(RegionOrder::Load, None, REGIONS_LISTED_MAX)
}

async fn by_id(
    State(service): State<SchedulerService>,
    Path(id): Path<u64>,
) -> Result<Response, HttpError> {
    Ok(one(service.scheduler().region_by_id(id)?))
}

/// Response with one region, or 404: clients would read an empty response as region 0.
fn one(found: Option<Arc<RegionHeartbeat>>) -> Response {
    match found {
        Some(report) => Json(region(&report)).into_response(),
        None => {
            let error = json!({ "error": "unknown region" });
            (StatusCode::NOT_FOUND, Json(error)).into_response()
        }
    }
}

/// Finds a region by an encoded key, given as raw bytes or as hexadecimal digits with
/// `?format=hex`.
async fn by_key(State(service): State<SchedulerService>, uri: Uri) -> Result<Response, HttpError> {
    let key = query::UrlQuery::of(&uri)?.key(&query::last_part(&uri)?)?;
    Ok(one(service.scheduler().region_by_key(&key)?))
}

/// Regions from `key` to `end_key`, at most `limit`; 0 and -1 mean all.
async fn in_range(State(service): State<SchedulerService>, uri: Uri) -> ListResponse {
    let query = query::UrlQuery::of(&uri)?;
    let limit = match query.text("limit") {
        "0" | "-1" => usize::MAX,
        _ => query.number("limit")?.map_or(default_limit(), |it| it as usize),
    };
    let range = query.range("key", "end_key")?;
    Ok(list(service.scheduler().regions(&range, limit)?))
}

/// Regions before and after another one.
async fn siblings(State(service): State<SchedulerService>, Path(id): Path<u64>) -> ListResponse {
    let scheduler = service.scheduler();
    let Some(report) = scheduler.region_by_id(id)? else { return Ok(list(Vec::new())) };
    let range = &report.region.range;
    let before = scheduler.region_before(range.start())?;
    let behind =
        if range.end().is_empty() { None } else { scheduler.region_by_key(range.end())? };
    Ok(list(Vec::from_iter(before.into_iter().chain(behind))))
}

async fn empty(State(service): State<SchedulerService>) -> ListResponse {
    let mut all = all_regions(&service).await?;
    all.retain(|report| is_empty(report));
    Ok(list(all))
}

/// True for a region of at most one mebibyte, as PD defines empty ones.
fn is_empty(report: &RegionHeartbeat) -> bool {
    mib(report) <= 1
}

fn mib(report: &RegionHeartbeat) -> u64 {
    report.size_bytes.div_ceil(MIB)
}

/// Counter per store.
type PerStore = BTreeMap<String, u64>;

/// Number, size and distribution of the regions from `start_key` to `end_key`. With `engine`, only
/// stores with this value of the label `engine` are counted; stores without the label are `tikv`.
async fn stats(State(service): State<SchedulerService>, uri: Uri) -> HttpResult {
    blocking(move || sum_up(&service, &uri)).await
}

fn sum_up(service: &SchedulerService, uri: &Uri) -> HttpResult {
    let query = query::UrlQuery::of(uri)?;
    let scheduler = service.scheduler();
    let found = scheduler.regions(&query.range("start_key", "end_key")?, usize::MAX)?;
    let wanted = query.text("engine");
    let mut engines = BTreeMap::new();
    for view in scheduler.stores() {
        let labels = view.labels();
        let engine = labels.iter().find(|(name, _)| name == "engine");
        let engine = engine.map_or("tikv", |(_, value)| value.as_str());
        if wanted.is_empty() || wanted == engine {
            engines.insert(view.store.id, engine.to_owned());
        }
    }
    let mut leaders = PerStore::new();
    let mut leader_sizes = PerStore::new();
    let mut leader_keys = PerStore::new();
    let mut peers = PerStore::new();
    let mut peer_sizes = PerStore::new();
    let mut peer_keys = PerStore::new();
    let mut bytes_written = PerStore::new();
    let mut keys_written = PerStore::new();
    let mut keys_read = PerStore::new();
    for report in &found {
        let size = mib(report);
        let keys = report.keys;
        let load = report.load;
        for peer in report.region.peers.iter().filter(|it| engines.contains_key(&it.store)) {
            let add = |sums: &mut PerStore, count| {
                let sum = sums.entry(peer.store.to_string()).or_default();
                *sum = sum.saturating_add(count);
            };
            add(&mut peers, 1);
            add(&mut peer_sizes, size);
            add(&mut peer_keys, keys);
            add(&mut bytes_written, load.bytes_written);
            add(&mut keys_written, load.keys_written);
            if leads(report, *peer) {
                add(&mut leaders, 1);
                add(&mut leader_sizes, size);
                add(&mut leader_keys, keys);
                add(&mut keys_read, load.keys_read);
            }
        }
    }
    let engines = engines.into_iter().map(|(id, engine)| (id.to_string(), engine.into()));
    Ok(Json(json!({
        "count": found.len(),
        "empty_count": found.iter().filter(|report| is_empty(report)).count(),
        "storage_size": found.iter().map(|report| mib(report)).sum::<u64>(),
        "storage_keys": found.iter().map(|report| report.keys).sum::<u64>(),
        "store_leader_count": leaders,
        "store_leader_size": leader_sizes,
        "store_leader_keys": leader_keys,
        "store_leader_read_keys": keys_read,
        "store_peer_count": peers,
        "store_peer_size": peer_sizes,
        "store_peer_keys": peer_keys,
        "store_write_bytes": bytes_written,
        "store_write_keys": keys_written,
        "store_engine": engines.collect::<Map<String, Value>>(),
    })))
}

async fn hot_read(State(service): State<SchedulerService>, uri: Uri) -> HttpResult {
    let wanted = wanted_stores(&service, &uri)?;
    let leader = |report: &RegionHeartbeat| report.leader.map(|leader| leader.store);
    let read = |report: &RegionHeartbeat| (report.load.bytes_read, report.load.keys_read);
    let hot = hot(&by_load(&service), &wanted, |report| Vec::from_iter(leader(report)), read);
    Ok(Json(json!({ "as_peer": hot, "as_leader": hot })))
}

async fn hot_written(State(service): State<SchedulerService>, uri: Uri) -> HttpResult {
    let wanted = wanted_stores(&service, &uri)?;
    let written = |report: &RegionHeartbeat| (report.load.bytes_written, report.load.keys_written);
    let found = by_load(&service);
    let leader = |report: &RegionHeartbeat| report.leader.map(|leader| leader.store);
    let peers = |report: &RegionHeartbeat| report.region.peers.iter().map(|it| it.store).collect();
    Ok(Json(json!({
        "as_peer": hot(&found, &wanted, peers, written),
        "as_leader": hot(&found, &wanted, |report| Vec::from_iter(leader(report)), written),
    })))
}

/// Returns the stores of `?store_id=`, or else all.
fn wanted_stores(service: &SchedulerService, uri: &Uri) -> Result<Vec<StoreId>, RequestError> {
    let scheduler = service.scheduler();
    let query = query::UrlQuery::of(uri)?;
    let ids = query.all("store_id");
    if ids.is_empty() {
        return Ok(scheduler.stores().iter().map(|view| view.store.id).collect());
    }
    let find = |id: &str| {
        let id = id.parse().map_err(|_| query::invalid("store_id", "is not a number"))?;
        Ok(scheduler.store(id)?.store.id)
    };
    ids.iter().map(|id| find(id)).collect()
}

/// Load per store, with the regions that cause it.
fn hot(
    found: &[Arc<RegionHeartbeat>],
    wanted: &[StoreId],
    places: impl Fn(&RegionHeartbeat) -> Vec<StoreId>,
    flow: impl Fn(&RegionHeartbeat) -> (u64, u64),
) -> Value {
    let mut stores: BTreeMap<StoreId, (u64, u64, Vec<Value>)> = BTreeMap::new();
    for report in found.iter().filter(|report| flow(report).1 > 0) {
        let (bytes, keys) = flow(report);
        for store in places(report).into_iter().filter(|store| wanted.contains(store)) {
            let (all_bytes, all_keys, regions) = stores.entry(store).or_default();
            *all_bytes = all_bytes.saturating_add(bytes);
            *all_keys = all_keys.saturating_add(keys);
            regions.push(json!({
                "region_id": report.region.id.get(),
                "flow_bytes": bytes,
                "flow_keys": keys,
            }));
        }
    }
    let store = |(id, (bytes, keys, regions)): (StoreId, (u64, u64, Vec<Value>))| {
        let store = json!({
            "total_flow_bytes": bytes,
            "total_flow_keys": keys,
            "regions_count": regions.len(),
            "statistics": regions,
        });
        (id.to_string(), store)
    };
    stores.into_iter().map(store).collect::<Map<_, _>>().into()
}

async fn stores(State(service): State<SchedulerService>) -> Json<Value> {
    let mut rates: [BTreeMap<String, u64>; 4] = Default::default();
    for report in by_load(&service) {
        let load = report.load;
        for peer in &report.region.peers {
            let read = if leads(&report, *peer) { load } else { Default::default() };
            let own = [load.bytes_written, load.keys_written, read.bytes_read, read.keys_read];
            for (rate, one) in rates.iter_mut().zip(own) {
                let sum = rate.entry(peer.store.to_string()).or_default();
                *sum = sum.saturating_add(one);
            }
        }
    }
    let [bytes_written, keys_written, bytes_read, keys_read] = rates;
    Json(json!({
        "bytes-write-rate": bytes_written,
        "keys-write-rate": keys_written,
        "bytes-read-rate": bytes_read,
        "keys-read-rate": keys_read,
    }))
}

/// Response with regions. A long one is encoded in pieces, as fast as the client reads them: all at
/// once would take kilobytes per region, and keep this thread from handing out timestamps.
fn list(found: Vec<Arc<RegionHeartbeat>>) -> Response {
    let count = found.len();
    if count <= REGIONS_ENCODED_MAX {
        let regions = Vec::from_iter(found.iter().map(|report| region(report)));
        return Json(json!({ "count": count, "regions": regions })).into_response();
    }
    let pieces = stream::iter(found).chunks(REGIONS_ENCODED_MAX).enumerate();
    let pieces = pieces.then(|(number, reports)| async move {
        yield_now().await;
        let regions = Vec::from_iter(reports.iter().map(|report| region(report).to_string()));
        format!("{}{}", if number == 0 { "" } else { "," }, regions.join(","))
    });
    let head = stream::iter([format!(r#"{{"count":{count},"regions":["#)]);
    let body = head.chain(pieces).chain(stream::iter(["]}".to_owned()]));
    let body = Body::from_stream(body.map(Ok::<_, Infallible>));
    ([(CONTENT_TYPE, "application/json")], body).into_response()
}

fn region(report: &RegionHeartbeat) -> Value {
    let region = &report.region;
    json!({
        "id": region.id.get(),
        "start_key": hex(region.range.start()),
        "end_key": hex(region.range.end()),
        "epoch": { "conf_ver": region.epoch.conf_ver, "version": region.epoch.version },
        "peers": region.peers.iter().copied().map(peer).collect::<Vec<_>>(),
        "leader": report.leader.map(peer),
        "down_peers": report.down.iter().map(|down| {
            json!({ "peer": peer(down.peer), "down_seconds": down.seconds })
        }).collect::<Vec<_>>(),
        "pending_peers": report.pending.iter().copied().map(peer).collect::<Vec<_>>(),
        "written_bytes": report.load.bytes_written,
        "written_keys": report.load.keys_written,
        "read_bytes": report.load.bytes_read,
        "read_keys": report.load.keys_read,
        "approximate_size": mib(report),
        "approximate_keys": report.keys,
    })
}

fn peer(peer: Peer) -> Value {
    let (role, name) = match peer.role {
        PeerRole::Voter => (0, "Voter"),
        PeerRole::Learner => (1, "Learner"),
    };
    json!({
        "id": peer.id.get(),
        "store_id": peer.store.get(),
        "role": role,
        "role_name": name,
        "is_learner": peer.role == PeerRole::Learner,
    })
}

/// Upper-case hexadecimal digits, as TiKV's tools print region boundaries.
pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02X}")).collect()
}
