//! Regions in the form for each kind of client ([`boundaries`](kiva_api::wire::boundaries)).

use std::sync::Arc;

use bytes::Bytes;
use kiva_api::wire::boundaries::{bound_for, has_keys_of, mode_of_key, wire_region_for};
use kiva_base::KeyRange;
use kiva_base::api_version::KeyMode;
use kiva_proto::pdpb::{GetRegionResponse, Region};
use kiva_scheduler::{RegionHeartbeat, RequestError, wire};
use tonic::{Response, Status};

use super::SchedulerService;
use super::leader_streams::RegionLookup;

impl SchedulerService {
    /// Regions of `range` that can contain keys of this mode, in key order.
    pub(super) fn regions_for(
        &self,
        mode: KeyMode,
        range: KeyRange,
        limit: usize,
    ) -> Result<Vec<Arc<RegionHeartbeat>>, RequestError> {
        let mut all: Vec<Arc<RegionHeartbeat>> = Vec::new();
        let mut rest = range;
        loop {
            let remaining = limit - all.len();
            let found = self.scheduler.regions(&rest, remaining)?;
            let is_last = found.len() < remaining;
            let end = found.last().map(|last| last.region.range.end().clone()).unwrap_or_default();
            all.extend(found.into_iter().filter(|report| has_keys_of(mode, &report.region)));
            if is_last || all.len() == limit || end.is_empty() {
                return Ok(all);
            }
            match KeyRange::new(end, rest.end().clone()) {
                Some(left) if !left.is_empty() => rest = left,
                _ => return Ok(all),
            }
        }
    }

    /// Closest region before the one with `key` that can contain keys of this mode.
    pub(super) fn region_before(&self, mode: KeyMode, key: &[u8]) -> RegionLookup {
        let mut found = self.scheduler.region_before(key);
        while let Ok(Some(report)) = &found
            && !has_keys_of(mode, &report.region)
        {
            found = self.scheduler.region_before(report.region.range.start());
        }
        found
    }

    /// Response with one region, for a client of this mode.
    pub(super) fn region(
        &self,
        mode: KeyMode,
        found: RegionLookup,
    ) -> Result<Response<GetRegionResponse>, Status> {
        let (header, found) = self.respond(found)?;
        let Some(report) = found.flatten() else {
            return Ok(Response::new(GetRegionResponse { header, ..Default::default() }));
        };
        let region = report_for(mode, &report);
        Ok(Response::new(GetRegionResponse {
            header,
            region: region.region,
            leader: region.leader,
            down_peers: region.down_peers,
            pending_peers: region.pending_peers,
        }))
    }
}

/// Latest heartbeat of a region, converted for a client of this mode.
pub(super) fn report_for(mode: KeyMode, report: &RegionHeartbeat) -> Region {
    let converted = wire::heartbeat_to_wire(report);
    Region { region: converted.region.map(|region| wire_region_for(mode, region)), ..converted }
}

/// Mode of a client, detected from the range that it looks up. Both kinds leave an unbounded end
/// empty, but only a raw client the start too: Java's does so to fill its cache.
pub(super) fn mode_of_range(start: &Bytes, end: &Bytes) -> KeyMode {
    mode_of_key(if start.is_empty() { end } else { start })
}

/// Range of a request; an inverted one is empty.
pub(super) fn range_from_wire(start: Bytes, end: Bytes) -> KeyRange {
    KeyRange::new(start.clone(), end)
        .or_else(|| KeyRange::new(start.clone(), start))
        .expect("equal bounds are a valid range")
}

/// Limit of a request; zero and negative numbers mean no limit.
pub(super) fn limit_from_wire(limit: i32) -> usize {
    match usize::try_from(limit) {
        Ok(0) | Err(_) => usize::MAX,
        Ok(limit) => limit,
    }
}

/// True when the regions, in key order, cover all keys of this mode in `range`.
pub(super) fn covers(mode: KeyMode, regions: &[Arc<RegionHeartbeat>], range: &KeyRange) -> bool {
    let mut next = range.start().clone();
    for report in regions {
        let region = &report.region.range;
        if bound_for(mode, region.start()) > next {
            return false;
        }
        next = bound_for(mode, region.end());
        if next.is_empty() {
            return true;
        }
    }
    !range.end().is_empty() && next >= range.end()
}
