//! `import_sstpb.ImportSST`: bulk import, for TiDB's `ADD INDEX` and `IMPORT INTO`.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream;
use kiva_api::wire::encode_region_error;
use kiva_base::api_version::KeyMode;
use kiva_base::{Key, KeyRange, RegionError, Timestamp};
use kiva_kv::import::{Importer, Upload, UploadId};
use kiva_kv::limits::UPLOAD_IDLE_MAX;
use kiva_kv::{CommandContext, Error};
use kiva_proto::import_sstpb::import_sst_server::{ImportSst, ImportSstServer};
use kiva_proto::import_sstpb::write_request::Chunk;
use kiva_proto::import_sstpb::*;
use kiva_proto::{codec, errorpb, kvrpcpb};
use kiva_server_rpc::grpc::Served;
use kiva_server_rpc::limits::{REQUEST_SIZE_MAX, RESPONSE_SIZE_MAX};
use kiva_txn::{Duplicate, FindDuplicates};
use prost::Message;
use tonic::codegen::BoxStream;
use tonic::{Code, Request, Response, Status, Streaming};

use super::errors::to_status;
use super::{Methods, StoreService};

/// Import service of one store.
pub(crate) struct ImportService {
    methods: Arc<Methods>,
    importer: Importer,
}

impl StoreService {
    /// Import service for the routes of the same port.
    pub(crate) fn import_server(&self, importer: Importer) -> ImportSstServer<ImportService> {
        ImportSstServer::new(ImportService { methods: self.methods.clone(), importer })
            .max_decoding_message_size(REQUEST_SIZE_MAX)
            .max_encoding_message_size(RESPONSE_SIZE_MAX)
    }
}

#[tonic::async_trait]
impl ImportSst for ImportService {
    async fn switch_mode(
        &self,
        _request: Request<SwitchModeRequest>,
    ) -> Served<SwitchModeResponse> {
        Ok(Response::new(SwitchModeResponse {}))
    }

    async fn write(&self, request: Request<Streaming<WriteRequest>>) -> Served<WriteResponse> {
        let mut requests = request.into_inner();
        let Some(Chunk::Meta(meta)) = self.next_chunk(&mut requests).await? else {
            return Err(Status::invalid_argument("an upload begins with `meta`"));
        };
        // No error goes into the response: Java's client would not see it, and ingest nothing.
        let received = self.receive(upload_id(&meta)?, &mut requests).await;
        received.map_err(final_if_too_large)?.map_err(upload_status)?;
        Ok(Response::new(WriteResponse { error: None, metas: vec![meta] }))
    }

    async fn ingest(&self, request: Request<IngestRequest>) -> Served<IngestResponse> {
        let IngestRequest { context, sst } = request.into_inner();
        self.ingest_all(context, vec![sst.unwrap_or_default()]).await.map(Response::new)
    }

    async fn multi_ingest(&self, request: Request<MultiIngestRequest>) -> Served<IngestResponse> {
        let MultiIngestRequest { context, ssts } = request.into_inner();
        self.ingest_all(context, ssts).await.map(Response::new)
    }

    async fn duplicate_detect(
        &self,
        request: Request<DuplicateDetectRequest>,
    ) -> Served<BoxStream<DuplicateDetectResponse>> {
        let DuplicateDetectRequest { context, start_key, end_key, key_only, min_commit_ts } =
            request.into_inner();
        self.methods.check_cluster(&context)?;
        let range = self.methods.executor.txn_range(&Key(start_key), &Key(end_key));
        let range = range.ok_or_else(|| Status::invalid_argument("the range is reversed"))?;
        let methods = self.methods.clone();
        let target = self.methods.target(&context);
        let pages = stream::try_unfold(Some(range), move |range| {
            let methods = methods.clone();
            let target = target.clone();
            async move {
                let Some(range) = range else { return Ok(None) };
                let find = FindDuplicates { range, after: Timestamp(min_commit_ts), key_only };
                duplicates(&methods, &target, find).await.map(Some)
            }
        });
        Ok(Response::new(Box::pin(pages)))
    }
}

impl ImportService {
    /// Returns the content of the next message of an upload.
    async fn next_chunk(
        &self,
        requests: &mut Streaming<WriteRequest>,
    ) -> Result<Option<Chunk>, Status> {
        let mut shutdown = self.methods.shutdown.clone();
        let request = tokio::select! {
            biased;
            () = shutdown.requested() => Err(Status::unavailable("store is shutting down")),
            request = requests.message() => request,
            () = self.methods.executor.clock().sleep(UPLOAD_IDLE_MAX) => {
                Err(Status::deadline_exceeded("the upload has stalled: repeat it"))
            }
        };
        let Some(WriteRequest { chunk, context }) = request? else { return Ok(None) };
        self.methods.check_cluster(&context)?;
        chunk.map(Some).ok_or_else(|| Status::invalid_argument("a message of the upload is empty"))
    }

