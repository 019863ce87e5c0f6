//! Lookup of many regions at a time on a stream, which the current Go client uses instead of single
//! calls.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kiva_api::wire::boundaries::mode_of_key;
use kiva_base::api_version::KeyMode;
use kiva_proto::pdpb::{QueryRegionRequest, QueryRegionResponse, RegionResponse};
use kiva_scheduler::{RegionHeartbeat, RequestError};
use tonic::Status;

use super::SchedulerService;
use super::leader_streams::RegionLookup;
use super::regions::report_for;
use crate::limits::{REGION_QUERY_WAIT_MAX, REGIONS_QUERIED_MAX};

/// Answers one request. `client_timeout` is the timeout in its gRPC header.
pub(super) async fn answer(
    service: SchedulerService,
    request: QueryRegionRequest,
    client_timeout: Option<Duration>,
) -> Result<QueryRegionResponse, Status> {
    let QueryRegionRequest { header, ids, keys, prev_keys, .. } = request;
    service.check(&header)?;
    let total = ids.len() + keys.len() + prev_keys.len();
    if total > REGIONS_QUERIED_MAX {
        return Err(Status::out_of_range(format!(
            "{total} regions were asked for, {REGIONS_QUERIED_MAX} are the most: ask for fewer at \
             a time"
        )));
    }
    if !service.scheduler.is_bootstrapped() {
        let (header, _) = service.respond::<()>(Err(RequestError::NotBootstrapped))?;
        return Ok(QueryRegionResponse { header, ..Default::default() });
    }
    // A wait for one region delays all other lookups of the same client.
    let client_timeout = client_timeout
        .map_or(REGION_QUERY_WAIT_MAX, |client_timeout| client_timeout.min(REGION_QUERY_WAIT_MAX));
    let by_key = service.leader_streams.regions_by_key(&keys, Some(client_timeout)).await;
    let (header, by_key) = service.respond(by_key)?;
    let Some(by_key) = by_key else {
        return Ok(QueryRegionResponse { header, ..Default::default() });
    };
    let mode = service.client_mode(mode_of(&keys, &prev_keys));
    let known = |found: RegionLookup| found.ok().flatten();
    let before: Vec<_> =
        prev_keys.iter().map(|key| known(service.region_before(mode, key))).collect();
    let by_id = ids.iter().map(|&id| known(service.scheduler.region_by_id(id)));
    let key_id_map = ids_of(&by_key);
    let prev_key_id_map = ids_of(&before);
    let mut regions_by_id = BTreeMap::new();
    for report in by_key.iter().chain(&before).flatten().cloned().chain(by_id.flatten()) {
        regions_by_id.entry(report.region.id.get()).or_insert_with(|| region(mode, &report));
    }
    Ok(QueryRegionResponse { header, key_id_map, prev_key_id_map, regions_by_id })
}

fn ids_of(found: &[Option<Arc<RegionHeartbeat>>]) -> Vec<u64> {
    found.iter().map(|found| found.as_ref().map_or(0, |report| report.region.id.get())).collect()
}

/// Mode of a client, detected from its keys: a client looks up either raw or transactional ones.
fn mode_of(keys: &[Bytes], prev_keys: &[Bytes]) -> KeyMode {
    let mut all = keys.iter().chain(prev_keys).peekable();
    // Same default as for a single lookup by id.
    let is_txn = all.peek().is_none() || all.any(|key| mode_of_key(key) == KeyMode::Txn);
    if is_txn { KeyMode::Txn } else { KeyMode::Raw }
}

fn region(mode: KeyMode, report: &RegionHeartbeat) -> RegionResponse {
    let region = report_for(mode, report);
    RegionResponse {
        region: region.region,
        leader: region.leader,
        down_peers: region.down_peers,
        pending_peers: region.pending_peers,
    }
}
