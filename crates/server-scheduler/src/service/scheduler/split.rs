//! Region splits: ids for the new regions, and splits that clients request.

use std::collections::BTreeMap;

use bytes::Bytes;
use kiva_base::{Epoch, Peer, RegionId};
use kiva_proto::pdpb::{
    AskBatchSplitRequest, AskBatchSplitResponse, SplitId, SplitRegionsResponse,
};
use kiva_raftstore::split::NewRegionIds;
use kiva_scheduler::operator::Action;
use kiva_scheduler::{Instruction, RequestError, wire};
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::{SchedulerService, errors};
use crate::limits::{SPLIT_POLL_INTERVAL, SPLIT_RETRY_INTERVAL, SPLIT_WAIT_MAX};

/// Allocates ids for a leader that splits its region.
pub(super) async fn ids(
    service: &SchedulerService,
    request: AskBatchSplitRequest,
) -> Result<AskBatchSplitResponse, Status> {
    let region = request.region.ok_or(errors::missing("region"));
    let region = region.and_then(|region| wire::region_from_wire(&region));
    let region = match region.map_err(RequestError::from) {
        Ok(region) => region,
        Err(refusal) => {
            let (header, _) = service.respond::<()>(Err(refusal))?;
            return Ok(AskBatchSplitResponse { header, ids: Vec::new() });
        }
    };
    let allocated = service.answers.split_ids(&region, request.split_count).await;
    let (header, ids) = service.respond(allocated)?;
    let encode = |new: NewRegionIds| SplitId {
        new_region_id: new.region.get(),
        new_peer_ids: new.peers.iter().map(|peer| peer.get()).collect(),
    };
    Ok(AskBatchSplitResponse { header, ids: ids.into_iter().flatten().map(encode).collect() })
}

/// Splits regions at the given encoded keys through their leaders. Returns when all splits are
/// done, or after a timeout, with the percentage of keys at which a region begins.
pub(super) async fn split_regions(
    service: &SchedulerService,
    keys: Vec<Bytes>,
) -> SplitRegionsResponse {
    // All versions of a key stay in one region.
    let keys: Vec<_> = keys.iter().map(kiva_kv::split::boundary).collect();
    let begins_at = |key: &Bytes| {
        let found = service.scheduler.region_by_key(key).ok().flatten();
        found.filter(|report| report.region.range.start() == key)
    };
    let mut reports = service.leader_streams.reports();
    let mut missing: Vec<_> = keys.iter().filter(|key| begins_at(key).is_none()).collect();
    let all_split = async {
        while !missing.is_empty() {
            let mut instructed = BTreeMap::new();
            let progress = async {
                while !missing.is_empty() {
                    send_instructions(service, &missing, &mut instructed);
                    // The sender lives as long as the service.
                    let _ = reports.changed().await;
                    missing.retain(|key| begins_at(key).is_none());
                    // Heartbeats of new regions arrive in groups, and one check covers all of them.
                    sleep(SPLIT_POLL_INTERVAL).await;
                }
            };
            let _ = timeout(SPLIT_RETRY_INTERVAL, progress).await;
        }
    };
    let _ = timeout(SPLIT_WAIT_MAX, all_split).await;
    let there: Vec<_> = keys.iter().filter_map(begins_at).collect();
    let percentage = (there.len() * 100).checked_div(keys.len()).unwrap_or(100);
    SplitRegionsResponse {
        header: service.header(),
        finished_percentage: percentage as u64,
        regions_id: there.iter().map(|report| report.region.id.get()).collect(),
    }
}

/// Sends each leader the keys at which to split its region, unless it is among `instructed` with
/// the same epoch.
fn send_instructions(
    service: &SchedulerService,
    keys: &[&Bytes],
    instructed: &mut BTreeMap<RegionId, (Epoch, Peer)>,
) {
    let mut splits = BTreeMap::new();
    for key in keys {
        let Ok(Some(report)) = service.scheduler.region_by_key(key) else { continue };
        let Some(leader) = report.leader else { continue };
        let region = report.region.id;
        let epoch = report.region.epoch;
        let (_, _, keys) = splits.entry(region).or_insert_with(|| (epoch, leader, Vec::new()));
        keys.push(Bytes::clone(key));
    }
    for (region, (epoch, leader, keys)) in splits {
        let instruction = Instruction { region, epoch, leader, action: Action::Split(keys) };
        if instructed.get(&region) != Some(&(epoch, leader))
            && service.answers.send_instruction(instruction)
        {
            instructed.insert(region, (epoch, leader));
        }
    }
}