    /// Receives the pairs of an upload. A store that has no use for them does not decode them.
    async fn receive(
        &self,
        id: UploadId,
        requests: &mut Streaming<WriteRequest>,
    ) -> Result<Result<(), Error>, Status> {
        let mut upload = self.importer.begin(id).await;
        // Read to the end also after an error: TiDB drops a response that comes while it sends.
        while let Some(chunk) = self.next_chunk(requests).await? {
            let Chunk::Batch(batch) = chunk else {
                return Err(Status::invalid_argument("an upload has only one `meta`"));
            };
            if let Ok(Some(open)) = &mut upload
                && let Err(error) = append(open, batch).await?
            {
                upload = Err(error);
            }
        }
        Ok(match upload {
            Ok(Some(upload)) => self.importer.finish(upload).await,
            other => other.map(drop),
        })
    }

    async fn ingest_all(
        &self,
        context: Option<kvrpcpb::Context>,
        uploads: Vec<SstMeta>,
    ) -> Result<IngestResponse, Status> {
        self.methods.check_cluster(&context)?;
        for meta in uploads {
            // TiDB names the API version in the upload only.
            let api_version = meta.api_version;
            let context = context.clone().map(|it| kvrpcpb::Context { api_version, ..it });
            match self.importer.ingest(&self.methods.target(&context), upload_id(&meta)?).await {
                Ok(()) => {}
                Err(error) => return Ok(IngestResponse { error: Some(region_error(error)?) }),
            }
        }
        Ok(IngestResponse::default())
    }
}

/// Converts the error of an upload. TiDB repeats an upload only after the first of these statuses.
fn upload_status(error: Error) -> Status {
    match error {
        Error::Region(busy @ RegionError::ServerIsBusy { .. }) => {
            Status::resource_exhausted(busy.to_string())
        }
        Error::Region(error) => Status::failed_precondition(error.to_string()),
        error => to_status(&error),
    }
}

/// Replaces `OUT_OF_RANGE`, after which TiDB would send the same message without end.
fn final_if_too_large(status: Status) -> Status {
    match status.code() {
        Code::OutOfRange => Status::invalid_argument(status.message()),
        _ => status,
    }
}

fn upload_id(meta: &SstMeta) -> Result<UploadId, Status> {
    let name = meta.uuid[..].try_into();
    let name = name.map_err(|_| Status::invalid_argument("`uuid` must have 16 bytes"))?;
    let version = meta.region_epoch.as_ref().map_or(0, |epoch| epoch.version);
    Ok(UploadId { name, region: meta.region_id, version })
}

/// Decodes a batch, and adds its pairs to the upload.
async fn append(upload: &mut Upload, batch: Bytes) -> Result<Result<(), Error>, Status> {
    codec::check(&batch)?;
    let malformed = || Status::invalid_argument("a batch of the upload is malformed");
    let WriteBatch { commit_ts, pairs } = WriteBatch::decode(batch).map_err(|_| malformed())?;
    let pairs = pairs.into_iter().map(|Pair { key, value, op }| match pair::Op::try_from(op) {
        Ok(pair::Op::Put) => Ok((Key(key), Some(value))),
        Ok(pair::Op::Delete) => Ok((Key(key), None)),
        Err(_) => Err(malformed()),
    });
    let pairs: Vec<_> = pairs.collect::<Result<_, _>>()?;
    Ok(upload.append(Timestamp(commit_ts), pairs).await)
}

/// Returns a page of duplicates, and the range that is left.
async fn duplicates(
    methods: &Methods,
    target: &CommandContext,
    find: FindDuplicates,
) -> Result<(DuplicateDetectResponse, Option<KeyRange>), Status> {
    let mut response = DuplicateDetectResponse::default();
    match methods.executor.read(target, find).await {
        Ok(found) => {
            let pair = |it: Duplicate| KvPair {
                key: it.key.0,
                value: it.value,
                commit_ts: it.commit_ts.0,
            };
            response.pairs = found.versions.into_iter().map(pair).collect();
            return Ok((response, found.remaining));
        }
        Err(error) => response.region_error = Some(region_error(error)?.into()),
    }
    Ok((response, None))
}

/// Encodes a region error. Other errors become a status.
fn region_error(error: Error) -> Result<errorpb::Error, Status> {
    match error {
        Error::Region(error) => Ok(encode_region_error(KeyMode::Txn, error)),
        other => Err(to_status(&other)),
    }
}
