//! Bulk imports and range deletions on a store, in the place of their gRPC services.

use kiva_kv::import::{Importer, UploadId};
use kiva_kv::{CommandContext, DeleteVersions, Error, Executor};

use super::message::StoreReply;
use crate::workload::backup::BulkRequest;

/// Executes a request. An upload goes through a real file, which no fault needs to touch.
pub(super) async fn execute(
    request: BulkRequest,
    executor: &Executor,
    target: &CommandContext,
) -> Result<StoreReply, Error> {
    match request {
        BulkRequest::Delete(keys) => {
            let command = DeleteVersions { start: keys.start, end: keys.end, notify_only: false };
            executor.delete_versions(target, command).await?;
        }
        BulkRequest::Import(ts, keys, value) => {
            let folder = tempfile::tempdir().expect("there is a folder for temporary files");
            let importer = Importer::new(executor.clone(), folder.path().into(), u64::MAX);
            let version = target.epoch.map_or(0, |epoch| epoch.version);
            let id = UploadId { name: [0; 16], region: target.region, version };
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
