//! Bulk imports and range deletions on a store, in the place of their gRPC services.

use kiva_kv::import::UploadId;
use kiva_kv::{CommandContext, DeleteVersions, Error};

use super::message::StoreReply;
use super::process::StoreServices;
use crate::workload::backup::BulkRequest;

/// Executes a request.
pub(super) async fn execute(
    request: BulkRequest,
    services: &StoreServices,
    target: &CommandContext,
) -> Result<StoreReply, Error> {
    let StoreServices { executor, importer } = services;
    match request {
        BulkRequest::Delete(keys) => {
            let command = DeleteVersions { start: keys.start, end: keys.end, notify_only: false };
            executor.delete_versions(target, command).await?;
        }
        BulkRequest::Import(ts, keys, value) => {
            let version = target.epoch.map_or(0, |epoch| epoch.version);
            // Each import has its own timestamp.
            let name = u128::from(ts.0).to_be_bytes();
            let id = UploadId { name, region: target.region, version };
            let Some(mut upload) = importer.begin(id).await? else {
                return Ok(StoreReply::Refused);
            };
            let pairs = Vec::from_iter(keys.into_iter().map(|key| (key, Some(value.clone()))));
            upload.append(ts, pairs).await?;
            importer.finish(upload).await?;
            importer.ingest(target, id).await?;
        }
    }
    Ok(StoreReply::Done)
}
