//! Changes that bypass transactions: their routing, and their execution on a store.

use bytes::Bytes;
use futures_util::future::join_all;
use kiva_base::{Key, RegionError, Timestamp, codec};
use kiva_kv::import::UploadId;
use kiva_kv::{CommandContext, DeleteVersions, Error, Flashback};

use super::client::{REQUEST_TIMEOUT, SimClient};
use super::message::{RequestBody, StoreReply, StoreRequest};
use super::process::StoreServices;
use crate::sim::Host;
use crate::workload::OpError;
use crate::workload::swarm::BulkRequest;

impl SimClient {
    /// Sends a request whose keys have their keyspace.
    pub(super) async fn send_bulk(&self, request: BulkRequest) -> Result<(), OpError> {
        let bounds = match &request {
            BulkRequest::Import(_, keys, _) => [&keys[0], &keys[keys.len() - 1]],
            BulkRequest::Delete(keys) => [&keys.start, &keys.end],
            BulkRequest::Destroy(_) => return self.send_to_stores(request).await,
            BulkRequest::Flashback(it, commit_ts) => return self.flash_back(it, *commit_ts).await,
        };
        self.request(RequestBody::Bulk(bounds.map(Key::encode), Box::new(request))).await.map(drop)
    }

    async fn send_to_stores(&self, request: BulkRequest) -> Result<(), OpError> {
        let body = RequestBody::Bulk(Default::default(), Box::new(request));
        let calls = (1..=self.stores).map(|store| {
            let request = StoreRequest { target: CommandContext::default(), body: body.clone() };
            self.ports.call_host(Host::store(store), request, REQUEST_TIMEOUT)
        });
        join_all(calls).await.iter().all(Result::is_ok).then_some(()).ok_or(OpError::Unknown)
    }

    /// Sends a step of a flashback to one region after the other.
    async fn flash_back(
        &self,
        whole: &Flashback,
        commit_ts: Option<Timestamp>,
    ) -> Result<(), OpError> {
        let mut start = whole.start.clone();
        while start < whole.end {
            let first = start.encode();
            let region = self.region(first.as_bytes()).await.ok_or(OpError::Refused)?.region;
            let end = if region.contains(whole.end.encode().as_bytes()) {
                whole.end.clone()
            } else {
                Key(codec::first_key_from(region.range.end()).into())
            };
            let part = Flashback { start, end: end.clone(), ..*whole };
            let request = Box::new(BulkRequest::Flashback(part, commit_ts));
            let (_, served) =
                self.request_region(RequestBody::Bulk([first.clone(), first], request)).await?;
            // After a merge, a part of the region would end its flashback.
            if served.range != region.range {
                return Err(OpError::Unknown);
            }
            start = end;
        }
        Ok(())
    }
}

/// Executes a request.
pub(super) async fn execute(
    request: BulkRequest,
    services: &StoreServices,
    target: &CommandContext,
) -> Result<StoreReply, Error> {
    match request {
        BulkRequest::Delete(keys) => {
            let command = DeleteVersions { start: keys.start, end: keys.end, notify_only: false };
            services.executor.delete_versions(target, command).await?;
        }
        BulkRequest::Import(ts, keys, value) => {
            let pairs = keys.into_iter().map(|key| (key, Some(value.clone())));
            import(services, target, ts, pairs.collect()).await?;
        }
        BulkRequest::Destroy(keys) => {
            services.executor.destroy_range(&keys.start, &keys.end).await?
        }
        BulkRequest::Flashback(request, None) => {
            services.executor.prepare_flashback(target, &request).await?
        }
        BulkRequest::Flashback(request, Some(commit_ts)) => {
            match services.executor.flashback(target, &request, commit_ts).await {
                // An earlier request has finished it.
                Err(Error::Region(RegionError::FlashbackNotPrepared { .. })) => {}
                result => result?,
            }
        }
    }
    Ok(StoreReply::Done)
}

/// Uploads pairs, and ingests them.
pub(super) async fn import(
    StoreServices { importer, .. }: &StoreServices,
    target: &CommandContext,
    ts: Timestamp,
    pairs: Vec<(Key, Option<Bytes>)>,
) -> Result<(), Error> {
    let version = target.epoch.map_or(0, |epoch| epoch.version);
    // Each import has its own timestamp.
    let id = UploadId { name: u128::from(ts.0).to_be_bytes(), region: target.region, version };
    if let Some(mut upload) = importer.begin(id).await? {
        upload.append(ts, pairs).await?;
        importer.finish(upload).await?;
    }
    importer.ingest(target, id).await
}
