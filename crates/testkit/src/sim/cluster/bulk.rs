//! Bulk imports and range deletions on a store, in the place of their gRPC services.

use bytes::Bytes;
use kiva_base::{Key, Timestamp};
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
    match request {
        BulkRequest::Delete(keys) => {
            let command = DeleteVersions { start: keys.start, end: keys.end, notify_only: false };
            services.executor.delete_versions(target, command).await?;
        }
        BulkRequest::Import(ts, keys, value) => {
            let pairs = keys.into_iter().map(|key| (key, Some(value.clone())));
            import(services, target, ts, pairs.collect()).await?;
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
